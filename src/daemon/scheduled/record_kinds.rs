//! The kinds of files that a name can have, for the code that counts or removes them all.

use super::records::end_text::ENDS;
use super::records::keys::KEYS;
use super::records::stamp_text::STAMPS;
use crate::daemon::sequence::records::SEQUENCES;
use crate::daemon::storage::daemon_dir::name_file::NameFileKind;

/// All kinds, in the order of their deletion. The stamp goes after the end file and the key file,
/// because it needs neither of them: a deletion that is cut short then leaves a valid record.
/// `monitors::survey` tells its counts of the kinds apart by their positions here.
pub(crate) const RECORD_KINDS: [&NameFileKind; 4] = [&ENDS, &KEYS, &STAMPS, &SEQUENCES];

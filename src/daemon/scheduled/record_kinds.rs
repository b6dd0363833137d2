//! The kinds of files that a name can have, for the code that counts or removes them all.

use super::records::run_end::ENDS;
use super::records::stamp_text::STAMPS;
use crate::daemon::sequence::records::SEQUENCES;
use crate::daemon::storage::daemon_dir::name_file::NameFileKind;

/// In the order of their deletion: an end file goes before its stamp.
pub(crate) const RECORD_KINDS: [&NameFileKind; 3] = [&ENDS, &STAMPS, &SEQUENCES];

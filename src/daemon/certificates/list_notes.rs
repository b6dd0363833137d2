//! Remembers which authorities have had a revocation list, and what was on it. So a daemon notices
//! even after a restart that a list is gone, or was replaced by an older one or one begun anew.
//!
//! The note is a file in the lock directory, `.distrilock/crl-KEY`, where KEY is made from the
//! authority's public key. It thus survives a renewal of the authority, and the daemons of a
//! directory share it: one that has never been given the list admits revoked clients too.
//!
//! It is empty, or has a JSON array of serial numbers in a frame ([`framed_text`]). Nobody locks
//! it. Each daemon adds the entries of its own lists again and again, which repairs a torn file or
//! a lost update.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::FileExt;

use data_encoding::{HEXLOWER, HEXUPPER};
use sha2::{Digest, Sha256};

use crate::daemon::storage::daemon_dir::{DaemonDir, LIST_NOTE_PREFIX, SharedFile, framed_text, if_exists};
use crate::tls::AuthorityInUse;

const HEAD: &str = "distrilock revocations ";

/// How much of the key's hash is in the name of a note.
const KEY_BYTES: usize = 8;

/// This is room for the entries of the longest `crl.pem` that a daemon reads.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Writes a note for each authority that has a list, and adds the entries that have to stay on it.
pub(super) fn write(dir: &DaemonDir, authorities: &[AuthorityInUse]) -> io::Result<()> {
    for authority in authorities.iter().filter(|authority| authority.has_list) {
        let opened = dir.open_or_create(&name_of_note(authority))?;
        // The daemons of other users have to open it, whatever our umask.
        if let Some(mode) = opened.mode_if_new {
            opened.file.set_mode(mode);
            opened.file.sync_all()?;
            dir.sync_names(None)?;
        }
        if !authority.keeps_its_entries {
            continue;
        }
        let noted = serials_in(&opened.file)?;
        let all = &noted | &serials_of(authority);
        if all != noted {
            opened.file.write_all_at(&framed_text::json_text(HEAD, &all), 0)?;
            opened.file.sync_all()?;
        }
    }
    Ok(())
}

/// Describes the authorities whose lists have less than their notes, if there are any.
pub(super) fn lost_lists(dir: &DaemonDir, authorities: &[AuthorityInUse]) -> io::Result<Option<String>> {
    let mut lost = Vec::new();
    for authority in authorities {
        let note = name_of_note(authority);
        let Some(file) = if_exists(dir.open(&note))? else { continue };
        let missing = serials_in(&file)?.difference(&serials_of(authority)).count();
        let what = if !authority.has_list {
            "had a list".to_owned()
        } else if missing > 0 {
            format!("had revoked {missing} more than its list has now")
        } else {
            continue;
        };
        lost.push(format!("the authority {} {what}, as {} records", authority.name, dir.path.join(note).display()));
    }
    Ok(if lost.is_empty() { None } else { Some(lost.join("; ")) })
}

/// A damaged note counts as empty.
fn serials_in(note: &SharedFile) -> io::Result<BTreeSet<String>> {
    let text = note.read_all(0, FILE_BYTES_MAX)?;
    Ok(framed_text::json_of(HEAD, &text).unwrap_or_default())
}

fn serials_of(authority: &AuthorityInUse) -> BTreeSet<String> {
    authority.revoked.iter().map(|serial| HEXUPPER.encode(serial)).collect()
}

fn name_of_note(authority: &AuthorityInUse) -> String {
    format!("{LIST_NOTE_PREFIX}{}", HEXLOWER.encode(&Sha256::digest(&authority.public_key)[..KEY_BYTES]))
}

//! Remembers which authorities have had a revocation list, so that a daemon notices the loss of one
//! even after a restart.
//!
//! The note is an empty file in the lock directory, `.distrilock/crl-KEY`, where KEY is made from
//! the authority's public key. It thus survives a renewal of the authority, and the daemons of a
//! directory share it: one that has never been given the list admits revoked clients too.

use std::io;

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use crate::daemon::storage::daemon_dir::{DaemonDir, LIST_NOTE_PREFIX, if_exists};
use crate::tls::AuthorityInUse;

/// How much of the key's hash is in the name of a note.
const KEY_BYTES: usize = 8;

/// Writes a note for each authority that has a list.
pub(super) fn write(dir: &DaemonDir, authorities: &[AuthorityInUse]) -> io::Result<()> {
    for authority in authorities.iter().filter(|authority| authority.has_list) {
        let opened = dir.open_or_create(&name_of_note(authority))?;
        // The daemons of other users have to open it, whatever our umask.
        if let Some(mode) = opened.mode_if_new {
            opened.file.set_mode(mode);
            opened.file.sync_all()?;
            dir.sync_names(None)?;
        }
    }
    Ok(())
}

/// Describes the authorities that have a note but no list, if there are any.
pub(super) fn lost_lists(dir: &DaemonDir, authorities: &[AuthorityInUse]) -> io::Result<Option<String>> {
    let mut lost = Vec::new();
    for authority in authorities.iter().filter(|authority| !authority.has_list) {
        let note = name_of_note(authority);
        if if_exists(dir.open(&note))?.is_some() {
            lost.push(format!(
                "the authority {} had one, as {} records",
                authority.name,
                dir.path.join(note).display()
            ));
        }
    }
    Ok(if lost.is_empty() { None } else { Some(lost.join("; ")) })
}

fn name_of_note(authority: &AuthorityInUse) -> String {
    format!("{LIST_NOTE_PREFIX}{}", HEXLOWER.encode(&Sha256::digest(&authority.public_key)[..KEY_BYTES]))
}

//! Warns if `pool apply` may rename a pool with a size while jobs use it.
//!
//! Slots belong to a pool's name, so the new pool does not count the jobs of the old one. Unlike
//! members, slots have no names that would show whether two pools stand for one resource. So the
//! change is not refused: a file may well remove one pool and add an unrelated one.

use std::collections::BTreeSet;

use super::advice::warn;
use super::target::Target;
use crate::cli::options::names::shown;
use distrilock_client::{Client, NameSettings};

/// Warns of each pool with a size that is removed while it is in use, if another one is added.
pub(super) async fn warn_of_uncounted_jobs(client: &Client, before: &[NameSettings], after: &[NameSettings]) {
    let sized_before = pools_with_size(before);
    let sized_after = pools_with_size(after);
    let added: Vec<&str> = sized_after.difference(&sized_before).copied().collect();
    if added.is_empty() {
        return;
    }
    for &removed in sized_before.difference(&sized_after) {
        let old = shown(removed);
        // A peek asks the lock file, which also knows the jobs that other daemons do not show yet.
        match client.peek(removed).await {
            Ok(peeked) if peeked.locked => warn(&format!("{old} is still in use, and {}", consequence(&old, &added))),
            Ok(_) => {}
            Err(error) => warn(&format!("cannot tell whether {old} is still in use: {error}")),
        }
    }
}

fn pools_with_size(all: &[NameSettings]) -> BTreeSet<&str> {
    all.iter().filter(|settings| settings.size.is_some()).map(|settings| settings.name.as_str()).collect()
}

fn consequence(old: &str, added: &[&str]) -> String {
    let [new] = added else {
        return "no new pool counts its jobs; if one of them is the same resource, pause it until they have ended"
            .into();
    };
    let command = Target::new(new, None).command("pause", Some(&format!("jobs of {old}")));
    format!(
        "{} does not count its jobs; if it is the same resource, keep new jobs out until they have ended: {command}",
        shown(new)
    )
}

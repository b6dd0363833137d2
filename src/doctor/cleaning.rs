//! The doctor's check of whether something may delete files in the lock directory: a rule of
//! systemd-tmpfiles (tmpfiles.d(5)), or the custom of cleaning `/tmp` and `/var/tmp`.
//!
//! The check walks from the directory upwards. For example, for `/srv/locks`:
//!
//! | rules | result |
//! |---|---|
//! | `d /srv - - - 10d` | cleaned: files are deleted after 10 days |
//! | that, and `x /srv/locks` | safe: a nearer rule exempts it from the age of `/srv` |
//! | that first rule, and `X /srv/locks` | cleaned: `X` protects the directory, but not its files |
//! | `R /srv` and `x /srv/locks` | cleaned: no rule exempts it from removal at boot |

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::finding::Finding;
use super::tmpfiles::{Rule, parse};

/// Other programs clean these too, and many systems empty them at boot.
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];

const AGEING_TYPES: &str = "dDevqQCxX";

/// The types of rules that empty or remove a directory at boot.
const REMOVING_TYPES: &str = "DR";

/// Returns a finding if something may delete files in the directory, whose path has no links.
///
/// Its level leaves the exit status alone: whether harm is done depends on the cleaner, and on how
/// long files stay unused, and neither can be seen from here.
pub(super) fn examine(directory: &Path) -> Option<Finding> {
    const WHY: &str = "a deleted lock file lets a second holder in, and fences and settings are files too; daemons \
                       keep out only systemd-tmpfiles, only while they run, and not on every file system";
    const REMEDY: &str = "use a directory that nothing cleans, such as /var/lib/distrilock \
                          (docs/several-daemons/file-systems.md)";
    let found = cleaner_of(&ancestors_on_device(directory), &parse(&configuration()))?;
    Some(Finding::unknown("cleaning", WHY, found, REMEDY))
}

/// The system's rules. Without systemd-tmpfiles there are none.
fn configuration() -> String {
    let mut command = Command::new("systemd-tmpfiles");
    command.args(["--cat-config", "--no-pager"]).stdin(Stdio::null()).stderr(Stdio::null());
    command.output().map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

/// The directory and those above it, the nearest first. systemd-tmpfiles does not enter another
/// file system, so they end where this one is mounted.
fn ancestors_on_device(directory: &Path) -> Vec<&Path> {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    let own = device(directory);
    directory.ancestors().take_while(|ancestor| device(ancestor) == own).collect()
}

/// Says what cleans the lock directory, if anything does. `ancestors` begins with that directory,
/// and goes upwards.
fn cleaner_of(ancestors: &[&Path], rules: &[Rule]) -> Option<String> {
    let directory = *ancestors.first()?;
    if rules.iter().any(|rule| removes_all_files(rule, directory)) {
        return Some(format!("systemd-tmpfiles empties {} at boot", directory.display()));
    }
    for ancestor in ancestors {
        let below = directory.strip_prefix(ancestor).ok()?;
        for rule in rules {
            if let Some(age) = &rule.age
                && AGEING_TYPES.contains(rule.kind)
                && spellings(rule, ancestor).iter().any(|top| !is_exempt(top, below, rules))
            {
                return Some(format!("systemd-tmpfiles deletes files in {} after {age}", ancestor.display()));
            }
            // Removing a link leaves its target alone.
            if REMOVING_TYPES.contains(rule.kind) && spellings(rule, ancestor).iter().any(|top| !top.is_symlink()) {
                return Some(format!("systemd-tmpfiles empties {} at boot", ancestor.display()));
            }
        }
        if TEMPORARY.iter().any(|temporary| Path::new(temporary) == *ancestor) && !is_exempt(ancestor, below, rules) {
            return Some(format!("{} is for temporary files, which may be deleted", ancestor.display()));
        }
    }
    None
}

/// The paths by which a rule reaches this directory, with or without links.
fn spellings(rule: &Rule, directory: &Path) -> Vec<PathBuf> {
    let mut paths = rule.targets();
    paths.retain(|path| fs::canonicalize(path).is_ok_and(|resolved| resolved == directory));
    // Unlike root, we may not be allowed to list the directories that a wildcard stands for.
    if rule.names(directory) {
        paths.push(directory.to_owned());
    }
    paths
}

/// Whether the rule is like `r DIRECTORY/*`.
fn removes_all_files(rule: &Rule, directory: &Path) -> bool {
    if !matches!(rule.kind, 'r' | 'R') || !rule.path.ends_with("*") {
        return false;
    }
    let Some(parent) = rule.path.parent() else { return false };
    !spellings(&Rule { kind: rule.kind, path: parent.to_owned(), age: None }, directory).is_empty()
}

/// Whether a cleaner that starts at `top` stops on its way to the directory that is `below` it. It
/// stops at a directory with a rule of its own. `X` exempts only the directory, and not its files.
fn is_exempt(top: &Path, below: &Path, rules: &[Rule]) -> bool {
    let mut path = top.to_owned();
    for name in below {
        path.push(name);
        if rules.iter().any(|rule| rule.kind != 'X' && rule.names(&path)) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_that_reach_the_directory() {
        let places: Vec<&Path> = Path::new("/made-up/scratch/locks").ancestors().collect();
        for (rules, said) in [
            ("q /made-up 1777 root root 10d", Some("deletes files in /made-up after 10d")),
            ("e /made-up/*/locks - - - 1h", Some("deletes files in /made-up/scratch/locks after 1h")),
            ("d! \"/made-up/scratch/\" - - - ~2w", Some("deletes files in /made-up/scratch after ~2w")),
            ("D /made-up 1777 root root -", Some("empties /made-up at boot")),
            ("q /made-up - - - 10d\nX /made-up/scratch", Some("after 10d")),
            ("D /made-up - - - 10d\nx /made-up/scratch", Some("at boot")),
            ("q /made-up - - - 10d\nx /made-up/scr*", None),
            ("q /made-up - - - 10d\nd /made-up/scratch/locks 0700 root root -", None),
            ("# q /made-up - - - 10d\n\nq\ne /made-up/other - - - 1d\ne /*/locks - - - 1d", None),
        ] {
            let found = cleaner_of(&places, &parse(rules));
            match said {
                Some(said) => assert!(found.as_ref().is_some_and(|found| found.contains(said)), "{rules}: {found:?}"),
                None => assert_eq!(found, None, "{rules}"),
            }
        }
    }

    /// A rule reaches the directory through a link, but an exemption counts only if it is spelled
    /// as the cleaner is.
    #[test]
    fn rules_reach_it_through_links_and_patterns() {
        let folder = tempfile::tempdir().unwrap();
        let top = folder.path().canonicalize().unwrap();
        let directory = top.join("real/a b/locks");
        fs::create_dir_all(&directory).unwrap();
        std::os::unix::fs::symlink("real", top.join("link")).unwrap();
        let places: Vec<&Path> = directory.ancestors().take(3).collect();
        for (rules, is_cleaned) in [
            ("e '@/real/a b' - - - 1d", true),
            ("R '@/link/a b'", true),
            ("R @/link", false),
            ("e @/l*/a* - - - 1d", true),
            ("e @/{other,link}/[a-c]?b - - - 1d", true),
            ("d @/real/* - - - 1d", false),
            ("r @/link/*/locks/*", true),
            ("r @/link/*/locks/*.pid", false),
            ("e @/link/a* - - - 1d\nx @/link/*/locks", false),
            ("e @/link/a* - - - 1d\nx @/real/*/locks", true),
            ("e @/real - - - 1d\nx @/link/*/locks", true),
        ] {
            let found = cleaner_of(&places, &parse(&rules.replace('@', top.to_str().unwrap())));
            assert_eq!(found.is_some(), is_cleaned, "{rules}: {found:?}");
        }
    }

    #[test]
    fn temporary_directories_need_no_rule() {
        let places: Vec<&Path> = Path::new("/var/tmp/made-up").ancestors().collect();
        assert!(cleaner_of(&places, &[]).is_some_and(|found| found.starts_with("/var/tmp is")));
        assert_eq!(cleaner_of(&places, &parse("x /var/tmp/made-up")), None);
    }
}

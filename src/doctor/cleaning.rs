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
use crate::base::wildcard;

/// Other programs clean these too, and many systems empty them at boot.
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];

/// The types of rules that delete old files if they have an age.
const AGEING_TYPES: &str = "dDevqQCxX";

/// The types of rules that empty or remove a directory at boot.
const REMOVING_TYPES: &str = "DR";

/// One line of tmpfiles.d(5), such as `q /tmp 1777 root root 10d`. Its fields are the type, path,
/// mode, user, group and age; `-` leaves one out.
#[derive(Debug)]
struct Rule {
    /// The letter of its type, without modifiers such as `!`.
    kind: char,
    /// It may have wildcards.
    path: PathBuf,
    age: Option<String>,
}

/// Returns a finding if something may delete files in the directory, whose path has no links.
///
/// Its level leaves the exit status alone: whether harm is done depends on the cleaner, and on how
/// long files stay unused, and neither can be seen from here.
pub(super) fn examine(directory: &Path) -> Option<Finding> {
    const WHY: &str = "a deleted lock file lets a second holder in, and fences and settings are files too; daemons \
                       keep out only systemd-tmpfiles, only while they run, and not on every file system";
    const REMEDY: &str = "use a directory that nothing cleans, such as /var/lib/distrilock \
                          (docs/reference/file-systems.md)";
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

/// Reads the rules, and skips comments. It expands no specifiers such as `%T` and splits even a
/// quoted path at blanks, so it misses rules with such paths.
fn parse(configuration: &str) -> Vec<Rule> {
    let mut rules = Vec::new();
    for line in configuration.lines() {
        let fields: Vec<&str> = line.split_whitespace().map(|field| field.trim_matches(['"', '\''])).collect();
        let [kind, path, ..] = fields[..] else { continue };
        let Some(kind) = kind.chars().next().filter(char::is_ascii_alphabetic) else { continue };
        let age = fields.get(5).filter(|age| **age != "-").map(|age| (*age).to_owned());
        // The lock directory's path has no links, so resolve those of a rule that deletes by age:
        // /var/run/x has to match /run/x. A rule without an age, or with a wildcard, is missed if
        // its path has a link. That can hide a cleaner, or an exemption from one.
        let mut path = PathBuf::from(path);
        if age.is_some()
            && let Ok(resolved) = fs::canonicalize(&path)
        {
            path = resolved;
        }
        rules.push(Rule { kind, path, age });
    }
    rules
}

impl Rule {
    /// Whether the rule is about exactly this directory.
    fn applies_to(&self, directory: &Path) -> bool {
        // Name by name, since a wildcard does not stand for a slash.
        let mut names = self.path.iter().zip(directory);
        self.path.iter().count() == directory.iter().count()
            && names.all(|(pattern, name)| wildcard::matches(&pattern.to_string_lossy(), &name.to_string_lossy()))
    }
}

/// Says what cleans the lock directory, if anything does. `ancestors` begins with that directory,
/// and goes upwards.
fn cleaner_of(ancestors: &[&Path], rules: &[Rule]) -> Option<String> {
    let mut has_nearer_rule = false;
    for ancestor in ancestors {
        let rules_here: Vec<&Rule> = rules.iter().filter(|rule| rule.applies_to(ancestor)).collect();
        for rule in &rules_here {
            if let Some(age) = &rule.age
                && AGEING_TYPES.contains(rule.kind)
                && !has_nearer_rule
            {
                return Some(format!("systemd-tmpfiles deletes files in {} after {age}", ancestor.display()));
            }
            if REMOVING_TYPES.contains(rule.kind) {
                return Some(format!("systemd-tmpfiles empties {} at boot", ancestor.display()));
            }
        }
        if !has_nearer_rule && TEMPORARY.iter().any(|temporary| Path::new(temporary) == *ancestor) {
            return Some(format!("{} is for temporary files, which may be deleted", ancestor.display()));
        }
        // A rule of its own exempts a directory from the ages of those above it, and here also from
        // `TEMPORARY`. `X` exempts only the directory, and not its files.
        if rules_here.iter().any(|rule| rule.kind != 'X') {
            has_nearer_rule = true;
        }
    }
    None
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

    #[test]
    fn temporary_directories_need_no_rule() {
        let places: Vec<&Path> = Path::new("/var/tmp/made-up").ancestors().collect();
        assert!(cleaner_of(&places, &[]).is_some_and(|found| found.starts_with("/var/tmp is")));
        assert_eq!(cleaner_of(&places, &parse("x /var/tmp/made-up")), None);
    }
}

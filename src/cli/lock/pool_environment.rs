//! The variables that tell CMD which slots or members of pools it has got.
//!
//! All names begin with `DISTRILOCK_`. For the members `rig1` and `rig2` of the pool `rig`, each
//! with a label `board`, they are:
//!
//! | variable | value | describes |
//! |---|---|---|
//! | `POOL`, `TAKE` | `rig`, `2` | the first pool |
//! | `MEMBER` | `rig1,rig2` | the first pool that has members |
//! | `MEMBER_BOARD` | `rpi4,rpi5` | a label of those members |
//! | `MEMBER_0`, `MEMBER_0_BOARD` | `rig1`, `rpi4` | one of those members |
//! | `POOL_RIG_TAKE`, `POOL_RIG_MEMBER` and so on | as above | each pool, by its name |
//! | `POOL_RIG_SLOT` | such as `0,3` | each pool that has slots instead of members |
//!
//! A *stem* is the name of a list of members, to which numbers and labels are appended:
//! `DISTRILOCK_MEMBER` or `DISTRILOCK_POOL_RIG_MEMBER`.
//!
//! CMD keeps the variables of an outer run unless this run sets ones of the same kind. So a job
//! that has a rig, and takes a slot of a licence in an inner run, still finds its rig in `MEMBER`.

use std::collections::BTreeSet;
use std::env;
use std::process::Command;

use crate::cli::options::names::shown;
use crate::cli::text::output::{escaped, message};
use distrilock_client::{Held, Member, Share};
use distrilock_protocol::limits::SLOTS_MAX;

const POOL: &str = "DISTRILOCK_POOL";
const TAKE: &str = "DISTRILOCK_TAKE";

/// The names of the members. With `_` and a label's key in capitals, the values of that label.
const MEMBER: &str = "DISTRILOCK_MEMBER";

/// How many members of a pool get variables of their own: the environment of a program is limited
/// (execve(2)).
const NUMBERED_MAX: usize = 64;

#[derive(Default)]
pub(super) struct PoolEnvironment {
    values: Vec<(String, String)>,
    /// The inherited variables that are removed, each with those that go on with `_`. Overwriting
    /// is not enough: an outer run may have had more members, or other labels.
    replaced: Vec<String>,
}

impl PoolEnvironment {
    /// Describes the pools among these locks, and warns of what the variables cannot express.
    pub(super) fn from_held(held: &Held) -> Self {
        let pools: Vec<_> = held.locks().iter().filter_map(|it| Some((it.name.as_str(), it.share.as_ref()?))).collect();
        warn_of_ambiguities(&pools);
        Self::of_shares(&pools)
    }

    /// Builds the variables. Those without a pool in their name describe the first pool, so that a
    /// further `--pool` does not change them.
    fn of_shares(pools: &[(&str, &Share)]) -> Self {
        let mut all = Self::default();
        if let Some(&(name, share)) = pools.first() {
            all.values = vec![(POOL.to_owned(), name.to_owned()), (TAKE.to_owned(), share.take.to_string())];
        }
        if let Some((_, share)) = pools.iter().find(|(_, share)| !share.members.is_empty()) {
            all.add_members(MEMBER, &share.members);
        }
        for (name, share) in pools {
            let prefix = prefix(name);
            all.values.push((format!("{prefix}_TAKE"), share.take.to_string()));
            all.replaced.push(format!("{prefix}_SLOT"));
            if !share.members.is_empty() {
                all.add_members(&format!("{prefix}_MEMBER"), &share.members);
            } else if share.take <= SLOTS_MAX.into() {
                // Above `SLOTS_MAX`, the take is a weight, such as megabytes, and is too long to
                // list.
                let slots: Vec<_> = share.slots().map(|slot| slot.to_string()).collect();
                all.values.push((format!("{prefix}_SLOT"), slots.join(",")));
            }
        }
        // Drop values with control characters. No daemon sends any, but a NUL would keep CMD from
        // starting.
        all.values.retain(|(_, value)| !value.contains(char::is_control));
        all
    }

    /// Describes the members together, and each under its number.
    fn add_members(&mut self, stem: &str, members: &[Member]) {
        self.replaced.push(stem.to_owned());
        self.add_lists(stem, members);
        for (number, member) in members.chunks(1).take(NUMBERED_MAX).enumerate() {
            self.add_lists(&format!("{stem}_{number}"), member);
        }
    }

    /// Several members are separated by commas, in the same order in each variable; a member
    /// without a label has an empty value.
    fn add_lists(&mut self, stem: &str, members: &[Member]) {
        let each = |value: &dyn Fn(&Member) -> &str| members.iter().map(value).collect::<Vec<_>>().join(",");
        self.values.push((stem.to_owned(), each(&|member| &member.name)));
        let keys: BTreeSet<String> = members.iter().flat_map(|it| it.labels.keys()).map(|key| word(key)).collect();
        for key in keys {
            let value = each(&|member| member.labels.iter().find(|it| word(it.0) == key).map_or("", |it| it.1));
            self.values.push((format!("{stem}_{key}"), value));
        }
    }

    /// The variables as systemd reads them from a file (`EnvironmentFile=` in systemd.exec(5)).
    pub(super) fn to_file(&self) -> String {
        let quoted = |value: &str| {
            ['\\', '"', '`', '$'].iter().fold(value.to_owned(), |it, c| it.replace(*c, &format!("\\{c}")))
        };
        self.values.iter().map(|(name, value)| format!("{name}=\"{}\"\n", quoted(value))).collect()
    }

    /// Sets the variables for this command. `outer_locks` are the names that outer runs hold.
    pub(super) fn apply(&self, command: &mut Command, outer_locks: &[String]) {
        let outer_prefixes = prefixes_of_pools(outer_locks);
        for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
            if self.replaces(&name, &outer_prefixes) {
                command.env_remove(name);
            }
        }
        command.envs(self.values.iter().map(|(name, value)| (name, value)));
    }

    /// Whether an inherited variable describes something that this run describes anew.
    fn replaces(&self, variable: &str, outer_prefixes: &[String]) -> bool {
        let Some(replaced) = self.replaced.iter().find(|start| is_under(variable, start)) else { return false };
        // `POOL_RIG_MEMBER_TAKE` is no label of the pool `rig` if a run has the pool `rig-member`.
        !outer_prefixes.iter().any(|prefix| is_under(prefix, replaced) && is_of_pool(variable, prefix))
    }
}

/// The prefixes of those of these locks that the environment describes as pools.
fn prefixes_of_pools(locks: &[String]) -> Vec<String> {
    locks.iter().map(|name| prefix(name)).filter(|prefix| env::var_os(format!("{prefix}_TAKE")).is_some()).collect()
}

fn is_under(variable: &str, start: &str) -> bool {
    variable.strip_prefix(start).is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
}

fn is_of_pool(variable: &str, prefix: &str) -> bool {
    variable.strip_prefix(prefix).is_some_and(|rest| rest == "_TAKE" || rest == "_SLOT" || is_under(rest, "_MEMBER"))
}

/// Whether a run around this process has this member of a pool. `DISTRILOCK_MEMBER` does not say
/// which pool it is about, so a member of the same name in another pool counts too. At worst that
/// suppresses a warning.
pub(super) fn is_given(pool: &str, member: &str) -> bool {
    let has = |variable: &str| env::var(variable).is_ok_and(|given| given.split(',').any(|it| it == member));
    has(MEMBER) || has(&format!("{}_MEMBER", prefix(pool)))
}

fn prefix(pool: &str) -> String {
    format!("{POOL}_{}", word(&shown(pool)))
}

/// Prints at most one warning for each pool whose variables a job could misread.
fn warn_of_ambiguities(pools: &[(&str, &Share)]) {
    let first_with_members = pools.iter().position(|(_, share)| !share.members.is_empty());
    for (index, (name, Share { members, .. })) in pools.iter().enumerate() {
        let own = prefix(name);
        // The warning names the shortest variable that describes this pool's members.
        let stem = if first_with_members == Some(index) { MEMBER.to_owned() } else { format!("{own}_MEMBER") };
        // The pools `a-b` and `a.b` both have the prefix `DISTRILOCK_POOL_A_B`.
        let warning = match pools[..index].iter().find(|(other, _)| prefix(other) == own) {
            Some((other, _)) => {
                Some(format!("the pools {} and {} share the variables ${own}_*; rename one", shown(other), shown(name)))
            }
            None => members.iter().find_map(|member| collision(&stem, member, members.len())),
        };
        if let Some(warning) = warning {
            message(&escaped(&format!("warning: {warning}")));
        }
    }
}

/// Why a job with `member_count` members would misread a label of this one: two keys, such as `a-b`
/// and `a.b`, make the same variable, or a comma in a value looks like the next member.
fn collision(stem: &str, member: &Member, member_count: usize) -> Option<String> {
    let name = &member.name;
    for (key, value) in &member.labels {
        let variable = format!("${stem}_{}", word(key));
        let twin = member.labels.iter().find(|other| word(other.0) == word(key) && other.1 != value);
        if let Some((other, _)) = twin {
            return Some(format!(
                "{name} has the labels {key} and {other}, and {variable} has only the first; rename one"
            ));
        }
        if member_count > 1 && value.contains(',') {
            return Some(format!(
                "the label {key} of {name} contains a comma, so {variable} does not line up with ${stem}; use ${stem}_0_{} and so on",
                word(key)
            ));
        }
    }
    None
}

/// A key, or the name of a pool, as a part of a variable's name.
pub(crate) fn word(key: &str) -> String {
    key.chars().map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The values of several members line up, and systemd reads any of them as it is.
    #[test]
    fn members_line_up() {
        let members = json!([{"name": "a", "labels": {"tty": "/dev/$x \"1\""}}, {"name": "b", "labels": {"tty": "2", "gpu_id": "3"}}]);
        let share = serde_json::from_value(json!({"take": 2, "members": members})).unwrap();
        let expected = r#"DISTRILOCK_POOL="rig"
DISTRILOCK_TAKE="2"
DISTRILOCK_MEMBER="a,b"
DISTRILOCK_MEMBER_GPU_ID=",3"
DISTRILOCK_MEMBER_TTY="/dev/\$x \"1\",2"
DISTRILOCK_MEMBER_0="a"
DISTRILOCK_MEMBER_0_TTY="/dev/\$x \"1\""
DISTRILOCK_MEMBER_1="b"
DISTRILOCK_MEMBER_1_GPU_ID="3"
DISTRILOCK_MEMBER_1_TTY="2"
"#;
        let own = expected.split_once('\n').unwrap().1.replace("DISTRILOCK", "DISTRILOCK_POOL_RIG");
        assert_eq!(PoolEnvironment::of_shares(&[("rig", &share)]).to_file(), format!("{expected}{own}"));
    }
}

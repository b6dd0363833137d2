//! What CMD learns about its part of a pool. The variables of a run around this one stay unless
//! this run has the like: a job with a rig may take a licence as well.

use std::collections::BTreeSet;
use std::env;
use std::process::Command;

use crate::cli::text::output::{escaped, message};
use distrilock_client::{Held, Member, Share};

const POOL: &str = "DISTRILOCK_POOL";
const TAKE: &str = "DISTRILOCK_TAKE";

/// The names of the members. With `_` and a label's key in capitals, the values of that label.
const MEMBER: &str = "DISTRILOCK_MEMBER";

/// The variables of a pool, with their values.
#[derive(Default)]
pub(super) struct PoolEnvironment(Vec<(String, String)>);

impl PoolEnvironment {
    /// Describes the pool among these locks, if there is one, and warns of labels that the
    /// variables cannot express.
    pub(super) fn of(held: &Held) -> Self {
        let pool = held.locks().iter().find_map(|lock| Some((&lock.name, lock.share.as_ref()?)));
        let Some((name, share)) = pool else { return Self::default() };
        if let Some(collision) = share.members.iter().find_map(|member| collision(member, share.members.len())) {
            message(&escaped(&format!("warning: {collision}")));
        }
        Self::of_share(name.as_str(), share)
    }

    /// Several members are separated by commas, in the same order in each variable; a member
    /// without a label has an empty value.
    fn of_share(name: &str, share: &Share) -> Self {
        let mut values = vec![(POOL.to_owned(), name.to_owned()), (TAKE.to_owned(), share.take.to_string())];
        let each = |value: &dyn Fn(&Member) -> &str| share.members.iter().map(value).collect::<Vec<_>>().join(",");
        if !share.members.is_empty() {
            values.push((MEMBER.to_owned(), each(&|member| &member.name)));
        }
        let keys: BTreeSet<String> =
            share.members.iter().flat_map(|it| it.labels.keys()).map(|key| word(key)).collect();
        for key in keys {
            let value = each(&|member| member.labels.iter().find(|it| word(it.0) == key).map_or("", |it| it.1));
            values.push((format!("{MEMBER}_{key}"), value));
        }
        // No daemon sends them, and a program cannot be started with a NUL.
        values.retain(|(_, value)| !value.contains(char::is_control));
        Self(values)
    }

    /// The variables as systemd reads them from a file (`EnvironmentFile=` in systemd.exec(5)).
    pub(super) fn to_file(&self) -> String {
        let quoted = |value: &str| {
            ['\\', '"', '`', '$'].iter().fold(value.to_owned(), |it, c| it.replace(*c, &format!("\\{c}")))
        };
        self.0.iter().map(|(name, value)| format!("{name}=\"{}\"\n", quoted(value))).collect()
    }

    /// Sets the variables for this command.
    pub(super) fn apply(&self, command: &mut Command) {
        if self.0.iter().any(|(name, _)| name == MEMBER) {
            for (name, _) in env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(MEMBER.as_bytes())) {
                command.env_remove(name);
            }
        }
        command.envs(self.0.iter().map(|(name, value)| (name, value)));
    }
}

/// Why a job with `member_count` members would misread a label of this one.
fn collision(member: &Member, member_count: usize) -> Option<String> {
    let name = &member.name;
    member.labels.iter().find_map(|(key, value)| {
        let variable = format!("${MEMBER}_{}", word(key));
        let twin = member.labels.iter().find(|other| other.0.eq_ignore_ascii_case(key) && other.1 != value);
        if let Some((other, _)) = twin {
            return Some(format!(
                "{name} has the labels {key} and {other}, and {variable} has only the first; rename one"
            ));
        }
        (member_count > 1 && value.contains(',')).then(|| {
            format!("the label {key} of {name} contains a comma, so {variable} does not line up with ${MEMBER}")
        })
    })
}

/// A key as a part of a variable's name.
fn word(key: &str) -> String {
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
"#;
        assert_eq!(PoolEnvironment::of_share("rig", &share).to_file(), expected);
    }
}

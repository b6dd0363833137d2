//! [`Change`]: one step of a `configure`, and which values it can have.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::pool_member::PoolMember;
use super::shortened;
use crate::limits::{
    ALLOW_BYTES_MAX, HOST_BYTES_MAX, HOSTS_MAX, LABEL_KEY_BYTES_MAX, LABEL_VALUE_BYTES_MAX, MEMBER_BYTES_MAX,
    MEMBERS_MAX, PAUSE_REASON_BYTES_MAX, POOL_SIZE_MAX,
};
use crate::name::{LockName, NAME_BYTES_MAX, NameError};

/// What the name of a label can have besides letters and digits. Other punctuation, such as `=`, is
/// reserved for writing conditions on labels.
const LABEL_PUNCTUATION: &str = "_:.-/+#@()";

/// One change of the settings. Build it with the functions below.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the functions that build a change say what its fields mean")]
pub enum Change {
    /// Sets what is given, and leaves the rest as it is.
    Set {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        size: Option<u32>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        members: Vec<PoolMember>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        hosts: Option<Vec<String>>,
    },
    /// Removes these members or, without any, all settings but the pauses.
    Remove {
        name: String,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        members: Vec<String>,
    },
    /// Removes all settings but the pauses, for all names.
    Clear {},
    /// Begins a pause, or replaces the one that has the same reason.
    Pause {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        member: Option<String>,
        reason: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        until_unix_ms: Option<u64>,
    },
    /// Ends the pauses of a name, a pattern or a member, whatever their reasons.
    Resume {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        member: Option<String>,
    },
    /// Ends only the pause that has this reason.
    #[non_exhaustive]
    Lift {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        member: Option<String>,
        reason: String,
    },
    /// Refuses all changes as `busy` unless the settings still have this revision.
    #[non_exhaustive]
    IfRevision { revision: u64 },
    /// Sets how a pool chooses and pauses its members, and leaves what is not given.
    #[non_exhaustive]
    Policy {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fixed_order: Option<bool>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pause_after: Option<u32>,
    },
    /// Begins a pause that some may pass, or replaces the one that has the same reason.
    #[non_exhaustive]
    Reserve {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        member: Option<String>,
        reason: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        until_unix_ms: Option<u64>,
        allow: Vec<String>,
    },
}

/// Why a change is not valid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages say it")]
pub enum ChangeError {
    #[error(transparent)]
    Name(#[from] NameError),
    #[error("a pattern has at most {NAME_BYTES_MAX} bytes, and no control characters")]
    Pattern,
    #[error("{0:?} is a pattern, which can only be paused as a whole; name one lock")]
    NotAName(String),
    #[error("a size is 1 to {POOL_SIZE_MAX}; to grant nothing, pause the name")]
    Size,
    #[error("a pool has a size or members, not both")]
    SizeAndMembers,
    #[error(
        "{0:?} is not a member's name, which has 1 to {MEMBER_BYTES_MAX} bytes, without commas, control characters, \
         or spaces at its ends"
    )]
    Member(String),
    #[error("the member {0} is listed twice")]
    MemberTwice(String),
    #[error("a pool has at most {MEMBERS_MAX} members")]
    Members,
    #[error(
        "{0:?} is not a label's name, which has 1 to {LABEL_KEY_BYTES_MAX} bytes of letters, digits and \
         {LABEL_PUNCTUATION} and no digit, @ or - first; make other text a value, as in kind=5G"
    )]
    LabelKey(String),
    #[error("the value of the label {0} must have at most {LABEL_VALUE_BYTES_MAX} bytes, and no control characters")]
    LabelValue(String),
    #[error("{0:?} is not a host: write a name such as db1, a pattern such as db*, or @NAME for the hosts of NAME")]
    Host(String),
    #[error("a name has at most {HOSTS_MAX} hosts; use a pattern such as db*")]
    Hosts,
    #[error("a pause needs a reason of at most {PAUSE_REASON_BYTES_MAX} bytes")]
    Reason,
    #[error("{0:?} is not an identity: write me, unix:USER, token:NAME or cert:NAME")]
    Identity(String),
    #[error("a reservation allows at least one identity, and at most {ALLOW_BYTES_MAX} bytes of them")]
    Allow,
}

impl Change {
    /// In a [reservation](Self::reserve), the identity of the session that makes it.
    pub const ME: &str = "me";

    /// Gives a pool this many slots.
    #[must_use]
    pub fn size(name: &str, size: u32) -> Self {
        Self::Set { name: name.into(), size: Some(size), members: Vec::new(), hosts: None }
    }

    /// Adds members to a pool. Those that it has get these labels, and keep their other ones. An
    /// empty value removes a label.
    #[must_use]
    pub fn members(name: &str, members: impl IntoIterator<Item = PoolMember>) -> Self {
        Self::Set { name: name.into(), size: None, members: members.into_iter().collect(), hosts: None }
    }

    /// Lets only these hosts hold a name; an empty list lets all. An entry is a host name, a
    /// pattern such as `db*`, or `@NAME` for the hosts in the settings of another lock name.
    #[must_use]
    pub fn hosts(name: &str, hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let hosts = Some(hosts.into_iter().map(Into::into).collect());
        Self::Set { name: name.into(), size: None, members: Vec::new(), hosts }
    }

    /// Removes the size, the members, the policy and the hosts of a name. Its pauses stay.
    #[must_use]
    pub fn remove(name: &str) -> Self {
        Self::Remove { name: name.into(), members: Vec::new() }
    }

    /// Removes one member of a pool.
    #[must_use]
    pub fn remove_member(name: &str, member: &str) -> Self {
        Self::Remove { name: name.into(), members: vec![member.into()] }
    }

    /// Removes the sizes, members, policies and hosts of all names. Pauses stay.
    #[must_use]
    pub fn clear() -> Self {
        Self::Clear {}
    }

    /// Pauses a name, a pattern or one member of a pool: until a time in milliseconds since 1970,
    /// or until it is resumed. Pauses with other reasons stay.
    #[must_use]
    pub fn pause(name: &str, member: Option<&str>, reason: &str, until_unix_ms: Option<u64>) -> Self {
        Self::Pause { name: name.into(), member: member.map(Into::into), reason: reason.into(), until_unix_ms }
    }

    /// Ends all pauses of a name, a pattern or one member. It leaves the pause that the daemon
    /// gives a member that has moved from another pool; [`lift`](Self::lift) can end that one.
    #[must_use]
    pub fn resume(name: &str, member: Option<&str>) -> Self {
        Self::Resume { name: name.into(), member: member.map(Into::into) }
    }

    /// Ends the one pause of a name, a pattern or a member that has exactly this reason. Daemons up
    /// to 0.4 refuse it as `bad_request`.
    #[must_use]
    pub fn lift(name: &str, member: Option<&str>, reason: &str) -> Self {
        Self::Lift { name: name.into(), member: member.map(Into::into), reason: reason.into() }
    }

    /// Makes the other changes depend on the settings still having this revision. Daemons up to 0.4
    /// refuse it as `bad_request`.
    #[must_use]
    pub fn if_revision(revision: u64) -> Self {
        Self::IfRevision { revision }
    }

    /// With `is_fixed`, makes a pool grant its first free member in [natural
    /// order](crate::pool::natural_order), where `rig2` comes before `rig10`. Otherwise its members
    /// take turns. Daemons up to 0.4 refuse it as `bad_request`.
    #[must_use]
    pub fn fixed_order(name: &str, is_fixed: bool) -> Self {
        Self::Policy { name: name.into(), fixed_order: Some(is_fixed), pause_after: None }
    }

    /// Makes a pool pause a member after this many failed jobs in a row; 0 means never. Daemons up
    /// to 0.4 refuse it as `bad_request`.
    #[must_use]
    pub fn pause_after(name: &str, failures: u32) -> Self {
        Self::Policy { name: name.into(), fixed_order: None, pause_after: Some(failures) }
    }

    /// Begins a [pause](Self::pause) that these identities may pass: `me`, `unix:USER`,
    /// `token:NAME` or `cert:NAME`. Daemons up to 0.4 refuse it as `bad_request`.
    #[must_use]
    pub fn reserve(
        name: &str,
        member: Option<&str>,
        reason: &str,
        until_unix_ms: Option<u64>,
        allow: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let allow = allow.into_iter().map(Into::into).collect();
        Self::Reserve { name: name.into(), member: member.map(Into::into), reason: reason.into(), until_unix_ms, allow }
    }

    /// The name or the pattern that it is about; `None`: all names.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Set { name, .. }
            | Self::Remove { name, .. }
            | Self::Pause { name, .. }
            | Self::Resume { name, .. }
            | Self::Policy { name, .. }
            | Self::Reserve { name, .. }
            | Self::Lift { name, .. } => Some(name),
            Self::Clear {} | Self::IfRevision { .. } => None,
        }
    }

    /// Checks what can be known without the present settings.
    ///
    /// # Errors
    /// The first value that is not valid.
    pub fn check(&self) -> Result<(), ChangeError> {
        match self {
            Self::Set { name, size, members, hosts } => {
                check_name(name)?;
                require(size.is_none_or(|size| (1..=POOL_SIZE_MAX).contains(&size)), || ChangeError::Size)?;
                require(size.is_none() || members.is_empty(), || ChangeError::SizeAndMembers)?;
                check_members(members)?;
                require(hosts.as_ref().is_none_or(|hosts| hosts.len() <= HOSTS_MAX), || ChangeError::Hosts)?;
                hosts.iter().flatten().try_for_each(|host| check_host(host))
            }
            Self::Remove { name, members } => {
                check_name(name)?;
                members.iter().try_for_each(|member| check_member(member))
            }
            Self::Clear {} | Self::IfRevision { .. } => Ok(()),
            Self::Pause { name, member, reason, .. } | Self::Lift { name, member, reason } => {
                check_paused(name, member.as_deref())?;
                check_reason(reason)
            }
            Self::Reserve { name, member, reason, allow, .. } => {
                check_paused(name, member.as_deref())?;
                check_reason(reason)?;
                allow.iter().try_for_each(|who| check_identity(who))?;
                let bytes: usize = allow.iter().map(String::len).sum();
                require((1..=ALLOW_BYTES_MAX).contains(&bytes), || ChangeError::Allow)
            }
            Self::Policy { name, .. } => check_name(name),
            Self::Resume { name, member } => check_paused(name, member.as_deref()),
        }
    }
}

/// Whether a name in the settings stands for many.
#[must_use]
pub fn is_pattern(name: &str) -> bool {
    name.contains(['*', '?'])
}

fn require(holds: bool, error: impl FnOnce() -> ChangeError) -> Result<(), ChangeError> {
    if holds { Ok(()) } else { Err(error()) }
}

/// Checks a lock name or a pattern. A pattern may have characters that names cannot, since it is
/// also matched against the text from which a client encoded a name, such as `envs/prod`.
pub(super) fn check_key(name: &str) -> Result<(), ChangeError> {
    if is_pattern(name) {
        return require(name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control), || ChangeError::Pattern);
    }
    check_name(name)
}

fn check_name(name: &str) -> Result<(), ChangeError> {
    require(!is_pattern(name), || ChangeError::NotAName(shortened(name)))?;
    Ok(LockName::parse(name.as_bytes()).map(drop)?)
}

/// Checks what is paused: a name or a pattern, or one member of a name.
fn check_paused(name: &str, member: Option<&str>) -> Result<(), ChangeError> {
    let Some(member) = member else { return check_key(name) };
    check_name(name)?;
    check_member(member)
}

/// Checks the reason of a pause. It may have control characters, so escape it before you print it.
fn check_reason(reason: &str) -> Result<(), ChangeError> {
    require(!reason.trim().is_empty() && reason.len() <= PAUSE_REASON_BYTES_MAX, || ChangeError::Reason)
}

/// Whether a text is not empty, and people can see where it begins and ends.
fn is_visible(text: &str) -> bool {
    !text.is_empty() && text.trim() == text && !text.contains(char::is_control)
}

fn check_identity(who: &str) -> Result<(), ChangeError> {
    let is_named = matches!(who.split_once(':'), Some(("unix" | "token" | "cert", name)) if is_visible(name));
    require(is_named || who == Change::ME, || ChangeError::Identity(shortened(who)))
}

fn check_member(member: &str) -> Result<(), ChangeError> {
    // Commas separate members in a `where` and in the environment of a job.
    let is_valid = member.len() <= MEMBER_BYTES_MAX && is_visible(member) && !member.contains(',');
    require(is_valid, || ChangeError::Member(shortened(member)))
}

fn check_members(members: &[PoolMember]) -> Result<(), ChangeError> {
    require(members.len() <= MEMBERS_MAX, || ChangeError::Members)?;
    let mut seen = BTreeSet::new();
    for PoolMember { name, labels } in members {
        check_member(name)?;
        require(seen.insert(name), || ChangeError::MemberTwice(name.clone()))?;
        for (key, value) in labels {
            // In a `where`, a key that starts with a digit or @ has a special meaning, such as
            // `2/board` or `@member` (see `selector`).
            let is_key = (1..=LABEL_KEY_BYTES_MAX).contains(&key.len())
                && !key.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '@' | '-'))
                && key.chars().all(|c| c.is_alphanumeric() || LABEL_PUNCTUATION.contains(c));
            require(is_key, || ChangeError::LabelKey(shortened(key)))?;
            let is_value = value.len() <= LABEL_VALUE_BYTES_MAX && !value.contains(char::is_control);
            require(is_value, || ChangeError::LabelValue(key.clone()))?;
        }
    }
    Ok(())
}

/// Checks an entry of [`Change::hosts`]. The daemon removes dots from the end of a host, so one of
/// dots alone would become empty.
fn check_host(host: &str) -> Result<(), ChangeError> {
    let is_of_host = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.' | '*' | '?');
    let is_valid = match host.strip_prefix('@') {
        Some(group) => LockName::parse(group.as_bytes()).is_ok(),
        None => host.len() <= HOST_BYTES_MAX && !host.trim_matches('.').is_empty() && host.chars().all(is_of_host),
    };
    require(is_valid, || ChangeError::Host(shortened(host)))
}

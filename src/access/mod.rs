//! Access: who a session verifiably is, and what it may do.
//!
//! An [`Identity`] comes from the kernel, from a certificate or from a token, never from what a
//! session says of itself. [`Rules`] are the file that an administrator writes, and [`Access`] is
//! what the daemon has of it. Without a file, everybody who can connect may lock, and trusted users
//! of the Unix socket may administer (`check_without_rules`). A client whose certificate has been
//! revoked has no rights, with or without a file.
//!
//! | file | job |
//! |---|---|
//! | `identity`, `token` | who a session is |
//! | `file`, `tables`, `toml_errors`, `lint` | parse the rules, and warn of those with no effect |
//! | `directories` | finds out whether others can remove or replace the file |
//! | `rules` | decides whether the rules allow a request |
//! | `pattern`, `subjects`, `globs`, `rule_set` | index the rules by identity and by name |
//! | `quota` | what all sessions of one identity may have together |

mod directories;
mod file;
mod globs;
mod identity;
mod lint;
mod pattern;
mod quota;
mod rule_set;
mod rules;
mod subjects;
mod tables;
mod token;
mod toml_errors;

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread;
use std::time::Duration;

pub(crate) use file::{PRIVATE_SOCKET_GROUP, RulesError};
pub(crate) use identity::{Identity, Origin};
use nix::unistd::Uid;
use quota::{Limits, Quota};
pub(crate) use quota::{ReservationLimits, Share};
pub(crate) use rules::{Demand, Picked, RIGHTS, Right, Rules};
pub use token::TokenHash;

use crate::base::host::host_name;
use crate::base::links;
use crate::base::sync::locked;
use crate::limits::ACCESS_BYTES_MAX;
use crate::settings::Settings;
use distrilock_client::shell;
use distrilock_client::text::decoded;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::Token;
use distrilock_protocol::want::Want;

pub(crate) const DEFAULT_FILE: &str = "/etc/distrilock/access.toml";

/// The rules for a client whose certificate has been revoked. It is not treated as a stranger,
/// since the daemon may rely on TLS to keep strangers out, and it could not connect again.
static NO_RIGHTS: LazyLock<Arc<Rules>> =
    LazyLock::new(|| Arc::new(Rules::parse("").expect("an empty file has valid rules")));

/// Why the access rules cannot be used. Each message names the file, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    #[error("cannot read the access rules {}: {error}; the daemon's user must be able to read them", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error("others can change the access rules {}: remove their write permission (chmod go-w)", path.display())]
    Writable { path: PathBuf },
    #[error(
        "others can change the access rules {}: they belong to user {uid}; give them to root (chown root), or run this \
         as that user", path.display()
    )]
    Owner { path: PathBuf, uid: u32 },
    #[error("the access rules {} have {bytes} bytes, and the daemon takes {ACCESS_BYTES_MAX}: {}", path.display(), file::FEWER_RULES)]
    Large { path: PathBuf, bytes: u64 },
    #[error("access rules {}: {error}", path.display())]
    Rules { path: PathBuf, error: RulesError },
}

/// The rules in force, together with those of them that apply to one identity. It answers many
/// questions about that identity without finding its rules again.
#[derive(Debug)]
pub(crate) struct Allowed {
    rules: Arc<Rules>,
    picked: Arc<Picked>,
}

/// The daemon's access control: the rules in force, if any, and the quotas in use.
#[derive(Debug)]
pub(crate) struct Access {
    path: PathBuf,
    /// Whether an option names the file: then it has to be there.
    is_named: bool,
    rules: Mutex<Option<Arc<Rules>>>,
    /// Increases whenever the rules or the revocation lists are reloaded. It is never 0, which a
    /// session uses for rights that it has not looked up yet.
    generation: AtomicU32,
    /// What the sessions of an identity have together, by [`Identity::quota_key`] and their limits.
    quotas: Mutex<HashMap<(String, Limits), Arc<Quota>>>,
    /// Whether a token may cross a network without TLS (`--tokens-in-clear`).
    tokens_in_clear: bool,
    /// The daemon's Unix socket, to which a denial points administrators. `daemon::process::run`
    /// sets it once the listeners are open.
    pub(crate) socket: Option<PathBuf>,
}

impl Access {
    /// Reads the rules, if there are any.
    ///
    /// # Errors
    /// If they cannot be read, are invalid or too large, or others can change them.
    pub(crate) fn open(settings: &Settings) -> Result<Self, AccessError> {
        let access = Self {
            path: settings.access.clone().unwrap_or_else(|| DEFAULT_FILE.into()),
            is_named: settings.access.is_some(),
            rules: Mutex::default(),
            generation: AtomicU32::new(1),
            quotas: Mutex::default(),
            tokens_in_clear: settings.tokens_in_clear,
            socket: None,
        };
        access.reload()?;
        Ok(access)
    }

    /// Reads the rules again, even if the file did not exist at the start. Returns false if
    /// there are none. After an error, the old ones stay. Thousands of rules take a while, and
    /// looking up their users may take long: nobody should wait for the thread that does it.
    ///
    /// # Errors
    /// As for [`open`](Self::open).
    pub(crate) fn reload(&self) -> Result<bool, AccessError> {
        // A file behind a link without a target counts as there, and so does one that cannot be
        // checked: reading it reports the error.
        let is_there = || links::is_dangling(&self.path) || std::fs::exists(&self.path).unwrap_or(true);
        // Only the default file may be absent, and only if no rules were ever read. Deleting it
        // later is an error, so the old rules stay in force.
        if !self.is_named && !self.has_rules() && !is_there() {
            return Ok(false);
        }
        let new = read(&self.path)?;
        if let Some(old) = self.set_rules(new) {
            // Dropping thousands of rules is slow. Wait until no other thread refers to the old
            // ones, so that they are dropped here, and not by a thread that serves sessions.
            while Arc::strong_count(&old) > 1 {
                thread::sleep(Duration::from_millis(1));
            }
        }
        Ok(true)
    }

    /// Returns the old rules.
    pub(crate) fn set_rules(&self, rules: Rules) -> Option<Arc<Rules>> {
        let old = locked(&self.rules).replace(Arc::new(rules));
        self.generation.fetch_add(1, Ordering::SeqCst);
        old
    }

    /// Makes all sessions look up their rights again, after certificates may have been revoked.
    pub(crate) fn revocations_changed(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    #[must_use]
    pub(crate) fn has_rules(&self) -> bool {
        locked(&self.rules).is_some()
    }

    /// Warnings about rules that are valid, but cannot do what they seem to say, or that others can
    /// remove. Looking at their directories and groups can block.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.warnings_of_content();
        warnings.extend(self.warning_of_place());
        warnings
    }

    /// The [warnings](Self::warnings) that hold wherever the file lies.
    pub(crate) fn warnings_of_content(&self) -> Vec<String> {
        self.rules().map(|rules| rules.warnings(&self.path)).unwrap_or_default()
    }

    /// The [warning](Self::warnings) that others can remove the rules, if they can.
    pub(crate) fn warning_of_place(&self) -> Option<String> {
        if !self.has_rules() {
            return None;
        }
        let exposure = directories::exposure(&self.path)?;
        Some(format!(
            "access rules {}: others can remove them, or put other rules in their place, since {exposure}; keep \
             them where only root and the daemon's user can write",
            self.path.display()
        ))
    }

    /// Where the rules in force name a token that they do not have, if they do.
    pub(crate) fn missing_tokens(&self) -> Option<String> {
        let lines: Vec<String> = self.rules()?.missing_tokens.iter().map(|line| format!("line {line}")).collect();
        if lines.is_empty() { None } else { Some(format!("{}, {}", self.path.display(), lines.join(", "))) }
    }

    /// Which rules are in force. A caller may reuse an answer while this number is the same, if it
    /// has read the number first: it rises only after the rules have been replaced.
    #[must_use]
    pub(crate) fn generation(&self) -> u32 {
        self.generation.load(Ordering::Acquire)
    }

    fn rules(&self) -> Option<Arc<Rules>> {
        locked(&self.rules).clone()
    }

    /// What somebody is allowed; `None` if no rules restrict it. `picked` is the caller's cached
    /// [`Allowed::picked`] for this identity, and is reused unless the rules have been reloaded.
    #[must_use]
    pub(crate) fn allowed(&self, who: &Identity, picked: Option<&Arc<Picked>>) -> Option<Allowed> {
        let rules = if who.has_revoked_certificate() { Arc::clone(&NO_RIGHTS) } else { self.rules()? };
        Some(Allowed::new(rules, who, picked))
    }

    /// The name by which `--replace` and the op `job` recognize the same client at any daemon. A
    /// token that the rules no longer list is ignored. Without rules, a token that was handed over
    /// still counts here, unlike in [`Self::verified`]. Its session thus keeps the name that it had
    /// before the hand-over. No new session can present a token without rules.
    #[must_use]
    pub(crate) fn name_on_all_hosts(&self, who: &Identity) -> String {
        self.rules().map_or_else(|| who.name_on_all_hosts(), |rules| rules.known(who).name_on_all_hosts())
    }

    /// A copy of the identity. Its token is removed unless the rules in force still list it.
    #[must_use]
    pub(crate) fn verified(&self, who: &Identity) -> Identity {
        match self.rules() {
            Some(rules) => rules.known(who).into_owned(),
            None => Identity { token: None, token_hash: None, ..who.clone() },
        }
    }

    /// The name by which a reservation allows somebody; see [`Identity::name`].
    #[must_use]
    pub(crate) fn verified_name(&self, who: &Identity) -> Option<String> {
        self.verified(who).name()
    }

    #[must_use]
    pub(crate) fn reservation_limits(&self, who: &Identity) -> Option<ReservationLimits> {
        Some(self.allowed(who, None)?.picked().limits()?.reservations)
    }

    #[must_use]
    pub(crate) fn hold_max(&self, who: &Identity) -> Option<Duration> {
        // The limits of the file stay in force for a holder whose certificate has been revoked.
        self.rules()?.picked(who).limits()?.hold_max
    }

    #[must_use]
    pub(crate) fn hold_max_least(&self) -> Option<Duration> {
        self.rules()?.limits.iter().filter_map(|limits| limits.hold_max).min()
    }

    /// Checks whether `who` may do what is demanded. `picked` is as for [`Self::allowed`].
    ///
    /// # Errors
    /// Why not, and whom to ask.
    pub(crate) fn check(&self, who: &Identity, picked: Option<&Arc<Picked>>, demand: Demand<'_>) -> Result<(), String> {
        let Some(allowed) = self.allowed(who, picked) else {
            return check_without_rules(who, demand.right, self.socket.as_deref());
        };
        if allowed.allows(demand) {
            return Ok(());
        }
        Err(self.denial(who, &allowed, demand))
    }

    fn denial(&self, who: &Identity, allowed: &Allowed, demand: Demand<'_>) -> String {
        let what = match (demand.right, demand.lock) {
            (Right::Look, Some(lock)) => format!("see who holds the lock {lock}"),
            (Right::Look, None) => "see who holds locks".into(),
            (Right::Lock, Some(lock)) if demand.want.is_some() => format!("lock {lock} in this way"),
            (Right::Lock, _) => "lock anything".into(),
            (Right::Kick, Some(lock)) => format!("end the sessions that hold the lock {lock}"),
            (Right::Kick, None) => "end the sessions of others".into(),
            (Right::Admin, _) => "change what the daemon does".into(),
            (Right::Configure, Some(lock)) => format!("pause the lock {lock} or change its settings"),
            (Right::Reserve, Some(lock)) => format!("reserve members of {lock}"),
            (Right::Configure | Right::Reserve, None) => "pause all locks or change their settings".into(),
        };
        if who.has_revoked_certificate() {
            let who = who.in_refusal();
            return format!(
                "{who} may not {what}: its certificate has been revoked; ask the administrator of the daemon"
            );
        }
        let who = who.in_refusal();
        let contact = allowed.rules.contact().unwrap_or("the administrator of the daemon");
        if let Some(most) = allowed.lower_priority(demand) {
            return format!(
                "{who} may not {what}: the priority can be {most} at most (priority_max in the access rules); lower it, or ask {contact}"
            );
        }
        let remedy = match demand.right {
            Right::Look | Right::Lock => format!("ask {contact}"),
            right => format!("{}ask {contact} for the right \"{right}\"", self.who_may(allowed, demand)),
        };
        format!("{who} may not {what}: no access rule allows it; {remedy}")
    }

    /// The part of a refusal that says who may do what was refused: root on the Unix socket if the
    /// rules allow that, or else a few identities from a rule. It may be empty.
    fn who_may(&self, refused: &Allowed, demand: Demand<'_>) -> String {
        let rules = &refused.rules;
        if let Some(socket) = &self.socket
            && rules.allows(&rules.picked(&Identity::of_root()), demand).is_some()
        {
            let server = format!("unix:{}", socket.display());
            return format!("run it as root on {}, with --server {}; or ", host_name(), shell::word(&server));
        }
        // Only clients that may see the lock's holders learn the names of others.
        if !refused.allows(Demand { right: Right::Look, want: None, ..demand }) {
            return String::new();
        }
        match rules.administrators_for(demand.right, demand.lock) {
            Some(administrators) => format!("it is allowed to {administrators}; "),
            None => String::new(),
        }
    }

    /// The rights that any rule gives somebody, whatever its names. This is for display, and grants
    /// nothing.
    pub(crate) fn rights(&self, who: &Identity) -> Vec<&'static str> {
        let allowed = self.allowed(who, None);
        let has = |right: Right| match &allowed {
            Some(allowed) => allowed.rules.gives_anywhere(allowed.picked(), right),
            None => check_without_rules(who, right, None).is_ok(),
        };
        RIGHTS.iter().filter(|(_, right)| has(*right)).map(|(word, _)| *word).collect()
    }

    /// Who a session is that presents a token. The daemon cannot see whether the client of a
    /// reverse proxy has used TLS, and accepts its token; the proxy has to require that.
    ///
    /// # Errors
    /// If nobody has it, or it came over a network where others can read it.
    pub(crate) fn identify(&self, who: &Identity, token: &Token) -> Result<Arc<Identity>, String> {
        if who.origin == Origin::Network && !who.is_encrypted && !self.tokens_in_clear {
            return Err(
                "a token must not cross a network in the clear, and this one has: replace it, and connect with \
                        TLS (tls://); --tokens-in-clear of the daemon allows it anyway"
                    .into(),
            );
        }
        let known = self.rules().and_then(|rules| rules.token(token));
        let (name, hash) = known.ok_or("the daemon does not know this token; ask its administrator for a new one")?;
        Ok(Arc::new(Identity { token: Some(name), token_hash: Some(hash), ..who.clone() }))
    }

    #[must_use]
    pub(crate) fn has_tokens(&self) -> bool {
        self.rules().is_some_and(|rules| !rules.tokens.is_empty())
    }

    /// Counts a session in the quota of its identity. Returns `None` if the rules have no limits
    /// for it. `peer` is as for `Identity::quota_key`, and `was_counted` as for `Share::new`.
    ///
    /// # Errors
    /// If the limit of sessions is reached, and the session was not counted before.
    pub(crate) fn share(
        &self,
        who: &Identity,
        picked: Option<&Arc<Picked>>,
        peer: &str,
        was_counted: bool,
    ) -> Result<Option<Box<Share>>, String> {
        let Some(rules) = self.rules() else { return Ok(None) };
        let Allowed { rules, picked } = Allowed::new(rules, who, picked);
        let Some(limits) = picked.limits() else { return Ok(None) };
        let who = rules.known(who);
        let key = who.quota_key(peer);
        let quota = self.quota(&key, limits);
        let share = Share::new(quota, was_counted).map_err(|limit| {
            let name = if who.is_known() { who.to_string() } else { key };
            format!("{name} already has {limit}")
        })?;
        Ok(Some(Box::new(share)))
    }

    /// Finds or creates the quota for an [`Identity::quota_key`] under these limits. Sessions of
    /// one key can match different `[[limit]]`s, as a local and a remote one do, and each limit
    /// counts its own. After a reload that changes the limits, each session moves to a new quota
    /// with its next request.
    fn quota(&self, key: &str, limits: Limits) -> Arc<Quota> {
        let key = (key.to_owned(), limits);
        let mut quotas = locked(&self.quotas);
        if let Some(quota) = quotas.get(&key) {
            return Arc::clone(quota);
        }
        if quotas.len() == quotas.capacity() {
            // Drop the quotas that no session uses. Then make room for as many again as remain, so
            // that this scan is not repeated for each new identity.
            quotas.retain(|_, quota| Arc::strong_count(quota) > 1 || quota.counts_requests());
            let count = quotas.len();
            quotas.reserve(count);
        }
        let quota = Arc::new(Quota::new(limits));
        quotas.insert(key, Arc::clone(&quota));
        quota
    }
}

impl Allowed {
    fn new(rules: Arc<Rules>, who: &Identity, picked: Option<&Arc<Picked>>) -> Self {
        let picked = match picked {
            Some(picked) if rules.has(picked) => Arc::clone(picked),
            _ => rules.picked(who),
        };
        Self { rules, picked }
    }

    /// The identity's own rules, which a caller can keep and pass to [`Access::allowed`].
    #[must_use]
    pub(crate) fn picked(&self) -> &Arc<Picked> {
        &self.picked
    }

    #[must_use]
    pub(crate) fn allows(&self, demand: Demand<'_>) -> bool {
        self.rules.allows(&self.picked, demand).is_some()
    }

    /// The highest priority, from 0 up to below the demanded one, with which the acquire would be
    /// allowed. A refusal suggests it.
    fn lower_priority(&self, demand: Demand<'_>) -> Option<i8> {
        let want = demand.want?;
        // A rule that allows a priority allows all lower ones, so a binary search works.
        let lower: Vec<i8> = (0..want.priority).collect();
        let allowed_count =
            lower.partition_point(|&priority| self.allows(Demand { want: Some(Want { priority, ..want }), ..demand }));
        lower[..allowed_count].last().copied()
    }

    #[must_use]
    pub(crate) fn sees(&self, lock: &LockName) -> bool {
        self.allows(Demand { right: Right::Look, lock: Some(lock), want: None })
    }

    #[must_use]
    pub(crate) fn allows_every_acquire(&self) -> bool {
        self.rules.allows_every_acquire(&self.picked, None)
    }

    #[must_use]
    pub(crate) fn allows_every_acquire_of(&self, lock: &LockName) -> bool {
        self.rules.allows_every_acquire(&self.picked, Some(lock))
    }
}

/// The policy without a file of rules: everybody may lock. The rest needs the Unix socket, and is
/// for root, the daemon's user, and all whom a private socket admits.
fn check_without_rules(who: &Identity, right: Right, socket: Option<&Path>) -> Result<(), String> {
    let is_trusted = match &who.origin {
        Origin::Unix(peer) => peer.uid == 0 || peer.uid == Uid::effective().as_raw() || peer.through_private_socket,
        Origin::Loopback | Origin::Proxy | Origin::Network => false,
    };
    let what = match right {
        Right::Look | Right::Lock => return Ok(()),
        _ if is_trusted => return Ok(()),
        Right::Kick => "end the sessions of others",
        Right::Admin => "change what the daemon does",
        Right::Configure | Right::Reserve => "pause locks or change their settings",
    };
    let remedy = match (&who.origin, socket) {
        (Origin::Unix(_), _) => "use this Unix socket as root or as the daemon's user".to_owned(),
        (_, Some(socket)) => format!(
            "run it on {}, as root or as the daemon's user, with --server {}",
            host_name(),
            shell::word(&format!("unix:{}", socket.display()))
        ),
        (_, None) => {
            "the daemon allows that only through a Unix socket, and has none; add --tcp unix:PATH to its options"
                .to_owned()
        }
    };
    let who = who.in_refusal();
    Err(format!("{who} may not {what}: {remedy}; or write access rules ({DEFAULT_FILE})"))
}

/// Reads a file of rules that only root and this process's user can change.
///
/// # Errors
/// If it cannot be used.
pub(crate) fn read(path: &Path) -> Result<Rules, AccessError> {
    const GROUP_OR_OTHERS_WRITE: u32 = 0o022;
    let failed = |error| AccessError::Read { path: path.into(), error };
    // The file that is checked must be the one that is read, even if its name is given to another.
    let mut opened = File::open(path).map_err(failed)?;
    let file = opened.metadata().map_err(failed)?;
    let is_ours = file.uid() == 0 || file.uid() == Uid::effective().as_raw();
    if !is_ours {
        return Err(AccessError::Owner { path: path.into(), uid: file.uid() });
    }
    if file.permissions().mode() & GROUP_OR_OTHERS_WRITE != 0 {
        return Err(AccessError::Writable { path: path.into() });
    }
    if file.len() > ACCESS_BYTES_MAX {
        return Err(AccessError::Large { path: path.into(), bytes: file.len() });
    }
    let mut bytes = Vec::new();
    opened.read_to_end(&mut bytes).map_err(failed)?;
    let text = decoded(bytes).map_err(failed)?;
    Rules::parse(&text).map_err(|error| AccessError::Rules { path: path.into(), error })
}

#[cfg(test)]
impl Access {
    pub(crate) fn without_rules() -> Self {
        Self {
            path: PathBuf::new(),
            is_named: false,
            rules: Mutex::default(),
            generation: AtomicU32::new(1),
            quotas: Mutex::default(),
            tokens_in_clear: false,
            socket: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    /// An administrator writes the first rules while the daemon runs: they are in force after a
    /// reload, and stay so if the file goes.
    #[test]
    fn the_first_rules() {
        let folder = tempfile::tempdir().unwrap();
        let access = Access { path: folder.path().join("access.toml"), ..Access::without_rules() };
        let may_lock =
            || access.check(&Identity::default(), None, Demand { right: Right::Lock, lock: None, want: None });
        assert!(matches!(access.reload(), Ok(false)) && may_lock().is_ok());
        std::fs::write(&access.path, "").unwrap();
        assert!(matches!(access.reload(), Ok(true)) && may_lock().is_err());
        std::fs::remove_file(&access.path).unwrap();
        assert!(access.reload().is_err() && may_lock().is_err());
    }

    /// Without its rules, the daemon would admit those whom they exclude.
    #[test]
    fn a_link_to_missing_rules_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let access = Access { path: folder.path().join("access.toml"), ..Access::without_rules() };
        std::os::unix::fs::symlink("missing", &access.path).unwrap();
        assert!(matches!(access.reload(), Err(AccessError::Read { .. })));
        let below_link = Access { path: access.path.join("access.toml"), ..Access::without_rules() };
        assert!(matches!(below_link.reload(), Err(AccessError::Read { .. })));
    }

    /// One user has one quota, before and after its name is known. So has an IPv4 address, however
    /// it is written, and an IPv6 network, in which a host can take as many addresses as it likes.
    #[test]
    fn who_shares_a_quota() {
        let access = Access::without_rules();
        access.set_rules(Rules::parse("[[limit]]\nwho = [\"anyone\"]\nsessions = 1\n").unwrap());
        let root = identity::UnixPeer { uid: 0, gid: 0, through_private_socket: false };
        let root = Identity { origin: Origin::Unix(root), ..Identity::default() };
        let share = |who: &Identity, peer: &str| access.share(who, None, peer, false);
        let _place = share(&root, "unix:pid=1").unwrap();
        root.look_up_user();
        assert!(share(&root, "unix:pid=2").unwrap_err().starts_with("unix:root already has 1 sessions"));
        let stranger = Identity::default();
        let mut places = Vec::new();
        for (peer, key) in [
            ("192.0.2.1:1", None),
            ("[::ffff:192.0.2.1]:2", Some("192.0.2.1 ")),
            ("192.0.2.2:1", None),
            ("[2001:db8::1]:1", None),
            ("[2001:db8::2:3]:1", Some("2001:db8::/64 ")),
            ("[2001:db8:0:1::1]:1", None),
        ] {
            match (share(&stranger, peer), key) {
                (Ok(place), None) => places.push(place),
                (Err(limit), Some(key)) => assert!(limit.starts_with(key), "{peer}: {limit}"),
                (place, _) => panic!("{peer}: {place:?}"),
            }
        }
    }

    /// A revoked token passes no reservation, nor does a user before the lookup of the name.
    #[test]
    fn only_proven_names_are_verified() {
        let access = Access::without_rules();
        let list = |secret| {
            access.set_rules(Rules::parse(&format!("tokens.ci = ['{}']", TokenHash::from_token(secret))).unwrap())
        };
        list("old");
        let ci = access.identify(&Identity::of_address(true), &Token::parse("old").unwrap()).unwrap();
        assert_eq!(access.verified_name(&ci).as_deref(), Some("token:ci"));
        list("new");
        assert_eq!(access.verified_name(&ci), None);
        let peer = identity::UnixPeer { uid: 987_654, gid: 0, through_private_socket: false };
        let user = Identity { origin: Origin::Unix(peer), ..Identity::default() };
        assert!(user.is_first_of_user() && access.verified_name(&user).is_none());
        user.look_up_user();
        assert_eq!(access.verified_name(&user).as_deref(), Some("unix:987654"));
    }

    /// A client that reconnects for each request, among many others, gets no higher rate.
    #[test]
    fn requests_of_sessions_that_have_gone() {
        let access = Access::without_rules();
        access.set_rules(Rules::parse("[[limit]]\nwho = [\"anyone\"]\nrequests_per_second = 1\n").unwrap());
        let asks =
            |peer: &str| access.share(&Identity::default(), None, peer, false).unwrap().unwrap().admits_request();
        let begun = Instant::now();
        let admitted = (0..100).filter(|number| asks(&format!("192.0.2.{number}:1")) && asks("198.51.100.1:1")).count();
        let seconds = usize::try_from(begun.elapsed().as_secs()).unwrap();
        assert!((1..=2 + seconds).contains(&admitted), "{admitted} in {seconds} s");
    }

    /// A token that others could read on its way is refused, unless that is allowed.
    #[test]
    fn tokens_in_clear() {
        let token = Token::parse("secret").unwrap();
        let hash = TokenHash::from_token("secret");
        for (who, tokens_in_clear, may) in [
            (Identity::of_address(false), false, false),
            (Identity::of_address(false), true, true),
            (Identity::of_tls_peer(false, None, false, None), false, true),
            (Identity::of_address(true), false, true),
        ] {
            let access = Access { tokens_in_clear, ..Access::without_rules() };
            access.set_rules(Rules::parse(&format!("[tokens]\nci = [\"{hash}\"]\n")).unwrap());
            match access.identify(&who, &token) {
                Ok(known) => assert!(may && known.to_string() == "token:ci", "{who:?}"),
                Err(why) => assert!(!may && why.contains("--tokens-in-clear"), "{who:?}: {why}"),
            }
        }
    }
}

//! What follows from a change of the settings for waiters and holders (decision 40).

pub(super) mod member_queues;
mod pools;
mod reservations;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Waker;

use super::mailbox::Notice;
use super::{Locks, Shards, Source};
use crate::base::host_list::{Host, ONLY_THE_DOMAIN_DIFFERS, Verdict};
use crate::daemon::pools::settings_table::SettingsTable;
use crate::daemon::stop_time::{Cause, Revocation};
use crate::limits::SWEPT_AT_ONCE;
use distrilock_engine::{Admission, Asked, Input, SessionId, Withdrawal};
use distrilock_protocol::limits::KICK_AFTER_MS;
use distrilock_protocol::name::LockName;

impl Locks {
    /// Puts other settings in force, and returns once nothing is granted by the old ones. Only one
    /// thread calls this at a time. `show` gets them before any waiter is granted by them.
    pub(crate) fn set_name_settings(self: &Arc<Self>, new: SettingsTable, show: impl FnOnce(Arc<SettingsTable>)) {
        let (old, new) = (self.name_settings.current(), Arc::new(new));
        self.name_settings.replace(Arc::clone(&new));
        show(Arc::clone(&new));
        self.set_admissions();
        let changed_pools = self.set_pools(&new);
        self.renew_passes(&old);
        self.name_settings.complete();
        self.set_admissions();
        // Requests for several locks give back what they may no longer be granted.
        for ((session, request), progress) in self.gatherings.all() {
            let awaits_pause = progress.awaited().is_some_and(|awaited| new.pause(awaited).is_some());
            if awaits_pause || progress.locks.iter().any(|lock| changed_pools.contains(lock)) {
                self.mailboxes.post(session, Notice::SettingsChanged(request)).into_iter().for_each(Waker::wake);
            }
        }
        self.enforce_hosts();
    }

    /// A call to the file server that began at this time has shown that the settings are current.
    pub(crate) fn settings_checked(self: &Arc<Self>, begun_ms: u64) {
        if self.name_settings.checked(begun_ms) {
            self.set_admissions();
        }
    }

    /// Corrects the admission of each known name. Patterns are matched while no shard is
    /// locked.
    fn set_admissions(self: &Arc<Self>) {
        for shard in Shards::all() {
            let mut after = None;
            loop {
                let owned = |(name, admission): (&LockName, Admission)| (name.clone(), admission);
                let known: Vec<_> =
                    self.shards.lock(shard).admissions(after.as_ref()).take(SWEPT_AT_ONCE).map(owned).collect();
                let Some((last, _)) = known.last() else { break };
                after = Some(last.clone());
                for (name, before) in known {
                    let admission = self.name_settings.admission(&name);
                    if admission != before {
                        self.submit_to_shard(shard, Input::Admission(name, admission), Source::Daemon);
                    }
                }
            }
        }
    }

    /// Refuses the waiters and revokes the holders on hosts that are not listed for their locks.
    pub(crate) fn enforce_hosts(self: &Arc<Self>) {
        let table = self.name_settings.current();
        if table.iter().all(|settings| settings.hosts.is_empty()) {
            return;
        }
        for queue in self.shards.queues(|queues| queues.retain(|queue| table.has_hosts(&queue.name))) {
            for waiter in queue.waiters.iter().filter(|it| self.wrong_host(&table, &queue.name, it.session).is_some()) {
                let asked = Asked { name: queue.name.clone(), session: waiter.session, request: waiter.request };
                self.submit(&queue.name, Input::Withdraw { asked, why: Withdrawal::Closing }, Source::Daemon);
            }
        }
        let mut revoked = BTreeSet::new();
        for (name, session, _) in self.shards.held_before(u64::MAX).flatten() {
            if let Some(reason) = self.wrong_host(&table, &name, session)
                && self.mailboxes.description(session).revocation.is_none()
                && revoked.insert(session)
            {
                let by = "a change to the list of hosts".into();
                self.revoke(vec![session], Revocation::new(Cause::Order, by, reason, KICK_AFTER_MS.into()));
            }
        }
    }

    /// Why a session's host may not hold a lock, if it may not.
    pub(crate) fn wrong_host(&self, table: &SettingsTable, lock: &LockName, session: SessionId) -> Option<String> {
        if !table.has_hosts(lock) {
            return None;
        }
        let host = self.host_of(session);
        match host.judge(hosts_of(table, lock)) {
            Verdict::Listed => None,
            Verdict::Unlisted => Some(format!("{host} is not one of the hosts of {lock}")),
            Verdict::OtherDomain(entry) if !host.has_placeholder_domain() => {
                Some(format!("{host} is not one of the hosts of {lock}, where {entry} {ONLY_THE_DOMAIN_DIFFERS}"))
            }
            // Older clients never say their domain. A refusal would make their job run nowhere.
            Verdict::UnknownDomain(entry) | Verdict::OtherDomain(entry) => {
                if self.name_settings.is_new_doubt(&host) {
                    let host = host.name();
                    tracing::warn!(
                        "{host} has not said its domain, and counts as {entry} for the lock {lock}; put its whole \
                         name in its /etc/hosts and upgrade its client, or list it as {host}"
                    );
                }
                None
            }
        }
    }

    /// The host that a session has named in `host_names`, or else in its hello, or else this one.
    fn host_of(&self, session: SessionId) -> Host {
        let description = self.mailboxes.description(session);
        if let Some(names) = description.host_names {
            return Host::named(&names);
        }
        let own = self.name_settings.own_host();
        let said = description.introduction.and_then(|it| it.host.clone()).map(|name| Host::named(&[name]));
        said.filter(|said| said.name() != own.name()).unwrap_or(own)
    }
}

/// The entries in a lock's list of hosts, and in the lists of its groups.
fn hosts_of<'a>(table: &'a SettingsTable, lock: &'a LockName) -> Vec<&'a str> {
    let (mut lists, mut seen, mut hosts) = (vec![lock.as_str()], BTreeSet::new(), Vec::new());
    while let Some(list) = lists.pop() {
        for entry in table.get(list).into_iter().flat_map(|settings| &settings.hosts) {
            match entry.strip_prefix('@') {
                Some(group) => lists.extend(seen.insert(group).then_some(group)),
                None => hosts.push(entry.as_str()),
            }
        }
    }
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;
    use distrilock_protocol::v1::NameSettings;

    /// Groups nest, even in a circle, and a host is known with its domain or without.
    #[test]
    fn hosts() {
        let names = serde_json::json!([
            {"name": "job", "hosts": ["@backend", "web1.example.org"]},
            {"name": "backend", "hosts": ["db?", "@job", "*.lab.example.org"]},
        ]);
        let table = SettingsTable::new(1, serde_json::from_value::<Vec<NameSettings>>(names).unwrap(), 0);
        let job = LockName::parse(b"job").unwrap();
        let judge = |host: &str| Host::named(&[host]).judge(hosts_of(&table, &job));
        assert_eq!(
            ["db1", "db2.example.com", "web1.example.org", "pi.lab.example.org"].map(judge),
            [Verdict::Listed; 4]
        );
        assert_eq!(["db10", "web2", "pi", "backend"].map(judge), [Verdict::Unlisted; 4]);
        assert_eq!(judge("web1.example.com"), Verdict::OtherDomain("web1.example.org"));
        assert_eq!(judge("web1"), Verdict::UnknownDomain("web1.example.org"));
    }
}

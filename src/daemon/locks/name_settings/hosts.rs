//! Decides whether a session's host may hold a lock that has a list of hosts, and removes the
//! waiters and holders whose hosts may not.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::daemon::locks::{Locks, Source};
use crate::daemon::pools::settings_table::SettingsTable;
use crate::daemon::stop_time::{Cause, Revocation};
use crate::pool_rules::host_list::{Host, HostMatch, ONLY_THE_DOMAIN_DIFFERS, flat_list};
use distrilock_engine::time::{Millis, Moment};
use distrilock_engine::{Asked, Hold, Input, SessionId, Withdrawal};
use distrilock_protocol::limits::KICK_AFTER_MS;
use distrilock_protocol::name::LockName;

/// Why a session's host may not hold a lock.
pub(crate) struct WrongHost {
    pub(crate) message: String,
    /// Whether a listed host differs from it only in its domain.
    pub(crate) is_other_domain: bool,
}

impl Locks {
    /// Refuses the waiters and revokes the holders whose hosts are not listed for their locks. A
    /// request is checked when it is made, so this catches those that were admitted under an
    /// earlier list.
    pub(crate) fn enforce_hosts(self: &Arc<Self>) {
        let table = self.name_settings.current();
        let has_host_lists = table.iter().any(|settings| !settings.hosts.is_empty());
        if !has_host_lists {
            return;
        }
        // Waiters come first, so that one that is granted meanwhile is found among the holders.
        self.refuse_waiters_on_wrong_hosts(&table);
        self.revoke_holders_on_wrong_hosts(&table);
    }

    fn refuse_waiters_on_wrong_hosts(self: &Arc<Self>, table: &SettingsTable) {
        let queues = self.shards.queues(|queues| queues.retain(|queue| table.has_hosts(&queue.name)));
        for queue in queues {
            for waiter in &queue.waiters {
                if self.wrong_host(table, &queue.name, waiter.session).is_some() {
                    let asked = Asked { name: queue.name.clone(), session: waiter.session, request: waiter.request };
                    self.submit(&queue.name, Input::Withdraw { asked, why: Withdrawal::Closing }, Source::Daemon);
                }
            }
        }
    }

    fn revoke_holders_on_wrong_hosts(self: &Arc<Self>, table: &SettingsTable) {
        let mut revoked = BTreeSet::new();
        for Hold { name, session, .. } in self.shards.held_before(Moment::NEVER).flatten() {
            let Some(WrongHost { message: reason, .. }) = self.wrong_host(table, &name, session) else { continue };
            if self.mailboxes.description(session).revocation.is_some() {
                continue;
            }
            // A session may hold several such locks. Its description shows a revocation only after
            // it has read the notice.
            let is_first_lock = revoked.insert(session);
            if is_first_lock {
                let by = "a change to the list of hosts".into();
                self.revoke(vec![session], Revocation::new(Cause::Order, by, reason, Millis(KICK_AFTER_MS.into())));
            }
        }
    }

    /// Returns why a session's host may not hold a lock, or `None` if it may.
    pub(crate) fn wrong_host(&self, table: &SettingsTable, lock: &LockName, session: SessionId) -> Option<WrongHost> {
        if !table.has_hosts(lock) {
            return None;
        }
        let host = self.host_of(session);
        match host.judge(hosts_of(table, lock)) {
            HostMatch::Listed => None,
            HostMatch::Unlisted => {
                Some(WrongHost { message: format!("{host} is not one of the hosts of {lock}"), is_other_domain: false })
            }
            HostMatch::OtherDomain(entry) if !host.has_placeholder_domain() => {
                let message =
                    format!("{host} is not one of the hosts of {lock}, where {entry} {ONLY_THE_DOMAIN_DIFFERS}");
                Some(WrongHost { message, is_other_domain: true })
            }
            // `db*.prod.example.org` is there to keep `db-test` out, which would otherwise serve
            // production's period. But this host may be meant, so its run has to warn.
            HostMatch::UnknownDomain(entry) | HostMatch::OtherDomain(entry) if !host.is_named_by(entry) => {
                let message = format!(
                    "{host} has not said its domain, and so is not one of the hosts of {lock}, where {entry} \
                     {ONLY_THE_DOMAIN_DIFFERS}"
                );
                Some(WrongHost { message, is_other_domain: true })
            }
            // The short name matches, and the host's real domain is unknown. Older clients never
            // send their domain, and a refusal would make their job run nowhere.
            HostMatch::UnknownDomain(entry) | HostMatch::OtherDomain(entry) => {
                if self.name_settings.record_host_without_domain(&host) {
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

    /// Returns the host that a session's client runs on, to be checked against a lock's list of
    /// allowed hosts. It is the one that the client has named in `host_names`, or else in its
    /// hello. A client that has named no other host counts as running on this one.
    pub(crate) fn host_of(&self, session: SessionId) -> Host {
        let description = self.mailboxes.description(session);
        if let Some(names) = description.host_names {
            return Host::named(&names);
        }
        let own_host = self.name_settings.own_host();
        let Some(introduction) = description.introduction else { return own_host };
        let Some(name) = introduction.host.clone() else { return own_host };
        let named_host = Host::named(&[name]);
        if named_host.name() == own_host.name() { own_host } else { named_host }
    }
}

fn hosts_of<'a>(table: &'a SettingsTable, lock: &'a LockName) -> Vec<&'a str> {
    flat_list(lock.as_str(), |name| table.get(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use distrilock_protocol::v1::NameSettings;

    /// Groups nest, even in a circle, and a host is known with its domain or without.
    #[test]
    fn a_host_is_found_through_nested_groups() {
        let names = serde_json::json!([
            {"name": "job", "hosts": ["@backend", "web1.example.org"]},
            {"name": "backend", "hosts": ["db?", "@job", "*.lab.example.org"]},
        ]);
        let table = SettingsTable::new(1, serde_json::from_value::<Vec<NameSettings>>(names).unwrap(), 0);
        let job = LockName::parse(b"job").unwrap();
        let judge = |host: &str| Host::named(&[host]).judge(hosts_of(&table, &job));
        assert_eq!(
            ["db1", "db2.example.com", "web1.example.org", "pi.lab.example.org"].map(judge),
            [HostMatch::Listed; 4]
        );
        assert_eq!(["db10", "web2", "pi", "backend"].map(judge), [HostMatch::Unlisted; 4]);
        assert_eq!(judge("web1.example.com"), HostMatch::OtherDomain("web1.example.org"));
        assert_eq!(judge("web1"), HostMatch::UnknownDomain("web1.example.org"));
    }
}

//! The ops `settings` and `configure`.

use super::Session;
use super::question::Question;
use crate::access::{Demand, Right};
use crate::base::time_slice::TimeSlice;
use crate::limits::LIST_BYTES_ENOUGH;
use crate::name_settings::Outcome;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Configure, Done, ErrorWord, Id, NameSettings, Reply, SettingsPage, SettingsQuery};

impl Session {
    /// Answers with a page of the settings. Returns the rest of the question if this turn has
    /// found nothing that the session may see.
    pub(super) fn answer_settings(
        &mut self,
        id: Option<Id>,
        mut query: SettingsQuery,
        out: &mut Vec<u8>,
    ) -> Option<Question> {
        let (table, allowed) = (self.shared.locks.name_settings.current(), self.sight());
        if let Some(fault) = table.fault() {
            self.refuse(id.as_ref(), ErrorWord::Storage, fault, out);
            return None;
        }
        // A pattern is no lock name: it takes the right to see all.
        let sees = |settings: &NameSettings| {
            let lock = || LockName::parse(settings.name.as_bytes()).ok();
            allowed
                .as_ref()
                .is_none_or(|it| it.allows(Demand { right: Right::Look, lock: lock().as_ref(), want: None }))
        };
        let mut page = SettingsPage { revision: table.revision, ..SettingsPage::default() };
        let (mut bytes, mut slice) = (0, TimeSlice::begin());
        let found: Box<dyn Iterator<Item = &NameSettings>> = match &query.name {
            Some(name) => Box::new(table.get(name).into_iter()),
            None => Box::new(table.after(query.after.as_deref())),
        };
        let mut found = found.filter(|settings| !query.paused || !settings.pauses.is_empty()).peekable();
        let mut last = None;
        while let Some(settings) = found.next() {
            if sees(settings) {
                bytes += serde_json::to_vec(settings).map_or(0, |text| text.len());
                // One name alone fits into a message, but not always after others.
                if bytes > LIST_BYTES_ENOUGH && !page.names.is_empty() {
                    page.more = true;
                    break;
                }
                page.names.push(settings.clone());
            }
            if allowed.is_some() && slice.is_over() && found.peek().is_some() {
                (page.more, last) = (true, Some(settings.name.clone()));
                break;
            }
        }
        drop(found);
        if page.more && page.names.is_empty() {
            query.after = last;
            return Some(Question::Settings { id, query });
        }
        self.codec.send_v1(&Reply::yes(id.as_ref(), page), out);
        None
    }

    pub(super) fn configure(&mut self, id: Option<Id>, configure: Configure, out: &mut Vec<u8>) {
        // A pattern and `clear` take the right for all names.
        let denial = |name: Option<&str>| {
            let lock = name.and_then(|name| LockName::parse(name.as_bytes()).ok());
            self.denial(Demand { right: Right::Configure, lock: lock.as_ref(), want: None })
        };
        let denied = denial(None).and_then(|of_all| match configure.changes.is_empty() {
            true => Some(of_all),
            false => configure.changes.iter().find_map(|change| denial(change.name())),
        });
        if let Some(denial) = denied {
            return self.refuse(id.as_ref(), ErrorWord::Denied, &denial, out);
        }
        let store = &self.shared.settings_store;
        let begun = store
            .collect(self.id, configure)
            .and_then(|changes| changes.map(|changes| store.configure(changes, self.describe_as_author())).transpose());
        match begun {
            Ok(None) => self.codec.send_v1(&Reply::yes(id.as_ref(), Done {}), out),
            Ok(Some(outcome)) => self.answer_with(outcome, |outcome| Question::Configured { id, outcome }),
            Err((word, message)) => self.refuse(id.as_ref(), word, &message, out),
        }
    }

    /// Only a hand-over makes a session answer before the outcome is there.
    pub(super) fn answer_configure(&mut self, id: Option<&Id>, outcome: Option<&Outcome>, out: &mut Vec<u8>) {
        match outcome {
            Some(Ok(configured)) => self.codec.send_v1(&Reply::yes(id, configured), out),
            Some(Err((word, message))) => self.refuse(id, word.clone(), message, out),
            None => {
                let message = "the daemon restarts, and the change may or may not have been made; send it again";
                self.refuse(id, ErrorWord::Closing, message, out);
            }
        }
    }

    /// Who the session is, for people on any host: what it says, and what is proven if that
    /// differs.
    fn describe_as_author(&self) -> String {
        let (said, identity) = (self.mailbox.introduction().unwrap_or_default(), self.mailbox.identity().to_string());
        let host = said.host.as_deref().unwrap_or(&self.shared.node);
        match said.user {
            Some(user) if identity.strip_prefix("unix:") == Some(&user) => format!("{user}@{host}"),
            Some(user) => format!("{user}@{host} ({identity})"),
            None => format!("{identity} at {host}"),
        }
    }
}

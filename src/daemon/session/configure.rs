//! The ops `settings` and `configure`.

use super::Session;
use super::question::Question;
use crate::access::{Demand, Right};
use crate::base::time_slice::TimeSlice;
use crate::daemon::pools::{Author, Outcome, Permitted, reservable_member};
use crate::limits::LIST_BYTES_ENOUGH;
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{
    Change, Configure, Done, ErrorWord, Id, NameSettings, Reply, SettingsPage, SettingsQuery,
};

impl Session {
    /// Answers with a page of the settings. Returns the rest of the question if this turn has
    /// found nothing that the session may see.
    pub(super) fn answer_settings(
        &mut self,
        id: Option<Id>,
        mut query: SettingsQuery,
        out: &mut Vec<u8>,
    ) -> Option<Question> {
        let (listing, allowed) = (self.shared.settings_store.listing(), self.sight());
        let table = &listing.table;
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
                if let Some(parts) = listing.parts(&settings.name) {
                    page.more = !page.names.is_empty() || found.peek().is_some();
                    if page.names.is_empty() {
                        let Some(part) = query.part else {
                            self.refuse(id.as_ref(), ErrorWord::Limit, &too_large(&settings.name), out);
                            return None;
                        };
                        (page.parts, page.names) = (Some(parts), Vec::from_iter(listing.piece(settings, part)));
                    }
                    break;
                }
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
        page.names.iter_mut().for_each(|settings| settings.failures.clear());
        if last.is_some() && page.names.is_empty() {
            query.after = last;
            return Some(Question::Settings { id, query });
        }
        self.codec.send_v1(&Reply::yes(id.as_ref(), page), out);
        None
    }

    pub(super) fn configure(&mut self, id: Option<Id>, configure: Configure, out: &mut Vec<u8>) {
        let changes = match self.permitted(configure.changes) {
            Ok(changes) => changes,
            Err(denial) => return self.refuse(id.as_ref(), ErrorWord::Denied, &denial, out),
        };
        let store = &self.shared.settings_store;
        let author = || Author {
            by: self.describe_as_author(),
            identity: self.shared.access.verified(&self.mailbox.identity()),
            may_be_the_command: self.mailbox.introduction().is_some_and(|it| it.pid.is_some() && it.command.is_none()),
        };
        let begun = store
            .collect(self.id, changes, configure.part, configure.more)
            .and_then(|changes| changes.map(|changes| store.configure(changes, author())).transpose());
        match begun {
            Ok(None) => self.codec.send_v1(&Reply::yes(id.as_ref(), Done {}), out),
            Ok(Some(outcome)) => self.answer_with(outcome, |outcome| Question::Configured { id, outcome }),
            Err((word, message)) => self.refuse(id.as_ref(), word, &message, out),
        }
    }

    /// Finds the right for each change, or returns why the session lacks one.
    fn permitted(&self, changes: Vec<Change>) -> Result<Vec<Permitted>, String> {
        // A pattern and `clear` take the right for all names.
        let denial = |right, name: Option<&str>| {
            let lock = name.and_then(|name| LockName::parse(name.as_bytes()).ok());
            self.denial(Demand { right, lock: lock.as_ref(), want: None })
        };
        let is_limited = match denial(Right::Configure, None) {
            Some(of_all) if changes.is_empty() => return Err(of_all),
            of_all => of_all.is_some(),
        };
        let permit = |change: Change| {
            let Some(denied) = is_limited.then(|| denial(Right::Configure, change.name())).flatten() else {
                return Ok(Permitted { change, only_own: false });
            };
            match reservable_member(&change).map(|_| denial(Right::Reserve, change.name())) {
                Some(None) => Ok(Permitted { change, only_own: true }),
                Some(Some(of_reserve)) if matches!(change, Change::Reserve { .. }) => Err(of_reserve),
                _ => Err(denied),
            }
        };
        changes.into_iter().map(permit).collect()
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
        match &said.user {
            Some(user) if identity.strip_prefix("unix:") == Some(user) => format!("{user}@{host}"),
            Some(user) => format!("{user}@{host} ({identity})"),
            None => format!("{identity} at {host}"),
        }
    }
}

fn too_large(name: &str) -> String {
    format!(
        "the settings of {name} exceed a message of {FRAME_BYTES_MAX} bytes, which is the limit; upgrade the client, or ask \
         for pieces with \"part\""
    )
}

//! The calls of [`Client`] that read and change the settings of names: pools, hosts and pauses.
//!
//! Settings can be larger than a message may be, so they are divided in both directions:
//!
//! - Reading goes page by page (`read_settings`). A single name that is too large for a page, such
//!   as a pool with thousands of members, comes in pieces (`whole_page`). Each reply has the
//!   revision of the settings, which shows whether they have changed meanwhile.
//! - `configure` cuts a change with too many members into several (`split`), and sends the changes
//!   in as many requests as they need. The daemon applies them together, after the last one.

use serde::Serialize;
use serde::de::IgnoredAny;

use crate::cause::WithCause;
use crate::client::Client;
use crate::error::{AcquireError, RequestError};
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{
    Change, Configure, Configured, ErrorWord, LockSettings, NameSettings, Op, RequestObject, SettingsPage,
    SettingsQuery,
};

/// How much of a request its changes may fill. The rest is room for its other fields.
const PART_BYTES_MAX: usize = FRAME_BYTES_MAX - 256;

/// More pages than the settings of any daemon fill, even if reading has to restart a few times.
const PAGES_MAX: usize = 100_000;

/// What all pages of one reading have said.
struct Reading {
    revision: u64,
    names: Vec<NameSettings>,
    /// See [`SettingsPage::defined_total`].
    defined_total: Option<usize>,
}

impl Client {
    /// Returns the settings of all names that this session may see, in the order of the names. See
    /// [`configure`](Self::configure) for an example.
    ///
    /// # Errors
    /// [`RequestError::Refused`] with the word `unknown_op` if the daemon is too old for settings,
    /// and with `storage` if they cannot be read.
    pub async fn settings(&self) -> Result<Vec<NameSettings>, RequestError> {
        Ok(self.settings_with_revision().await?.1)
    }

    /// Returns the revision of the settings, and those of all names that this session may see.
    #[doc(hidden)]
    pub async fn settings_with_revision(&self) -> Result<(u64, Vec<NameSettings>), RequestError> {
        let Reading { revision, names, .. } = self.read_settings(SettingsQuery::default()).await?;
        Ok((revision, names))
    }

    /// Returns the settings of all names that this session may see, and how many further names
    /// have settings other than pauses. That count is always 0 from a daemon up to 0.8.
    #[doc(hidden)]
    pub async fn settings_with_hidden_count(&self) -> Result<(Vec<NameSettings>, usize), RequestError> {
        let Reading { names, defined_total, .. } = self.read_settings(SettingsQuery::default()).await?;
        let seen_count = names.iter().filter(|settings| settings.is_defined()).count();
        Ok((names, defined_total.unwrap_or(0).saturating_sub(seen_count)))
    }

    /// Returns the settings of one name, or of one pattern as it is written. See
    /// [`configure`](Self::configure) for an example.
    ///
    /// # Errors
    /// Those of [`settings`](Self::settings).
    pub async fn settings_of(&self, name: &str) -> Result<Option<NameSettings>, RequestError> {
        Ok(self.read_settings(SettingsQuery { name: Some(name.into()), ..SettingsQuery::default() }).await?.names.pop())
    }

    /// Returns the settings of the names and patterns that have pauses. See
    /// [`configure`](Self::configure) for an example.
    ///
    /// # Errors
    /// Those of [`settings`](Self::settings).
    pub async fn pauses(&self) -> Result<Vec<NameSettings>, RequestError> {
        Ok(self.read_settings(SettingsQuery { paused: true, ..SettingsQuery::default() }).await?.names)
    }

    /// Returns why the settings of a lock do not allow this session's host, if the daemon says so.
    /// It then records a skipped job in its history. Any other failure gives `None`; an acquire is
    /// checked for its host in any case.
    #[doc(hidden)]
    pub async fn wrong_host(&self, lock: &LockName) -> Option<WithCause<AcquireError>> {
        match self.ask_with_cause::<IgnoredAny>(&RequestObject::from(&Op::CheckHost(lock.clone()))).await {
            Err(WithCause { error: RequestError::Refused { word, message }, cause })
                if word == ErrorWord::WRONG_HOST =>
            {
                Some(WithCause { error: AcquireError::WrongHost { message, lock: Some(lock.clone()) }, cause })
            }
            _ => None,
        }
    }

    /// Returns the settings that apply to a lock, without a call to the lock directory. They are
    /// empty if no name had settings when the session began, or if the request fails, as it does on
    /// a host that they do not allow. The command uses them only for warnings.
    #[doc(hidden)]
    pub async fn lock_settings(&self, lock: &LockName) -> LockSettings {
        if !self.handle.has_settings {
            return LockSettings::default();
        }
        self.ask(&RequestObject::from(&Op::CheckHost(lock.clone()))).await.unwrap_or_default()
    }

    /// Reads all pages. It restarts if the settings change between two pages.
    async fn read_settings(&self, mut query: SettingsQuery) -> Result<Reading, RequestError> {
        let mut names = Vec::<NameSettings>::new();
        let mut revision = None;
        for _ in 0..PAGES_MAX {
            query.after = names.last().map(|last| last.name.clone());
            // If the settings have changed in the middle of this page, read it again.
            let Some(page) = self.whole_page(&query).await? else { continue };
            let has_changed = revision.is_some_and(|before| before != page.revision);
            revision = Some(page.revision);
            // The earlier pages are out of date: start again from the first name.
            if has_changed && !names.is_empty() {
                names.clear();
                continue;
            }
            // With a page that makes no progress, this would never end.
            let last_name = page.names.last().map(|last| &last.name);
            if page.more && last_name <= query.after.as_ref() {
                break;
            }
            names.extend(page.names);
            if !page.more {
                return Ok(Reading { revision: page.revision, names, defined_total: page.defined_total });
            }
        }
        Err(RequestError::EndlessList { locks: names.len() })
    }

    /// Reads a page. If the settings of its first name are too large for one message, the daemon
    /// refuses with `limit`; they are then read in numbered pieces, and joined. Returns `None` if
    /// the settings change between two pieces.
    async fn whole_page(&self, query: &SettingsQuery) -> Result<Option<SettingsPage>, RequestError> {
        let refusal = match self.settings_page(query.clone()).await {
            Err(refusal @ RequestError::Refused { word: ErrorWord::Limit, .. }) => refusal,
            page => return page.map(Some),
        };
        let mut page = match self.settings_page(SettingsQuery { part: Some(0), ..query.clone() }).await {
            // A daemon of 0.4 knows no pieces, so it meant another limit.
            Err(error) if error.may_be_unknown_field() => return Err(refusal),
            page => page?,
        };
        // `page` has the first piece of its first name. Append the other pieces to that.
        let (Some(parts), Some(whole)) = (page.parts, page.names.first_mut()) else { return Ok(Some(page)) };
        if parts > PAGES_MAX as u64 {
            return Err(RequestError::EndlessList { locks: 1 });
        }
        for part in 1..parts {
            let query = SettingsQuery { name: Some(whole.name.clone()), part: Some(part), ..SettingsQuery::default() };
            let mut next = self.settings_page(query).await?;
            if next.revision != page.revision {
                return Ok(None);
            }
            let Some(piece) = next.names.pop() else { return Ok(None) };
            whole.members.extend(piece.members);
            whole.pauses.extend(piece.pauses);
        }
        Ok(Some(page))
    }

    async fn settings_page(&self, query: SettingsQuery) -> Result<SettingsPage, RequestError> {
        self.ask(&RequestObject::from(&Op::Settings(query.into()))).await
    }

    /// Changes the settings of the lock directory: by all of these changes, or by none. Returns
    /// once every daemon honours them, except those in [`Configured::unconfirmed`].
    ///
    /// # Errors
    /// [`RequestError::Refused`] with the word `denied` without the right `configure`, with
    /// `bad_request` or `mismatch` for a change that is not valid, and with `unknown_op` if the
    /// daemon is too old for settings.
    ///
    /// ```no_run
    /// use distrilock_client::{Change, Client, PoolMember};
    ///
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let rig = PoolMember::new("rig1").label("board", "rpi4");
    /// client.configure([Change::members("rig", [rig]), Change::size("licence", 8)]).await?;
    /// assert_eq!(client.settings().await?.len(), 2);
    /// assert_eq!(client.settings_of("licence").await?.and_then(|it| it.size), Some(8));
    ///
    /// let done = client.configure([Change::pause("deploy.*", None, "release freeze", None)]).await?;
    /// assert!(done.unconfirmed.is_empty());
    /// assert_eq!(client.pauses().await?[0].name, "deploy.*");
    /// assert!(client.lock("deploy.web").acquire().await.is_err_and(|error| error.is_paused()));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn configure(&self, changes: impl IntoIterator<Item = Change>) -> Result<Configured, RequestError> {
        let send = async |configure: Configure| self.ask(&RequestObject::from(&Op::Configure(configure.into()))).await;
        let mut split_changes = Vec::new();
        for change in changes {
            split(change, &mut split_changes);
        }
        // No other `configure` may come between the parts of one that takes several requests. So
        // that one locks `configuring` exclusively, and any other shares it, until this function
        // returns.
        let (_exclusive_guard, _shared_guard);
        let takes_several_requests = split_changes.iter().map(item_bytes).sum::<usize>() > PART_BYTES_MAX;
        if takes_several_requests {
            _exclusive_guard = self.handle.configuring.write().await;
        } else {
            _shared_guard = self.handle.configuring.read().await;
        }
        // Fill one request after another. All but the last have `more`.
        let mut next = Configure::default();
        let mut bytes = 0;
        for change in split_changes {
            let more_bytes = item_bytes(&change);
            if bytes + more_bytes > PART_BYTES_MAX && bytes > 0 {
                let following = Configure { part: next.part + 1, ..Configure::default() };
                send(Configure { more: true, ..next }).await?;
                next = following;
                bytes = 0;
            }
            bytes += more_bytes;
            next.changes.push(change);
        }
        send(next).await
    }
}

/// The size of an item in a list of JSON, with its comma.
fn item_bytes(item: &impl Serialize) -> usize {
    serde_json::to_vec(item).map_or(0, |text| text.len()) + 1
}

/// Appends a change, as several if its members do not fit into one request.
fn split(change: Change, changes: &mut Vec<Change>) {
    let is_large = item_bytes(&change) > PART_BYTES_MAX;
    match change {
        Change::Set { name, size, members, hosts } if is_large => {
            // Set the members in portions, and then the other fields without them.
            changes.extend(chunks(members).into_iter().map(|members| Change::members(&name, members)));
            changes.push(Change::Set { name, size, members: Vec::new(), hosts });
        }
        // Without members, `Remove` is about the name's settings as a whole, and must not be lost.
        Change::Remove { name, members } if is_large && !members.is_empty() => {
            changes.extend(chunks(members).into_iter().map(|members| Change::Remove { name: name.clone(), members }));
        }
        change => changes.push(change),
    }
}

/// Divides items into lists of at most a third of a request, so that two changes with such lists
/// fit into one. A larger item gets a list of its own. No list is empty.
fn chunks<T: Serialize>(items: Vec<T>) -> Vec<Vec<T>> {
    let mut chunks = Vec::<Vec<T>>::new();
    let mut bytes = 0;
    for item in items {
        let more_bytes = item_bytes(&item);
        bytes += more_bytes;
        match chunks.last_mut() {
            Some(last) if bytes <= PART_BYTES_MAX / 3 => last.push(item),
            _ => {
                chunks.push(vec![item]);
                bytes = more_bytes;
            }
        }
    }
    chunks
}

//! The settings of names: pools, hosts and pauses.

use serde::de::IgnoredAny;

use crate::client::Client;
use crate::error::RequestError;
use distrilock_protocol::limits::FRAME_BYTES_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{
    Change, Configure, Configured, ErrorWord, LockSettings, NameSettings, Op, RequestObject, SettingsPage,
    SettingsQuery,
};

/// How much of a request its changes may fill.
const PART_BYTES_MAX: usize = FRAME_BYTES_MAX - 256;

/// More pages than the settings of any daemon fill, with some new beginnings.
const PAGES_MAX: usize = 100_000;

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
        self.read_settings(SettingsQuery::default()).await
    }

    /// The same for one name, or for one pattern as it is written. See
    /// [`configure`](Self::configure) for an example.
    ///
    /// # Errors
    /// Those of [`settings`](Self::settings).
    pub async fn settings_of(&self, name: &str) -> Result<Option<NameSettings>, RequestError> {
        Ok(self.read_settings(SettingsQuery { name: Some(name.into()), ..SettingsQuery::default() }).await?.1.pop())
    }

    /// The same for the names and patterns that have pauses. See [`configure`](Self::configure) for
    /// an example.
    ///
    /// # Errors
    /// Those of [`settings`](Self::settings).
    pub async fn pauses(&self) -> Result<Vec<NameSettings>, RequestError> {
        Ok(self.read_settings(SettingsQuery { paused: true, ..SettingsQuery::default() }).await?.1)
    }

    /// Returns why the settings of a lock do not allow this session's host, if the daemon says so.
    #[doc(hidden)]
    pub async fn wrong_host(&self, lock: &LockName) -> Option<String> {
        match self.ask::<IgnoredAny>(&RequestObject::from(&Op::CheckHost(lock.clone()))).await {
            Err(RequestError::Refused { word, message }) if word == ErrorWord::WRONG_HOST => Some(message),
            _ => None,
        }
    }

    /// Returns the settings that apply to a lock, without a call to the lock directory. They are
    /// empty if the daemon does not say.
    #[doc(hidden)]
    pub async fn lock_settings(&self, lock: &LockName) -> LockSettings {
        if !self.handle.has_settings {
            return LockSettings::default();
        }
        self.ask(&RequestObject::from(&Op::CheckHost(lock.clone()))).await.unwrap_or_default()
    }

    /// Begins again if the settings change between two pages.
    async fn read_settings(&self, mut query: SettingsQuery) -> Result<(u64, Vec<NameSettings>), RequestError> {
        let (mut names, mut revision) = (Vec::<NameSettings>::new(), None);
        for _ in 0..PAGES_MAX {
            query.after = names.last().map(|last| last.name.clone());
            let page: SettingsPage = self.ask(&RequestObject::from(&Op::Settings(query.clone().into()))).await?;
            if revision.replace(page.revision).is_some_and(|before| before != page.revision) && !names.is_empty() {
                names.clear();
                continue;
            }
            if page.more && page.names.last().map(|last| &last.name) <= query.after.as_ref() {
                break;
            }
            names.extend(page.names);
            if !page.more {
                return Ok((page.revision, names));
            }
        }
        Err(RequestError::EndlessList { locks: names.len() })
    }

    /// Changes the settings of the lock directory: by all of these changes, or by none. Returns
    /// once every daemon honours them, except those in [`Configured::unconfirmed`]. Send large
    /// changes of one client one after the other, since they take several requests.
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
        let (mut next, mut bytes) = (Configure::default(), 0);
        for change in changes {
            let more_bytes = serde_json::to_vec(&change).map_or(0, |text| text.len()) + 1;
            if bytes + more_bytes > PART_BYTES_MAX && bytes > 0 {
                let following = Configure { part: next.part + 1, ..Configure::default() };
                send(Configure { more: true, ..std::mem::replace(&mut next, following) }).await?;
                bytes = 0;
            }
            bytes += more_bytes;
            next.changes.push(change);
        }
        send(next).await
    }
}

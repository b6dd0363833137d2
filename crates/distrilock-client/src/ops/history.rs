//! The history of the lock directory.

use crate::client::Client;
use crate::error::RequestError;
use distrilock_protocol::v1::{HistoryPage, HistoryQuery, Op, RequestObject};

impl Client {
    /// Returns a page of the history: the holds and the waits that lasted a second or longer,
    /// through any daemon of the lock directory. It has the locks that this session may see. The
    /// query can ask for summaries instead, or for pauses and changes of settings.
    ///
    /// ```
    /// use distrilock_client::{Client, HistoryQuery};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let client = Client::connect(&daemon.servers()).await?;
    /// let mut query = HistoryQuery::default();
    /// query.age_ms = Some(24 * 60 * 60 * 1000);
    /// loop {
    ///     let page = client.history(&query).await?;
    ///     page.events.iter().for_each(|event| println!("{} at {}", event.lock, event.node));
    ///     page.incomplete.iter().for_each(|why| eprintln!("incomplete: {why}"));
    ///     query.after = page.next;
    ///     if query.after.is_none() {
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`RequestError::Refused`] with the word `unknown_op` if the daemon is too old for that, with
    /// `denied` for a lock that this session may not see, and with `storage` if the history cannot
    /// be read.
    pub async fn history(&self, query: &HistoryQuery) -> Result<HistoryPage, RequestError> {
        self.ask(&RequestObject::from(&Op::History(Box::new(query.clone())))).await
    }
}

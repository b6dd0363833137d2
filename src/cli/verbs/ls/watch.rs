//! `ls --watch`: the list again and again, for as long as anybody looks.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;

use super::list::{select, text};
use super::screen::Screen;
use crate::cli::error::CommandError;
use crate::cli::lock::lists;
use crate::cli::lock::live::{self, News, Snapshot};
use crate::cli::options::{LsOptions, ServerOptions};
use crate::cli::status;
use crate::cli::text::output::{escaped, print, report};

/// Lists until a signal, or until nobody reads.
pub(super) async fn main(options: &LsOptions, servers: &ServerOptions) -> Result<u8, CommandError> {
    let mut news = live::subscribe(servers, options.here);
    let mut shown = Shown { options, snapshot: Snapshot::default(), failure: None };
    shown.add(next(&mut news).await);
    if let Some(failure) = shown.failure {
        return Err(failure);
    }
    let mut screen = if options.json { None } else { Screen::new()? };
    let mut is_first = true;
    loop {
        match &mut screen {
            Some(screen) => screen.show(&shown.on_screen())?,
            None if shown.failure.is_some() => {}
            None => {
                print(&format!("{}{}", if is_first || options.json { "" } else { "\n" }, shown.list()))?;
                lists::warn(shown.snapshot.missing.as_deref());
            }
        }
        is_first = false;
        let had_failed = shown.failure.is_some();
        shown.keep_up(options.interval, &mut news, &mut screen).await?;
        if let (None, false, Some(failure)) = (&screen, had_failed, &shown.failure) {
            report(failure, status::BUSY);
        }
    }
}

async fn next(news: &mut mpsc::Receiver<News>) -> News {
    news.recv().await.expect("it is sent for as long as it is received")
}

/// What is shown.
struct Shown<'a> {
    options: &'a LsOptions,
    snapshot: Snapshot,
    /// Why there is nothing newer.
    failure: Option<CommandError>,
}

impl Shown<'_> {
    fn add(&mut self, news: News) {
        match news {
            Ok(update) => {
                self.snapshot.update(update);
                self.failure = None;
            }
            Err(error) => self.failure = Some(error),
        }
    }

    /// Takes in what changes in this time.
    async fn keep_up(
        &mut self,
        time: Duration,
        news: &mut mpsc::Receiver<News>,
        screen: &mut Option<Screen>,
    ) -> Result<(), CommandError> {
        let mut over = pin!(sleep(time));
        loop {
            let signalled = async {
                match screen.as_mut() {
                    Some(screen) => screen.signalled().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                // The screen has to be drawn again.
                signalled = signalled => return signalled,
                () = &mut over => return Ok(()),
                news = next(news) => self.add(news),
            }
        }
    }

    fn list(&self) -> String {
        let mut locks = self.snapshot.locks();
        select(self.options, &mut locks);
        text(self.options, &locks)
    }

    fn on_screen(&self) -> String {
        let failure = self.failure.as_ref().map(|failure| {
            let lines: String = failure.to_string().lines().map(|line| format!("{}\n", escaped(line))).collect();
            format!("{lines}trying again; this was the list before:\n\n")
        });
        let missing = self.snapshot.missing.as_deref().map(|why| format!("{}\n\n", lists::incomplete(why)));
        failure.or(missing).unwrap_or_default() + &self.list()
    }
}

//! `HealthCheck`: whether the storage answers just now. Somebody who asks waits for a thread that
//! tries it out, with patience for a few seconds. If the storage hangs, so does that thread, and
//! only one: the next one who asks is told for how long it has.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::survey::Survey;
use crate::base::host::open_descriptors;
use crate::base::sync::locked;
use crate::limits::{CHECKUP_EVERY_MS, CHECKUP_WAIT_MS_MAX, SURVEY_EVERY_MS};
use crate::locks::Locks;

/// The latest checkup, and the one under way.
#[derive(Debug)]
pub struct HealthCheck {
    locks: Arc<Locks>,
    state: Mutex<CheckState>,
    done: Notify,
    patience: Duration,
    runtime: Handle,
}

#[derive(Debug, Default)]
struct CheckState {
    /// When the one under way began.
    began: Option<Instant>,
    /// When the last one ended, and what it found.
    last: Option<(Instant, Result<Duration, Arc<str>>)>,
    descriptors: Option<usize>,
    survey: Survey,
    /// When the last survey ended.
    surveyed: Option<Instant>,
    is_surveying: bool,
}

/// What a checkup has found.
#[derive(Clone, Debug)]
pub struct Health {
    /// How long it took to create a file in the lock directory and to remove it; or why that is not
    /// possible.
    pub storage: Result<Duration, Arc<str>>,
    /// How many descriptors the daemon has open, if that is known.
    pub descriptors: Option<usize>,
    /// What the latest survey has found.
    pub(crate) survey: Survey,
}

impl HealthCheck {
    /// Of the directory of these locks.
    pub(crate) fn new(locks: Arc<Locks>, runtime: Handle) -> Self {
        Self {
            locks,
            runtime,
            state: Mutex::default(),
            done: Notify::new(),
            patience: Duration::from_millis(CHECKUP_WAIT_MS_MAX),
        }
    }

    /// Finds out whether the storage answers. A finding is good for a second, however many ask.
    pub async fn health(self: &Arc<Self>) -> Health {
        // Before looking: a checkup that ends in between is not missed.
        let ended = self.done.notified();
        if self.refresh() {
            let _ = timeout(self.patience, ended).await;
        }
        self.latest()
    }

    /// Passes the result of [`health`](Self::health) to a function, on the main thread.
    pub(crate) fn check_then(self: &Arc<Self>, then: impl FnOnce(Health) + Send + 'static) {
        let own = Arc::clone(self);
        self.runtime.spawn(async move { then(own.health().await) });
    }

    /// What is known without asking the storage. The daemon's start counts as a first checkup.
    pub(crate) fn latest(&self) -> Health {
        let state = locked(&self.state);
        let storage = match state.began.map(|began| began.elapsed()).filter(|time| *time >= self.patience) {
            Some(time) => Err(format!("the storage has not answered for {:.1} s", time.as_secs_f64()).into()),
            None => state.last.as_ref().map_or(Ok(Duration::ZERO), |(_, storage)| storage.clone()),
        };
        Health { storage, descriptors: state.descriptors, survey: state.survey.clone() }
    }

    /// Starts a checkup, unless the last one is fresh. Returns whether one is under way.
    pub(crate) fn refresh(self: &Arc<Self>) -> bool {
        let mut state = locked(&self.state);
        if state.last.as_ref().is_some_and(|(at, _)| at.elapsed() < Duration::from_millis(CHECKUP_EVERY_MS)) {
            return false;
        }
        if state.began.is_none() {
            state.began = Some(Instant::now());
            drop(state);
            let own = Arc::clone(self);
            if let Err(error) = std::thread::Builder::new().name("checkup".into()).spawn(move || own.check()) {
                self.end(Err(format!("cannot start a thread to try the storage out: {error}").into()));
            }
        }
        true
    }

    fn check(&self) {
        let descriptors = open_descriptors();
        locked(&self.state).descriptors = descriptors;
        let (files, begun) = (&self.locks.storage.files, Instant::now());
        let failed = |folder: &Path, error| format!("cannot create a file in {}: {error}", folder.display()).into();
        let tried = files.time_ms().map_err(|error| failed(&files.directory().join(".distrilock"), error));
        let took = begun.elapsed();
        let tried = tried.and_then(|_| files.check_writable().map_err(|error| failed(files.directory(), error)));
        self.end(tried.map(|()| took));
    }

    /// Records how the storage has answered, and then surveys it if that is due. In this order, a
    /// slow survey never counts as silence of the storage.
    fn end(&self, storage: Result<Duration, Arc<str>>) {
        let rest = Duration::from_millis(self.locks.storage.files.network().map_or(0, |_| SURVEY_EVERY_MS));
        let mut state = locked(&self.state);
        let is_due = storage.is_ok() && !state.is_surveying && state.surveyed.is_none_or(|at| at.elapsed() >= rest);
        (state.began, state.last) = (None, Some((Instant::now(), storage)));
        if is_due {
            state.is_surveying = true;
            let previous = state.survey.clone();
            drop(state);
            let survey = Survey::take(&self.locks, previous);
            state = locked(&self.state);
            (state.survey, state.surveyed, state.is_surveying) = (survey, Some(Instant::now()), false);
        }
        drop(state);
        self.done.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    /// The storage does not answer: everybody who asks is told so in time, by one thread at most,
    /// and learns of it when the storage answers again.
    #[test]
    fn a_storage_that_hangs() {
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let locks = Locks::of_directory(directory.path(), runtime.handle());
        let mut health_check = Arc::new(HealthCheck {
            patience: Duration::from_millis(20),
            ..HealthCheck::new(locks, runtime.handle().clone())
        });
        // The thread that hangs.
        locked(&health_check.state).began = Some(Instant::now());
        for _ in 0..3 {
            let why = runtime.block_on(health_check.health()).storage.unwrap_err();
            assert!(why.contains("not answered"), "{why}");
        }
        assert!(!directory.path().join(".distrilock").exists(), "nobody else tries");
        Arc::get_mut(&mut health_check).unwrap().patience = PATIENCE;
        let answers = async {
            tokio::task::yield_now().await;
            locked(&health_check.state).descriptors = Some(7);
            health_check.end(Ok(Duration::ZERO));
        };
        let (health, ()) = runtime.block_on(async { tokio::join!(health_check.health(), answers) });
        assert_eq!((health.storage, health.descriptors), (Ok(Duration::ZERO), Some(7)));
    }

    /// The lock directory is gone: that is found out, and said.
    #[test]
    fn a_directory_that_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let gone = directory.path().join("gone");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let locks = Locks::of_directory(&gone, runtime.handle());
        let health_check =
            Arc::new(HealthCheck { patience: PATIENCE, ..HealthCheck::new(locks, runtime.handle().clone()) });
        let health = runtime.block_on(health_check.health());
        let why = health.storage.unwrap_err();
        assert!(why.contains("gone/.distrilock: No such file"), "{why}");
        assert!(health.descriptors.is_some_and(|count| count > 3));
    }
}

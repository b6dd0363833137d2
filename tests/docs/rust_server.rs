//! The functions for a server in docs/clients/rust.md. A copy is compiled here, as in `rust_page`.

use distrilock_client::{Client, FirstAcquire, Held, Server};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Waits for the lock on a connection of its own, which ends with the `Held`.
async fn acquire(name: &str) -> Result<Held, Error> {
    let builder = Client::builder().defaults()?;
    let servers = Server::defaults()?;
    Ok(builder.connect_and_acquire(&servers, FirstAcquire::new([name]).wait()).await??)
}

/// Awaits `work` under the lock. A loss drops the work.
async fn locked<T>(name: &str, work: impl Future<Output = T>) -> Result<T, Error> {
    let held = acquire(name).await?;
    let result = tokio::select! {
        biased;
        lost = held.lost() => return Err(lost.into()),
        result = work => result,
    };
    held.release().await?;
    Ok(result)
}

/// Runs `work` in a thread, which keeps the lock until the work has returned.
async fn locked_blocking<T, W>(name: &str, work: W) -> Result<T, Error>
where
    T: Send + 'static,
    W: FnOnce(&Held) -> T + Send + 'static,
{
    let held = acquire(name).await?;
    let (result, held) = tokio::task::spawn_blocking(move || (work(&held), held)).await?;
    held.release().await?;
    Ok(result)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::process::Command;
    use std::sync::mpsc;
    use std::{env, future};

    use distrilock_testing::{Daemon, TIMEOUT, V1, eventually};
    use serde_json::json;
    use tokio::runtime::Runtime;
    use tokio::task::JoinHandle;

    use super::{Error, locked, locked_blocking};
    use crate::rust_page::tests::kick;

    /// Set in the process that plays a test, since the functions find their daemon in the
    /// environment. It names a private directory.
    const DIRECTORY: &str = "PLAYS_THE_RUST_SERVER";

    struct Stage {
        daemon: Daemon,
        runtime: Runtime,
    }

    /// Runs the test of this name again in a process of its own, and there calls `scenario`.
    fn play(test: &str, scenario: fn(Stage)) {
        if env::var_os(DIRECTORY).is_some() {
            return scenario(Stage { daemon: start_daemon(), runtime: Runtime::new().expect("a runtime") });
        }
        let directory = tempfile::tempdir().expect("a directory");
        let output = Command::new(env::current_exe().expect("a test has a path"))
            .args(["--exact", &format!("rust_server::tests::{test}")])
            .env(DIRECTORY, directory.path())
            .env("XDG_CONFIG_HOME", "/nonexistent")
            .env("DISTRILOCK_SERVER", format!("unix:{}/socket", directory.path().display()))
            .output()
            .expect("this program can be run");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && printed.contains("1 passed"), "{printed}");
    }

    fn start_daemon() -> Daemon {
        let directory = env::var(DIRECTORY).expect("`play` has set it");
        Daemon::setup().directory(Path::new(&directory)).tcp(&format!("unix:{directory}/socket")).start()
    }

    impl Stage {
        /// Starts a call of `locked` with endless work. The channel closes when that is dropped.
        fn start_async(&self) -> (JoinHandle<Result<(), Error>>, mpsc::Receiver<()>) {
            let (began, work) = mpsc::channel();
            let call = self.runtime.spawn(locked("report", async move {
                began.send(()).expect("the test waits");
                future::pending::<()>().await;
            }));
            work.recv_timeout(TIMEOUT).expect("the work begins");
            (call, work)
        }

        /// Starts a call of `locked_blocking` that works until a loss, or until the channel closes.
        fn start_blocking(&self) -> (JoinHandle<Result<(), Error>>, mpsc::Sender<()>) {
            let (began, has_begun) = mpsc::channel();
            let (work, goes_on) = mpsc::channel();
            let call = self.runtime.spawn(locked_blocking("report", move |held| {
                began.send(()).expect("the test waits");
                eventually("the work ends", || {
                    held.is_lost() || goes_on.try_recv() == Err(mpsc::TryRecvError::Disconnected)
                });
            }));
            has_begun.recv_timeout(TIMEOUT).expect("the work begins");
            (call, work)
        }

        fn drop_future(&self, call: JoinHandle<Result<(), Error>>) {
            call.abort();
            assert!(self.runtime.block_on(call).expect_err("it is dropped").is_cancelled());
        }

        fn fails(&self, call: JoinHandle<Result<(), Error>>) {
            eventually("the call ends", || call.is_finished());
            self.runtime.block_on(call).expect("no panic").expect_err("the lock is lost");
        }

        fn both_forms_work(&self) {
            let calls = self.runtime.spawn(async {
                assert_eq!(locked("report", async { 1 }).await.expect("a lock"), 1);
                assert_eq!(locked_blocking("report", |_| 2).await.expect("a lock"), 2);
            });
            eventually("the calls end", || calls.is_finished());
            self.runtime.block_on(calls).expect("no panic");
        }

        fn restart(&mut self) {
            assert!(self.daemon.terminate().success());
            self.daemon = start_daemon();
        }
    }

    /// The page is changed, and the copy above is not.
    #[test]
    fn the_copy_is_what_the_page_prints() {
        let blocks = include_str!("../../docs/clients/rust.md").split("```rust\n").skip(2);
        let page: Vec<&str> = blocks.map(|block| block.split("```").next().unwrap()).collect();
        let (_, copy) = include_str!("rust_server.rs").split_once("\n\n").unwrap();
        assert_eq!(page.join("\n"), copy.split("\n#[cfg(test)]").next().unwrap());
    }

    /// A caller hangs up during asynchronous work.
    #[test]
    fn a_dropped_future_ends_its_work_and_frees_the_lock() {
        play("a_dropped_future_ends_its_work_and_frees_the_lock", |stage| {
            let (call, work) = stage.start_async();
            stage.drop_future(call);
            assert_eq!(work.try_recv(), Err(mpsc::TryRecvError::Disconnected));
            stage.both_forms_work();
        });
    }

    /// A caller hangs up during blocking work, and a competitor waits until the thread has ended.
    #[test]
    fn a_dropped_future_leaves_the_lock_to_its_thread() {
        play("a_dropped_future_leaves_the_lock_to_its_thread", |stage| {
            let (call, work) = stage.start_blocking();
            stage.drop_future(call);
            let request = json!({"op":"acquire","lock":"report","wait_ms":300});
            let reply = V1::connect(&stage.daemon.tcp()).request(request);
            assert_eq!(reply["error"], "timeout", "{reply}");
            drop(work);
            stage.both_forms_work();
        });
    }

    /// The daemon is stopped and started, or the holder is kicked, during each kind of work.
    #[test]
    fn a_loss_fails_one_call_and_the_next_works() {
        play("a_loss_fails_one_call_and_the_next_works", |mut stage| {
            let losses: [fn(&mut Stage); 2] = [Stage::restart, |stage| kick(&stage.daemon, "report")];
            for lose in losses {
                let (call, _work) = stage.start_async();
                lose(&mut stage);
                stage.fails(call);
                stage.both_forms_work();

                let (call, _work) = stage.start_blocking();
                lose(&mut stage);
                stage.fails(call);
                stage.both_forms_work();
            }
        });
    }
}

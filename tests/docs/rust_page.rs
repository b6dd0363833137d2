//! The program of docs/clients/rust.md. A copy is compiled here, which saves a build of its own.

use distrilock_client::{Client, Server};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::builder().defaults()?.connect(&Server::defaults()?).await?;
    let held = client.lock("nightly").wait().acquire().await?;
    tokio::select! {
        () = job() => {}
        lost = held.lost() => return Err(lost.into()), // dropping the job's future stops it
    }
    held.release().await?;
    Ok(())
}

async fn job() {
    tokio::time::sleep(std::time::Duration::from_secs(tests::job_seconds())).await;
}

#[cfg(test)]
pub(crate) mod tests {
    use std::env;
    use std::process::{Child, Command, Stdio};

    use distrilock_testing::{Daemon, V1, eventually};
    use serde_json::json;

    /// Set in the process that plays the program, which takes its daemon from the environment.
    const IS_PROGRAM: &str = "PLAYS_THE_RUST_PAGE";

    /// How long the job takes: the value of that variable.
    pub(super) fn job_seconds() -> u64 {
        env::var(IS_PROGRAM).expect("it is the program").parse().expect("a number")
    }

    /// Kicks the holder of a lock. The daemon's first listener has to be a Unix socket.
    pub(crate) fn kick(daemon: &Daemon, lock: &str) {
        let output = Command::new(env!("CARGO_BIN_EXE_distrilock"))
            .args(["--server", &daemon.tcp(), "kick", lock, "--reason", "maintenance"])
            .output()
            .expect("the command can be run");
        assert!(output.status.success(), "{output:?}");
    }

    fn start(daemon: &Daemon, job_seconds: u64) -> Child {
        Command::new(env::current_exe().expect("a test has a path"))
            .args(["--exact", "rust_page::tests::it_works_alone_and_waits_for_a_holder"])
            .env(IS_PROGRAM, job_seconds.to_string())
            .env("XDG_CONFIG_HOME", "/nonexistent")
            .env("DISTRILOCK_SERVER", daemon.tcp())
            .stdout(Stdio::piped())
            .spawn()
            .expect("this program can be run")
    }

    fn succeeds(mut program: Child) {
        eventually("the program ends", || program.try_wait().expect("it is our child").is_some());
        let output = program.wait_with_output().expect("it is our child");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && printed.contains("1 passed"), "{printed}");
    }

    /// The page is changed, and the copy above is not.
    #[test]
    fn the_copy_is_what_the_page_prints() {
        let (_, block) = include_str!("../../docs/clients/rust.md").split_once("```rust\n").unwrap();
        let (_, copy) = include_str!("rust_page.rs").split_once("\n\n").unwrap();
        let copy = copy.replace("tests::job_seconds()", "1");
        assert_eq!(block.split("```").next(), copy.split("\n#[cfg(test)]").next());
    }

    /// The program runs with a free lock, and then with one that somebody else holds.
    #[test]
    fn it_works_alone_and_waits_for_a_holder() {
        if env::var_os(IS_PROGRAM).is_some() {
            return super::main().unwrap();
        }
        let daemon = Daemon::start();
        succeeds(start(&daemon, 1));

        let mut competitor = V1::connect(&daemon.tcp());
        competitor.acquire("nightly");
        let program = start(&daemon, 1);
        eventually("the program waits", || competitor.request(json!({"op":"peek","lock":"nightly"}))["waiters"] == 1);
        competitor.request(json!({"op":"release","lock":"nightly"}));
        succeeds(program);
    }

    /// The program is kicked during a job of an hour.
    #[test]
    fn it_stops_at_a_kick() {
        let directory = tempfile::tempdir().unwrap();
        let daemon = Daemon::setup().tcp(&format!("unix:{}/socket", directory.path().display())).start();
        let mut program = start(&daemon, 3600);
        let mut observer = V1::connect(&daemon.tcp());
        eventually("it holds the lock", || observer.request(json!({"op":"peek","lock":"nightly"}))["locked"] == true);
        kick(&daemon, "nightly");
        eventually("the program ends", || program.try_wait().unwrap().is_some());
        let output = program.wait_with_output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(!output.status.success() && printed.contains("maintenance"), "{printed}");
    }
}

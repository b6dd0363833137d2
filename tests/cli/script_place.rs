//! Where the tests of `lock --fd` and `lock --until-exit` run their scripts.

use std::fs;
use std::process::{Command, Stdio};

use distrilock_testing::{DISTRILOCK, Daemon, Ended, Running, Setup, V1, ended, eventually, write_program};
use serde_json::json;
use tempfile::TempDir;

/// Every script begins with this. `state` says whether somebody else could get the lock.
pub(crate) const FUNCTIONS: &str = "
state() { if distrilock run -n x true; then echo free; else echo held; fi; }
freed() { distrilock wait -w 50 x && echo freed; }
until_exists() { until [ -e \"$1\" ]; do sleep 0.02; done; }
";

/// Runs the command that follows as process 1 of a container.
pub(crate) const IN_CONTAINER: &str = "unshare --map-root-user --pid --fork --mount-proc";

/// A daemon, and a working directory for the scripts of one shell.
pub(crate) struct Place {
    pub(crate) shell: &'static str,
    pub(crate) daemon: Daemon,
    pub(crate) folder: TempDir,
}

impl Place {
    pub(crate) fn new(shell: &'static str) -> Self {
        Self::with_daemon(shell, Daemon::setup())
    }

    pub(crate) fn with_daemon(shell: &'static str, setup: Setup) -> Self {
        let folder = tempfile::tempdir().expect("there is room");
        std::os::unix::fs::symlink(DISTRILOCK, folder.path().join("distrilock")).expect("it is our folder");
        let socket = format!("unix:{}/socket", folder.path().display());
        Self { shell, daemon: setup.tcp("127.0.0.1:0").tcp(&socket).start(), folder }
    }

    /// The script leads a session, as under cron. `$SH` is its shell.
    pub(crate) fn script(&self, text: &str) -> Command {
        let file = tempfile::Builder::new().tempfile_in(&self.folder).expect("there is room");
        let (_, path) = file.keep().expect("it is our file");
        fs::write(&path, format!("{FUNCTIONS}{text}\n")).expect("it is our file");
        let mut script = Command::new("setsid");
        script.args(self.shell.split(' ')).arg(path).current_dir(&self.folder).stdin(Stdio::null());
        let path = std::env::var("PATH").expect("there is a PATH");
        script.env("PATH", format!("{}:{path}", self.folder.path().display())).env("SH", self.shell);
        script.env("DISTRILOCK_SERVER", self.daemon.tcp()).env_remove("CI");
        script
    }

    pub(crate) fn start(&self, text: &str) -> Running {
        Running::start(self.script(text))
    }

    pub(crate) fn run(&self, text: &str) -> Ended {
        ended(self.script(text))
    }

    pub(crate) fn competitor(&self) -> V1 {
        V1::connect(&self.daemon.tcp())
    }

    pub(crate) fn has_waiters(&self, count: usize) {
        let mut looks = self.competitor();
        eventually("it waits", || looks.request(json!({"op": "peek", "lock": "x"}))["waiters"] == count);
    }

    pub(crate) fn kick(&self) -> Running {
        self.start("distrilock --server unix:$PWD/socket kick --after 50 --reason 'a test' x")
    }

    /// Starts three copies of a script that runs `./work` under a lock, which a competitor holds at
    /// first. A copy that does not wait prints `busy`. The file `all` appears once all have worked.
    pub(crate) fn assert_copies_take_turns(&self, script: &str, name: &str) {
        let work = "#!/bin/sh\nmkdir works; sleep 0.05; rmdir works; echo worked";
        write_program(&self.folder.path().join("work"), work);
        let mut competitor = self.competitor();
        competitor.acquire(name);
        let mut copies: Vec<Running> = (0..3).map(|_| self.start(script)).collect();
        eventually("all have asked", || {
            let are_refused = copies.iter().all(|copy| copy.out().contains("busy"));
            are_refused || competitor.request(json!({"op": "peek", "lock": name}))["waiters"] == 3
        });
        assert!(copies.iter().all(|copy| !copy.out().contains("worked")), "{}: {script}", self.shell);
        competitor.release(name);
        copies.iter().for_each(|copy| copy.says("worked"));
        self.create("all");
        for copy in &mut copies {
            let run = copy.end();
            assert_eq!((run.code(), run.err.as_str()), (0, ""), "{}: {script}", self.shell);
        }
    }

    pub(crate) fn create(&self, file: &str) {
        fs::write(self.folder.path().join(file), "").expect("it is our folder");
    }
}

/// Makes two tests of each scenario: one for the two shells that every machine has, and one for the
/// other shells that are listed first.
macro_rules! in_each_shell {
    ($others:expr; $($scenario:ident),* $(,)?) => {
        mod sh_and_bash {
            $(#[test]
            fn $scenario() {
                super::$scenario("sh");
                super::$scenario("bash");
            })*
        }

        mod other_shells {
            $(#[test]
            #[ignore = "needs more shells"]
            fn $scenario() {
                for shell in $others {
                    super::$scenario(shell);
                }
            })*
        }
    };
}

pub(crate) use in_each_shell;

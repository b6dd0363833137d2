//! A reservation keeps a lock across the steps of a CI build, and nobody is promised one in vain.

use std::fs;
use std::process::{Command, Stdio};

use distrilock::internals::TokenHash;
use distrilock_testing::{DISTRILOCK, Daemon, Ended, Running, command, ended, eventually, write_program};
use tempfile::TempDir;

/// A daemon whose local users may do everything, and whose token `ci` has the recipe's rights.
struct Site {
    daemon: Daemon,
    socket: String,
    folder: TempDir,
}

impl Site {
    fn new() -> Self {
        Self::where_ci_may("'lock', 'reserve'")
    }

    fn where_ci_may(rights: &str) -> Self {
        let folder = TempDir::new().expect("a folder");
        let rules = format!(
            "tokens.ci = ['{}']\nrule = [{{who = ['token:ci'], may = [{rights}]}}, \
             {{who = ['unix:{}'], may = ['lock', 'configure']}}]",
            TokenHash::from_token("runner"),
            nix::unistd::geteuid()
        );
        let file = folder.path().join("access.toml");
        fs::write(&file, rules).expect("it is written");
        let socket = format!("unix:{}/socket", folder.path().display());
        let daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).flag("--access", &file.to_string_lossy()).start();
        Self { daemon, socket, folder }
    }

    fn run(&self, line: &str) -> Ended {
        ended(command(&self.socket, &Vec::from_iter(line.split(' '))))
    }

    /// A step of a build. It connects over TCP: on the socket it would have its user's rights too.
    fn step(&self, build: &str, script: &str) -> Command {
        let path = format!("{}:{}", self.folder.path().display(), std::env::var("PATH").expect("there is one"));
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(&self.folder).stdin(Stdio::null());
        shell.env_clear().env("PATH", path).env("XDG_CONFIG_HOME", "/nonexistent").env("DISTRILOCK_TEST_PATIENCE", "5");
        shell.env("DISTRILOCK_SERVER", self.daemon.tcp()).env("DISTRILOCK_TOKEN", "runner").env("BUILD_URL", build);
        shell
    }
}

/// Two builds follow the recipe with one token. The second asks while the first is between its
/// steps, and works only after the first has ended.
#[test]
fn no_build_comes_between_the_steps_of_another() {
    let page = include_str!("../../docs/guides/recipes.md");
    let section = page.split("\n## ").find(|it| it.starts_with("A lock across CI steps")).expect("the page has it");
    let blocks: Vec<&str> = section.split("\n\n").filter(|block| block.starts_with("    ")).collect();
    let [work, end] = blocks[..] else { panic!("the recipe has other blocks: {blocks:?}") };
    let site = Site::new();
    let folder = site.folder.path();
    std::os::unix::fs::symlink(DISTRILOCK, folder.join("distrilock")).unwrap();
    write_program(&folder.join("step.sh"), "#!/bin/sh\necho $BUILD_URL >>done\n");
    let work = work.replace("sleep 10", "sleep 0.1");
    let succeeds = |build: &str, script: &str| {
        let step = ended(site.step(build, script));
        assert_eq!((step.code(), step.err.as_str()), (0, ""), "{script}");
    };
    // The next build can reserve the lock before `resume` has checked which pauses still apply.
    let ends_well = |build: &str| {
        let step = ended(site.step(build, end));
        assert_eq!(step.code(), 0, "{}", step.err);
    };
    let mut stranger = site.step("one", &work);
    stranger.env("DISTRILOCK_TOKEN", "wrong");
    assert_eq!(ended(stranger).code(), 1, "a step that is denied fails, and does not wait");
    assert!(section.contains("`distrilock pool set prod state`"));
    assert_eq!(site.run("pool set prod state").code(), 0);

    succeeds("one", &work);
    let mut second = Running::start(site.step("two", &work));
    eventually("it is refused", || second.err().contains("state is already"));
    assert_eq!(site.run("run -n --pool prod true").code(), 1, "nor does a person");
    // A build that is cancelled while it waits still runs its last step.
    ends_well("three");
    succeeds("one", &work);
    ends_well("one");
    assert_eq!(second.end().code(), 0);
    succeeds("two", end);
    assert_eq!(fs::read_to_string(folder.join("done")).unwrap(), "one\none\ntwo\n");
    assert_eq!(site.run("run -n --pool prod true").code(), 0);
}

/// Another pause applies: to the same name, to a pattern, or to a member's pool. Neither `pause`
/// nor `who` says that the lock is reserved for its author, until that pause has ended.
#[test]
fn nobody_is_told_of_a_reservation_that_they_cannot_use() {
    let site = Site::new();
    assert_eq!(site.run("pool set rig rig1").code(), 0);
    for (other, allow, mine, name) in
        [("db", " --allow token:ci", "db", "db"), ("web.*", "", "web.a", "web.a"), ("rig", "", "rig rig1", "rig")]
    {
        assert_eq!(site.run(&format!("pause {other} --reason first{allow}")).code(), 0);
        let reserved = site.run(&format!("pause {mine} --reason second --allow me"));
        assert!(reserved.out.contains("but another pause keeps you out"), "{}", reserved.out);
        assert!(reserved.err.contains("to undo yours: distrilock resume "), "{}", reserved.err);
        for said in [reserved.out, site.run(&format!("who {name}")).out] {
            assert!(!said.contains("reserved for you"), "{said}");
        }
        site.run(&format!("resume {other} --reason first"));
        assert!(site.run(&format!("who {name}")).out.contains("reserved for you"), "{name}");
    }
}

/// A token may reserve, but not lock. Neither `pause` nor `who` promises it the member.
#[test]
fn a_reservation_is_not_promised_to_somebody_who_may_not_lock() {
    let site = Site::where_ci_may("'reserve'");
    std::os::unix::fs::symlink(DISTRILOCK, site.folder.path().join("distrilock")).unwrap();
    assert_eq!(site.run("pool set rig rig1").code(), 0);
    let reserved = ended(site.step("one", "distrilock pause rig rig1 --reason mine --allow me"));
    assert!(reserved.out.contains("but you lack the right \"lock\""), "{}{}", reserved.out, reserved.err);
    let shown = ended(site.step("one", "distrilock who rig")).out;
    assert!(shown.contains("mine") && !shown.contains("reserved for you"), "{shown}");
}

//! `pool`, `pause` and `resume`, and what they do to runs.

use std::fs;

use distrilock_testing::{Daemon, Running, command, ended, eventually};
use serde_json::json;
use tempfile::TempDir;

use super::json::Schema;

/// A daemon with a Unix socket, through which its user may change settings.
struct Site {
    daemon: Daemon,
    socket: String,
    folder: TempDir,
}

impl Site {
    fn new() -> Self {
        let folder = TempDir::new().expect("a folder");
        let socket = format!("unix:{}", folder.path().join("socket").display());
        let daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).flag("--audit", "all").start();
        Self { daemon, socket, folder }
    }

    /// The exit status of a command line, and what it prints.
    fn says(&self, line: &str) -> (i32, String) {
        let run = ended(command(&self.socket, &line.split(' ').collect::<Vec<_>>()));
        (run.code(), run.out + &run.err)
    }

    #[track_caller]
    fn expect(&self, line: &str, status: i32, part: &str) -> String {
        let (code, said) = self.says(line);
        assert!(code == status && said.contains(part), "{line}: {code}: {said}");
        said
    }

    fn file(&self, text: &str) -> String {
        let path = self.folder.path().join("pools.toml");
        fs::write(&path, text).expect("it is ours");
        path.display().to_string()
    }
}

/// No kind of run gets past a pause, each says who paused it and why, and a waiting one goes on at
/// its end.
#[test]
fn runs_in_a_pause() {
    let site = Site::new();
    site.expect("pause job* --reason freeze --until 2h", 0, "job* is paused until 2");
    for (options, status) in [
        ("-n", 1),
        ("-n -E 7", 7),
        ("-n --ok-if-busy", 0),
        ("-w 0.1", 1),
        ("-n -F", 1),
        ("-n --run-anyway", 1),
        ("--once-per 1d", 1),
        ("--skip-if-busy", 1),
    ] {
        let said = site.expect(&format!("run {options} job echo ran"), status, "the job job was not run: ");
        assert!(said.contains("paused by ") && said.contains(": freeze (job*, ") && !said.contains("ran\n"), "{said}");
    }
    site.expect("try job", 1, "paused by ");
    site.expect("run --any job,other printenv DISTRILOCK_LOCK", 0, "other");
    site.expect("who job", 1, "job is paused by ");
    site.expect("ls", 0, "job*  paused");
    let listed = Schema::of_the_manual().describes("ls", &site.expect("ls --json job", 0, "")).remove(0);
    assert_eq!((&listed["pause"]["pattern"], &listed["locked"]), (&json!("job*"), &json!(false)));
    let mut waiting = Running::start(command(&site.socket, &["run", "--verbose", "job", "echo", "ran"]));
    eventually("it says why it waits", || waiting.err().contains(": freeze (job*, "));
    site.expect("resume job", 1, "job is still paused by ");
    site.expect("resume job*", 0, "job* is resumed");
    assert_eq!(waiting.end().out, "ran\n");
}

/// A run on a host that is not listed does nothing; one that is under way there is ended before the
/// lock is free, and `elect` takes over when its host is listed again.
#[test]
fn runs_on_other_hosts() {
    let site = Site::new();
    let mut running = Running::start(command(&site.socket, &["run", "job", "sleep", "1000"]));
    running.tree.waits_for("sleep 1000");
    site.expect("pool set job --hosts elsewhere.invalid", 0, "job: hosts elsewhere.invalid");
    let run = running.end();
    assert!(run.code() == 74 && run.err.contains("is not one of the hosts of job"), "{}", run.err);
    running.tree.assert_gone();
    for options in ["-n", "--once-per 1d", "--run-anyway", "--skip-if-busy", "-F"] {
        assert_eq!(site.says(&format!("run {options} job echo ran")), (0, String::new()), "{options}");
    }
    site.expect("try job", 65, "is not one of the hosts of job");
    let standby = Running::start(command(&site.socket, &["elect", "job", "sleep", "1000"]));
    eventually("it stands by", || standby.err().contains("trying again"));
    site.expect("pool rm --hosts job", 0, "no size, members or hosts");
    standby.tree.waits_for("sleep 1000");
}

/// With `--skip-if-busy`, a run on a host that is not listed for its name or for a resource tries
/// no lock: a run on a listed host could be skipped because of that, and then neither would work.
#[test]
fn a_run_on_another_host_takes_no_marker() {
    let site = Site::new();
    let long = "n".repeat(250);
    for name in ["only-there", "z-only-there", &long] {
        site.expect(&format!("pool set {name} --hosts elsewhere.invalid"), 0, "hosts elsewhere.invalid");
    }
    for job in ["only-there", &long] {
        assert_eq!(site.says(&format!("run --skip-if-busy -E 9 {job} echo ran")), (0, String::new()), "{job}");
    }
    for resource in ["z-only-there", "only-there"] {
        site.expect(&format!("run --skip-if-busy -E 9 --lease {resource}=1:1 work echo ran"), 9, "was not run");
    }
    site.expect("run --skip-if-busy last echo ran", 0, "ran");
    eventually("its grant is logged", || site.daemon.said().contains("the lock last "));
    let log = site.daemon.log();
    let others: Vec<_> = log.iter().filter(|it| it.contains("granted the lock") && !it.contains("lock last")).collect();
    assert!(others.is_empty(), "{others:?}");
}

/// What is exported can be applied; that removes what the file lacks, and lifts no pause. A bad
/// file changes nothing.
#[test]
fn export_and_apply() {
    let site = Site::new();
    site.expect("pool set rig rig1,rig2 board=rpi4 rig3 tty=/dev/ttyUSB0", 0, "rig: 3 members");
    site.expect("pool set rig rig2 board=", 0, "rig: 3 members");
    let (schema, outcome) =
        (Schema::of_the_manual(), site.expect("pool set backup.db --size 8 --json", 0, "\"changed\":1"));
    schema.describes("pause", &outcome);
    let exported = site.expect("pool export", 0, "members.rig1 = { board = \"rpi4\" }\nmembers.rig2 = {}\n");
    site.expect("pause rig rig3 --reason broken", 0, "rig3 of rig is paused until it is resumed");
    site.expect("pause rig rig4 --reason broken", 65, "rig has no member rig4");
    site.expect("pool rm rig rig3", 0, "rig: 2 members");
    site.expect("pool set extra --size 1", 0, "");
    site.expect(&format!("pool apply {}", site.file("[a]\nsize = 1\n[b]\nsise = 2\n")), 65, "line 4");
    let file = site.file(&exported);
    site.expect(&format!("pool apply --dry-run {file}"), 0, "remove extra: size 1\nchange rig: 3 members");
    site.expect(&format!("pool apply {file}"), 0, "remove extra: size 1\nchange rig: 3 members");
    assert_eq!(site.says("pool export"), (0, exported));
    site.expect("pool ls rig", 0, "rig3    tty=/dev/ttyUSB0  paused by ");
    assert_eq!(schema.describes("pool ls", &site.says("pool ls --json").1).len(), 2);
    let denied = ended(command(&site.daemon.tcp(), &["resume", "rig", "rig3"]));
    assert_eq!(denied.code(), 77, "{}", denied.err);
}

/// Settings that fill several requests and several replies go through as one change.
#[test]
fn settings_of_many_names_are_one_change() {
    let site = Site::new();
    let text: String = (0..3000).map(|number| format!("\n[licence-{number:04}]\nsize = {}\n", number + 1)).collect();
    site.expect(&format!("pool apply --json {}", site.file(&text)), 0, "\"changed\":3000");
    assert!(site.says("pool export").1.ends_with(&format!("{text}\n# end of export\n")));
}

/// A pool of 10,000 members with labels of their own is applied, paused member by member, listed,
/// exported and removed.
#[test]
fn a_large_pool() {
    let site = Site::new();
    let members: Vec<_> = (0..10_000).map(|number| format!("rig{number}")).collect();
    let lines: String = members.iter().map(|name| format!("members.{name} = {{ tty = \"/dev/{name}\" }}\n")).collect();
    let text = format!("[a]\nsize = 1\n\n[rig]\n{lines}\n[z]\nsize = 1\n");
    site.expect(&format!("pool apply {}", site.file(&text)), 0, "add rig: 10000 members");
    site.expect(&format!("pause rig {} --reason rack", members.join(",")), 0, "rig9999 of rig is paused");
    assert_eq!(site.says("pool ls rig").1.matches(": rack (").count(), 10_000);
    site.expect("pool export", 0, &text);
    site.expect(&format!("pool rm rig {}", members[1..].join(",")), 0, "rig: 1 member\n");
}

/// Names and labels as labs have them, and a policy, come back from an export as they were meant.
#[test]
fn a_file_of_a_lab() {
    let site = Site::new();
    let written = "[lab]\norder = 'fixed'\npause_after = 3\nmembers.'Pixel 10' = ['plc:S7', 'ram=8']\n\
                   members.'Pixel 7' = 'Property-A x'\nmembers.'host:5555' = { labels = 'a b', b = 2 }\n\
                   members.'/dev/nvidia0'.labels = ['a']";
    let exported = r#"order = "fixed"
pause_after = 3
members."/dev/nvidia0" = { a = "true" }
members."Pixel 7" = { Property-A = "true", x = "true" }
members."Pixel 10" = { "plc:S7" = "true", ram = "8" }
members."host:5555" = { a = "true", b = "2", labels = "a b" }
"#;
    site.expect(&format!("pool apply {}", site.file(written)), 0, "4 members, fixed order, pause after 3 failures");
    let file = site.file(&site.expect("pool export", 0, exported));
    site.expect(&format!("pool apply {file}"), 0, "nothing to change");
    site.expect("pause lab host:5555 --allow me --reason night", 0, "host:5555 of lab is reserved for you until");
    Schema::of_the_manual().describes("pool ls", &site.says("pool ls --json").1);
    site.expect("run -n --pool lab --where b=2 printenv DISTRILOCK_MEMBER", 0, "host:5555");
    assert_eq!(ended(command(&site.daemon.tcp(), &["run", "-n", "--pool", "lab", "--where", "b=2", "true"])).code(), 1);
    site.expect("pool set lab --order rotate --pause-after 0", 0, "lab: 4 members\n");
}

/// A client may see only the rigs. Its export is whole while there are no other settings. Then it
/// is partial, which the status says, and nobody can apply it.
#[test]
fn an_export_with_hidden_names_does_not_pass_for_complete() {
    let folder = TempDir::new().expect("a folder");
    let rules = folder.path().join("access.toml");
    let administrator = format!("{{who = ['unix:{}'], may = ['lock', 'configure']}}", nix::unistd::geteuid());
    fs::write(&rules, format!("rule = [{administrator}, {{who = ['anyone'], names = ['rig*'], may = ['lock']}}]"))
        .expect("it is ours");
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).flag("--access", &rules.to_string_lossy()).start();
    let site = Site { daemon, socket, folder };
    let export = || ended(command(&site.daemon.tcp(), &["pool", "export"]));
    site.expect("pool set rig rig1 rig2", 0, "2 members");
    // An export has no pauses, so it lacks nothing if they are hidden.
    site.expect("pause deploy --reason freeze", 0, "paused");
    let whole = export();
    assert_eq!((whole.code(), whole.out + &whole.err), site.says("pool export"));

    site.expect("pool set backup --hosts elsewhere.invalid", 0, "hosts");
    site.expect("pool set seats --size 8", 0, "size 8");
    let partial = export();
    assert!(partial.code() == 77 && partial.err.contains("hide 2 of the names"), "{}", partial.err);
    assert!(partial.out.contains("[rig]") && !partial.out.contains("\n# end of export"), "{}", partial.out);
    site.expect(&format!("pool apply {}", site.file(&partial.out)), 65, "lacks the names");
    site.expect("pool export", 0, "[seats]");
}

/// A file replaces a pool with a size by another. The command warns only while a job has a slot of
/// the old one, even if that job has just begun at another daemon.
#[test]
fn renaming_a_busy_pool_with_a_size_gets_a_warning() {
    let site = Site::new();
    let other = Daemon::setup().directory(site.daemon.directory()).start();
    let apply = |options: &str, text: &str| site.expect(&format!("pool apply {options}{}", site.file(text)), 0, "");
    apply("", "idle.size = 1\nlic.size = 1\n");
    let job = Running::start(command(&other.tcp(), &["run", "--pool", "lic", "sleep", "1000"]));
    job.tree.waits_for("sleep 1000");
    for harmless in ["idle.size = 1\n", "lic.size = 1\nnew.size = 1\n", "idle.size = 1\nrig.members = ['a']\n"] {
        let said = apply("--dry-run ", harmless);
        assert!(!said.contains("in use"), "{harmless}: {said}");
    }
    let said = apply("--dry-run ", "one.size = 1\ntwo.size = 1\n");
    assert!(said.contains("lic is still in use, and no new pool counts its jobs"), "{said}");
    for options in ["--dry-run ", ""] {
        let said = apply(options, "licence.size = 1\n");
        assert!(said.contains("lic is still in use, and licence does not count its jobs"), "{said}");
        assert!(!said.contains("idle is still"), "{said}");
    }
}

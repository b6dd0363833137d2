//! A new user follows docs/several-daemons/setup.md on three booted hosts, with the Debian package
//! and cron. Every `sh` block of the page runs as written, except for the two commands in
//! [`STAND_INS`].

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use distrilock_testing::container::said;

use crate::booted::Booted;
use crate::emulated::succeed;
use crate::hosts::{Server, sh};
use crate::report::Report;

pub(crate) const NAME: &str = "three-hosts";

const PAGE: &str = include_str!("../../docs/several-daemons/setup.md");

/// The machine has no network for `apt-get update`; Debian's packages are in its image already. The
/// file server has no systemd, so the lab runs the commands of nfs-server.service itself.
const STAND_INS: [(&str, &str); 2] =
    [("apt-get update\n", ""), ("systemctl restart nfs-server\n", "rpc.nfsd 0\nexportfs -r\nrpc.nfsd\n")];

/// Where the user has put the package, on the machine's disk and so on every host.
const DOWNLOADS: &str = "/lab/downloads";

/// The least time between two runs with `--once-per 1m`: the period less a tenth.
const RUNS_APART_MIN: Duration = Duration::from_secs(54);

/// Cron needs minutes, so the usual timeout is too short.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Outside the machine: adds the Debian package to its disk, with the programs in `folder`.
pub(crate) fn add_package(folder: &Path) {
    let target = folder.with_file_name("deb");
    let mut deb = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/deb"));
    succeed(deb.env("PROGRAMS", folder).env("CARGO_TARGET_DIR", &target));
    let copy = r#"mkdir "$1" && cp "$0"/debian/distrilock_*.deb "$1""#;
    succeed(Command::new("sh").args(["-c", copy]).arg(target).arg(folder.join("downloads")));
}

pub(crate) fn follow(server: &Server, report: &Report) {
    let blocks = blocks();
    let [nfs, delegations, export, install, mount, hold, refused, wait, job, look] = &blocks[..] else {
        panic!("docs/several-daemons/setup.md has other blocks: {blocks:?}")
    };
    let hosts = boot(server, report);

    for block in [nfs, delegations, export] {
        let (status, text) = said(Command::new("sh").args(["-c", block]).output().expect("sh is there"));
        assert_eq!(status, Some(0), "{block}: {text}");
    }
    let lease = sh("cat /proc/fs/nfsd/nfsv4leasetime");
    report.check("the server has the page's lease", lease.trim() == "30", lease);

    on_each(&hosts, install);
    for (host, doctor) in hosts.iter().zip(on_each(&hosts, mount)) {
        let mut findings = doctor.lines().skip_while(|line| line.starts_with("Created symlink")).peekable();
        let content = findings.peek().is_some() && findings.all(|line| line.starts_with("ok "));
        report.check(&format!("every line of the doctor is ok ({})", host.host.name), content, &doctor);
    }
    report.figure("the daemon's times", hosts[0].journal(&["--unit=distrilock.service", "--grep=lease"]));

    exclusion(&hosts, [hold, refused, wait], report);
    one_run_a_minute(&hosts, job, report);
    takeover(&hosts, look, report);
}

/// The page's `sh` blocks, as scripts that end at the first failure.
fn blocks() -> Vec<String> {
    let blocks = PAGE.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let script = |block: &str| STAND_INS.iter().fold(block.to_owned(), |block, (old, new)| block.replace(old, new));
    blocks.map(|block| format!("set -e\ncd {DOWNLOADS}\n{}", script(block))).collect()
}

/// Boots three hosts without distrilock, which the server knows by the page's names.
fn boot(server: &Server, report: &Report) -> [Booted; 3] {
    // Unlike an ordinary Debian, the image tells dpkg to leave out /usr/share/doc.
    sh("modprobe overlay && mount -t cgroup2 cgroup2 /sys/fs/cgroup && rm /etc/dpkg/dpkg.cfg.d/99mmdebstrap");
    let hosts = ["host1", "host2", "host3"].map(|name| server.host(name));
    let names = hosts.each_ref().map(|host| format!("{} {}.example.com\n", host.addresses()[0], host.name)).concat();
    let known = fs::read_to_string("/etc/hosts").expect("the machine has names");
    fs::write("/etc/hosts", format!("{known}\n{names}")).expect("the disk has room");
    hosts.map(|host| {
        let mut booted = Booted::start(host, "", report);
        booted.wait_until_up();
        // The lab's hosts start no service by themselves.
        booted.must("systemctl start cron.service");
        booted
    })
}

/// Runs a block on all hosts at once, and returns what it prints on each.
fn on_each(hosts: &[Booted; 3], block: &str) -> [String; 3] {
    thread::scope(|scope| {
        let shells = hosts.each_ref().map(|host| scope.spawn(|| host.must(&format!("exec 2>&1\n{block}"))));
        shells.map(|shell| shell.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

#[track_caller]
fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "never came true: {what}");
        thread::sleep(Duration::from_secs(2));
    }
}

/// Step 3: while host1 holds a lock, the others are refused, and host2 waits until it is released.
fn exclusion([first, second, third]: &[Booted; 3], [hold, refused, wait]: [&str; 3], report: &Report) {
    let start = |host: &Booted, block: &str| {
        host.command("sh").args(["-c", block]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("sh starts")
    };
    let mut holder = start(first, hold);
    let mut prompt = String::new();
    BufReader::new(holder.stdout.take().expect("it is a pipe")).read_line(&mut prompt).expect("it prints text");
    assert_eq!(prompt, "Press Enter to release the lock\n");
    for host in [second, third] {
        let text = host.must(refused);
        report.check(&format!("{} is refused", host.host.name), text == "refused with status 1\n", text);
    }
    let waiter = start(second, wait);
    wait_until("host2 waits", || second.must("distrilock ls").contains(" waits "));
    writeln!(holder.stdin.take().expect("it is a pipe")).expect("the holder reads");
    let held = holder.wait().expect("it is our child");
    let (status, text) = said(waiter.wait_with_output().expect("it is our child"));
    let passed_on = held.success() && status == Some(0) && text == "I have the lock\n";
    report.check("host2 gets the lock after Enter on host1", passed_on, format!("{held}, {status:?}: {text}"));
}

/// How often the job has run on a host.
fn runs(host: &Booted) -> usize {
    host.journal(&["--identifier=report"]).lines().count()
}

/// Step 4: cron starts the job twice on every host, and no more runs take place than fit the time.
fn one_run_a_minute(hosts: &[Booted; 3], job: &str, report: &Report) {
    let start = Instant::now();
    on_each(hosts, job);
    let ended = |host: &Booted| host.journal(&["--identifier=CRON", "--grep=session closed"]).lines().count();
    let all_runs = || hosts.iter().map(runs).sum::<usize>();
    wait_until("cron has run the line twice on each host", || hosts.iter().all(|host| ended(host) >= 2));
    wait_until("the job has run twice", || all_runs() >= 2);
    let (runs, time) = (all_runs(), start.elapsed());
    let holds = RUNS_APART_MIN * u32::try_from(runs - 1).expect("a few runs") <= time;
    let starts: usize = hosts.iter().map(ended).sum();
    report.check("the job runs once a minute", holds, format!("{runs} runs of {starts} starts in {time:.0?}"));
}

/// The end of step 4: every host can tell where the job ran. That host is shut down, and another
/// one runs the job.
fn takeover(hosts: &[Booted; 3], look: &str, report: &Report) {
    let names = hosts.each_ref().map(|host| format!(" on {} ", host.host.name));
    let last_runners = on_each(hosts, look).map(|text| {
        let runner = names.iter().position(|name| text.contains(name));
        report.check("last-run names a host that ran the job", runner.is_some_and(|n| runs(&hosts[n]) > 0), text);
        runner
    });
    let runner = &hosts[last_runners[0].expect("last-run names a host")];
    // The shutdown may end the command before it reports success.
    let _ = runner.systemctl(&["poweroff"]);
    wait_until("the host is down", || !runner.path("/etc").exists());
    let their_runs = || hosts.iter().filter(|host| host.host.name != runner.host.name).map(runs).sum::<usize>();
    let (before, start) = (their_runs(), Instant::now());
    wait_until("another host runs the job", || their_runs() > before);
    report.figure("another host runs the job", format!("{:.0?} after {} went down", start.elapsed(), runner.host.name));
}

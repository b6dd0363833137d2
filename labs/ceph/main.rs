//! The CephFS lab: a small Ceph cluster, and hosts that mount its file system, each with its own
//! distrilockd. Hosts are cut off and evicted, the metadata server fails, and a witness outside the
//! daemons checks that no two sessions have one lock at once. README.md beside this file explains
//! more.
//!
//! Arguments select scenarios by parts of their names. The hosts use ceph-fuse; after the word
//! `kernel` or `heads`, they are on an emulated machine, and mount the file system with the
//! kernel's client, or by NFS from one of two servers; `trixie` and `backports` choose its kernel.
//! The program starts itself again in namespaces of its own, so that nothing of the lab outlives
//! it. This is why the test has no harness.

mod cluster;
#[path = "../common/mod.rs"]
#[allow(dead_code, reason = "the NFS lab uses all of it")]
mod common;
mod emulated_hosts;
mod heads;
mod hosts;
mod programs;
mod recovery;
mod scenarios;
mod unlink;

use std::env;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Instant;

use common::{
    booted, delay, emulated, fighters, host, jobs, order, partition, pools, records, remote_shell, report, witness,
};
use hosts::{FUSE, Server, Way};
use programs::PROGRAMS;
use report::Read;
use scenarios::{BY_NAME_WITH_FUSE, SCENARIOS, Scenario};
use tempfile::TempDir;

fn main() -> ExitCode {
    let mut words: Vec<String> = env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    if env::args().any(|word| word == "--list") {
        SCENARIOS.iter().for_each(|scenario| println!("{}: test", scenario.name));
        return ExitCode::SUCCESS;
    }
    let holds = match &words[..] {
        [inside, tree, way, image, scratch, words @ ..] if inside == "inside" => {
            let [tree, image, scratch] = [tree, image, scratch].map(Path::new);
            host::sh("mount -t tmpfs lab /run; mkdir -p /run/lab; mount -t sysfs sysfs /sys; ip link set lo up");
            if way == FUSE {
                symlink(emulated::programs(), PROGRAMS).expect("nothing is there");
                let grants = env::var(emulated_hosts::GRANTS).ok().map(|grants| grants.parse().expect("a number"));
                play(Way::Fuse(tree.to_owned()), grants, words)
            } else {
                emulated_hosts::boot(tree, way, image, scratch, words)
            }
        }
        [guest] if guest == "guest" => {
            let (way, grants, words) = emulated_hosts::inside();
            play(way, grants, &words)
        }
        _ => {
            let way = take(&mut words, &[emulated_hosts::KERNEL, emulated_hosts::HEADS]).unwrap_or(FUSE);
            let kernel = take(&mut words, &["trixie", "backports"]).unwrap_or("bookworm");
            outside(way, kernel, &words)
        }
    };
    if holds { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Removes one of these words, if it is there.
fn take(words: &mut Vec<String>, known: &[&'static str]) -> Option<&'static str> {
    let found = known.iter().find(|known| words.iter().any(|word| word == *known))?;
    words.retain(|word| word != found);
    Some(found)
}

/// Prepares the tree and the machine, whose kernel is that of a suite, starts the lab, and shows
/// the results.
fn outside(way: &'static str, kernel: &str, words: &[String]) -> bool {
    let start = Instant::now();
    let recipe = concat!(env!("CARGO_MANIFEST_DIR"), "/labs/ceph/build");
    let built = Command::new(recipe).stderr(Stdio::inherit()).output().expect("the recipe runs");
    assert!(built.status.success(), "Ceph could not be installed (it needs root)");
    let tree = String::from_utf8(built.stdout).expect("paths are text");
    let scratch = TempDir::with_prefix_in("ceph-", env!("CARGO_TARGET_TMPDIR")).expect("a place for disks");
    let mut image = PathBuf::from("none");
    if way != FUSE {
        image = emulated::images(&[kernel.to_owned()]).remove(0);
        emulated::payload(scratch.path(), |folder| emulated_hosts::add_mount(Path::new(tree.trim()), folder));
    }
    // The lab ends with this program.
    let mut lab = Command::new("setpriv")
        .args(["--pdeathsig", "KILL", "unshare"])
        .args(["--net", "--mount", "--propagation", "private", "--pid", "--fork", "--kill-child", "--mount-proc"])
        .arg(env::current_exe().expect("it is a file"))
        .args(["inside", tree.trim(), way])
        .args([&image, scratch.path()])
        .args(words)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .expect("unshare is there");
    let (mut passed, mut failed) = (0, 0);
    let mut missing: Vec<&str> = chosen(way, words).map(|scenario| scenario.name).collect();
    let output = BufReader::new(lab.stdout.take().expect("it is a pipe"));
    for line in output.split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        match report::read(&way, line.trim_end()) {
            Read::Passed => passed += 1,
            Read::Failed => failed += 1,
            Read::Foreign if !line.trim().is_empty() => println!("{way} says     {}", line.trim_end()),
            Read::Done { scenario, checks: true } => missing.retain(|name| *name != scenario),
            Read::Done { .. } | Read::Cell { .. } | Read::Other | Read::Foreign => {}
        }
    }
    let status = lab.wait();
    if !missing.is_empty() {
        failed += 1;
        report::show_failure(format!("{way} FAILED   the lab ended before {missing:?}: {status:?}"));
    }
    report::repeat_failures();
    println!("CephFS lab: {passed} checks passed, {failed} failed, {:.0} s", start.elapsed().as_secs_f64());
    passed > 0 && failed == 0
}

/// The lab itself: everything that words select, one after the other.
fn play(way: Way, grants: Option<u64>, words: &[String]) -> bool {
    let name = match way {
        Way::Fuse(_) => FUSE,
        Way::Kernel => emulated_hosts::KERNEL,
        Way::Heads => emulated_hosts::HEADS,
    };
    let server = Server::start(way, grants);
    chosen(name, words)
        .map(|scenario| report::perform(scenario.name, |report| (scenario.run)(&server, report)))
        .sum::<u32>()
        == 0
}

/// The scenarios of a way that words select; without words, its usual ones.
fn chosen(way: &str, words: &[String]) -> impl Iterator<Item = &'static Scenario> {
    let is_usual = move |name: &str| way != FUSE || !BY_NAME_WITH_FUSE.contains(&name);
    let matches =
        move |name: &str| (words.is_empty() && is_usual(name)) || words.iter().any(|word| name.contains(word.as_str()));
    SCENARIOS.iter().filter(move |scenario| scenario.ways.contains(&way) && matches(scenario.name))
}

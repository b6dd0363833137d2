//! Restarts, upgrades and re-executions while sessions of all dialects are at work: nobody notices
//! more than a pause.

use std::io::Read;
use std::time::{Duration, Instant};

use distrilock::internals::ids;
use distrilock_testing::{V1, comes_true, eventually};
use serde_json::json;

use crate::guest::{self, DIRECTORY, SERVICE, TCP, main_pid, property, sh, state};
use crate::load::{Load, Size};
use crate::outside::{Witness, is_free, lock_files};
use crate::report::Report;

/// Nearly all of them hold one lock each.
const CROWD: Size = Size { holders: 800, rivals: 192, names: 16 };

const FEW: Size = Size { holders: 24, rivals: 32, names: 6 };

const STORM_RESTARTS: u32 = 100;

/// The number of grants that must be seen between two disturbances.
const GRANTS_BETWEEN: u64 = 20;

/// Every disturbance that a session must survive, with a thousand sessions.
pub(crate) fn unnoticed(report: &Report) {
    guest::installed();
    let load = Load::start(CROWD);
    progresses(&load);
    let disturb = |name: &str, line: &str, replaces: bool| disturbed(report, &load, name, line, replaces);
    disturb("restart", "systemctl restart distrilock.service", true);
    disturb("daemon-reexec", "systemctl daemon-reexec", false);
    disturb("restart after daemon-reexec", "systemctl restart distrilock.service", true);
    disturb("upgrade", "apt-get install -y -qq /lab/next.deb", true);
    disturb("restart of the sockets", "systemctl restart distrilock.socket", true);
    disturb("SIGUSR2 from outside", "systemctl kill --kill-whom=main -s USR2 distrilock.service", true);
    disturb("daemon-reload", "systemctl daemon-reload", false);
    if property(SERVICE, "CanReload") == "yes" {
        disturb("reload", "systemctl reload distrilock.service", false);
    }
    load.finish(report);
    nothing_stays(report);
}

/// Does something to the daemon, and checks the effect on the sessions.
fn disturbed(report: &Report, load: &Load, name: &str, line: &str, replaces: bool) {
    let (pid, before) = (main_pid(SERVICE), load.faults());
    load.longest_pause();
    let start = Instant::now();
    // A thousand clients want CPU time, too.
    sh(&format!("nice -n -15 {line}"));
    eventually("a process serves", || {
        let now = main_pid(SERVICE);
        now != 0 && (!replaces || now != pid) && state(SERVICE) == "active"
    });
    let took = start.elapsed();
    progresses(load);
    let after = load.faults();
    report.check(&format!("{name}: nobody notices"), after == before, &after);
    report
        .figure(&format!("{name}: the longest pause of a session"), format!("{:?} of {took:?}", load.longest_pause()));
}

/// Waits until more has been granted and seen. Dead sessions do nothing; then this does not wait.
fn progresses(load: &Load) {
    let [grants, looks, requests] = load.progress();
    eventually("the load continues", || {
        let [more_grants, more_looks, more_requests] = load.progress();
        let goes_on = more_grants > grants + GRANTS_BETWEEN && more_looks > looks && more_requests > requests;
        goes_on || !load.faults().is_empty()
    });
}

/// When all have gone, no lock is left.
fn nothing_stays(report: &Report) {
    let mut left = Vec::new();
    eventually("released locks are free", || {
        left = lock_files().into_iter().filter(|file| !is_free(file.trim_end_matches(".lck"))).collect();
        left.is_empty()
    });
    report.check("in the end every lock is free", left.is_empty(), left.join(" "));
    let mut session = V1::connect(TCP);
    report.check("the daemon serves", session.gets("afterwards"), main_pid(SERVICE));
}

/// A hundred restarts in a row.
pub(crate) fn storm(report: &Report) {
    guest::installed();
    let load = Load::start(FEW);
    progresses(&load);
    load.longest_pause();
    let start = Instant::now();
    for round in 0..STORM_RESTARTS {
        sh("systemctl restart distrilock.service");
        // Without sessions, the rest would show nothing.
        if !load.faults().is_empty() {
            report.check("each restart of the storm", false, format!("after {round}"));
            break;
        }
    }
    report.figure("restarts in a row", format!("{STORM_RESTARTS} in {:?}", start.elapsed()));
    report.figure("the longest pause of a session", format!("{:?}", load.longest_pause()));
    progresses(&load);
    load.finish(report);
    // A daemon that a busy machine interrupts for 50 ms rightly warns of a long turn.
    let warnings = guest::events(&format!("-p warning -u {SERVICE}"));
    let complaints = warnings.iter().filter(|event| event["MESSAGE_ID"] != ids::LONG_TURN);
    let log: Vec<String> = complaints.map(|event| event["MESSAGE"].to_string()).collect();
    report.check("the journal has no complaint", log.is_empty(), log.join(" / "));
    nothing_stays(report);
}

/// A restart fails on a mistyped option, and systemd goes on starting the service: the session
/// ends, its lock is free a stop time later, and the history has it. It also has the hold of a
/// daemon that is killed.
pub(crate) fn mistyped(report: &Report) {
    let options = |more: &str| {
        sh(&format!("echo 'DISTRILOCKD_OPTIONS=--dead-after 4 --lock-delay 3 {more}' > /etc/default/distrilock"));
    };
    let hold = |lock: &str| {
        let mut holder = guest::again();
        holder.request(json!({"op": "hello", "name": "the-backup"}));
        holder.acquire(lock);
        holder
    };
    let is_in_history = |lock: &str, ended: &str| {
        let history = || sh(&format!("distrilock history {lock}"));
        let is_there = comes_true(|| history().lines().any(|row| row.contains("the-backup") && row.ends_with(ended)));
        report.check(&format!("the history says: {ended}"), is_there, history());
    };
    guest::install();
    directory_outside_the_unit(report);
    options("");
    sh("systemctl restart distrilock.socket distrilock.service");
    let holder = hold("nightly");
    options("--log debgu");
    let began = Instant::now();
    report.check("the restart fails", !guest::attempt(&format!("systemctl restart {SERVICE}")).0, "");
    let read = holder.stream().read(&mut [0]);
    report.check("the session ends", matches!(read, Ok(0)), format!("{read:?}"));
    report.figure("from the restart to the end of the session", format!("{:?}", began.elapsed()));
    eventually("the lock is free", || is_free("nightly"));
    let took = began.elapsed();
    report.check("the lock is free after both times", took >= Duration::from_secs(7), format!("{took:?}"));
    let said = || guest::events(&format!("MESSAGE_ID={}", ids::HAND_OVER_FAILED)).len();
    report.check("the journal has both steps", comes_true(|| said() == 2), said());
    is_in_history("nightly", "the restart of its daemon failed");

    options("");
    let _holder = hold("weekly");
    eventually("its board shows it", || guest::attempt(&format!("grep -qr weekly {DIRECTORY}/.distrilock")).0);
    sh("systemctl kill --kill-whom=main -s KILL distrilock.service");
    is_in_history("weekly", "its daemon died");
}

/// A lock directory that the unit shows read-only is refused, with a remedy that works.
fn directory_outside_the_unit(report: &Report) {
    sh(&format!("systemctl stop {SERVICE} && install -d -o distrilock -g distrilock /srv/locks"));
    guest::configure("-d /srv/locks");
    report.check("the start fails", !guest::attempt(&format!("systemctl start {SERVICE}")).0, "");
    let journal = || sh("journalctl -b -q --no-pager -o cat");
    let has_remedy = comes_true(|| journal().contains("add it to the unit's ReadWritePaths="));
    report.check("the journal names ReadWritePaths=", has_remedy, "");

    let drop_ins = format!("/etc/systemd/system/{SERVICE}.d");
    sh(&format!("mkdir -p {drop_ins} && printf '[Service]\\nReadWritePaths=/srv/locks\\n' >{drop_ins}/locks.conf"));
    sh(&format!("systemctl daemon-reload && systemctl restart {SERVICE}"));
    let (has_run, said) = guest::attempt("distrilock run elsewhere test -e /srv/locks/elsewhere.lck");
    report.check("with it, the lock's file is in that directory", has_run, said);
    sh(&format!("systemctl stop {SERVICE}"));
}

/// The witness and the prober notice what they should.
pub(crate) fn checker(report: &Report) {
    guest::installed();
    // The prober has to see a held lock that is free.
    guest::configure("--lock-delay 0");
    let offences = |witness: &Witness| witness.offences().0;
    let witness = Witness::new(["twice".to_owned(), "free".to_owned()]);
    let first = witness.enters(0);
    report.check("a first grant is none", offences(&witness) == 0, "");
    witness.enters(0);
    report.check("a second grant is an offence", offences(&witness) == 1, witness.offences().1);
    witness.leaves(0, first);
    report.check("to be put out of a lock is one", offences(&witness) == 2, witness.offences().1);

    let witness = Witness::new(["free".to_owned()]);
    let mut session = V1::connect(TCP);
    session.acquire("free");
    witness.enters(0);
    witness.look_around();
    report.check("a held lock is seen", offences(&witness) == 0 && witness.seen() == 1, witness.seen());
    session.release("free");
    witness.look_around();
    report.check("a released one is seen free", offences(&witness) == 1, witness.offences().1);
    eventually("its file is deleted", || lock_files().is_empty());
    witness.look_around();
    report.check("so is one without a file", offences(&witness) == 2, witness.offences().1);

    // Ended sessions are noticed, every one of them, and all their locks are seen free.
    let load = Load::start(FEW);
    progresses(&load);
    report.check("a load alone has no faults", load.faults().is_empty(), load.faults());
    sh("systemctl kill --kill-whom=main -s KILL distrilock.service");
    report.eventually("the end of every session is noticed, and every free lock", || {
        let faults = load.faults();
        faults.starts_with(&format!("{} sessions", FEW.sessions())) && faults.contains("seen free")
    });
    load.stop();
}

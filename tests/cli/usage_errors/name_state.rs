//! Usage errors that depend on the state of a name: members, pauses, hosts and lock delays.

use super::harness::{Row, advice, check, typed};

const RIGS: &str = "distrilock pool set rig rig1 board=a rig2 board=b";

/// Starts `watch`, and succeeds once it has printed this.
fn watch_prints(text: &str) -> Row {
    typed(&format!("distrilock watch >seen 2>&1 & eventually grep -qs '{text}' seen; kill $!; rm seen"))
}

#[test]
fn a_member_is_called_by_its_name() {
    check([
        typed("distrilock who rig2")
            .given(RIGS)
            .given("holding --pool rig --where board=b 2>/dev/null")
            .prints("rig2 is a member of the pool rig, and is held by ")
            .then(advice("distrilock who").status(1).prints("member rig2").prints("its free members are rig1\n"))
            .then(typed("distrilock peek rig1").prints("of the pool rig, and is not in use"))
            .then(typed("distrilock ls rig2").prints("of the pool rig"))
            .then(typed("distrilock wait rig2").says("may still be in use"))
            .then(
                typed("distrilock run rig2 job")
                    .says("does not keep that pool's jobs out")
                    .says("--pool rig")
                    .runs_job(),
            )
            .then(typed("distrilock run test --lease rig2 job").says("--pool rig").runs_job())
            .then(typed("distrilock kick rig2 --reason 'it hangs'").status(1).says("member of the pool rig"))
            .then(advice("distrilock kick").prints("told session"))
            .then(typed("distrilock run --pool rig --take 2 job").runs_job()),
        typed("distrilock run rig job")
            .given(RIGS)
            .says("takes all of it")
            .runs_job()
            .then(typed("distrilock run --slots 4 rig job").says("ignores its size and members").runs_job())
            .then(typed("distrilock run --pool rig1 job").status(65).says("a member of the pool rig").never("pool set"))
            .then(typed("distrilock run rig2 --pool rig job").says("may get any member").runs_job())
            .then(typed("distrilock last-run rig2").says("history rig"))
            .then(typed("distrilock history rig2").says("history rig"))
            .then(typed("distrilock run -x rig job && distrilock run -x rig2 job").runs_job())
            .then(typed("distrilock run --pool rig -c 'distrilock run $DISTRILOCK_MEMBER job'").runs_job()),
        typed("distrilock pause 'rig?' --reason broken")
            .given(RIGS)
            .says("pauses no member")
            .then(advice("distrilock pause").prints("rig1 of rig is paused"))
            .then(typed("distrilock pause rig.rig2 --reason broken").says("pauses no member"))
            .then(typed("distrilock pause 'rig*' --reason all"))
            .then(typed("distrilock pool set phone p1 model=Pixel 7").says("7 is taken as a member")),
    ]);
}

#[test]
fn a_paused_member_shows_everywhere() {
    let run = |options: &str| typed(&format!("distrilock run {options} --pool rig --where board=a job")).says("no USB");
    check([run("-n")
        .given(RIGS)
        .given("distrilock pause rig rig1 --reason 'no USB'")
        .status(1)
        .then(advice("distrilock who").prints("rig has its member rig1 paused by "))
        .then(run("-n --ok-if-busy"))
        .then(run("-w 0.1 --run-anyway").status(1))
        .then(run("-n --run-anyway held").given("holding held").status(1))
        .then(run("--skip-if-busy -w 0.1 nightly").status(1))
        .then(typed("distrilock try --pool rig --take 2").status(1).says("no USB"))
        .then(typed("distrilock peek --where board=a rig").status(1).prints("would not be granted now"))
        .then(typed("distrilock who rig1").prints("no USB"))
        .then(typed("distrilock ls").prints("rig1 paused").prints("no USB"))
        .then(typed("distrilock kick rig --reason x").status(1).says("no USB"))
        .then(watch_prints("no USB"))
        .then(typed("distrilock run -n --pool rig job").runs_job())]);
}

#[test]
fn a_job_for_no_host_is_found() {
    let shows_hosts = |verb: &str| typed(&format!("distrilock {verb}")).prints("db1-typo");
    check([
        typed("distrilock run --once-per 1d backup job")
            .given("distrilock pool set backup --hosts db1-typo")
            .then(typed("CI=true distrilock run backup job").says("doing nothing"))
            .then(
                typed("has() { distrilock history backup 2>&1 | grep -c skipped >n; }; eventually has; cat n")
                    .prints("1\n"),
            )
            .then(shows_hosts("who backup").prints("backup was skipped on ").prints("not granted to this host"))
            .then(shows_hosts("last-run backup").prints("no run is recorded; ").prints("it was skipped on "))
            .then(shows_hosts("peek backup"))
            .then(shows_hosts("ls backup"))
            .then(shows_hosts("ls"))
            .then(watch_prints("db1-typo")),
        typed("CI=true distrilock run --only-on db1-typo backup job").says("not in the list of --only-on"),
    ]);
}

#[test]
fn a_resource_of_another_host_is_no_success() {
    let run = |options: &str| typed(&format!("distrilock run {options} job")).says("was not run").status(1);
    check([run("--pool gpu")
        .given("distrilock pool set gpu 0 1 --hosts gpu-box; distrilock pool set tape --hosts tape-box")
        .then(run("-E 75 tests --pool gpu").status(75))
        .then(run("--once-per 1d --lease tape backup"))
        .then(run("--run-anyway --lease tape backup"))
        .then(run("--ok-if-busy --lease tape backup").status(0))
        // The job itself is not for this host.
        .then(typed("distrilock run tape --pool gpu job"))]);
}

#[test]
fn who_has_the_sequence_number_and_the_last_run() {
    check([
        typed("distrilock who deploy")
            .given("distrilock run --sequence 7 --once-per 1d deploy true")
            .prints("its highest sequence number is 7")
            .prints("and succeeded")
            .then(typed("distrilock who --sequence 6 deploy").status(1).prints("the higher sequence number 7"))
            .then(typed("distrilock last-run --forget deplyo").says("no run is recorded under deplyo"))
            .then(typed("distrilock last-run --forget deploy"))
            .then(typed("distrilock who deploy").given("distrilock drain").prints("is not granted now: this daemon")),
        typed("distrilock run --run-anyway deploy job")
            .given("distrilock pause deploy --reason freeze; truncate -s 20 \"$LOCKS\"/.distrilock/settings*")
            .given("damaged() { ! distrilock run -n other true; }; eventually damaged")
            .status(71)
            .says("may be paused")
            .then(typed("distrilock peek other").status(1).prints("may be paused").never("is free"))
            .then(typed("distrilock who other").status(1).says("warning: "))
            .then(advice("distrilock status").status(71)),
    ]);
}

/// A reply has no room for the names of all members that are in use.
#[test]
fn members_that_are_not_listed_do_not_count_as_free() {
    check([typed("distrilock peek --take 2 big")
        .given("distrilock pool set big $(seq -f 'phone-%050g' 300); holding --pool big --take 299")
        .status(1)
        .then(typed("distrilock peek --take 1 big"))
        .then(typed("distrilock run -nv --pool big --take 2 job").status(1).says("1 member is free, but it needs 2"))
        .then(typed("distrilock who $(seq -f 'phone-%050g' 299 299)").prints("possibly in use"))
        .then(
            typed("m=$(seq -f 'phone-%050g' 299 299); distrilock pool rm big $m; distrilock pool set new $m")
                .says("cannot tell"),
        )]);
}

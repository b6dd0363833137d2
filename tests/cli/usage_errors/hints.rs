//! A command line is refused, and the command that the message recommends does what was meant.

use super::harness::{Row, advice, check, typed};

fn refused(arguments: &str, message: &str) -> Row {
    typed(&format!("distrilock {arguments}")).status(64).says(message)
}

/// A guessed or mistyped verb leads to the real one, and is not taken for a lock.
#[test]
fn guessed_verbs_lead_to_real_ones() {
    check([
        refused("list", "you may mean").given("holding backup").then(advice("distrilock ls").prints("backup")),
        refused("pool list", "you may mean")
            .given("distrilock pool set rig rig1")
            .then(advice("distrilock pool ls").prints("rig")),
        refused("pool add rig rig6", "you may mean")
            .never("distrilock run")
            .given("distrilock pool set rig rig1")
            .then(advice("distrilock pool set").prints("2 members")),
        refused("pool frobnicate rig", "pool").never("distrilock run").then(advice("distrilock help").prints("apply")),
        refused("kill backup", "kick").never("distrilock run").then(advice("distrilock help").prints("--reason")),
        refused("rnu backup ./job", "run backup ./job").then(advice("distrilock run").runs_job()),
        refused("--server $TCP show backup", "who backup").then(advice("distrilock --server").prints("free")),
        refused("version", "you may mean").then(advice("distrilock --version").prints("distrilock")),
        refused("-v", "you may mean: distrilock --version"),
        refused("frobnicate nightly", "frobnicate").never("distrilock run"),
        refused("hist", "history").never("distrilock run"),
        refused("'' ./job", "unrecognized").never("distrilock run"),
        refused("help pool set", "you may mean").then(advice("distrilock pool set").prints("--hosts")),
        refused("pool pause rig --reason repair", "you may mean")
            .given("distrilock pool set rig rig1")
            .then(advice("distrilock pause").prints("paused")),
        refused("man run", "man pages").then(advice("distrilock help").prints("--once-per")),
    ]);
}

/// The habits of flock(1) and `consul lock` lead to `run`, with all options.
#[test]
fn habits_of_other_tools_lead_to_run() {
    let habits = [
        ("backup ./job", "run backup ./job"),
        ("check ./job", "run check ./job"),
        ("backup -c ./job", "run backup -c ./job"),
        ("-n ./backup.lock ./job", "run -n ./backup.lock ./job"),
        ("-w 5 run backup ./job", "run -w 5 backup ./job"),
        ("lock -s backup ./job 'a b'", "run -s backup ./job 'a b'"),
        ("lock backup -c ./job", "run backup -c ./job"),
        ("try backup -- ./job", "run -n backup -- ./job"),
    ];
    check(habits.map(|(habit, meant)| refused(habit, meant).then(advice("distrilock run").runs_job())));
}

/// Advice is left out where following it would take another lock, or fail again.
#[test]
fn refusals_name_the_real_mistake() {
    check([
        refused("run backup --wiat 5 ./job", "you may mean --wait").never("must come before"),
        refused("run backup -- -n ./job", "options must come before --"),
        refused("run backup -w2 ./job", "needs a space between the option and its value"),
        refused("run -u backup", "distrilock who backup").never("-- -u"),
        refused("lock db cache", "with commas"),
        refused("run --lease tape,disk backup ./job", "repeat --lease").never("name:"),
        refused("run --lease cpu:4 backup ./job", "licence=1:4").never("name:"),
        refused("run --pool rig,gpu ./job", "repeat --pool").never("name:"),
        refused("run --fence a,b -c 'distrilock fence file $DISTRILOCK_FENCE'", "${DISTRILOCK_FENCE%%,*}").then(
            typed("distrilock run --fence a,b -c 'distrilock fence file ${DISTRILOCK_FENCE%%,*} ./job'").runs_job(),
        ),
        typed("distrilock run backup LEVEL=0 ./job").status(69).says("write env before it"),
        typed("distrilock run backup cd /").status(69).says("built into the shell"),
    ]);
}

/// A recommended `lock` takes what the refused line would have taken.
#[test]
fn advice_keeps_the_options() {
    let lock = |held: &str| advice("distrilock lock").says("released at once").prints(held);
    check([
        refused("try -s -w 0 db", "does not wait").given("holding -s db").then(lock("db")),
        refused("hold --unit a.service -N 2 --lease cpu=1:4 db", "systemd").given("holding -N 2 db").then(lock("cpu")),
        refused("run --pool rig --where board=b", "no command")
            .given("distrilock pool set rig rig1 board=a rig2 board=b")
            .then(lock("rig2")),
    ]);
}

/// A run in a run is told of `--reenter` only if adding that makes it run.
#[test]
fn reenter_is_recommended_where_it_works() {
    let rows = [
        ("db", "db", true),
        ("db", "-s db", true),
        ("db", "-o db", true),
        ("--pool rig", "--pool rig", false),
        ("-x rig", "--pool rig", false),
        ("db", "db --pool rig", false),
        ("db", "db --lease other", false),
        ("db", "--any db", false),
        ("db", "--sequence 1 db", false),
        ("db", "-F db", false),
        ("db", "--min-hold 1 db", false),
        ("-s db", "--reenter db", false),
    ];
    check(rows.map(|(outer, inner, works)| {
        let line = |option: &str| typed(&format!("distrilock run {outer} -- distrilock run {option} {inner} -- ./job"));
        let refused = line("").given("distrilock pool set rig rig1").status(65).says("take the lock only once");
        if works { refused.says("--reenter").then(line("--reenter").runs_job()) } else { refused.never("--reenter") }
    }));
}

/// No option is recommended that the command line would then refuse.
#[test]
fn advice_fits_the_other_options() {
    let pools = "distrilock pool set rig rig1; distrilock pool set seats --size 2";
    check([
        typed("CI=1 distrilock run -s Deploy ./job")
            .given("holding deploy")
            .says("case-sensitive")
            .never("-x")
            .runs_job(),
        typed("distrilock run --pool rig --lease seats ./job").given(pools).says("all of it").never("-x").runs_job(),
        typed("distrilock last-run --forget db").given("distrilock drain").status(68).says("server").never("--retry"),
    ]);
}

/// Advice reaches the daemon that the refused line named, and fits that line.
#[test]
fn advice_after_a_refusal_works() {
    check([
        typed("distrilock run --server $TCP -v -n db ./job")
            .given("holding db")
            .status(1)
            .says("in place of -n")
            .then(advice("distrilock --server tcp://").status(1).prints("db is held")),
        typed("distrilock --server $DISTRILOCK_SERVER drain").prints("/socket drain --end"),
        typed("distrilock run --pool rig ./job")
            .status(65)
            .says("not a pool")
            .then(advice("distrilock pool set"))
            .then(typed("distrilock run --pool rig ./job").runs_job()),
        typed("distrilock run -s db distrilock run --reenter db ./job")
            .status(65)
            .says("holds it exclusively")
            .then(typed("distrilock run db distrilock run --reenter db ./job").runs_job()),
    ]);
}

/// A name is typed as messages show it, without `name:`.
#[test]
fn a_shown_name_leads_to_its_lock() {
    let deployed = "distrilock run --sequence 5 name:shop/main true";
    let rows = [
        refused("sequence --reset shop/main", "is a name"),
        typed("distrilock sequence --reset shop/main").given("mkdir shop").says("taken as a path"),
    ];
    check(rows.map(|row| row.given(deployed).then(advice("distrilock sequence").prints("the number was 5"))));
    check([typed("CI=1 distrilock wait shop/main").given("mkdir shop").says("write name:shop/main")]);
}

/// A message begins with what happened, and names the server afterwards.
#[test]
fn messages_begin_with_what_happened() {
    let rows = [
        typed("distrilock run -v -n db ./job").given("holding db").status(1).says("; server: unix:"),
        typed("distrilock --server $TCP drain").status(77).says("; server: tcp:"),
        typed("distrilock --server unix:$HOME/none ls").status(68).says("distrilock: cannot connect to unix:"),
    ];
    check(rows.map(|row| row.never("distrilock: unix:").never("distrilock: tcp:")));
}

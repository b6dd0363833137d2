//! A script's variable is empty: in quotes it is an empty word, and without them no word at all.

use super::harness::{Row, check, typed};

/// The first word of CMD moves into the place of the name.
#[test]
fn a_missing_name_is_reported() {
    let lines = [
        "distrilock run $LOCK -- sh job",
        "distrilock -q run -n $LOCK -- env ./job",
        "distrilock run $LOCK -- /bin/sh -c ./job",
        "distrilock run $LOCK sh job",
        "distrilock run $LOCK bash -e job",
        "distrilock run $LOCK bash -c ./job",
        "cp job job.py; distrilock run $LOCK python3 ./job.py",
        "distrilock run --note $URL deploy -- sh job",
        "distrilock run --lease $TAPE deploy nice ./job",
    ];
    check(lines.map(|line| typed(line).says("is taken as the name of the lock").runs_job()));
    check([
        typed("distrilock run $LOCK -- ./job true").says("./job is taken as the name"),
        typed("distrilock elect --only-on nowhere $LOCK -- sh job").says("sh is taken as the name"),
        typed("distrilock run $LOCK ./job").status(64).says("there is no command"),
        typed("distrilock run $LOCK -c ./job").status(64).says("<NAME"),
    ]);
}

/// Other words are missing, or incomplete.
#[test]
fn other_gaps_are_reported() {
    check([
        typed("distrilock run deploy --only-on $HOSTS sh job").says("sh is taken as the value of --only-on"),
        typed("distrilock run deploy --lease $TAPE sh job").says("the value of --lease").runs_job(),
        typed(r#"distrilock run deploy -c "$JOB""#).says("the string of -c is empty"),
        typed(r#"distrilock run -- deploy -c "$JOB $ARGS""#).says("the string of -c is empty"),
        typed(r#"distrilock run deploy "$JOB""#).status(69).says("is a variable empty?"),
        typed("CI=1 distrilock run deploy-$STAGE ./job").says("write name:deploy-").runs_job(),
        typed(r#"distrilock run --note "$URL" x distrilock who x"#).status(1).prints("who x)"),
        typed(r#"distrilock ls "$LOCK""#)
            .says("an empty pattern")
            .then(typed(r#"distrilock history "$LOCK""#).says("an empty pattern"))
            .then(typed(r#"distrilock pool ls "$POOL""#).says("an empty pattern")),
        typed(
            r#"exec 3<>/dev/tcp/${TCP/://}
            echo '{"op":"hello","version":1,"pid":7,"note":""}' >&3; read -r _ <&3
            echo '{"op":"acquire","lock":"x"}' >&3; read -r _ <&3
            distrilock who x"#,
        )
        .status(1)
        .prints("(pid 7)"),
        typed("distrilock -q fence file $DISTRILOCK_FENCE").status(64).says("--fence"),
        typed("CI=1 DISTRILOCK_SERVER=$HOST distrilock run deploy ./job")
            .given(r#"mkdir -p .config/distrilock; echo "server = '$TCP'" >.config/distrilock/client.toml"#)
            .says("$DISTRILOCK_SERVER is empty")
            .runs_job()
            .then(typed("DISTRILOCK_SERVER= DISTRILOCK_TOKEN= DISTRILOCK_CA= distrilock run deploy ./job").runs_job()),
    ]);
}

/// No verb takes an empty word for a name, and no option of `run` but `--note` for its value.
#[test]
fn empty_words_are_refused() {
    let verbs = "run elect lock try verify peek who wait last-run sequence fence completions man help token gc";
    let options = "wait retry priority replace sequence conflict-exit-code slots lease pool on-lost kill-after term-signal \
                   max-hold min-hold jitter once-per once-per-success only-on lost-exit-code unreachable-exit-code server \
                   connect-timeout ca cert key token-file take where silence-max once-for once-for-success late-after";
    let verbs = verbs.split(' ').map(|verb| typed(&format!("distrilock {verb} ''")).says("\n"));
    let options = options
        .split(' ')
        .map(|option| typed(&format!("distrilock run deploy --{option} '' ./job")).says(&format!("for '--{option} ")));
    check(verbs.chain(options).map(|row| row.status(64)).reduce(Row::then));
}

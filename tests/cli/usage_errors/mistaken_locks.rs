//! A command works, but with another lock, daemon, directory or identity than its user thinks.

use super::harness::{advice, check, typed};

/// A freeze misses its lock, which is held, has a last run, or is only in the history.
#[test]
fn a_pause_of_a_mistyped_name_names_the_real_one() {
    let uses = [
        "holding deploy",
        "distrilock run --once-per 1d deploy true",
        "distrilock run deploy sleep 1.1; eventually sh -c 'distrilock history --summary | grep deploy'",
    ];
    check(uses.map(|used| {
        typed("distrilock pause deplyo --reason freeze")
            .given(used)
            .says("did you mean deploy?")
            .then(advice("distrilock resume"))
            .then(typed("distrilock run -n deplyo ./job").runs_job())
            .then(typed("CI=1 distrilock pause deploy --reason freeze"))
            .then(typed("CI=1 distrilock pause 'dep*' --reason freeze"))
    }));
}

/// An unknown name may be right, so only a reader is told.
#[test]
fn a_pause_of_an_unknown_name_sends_no_mail() {
    check([typed("distrilock pause deploy --reason freeze")
        .then(typed("CI=1 distrilock pause deploy --reason freeze").says("deploy is not known"))
        .then(typed("CI=1 distrilock pause 'prod.*' --reason freeze").says("prod.* is not known"))
        .then(typed("CI=1 distrilock pause name:deploy --reason freeze"))
        .then(typed("CI=1 distrilock pause '*' --reason freeze"))]);
}

/// `Deploy` runs beside `deploy`.
#[test]
fn capitals_make_another_lock() {
    check([typed("CI=1 distrilock run Deploy ./job")
        .runs_job()
        .then(
            typed("CI=1 distrilock run Deploy ./job").given("holding deploy").says("case-sensitive (add -x").runs_job(),
        )
        .then(typed("CI=1 distrilock run -x Deploy ./job").runs_job())
        .then(typed("distrilock run Deploy ./job").runs_job())]);
}

/// The lock is held at the daemon that a guessed variable names, and the default daemon grants it.
/// Beside a client.toml, such a variable is the script's own.
#[test]
fn a_guessed_variable_is_reported() {
    if std::path::Path::new("/run/distrilock/distrilock.sock").exists() {
        return distrilock_testing::not_run("this host has a daemon of its own, which would be the default");
    }
    let default =
        r#"mkdir -pm 700 distrilock; ln -s ../socket "distrilock/distrilock-$(stat -Lc %i /proc/self/ns/net).sock""#;
    let file = r#"mkdir -p .config/distrilock; echo "server = '$DISTRILOCK_SERVER'" >.config/distrilock/client.toml"#;
    let second = "mkdir far; distrilockd -d far --tcp unix:second >out 2>log & eventually grep -qs serving log";
    let with =
        |host: &str, line: &str| typed(&format!("export DISTRILOCK_HOST={host}; unset DISTRILOCK_SERVER; {line}"));
    let remedy = r#"export DISTRILOCK_SERVER="$DISTRILOCK_HOST""#;
    check([with("unix:second", "distrilock run -n db ./job")
        .given(default)
        .given(second)
        .given("holding --server unix:second db")
        .says(remedy)
        .runs_job()
        .then(with("unix:second", &format!("{remedy}; distrilock run -n db ./job")).status(1))
        .then(with("unix:second", "distrilock --server $DISTRILOCK_HOST run -n db ./job").status(1))
        .then(with("unix:$(echo $HOME/distrilock/*.sock)", "distrilock run db ./job").runs_job())
        .then(with("https://example.com/distrilock.deb", "distrilock run db ./job").runs_job())
        .then(with("localhost", "distrilock run db ./job").runs_job())
        .then(with("unix:second", "distrilock run db ./job").given(file).runs_job())]);
}

/// Over TCP, the daemon does not know the user who has reserved something.
#[test]
fn an_anonymous_client_is_told_so() {
    let over_tcp = |options: &str| {
        typed(&format!("distrilock --server $TCP run {options} ./job")).status(1).says("you are anonymous")
    };
    let waits = "CI=1 distrilock --server $TCP run db true 2>err & eventually grep -s anonymous err";
    check([
        over_tcp("-n --pool rig")
            .given("distrilock pool set rig rig1; distrilock pause rig rig1 --allow me --reason mine")
            .says("use --server unix:PATH")
            .then(typed("distrilock --server unix:socket run -n --pool rig ./job").runs_job()),
        over_tcp("--once-per 1d db")
            .given("distrilock pause db --allow me --reason mine")
            .then(typed(waits).prints("Unix socket")),
        over_tcp("-n db").given("distrilock pause db --allow token:ci --reason mine").says("with that token"),
        typed("distrilock --server $TCP pause db --reason freeze").status(77).says("an anonymous client may not pause"),
    ]);
}

/// The doctor is asked about a local directory that the daemon does not use.
#[test]
fn the_doctor_says_who_uses_a_directory() {
    // The status depends on the machine, for example on whether it cleans its /tmp.
    let doctor = |words: &str| typed(&format!("distrilock doctor {words} | tee said"));
    let moved = "distrilockd $(grep -o -e '--directory [^;]*' said) --tcp unix:second >out 2>log & eventually grep -qs serving log";
    check([doctor("other")
        .given("mkdir other")
        .prints("other is local to this host")
        .prints("note     daemon: the daemon at unix:")
        .then(typed("$(grep -o 'distrilock doctor .*' said) | cat").prints("reports no problem").never("NOT"))
        .then(doctor("--json other").prints("does NOT use").never("\"note\""))
        .then(doctor("--server $TCP $LOCKS").never("NOT"))
        .then(doctor("--server $TCP other").prints("does NOT use"))
        .then(doctor("--server unix:second other").given(moved).prints("reports no problem").never("NOT"))]);
}

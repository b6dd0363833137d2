//! Administrators' mistakes: the daemon's options, its access rules and certificates, and the verbs
//! that look after it.

use super::harness::{Row, advice, check, typed};

/// Shell lines that start a second daemon at `unix:second`, which logs to `log`.
fn second_daemon(options: &str) -> String {
    format!("distrilockd -d \"$LOCKS\" --tcp unix:second {options} >out 2>log & eventually grep -qs serving log")
}

/// Shell lines that write the file `rules`.
fn rules(text: &str) -> String {
    format!("umask 077; echo '{text}' >rules")
}

const LOCAL_MAY_LOCK: &str = r#"rule = [{who = ["local"], may = ["lock"]}]"#;

fn started_with(options: &str) -> Row {
    typed("cat log").given(&rules(LOCAL_MAY_LOCK)).given(&second_daemon(options))
}

/// The daemon starts, and warns of each option that cannot do what it seems to say.
#[test]
fn options_without_effect_are_logged() {
    check([
        started_with("--tls-cert a --tls-key b").prints("--tls-cert has no effect, and nothing is encrypted"),
        started_with("--allow-host db1").prints("--allow-host has no effect"),
        started_with("--storage-lease 45").prints("is its mount missing?"),
        started_with("--open --access rules").prints("--open has no effect"),
        started_with("--revoke").prints("there are no access rules"),
        started_with("--sessions 0").prints("--sessions 0 does not lift the limit"),
        started_with("--stop-time 5m").prints("raise --lock-delay"),
        started_with("--stop-time 5m --lock-delay 5m --revoke --access rules").never("WARN --").never("line 1"),
        typed("cat log").given(&format!("DISTRILOCKD_OPTIONS=--open {}", second_daemon(""))).prints("is ignored"),
        typed("cat log").given(&format!("DISTRILOCKD_OPTIONS=--open {}", second_daemon("--open"))).never("ignored"),
        typed("distrilockd --tcp unix:second -d \"$UNSET\"").status(64).says("--directory"),
        typed("distrilockd --tcp unix:second -d \"$LOCKS\" --access \"$UNSET\"").status(64).says("--access"),
        typed("distrilockd --tcp unix:second -d \"$LOCKS\" --access typo").status(1).says("typo"),
    ]);
}

/// Valid rules that have no effect are reported by `access test`, `--check` and the daemon.
#[test]
fn rules_without_effect_are_reported() {
    let test = |text: &str, question: &str| {
        typed(&format!("distrilock access test --access rules local {question}")).given(&rules(text))
    };
    let rule = |keys: &str, question| test(&format!(r#"rule = [{{who = ["local"], {keys}}}]"#), question).status(1);
    let limits = |first: &str, second: &str| {
        test(&format!("{LOCAL_MAY_LOCK}\nlimit = [{{who = [{first:?}], locks = 1}},\n{{who = [{second:?}]}}]"), "a")
    };
    check([
        test("", "a").status(1).says("nobody may do anything"),
        rule("may = []", "a").says("never forbid"),
        rule(r#"may = ["lock"], names = []"#, "a").says("matches nothing"),
        rule(r#"may = ["lock"], names = ["a,b"]"#, "a").says("is one name"),
        rule(r#"may = ["look"], slots_max = 2"#, "a").says("does not allow lock"),
        rule(r#"may = ["admin"], names = ["a"]"#, "a admin")
            .says("admin has no effect")
            .prints("may not")
            .then(typed("distrilockd --check -d \"$LOCKS\" --access rules").status(1).prints("admin has no effect"))
            .then(typed("cat log").given(&second_daemon("--access rules")).prints("admin has no effect"))
            .then(typed("distrilock --server unix:second drain").status(77).says("the right \"admin\"")),
        limits("anyone", "local").says("line 3: this limit is never used"),
        limits("local", "local").says("never used"),
        limits("local", "anyone"),
        test(LOCAL_MAY_LOCK, "kick").says("taken as the name of a lock"),
        test(LOCAL_MAY_LOCK, "a")
            .given("echo '[tokens]' >>rules; distrilock token ci.prod 2>&1 | grep -o '[^ ]* = .*' >>rules"),
    ]);
}

/// A denial over TCP names the socket at which the same user succeeds.
#[test]
fn the_advice_of_a_denial_works() {
    let denied = "distrilock --server \"$TCP\" pause a --reason test";
    let advised = format!("distrilock $({denied} 2>&1 | grep -o -- '--server [^;]*') pause a --reason test");
    check([typed(denied)
        .status(77)
        .says("as the daemon's user, with --server unix:")
        .then(typed(&format!("DISTRILOCK_SERVER=$TCP; {advised}")).prints("paused"))]);
}

/// `drain`, `status` and `doctor` claim only what they know.
#[test]
fn reports_on_the_daemon_are_true() {
    let narrow = r#"rule = [{who = ["local"], may = ["admin"]}, {who = ["token:a"], may = ["lock"]}]"#;
    let hidden_holder = "echo '[tokens]' >>rules; distrilock token a 2>&1 >token | grep -o 'a = .*' >>rules";
    check([
        typed("distrilock --server unix:second drain --wait 0.3").given(&rules(narrow)).given(hidden_holder)
            .given(&second_daemon("--access rules")).given("holding --server unix:second --token-file token a")
            .status(1).never("can be stopped")
            .then(typed("distrilock --server unix:second status").prints("is drained").never("fails")),
        typed("distrilock drain >said & eventually grep -qs 'nothing new' said; distrilock drain --end; touch over; wait $!")
            .given("distrilock run a -c 'touch held; until [ -e over ]; do sleep 0.01; done' & eventually test -e held")
            .status(1).says("do not stop it yet").then(typed("distrilock run a ./job").runs_job()),
        typed("distrilock --server \"unix:down,$DISTRILOCK_SERVER\" drain").says("this affects only"),
        typed("distrilock drain --end").given("distrilock pause '*' --reason test").says("every lock is paused").never("grants locks again")
            .then(advice("distrilock resume")).then(typed("distrilock drain --end").prints("grants locks again")),
        typed("mkdir other; distrilock doctor other | cat").prints("uses another directory"),
typed("distrilock status").given("distrilock pool set seats --size 2; : >\"$LOCKS/.distrilock/settings.copy\"")
.given("eventually sh -c 'distrilock status | grep DEGRADED'").prints("one of the two copies")
.then(advice("distrilock pool export")).then(typed("eventually sh -c '! distrilock status | grep DEGRADED'")),
        typed("distrilock gc .").status(65).says("is no lock directory"),
        typed("distrilock gc \"$UNSET\"").status(64).says("DIR"),
        typed("distrilock ping").given("mkdir -p .config/distrilock; echo 'servers = []' >.config/distrilock/client.toml").status(64).says("servers"),
    ]);
}

/// Certificates are for the hosts that were meant, and a revoked client is shut out even with the
/// certificate from before its renewal.
#[test]
fn certificates_do_what_was_meant() {
    let host = |names: &str| {
        typed(&format!("distrilock cert host . {names}"))
            .given("distrilock cert ca .; distrilock cert host . db1 127.0.0.1")
    };
    let ping = |name: &str| {
        typed(&format!(
            "distrilock --server tls://$(grep -o '127[0-9.:]*' out) --ca ca.pem --cert {name}.pem --key {name}.key ping"
        ))
    };
    check([
        host("db1,db2").status(64).says("its own argument"),
        host("tls://db1:40802").status(64).says("without scheme"),
        host("\"$UNSET\"").status(64).says("no host name"),
        host("db1 127.0.0.1 db2:40802").says("without scheme and port"),
        host("db2").says("was also for db1 127.0.0.1"),
        host("DB1 127.0.0.1 ::1 '*.example.com'").says("made").never("also for").never("no host name").then(
            ping("other")
                .given("distrilock cert client . ci.1; cp ci.1.pem old.pem; cp ci.1.key old.key")
                .given("for name in ci.1 ci.1 other; do distrilock cert client . $name; done; distrilock cert revoke . ci.1")
                .given(&second_daemon("--tls 127.0.0.1:0 --tls-cert cert.pem --tls-key key.pem --tls-client-ca ca.pem"))
                .then(ping("old").status(68).says("CertificateRevoked")),
        ),
    ]);
}

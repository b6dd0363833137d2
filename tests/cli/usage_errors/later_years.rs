//! Certificates that end, and hosts that leave. labs/years plays these over 900 days.

use std::fs;

use distrilock_testing::{command, ended, lacks_program, not_run};
use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};
use rustix::io::Errno;

use super::harness::{Row, check, typed};
use crate::pages::zone_at_noon;

/// `ago DAYS COMMAND` runs a command so many days ago. `status` asks the daemon of `serve`, and
/// `lacks` waits until a text is gone from its answer.
const FUNCTIONS: &str = r#"
ago() {
    [ -e clock.so ] || cc -shared -fPIC -o clock.so "$ROOT/tests/advice/earlier_clock.c"
    DAYS_AGO=$1 LD_PRELOAD=./clock.so "${@:2}"
}
start() { rm -f log; serve; echo $! >pid; }
reload() { kill -HUP "$(<pid)"; }
has_ended() { ! grep -qs '^State:.[^Z]' "/proc/$(<pid)/status"; }
restart() { kill "$(<pid)"; eventually has_ended; start; }
status() { distrilock --server unix:tls/distrilock.sock status; }
has_not() { status >answer && ! grep -q -- "$1" answer; }
lacks() { eventually has_not "$1"; }
is_refused() { [[ $(on "$1" distrilock run x true 2>&1) =~ Revoked|"does not know this token" ]]; }
"#;

fn script(lines: &str) -> String {
    format!(
        "set -e; ROOT='{}'; . \"$ROOT/tests/support/new-clients\"; {FUNCTIONS}\n{lines}",
        env!("CARGO_MANIFEST_DIR")
    )
}

fn row(lines: &str) -> Row {
    typed(&script(lines))
}

/// The certificate of `a` ends in 20 days, and that of `b` in 25. All others are new.
const TWO_OLD_CLIENTS: &str = "ago 805 by_cert a; ago 800 by_cert b; distrilock -q cert host tls 127.0.0.1; start";

#[test]
fn a_client_is_announced_until_it_is_renewed_or_retired() {
    let metrics = r#"exec 3<>/dev/tcp/127.0.0.1/"$(sed -n 's/^ws .*://p' addresses)"
        printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3; cat <&3"#;
    check([row("status")
        .given(&script(TWO_OLD_CLIENTS))
        .never("renewal")
        .then(
            row("on a distrilock ping; on b distrilock ping; status")
                .prints("that of a expires at")
                .prints("cert renew /"),
        )
        .then(row(metrics).prints(r#"distrilock_certificate_expiry_timestamp_seconds{role="client",name="b"} "#))
        .then(row(metrics).prints(r#"{role="daemon","#).prints(r#"{role="authority","#))
        .then(
            row("eventually grep -q '},{' locks/.distrilock/certificates; restart; status")
                .prints("of a ")
                .prints("of b "),
        )
        .then(
            row("cp -r tls/clients/b{,0}; distrilock cert retire tls B; reload; lacks 'of b '; is_refused b0; status")
                .prints("of a "),
        )
        .then(row("restart; status").prints("of a ").never("of b "))
        // Its host has the old certificate until the new one is copied.
        .then(row("distrilock cert renew tls; reload; status").prints("of a ").never("certificate of b"))
        .then(row("on a distrilock ping; status").never("renewal"))]);
}

#[test]
fn only_daily_and_rarer_runs_warn_and_only_near_the_end() {
    // A run per `day` counts from midnight, so late in the evening one per `1d` would be due again.
    let zone = zone_at_noon();
    let run = |host: &str, options: &str| row(&format!("on {host} env TZ={zone} distrilock run {options} ./job"));
    let own = "this host's certificate expires at";
    check([run("a", "--once-per day x")
        .given(&script("ago 820 by_cert a; ago 817 by_cert b; distrilock -q cert host tls 127.0.0.1; start"))
        .says(own)
        .runs_job()
        .then(run("a", "--once-per 1d x").says(own))
        .then(run("a", "--once-per hour y").runs_job())
        .then(run("a", "y").runs_job())
        .then(run("b", "--once-per day z").runs_job())
        .then(run("b", "--once-per month m").says(own).runs_job())]);
}

/// A host with a token depends on the daemon's certificate, and on its own copy of the authority.
#[test]
fn a_host_with_a_token_warns_too() {
    check([row("on a distrilock run --once-per day x ./job")
        .given(&script("ago 3650 distrilock -q cert ca tls; ago 400 by_token a 2>said; start"))
        .says("the daemon's certificate expires at")
        .says("copy of the authority expires at")
        .runs_job()
        .then(row("status").prints("the authority's (distrilock authority "))]);
}

#[test]
fn no_certificate_outlasts_its_authority() {
    let dates = r"grep -o '20[0-9-]*T[0-9:]*Z' | sort -u";
    check([
        row(&format!("by_cert a; {{ cat steps; distrilock cert list tls; }} | {dates} >dates; wc -l <dates"))
            .given(&script("ago 3600 distrilock -q cert ca tls"))
            .says("the authority expires at")
            .prints("1\n")
            .then(typed("[[ $(<dates) < $(date -u -d '+54 days' +%F) && $(<dates) > $(date -u +%F) ]]")),
        row("! by_cert a && test ! -e tls/cert.pem")
            .given(&script("ago 3700 distrilock -q cert ca tls"))
            .says("the authority expired at"),
    ]);
}

/// `a0` and `b0` are hosts that have not got the new files yet.
#[test]
fn old_and_renewed_files_work_together() {
    let everybody = "for host in a a0 b b0; do on $host distrilock run x ./job; done";
    let renew = "cp -r tls/clients/a{,0}; cp -r tls/clients/b{,0}; rm tls/a.key; distrilock cert renew tls >renewed";
    check([row(everybody)
        .given(&script(&format!("ago 9 by_cert a; by_token b; start; {renew}")))
        .runs_job()
        .then(row(&format!("restart; {everybody}; ! cmp -s tls/clients/a{{,0}}/distrilock/client.pem")).runs_job())
        .then(typed("cat renewed").prints("SIGHUP").prints("a distrilock ping").prints("b distrilock ping"))
        .then(row("distrilock cert retire tls a; reload; eventually is_refused a0"))]);
}

#[test]
fn retiring_a_host_leaves_the_others_and_a_valid_file() {
    let list = || typed("distrilock cert list tls | tr -s ' '");
    check([list()
        .given(&script("by_cert a; by_token a; by_token b; by_token c; start"))
        .prints("cert:a valid 2")
        .prints("token:b valid no end look,lock")
        .then(row("distrilock token revoke b --tls-dir tls").prints("Revoked token:b").prints("SIGHUP"))
        .then(row("cp -r tls/clients/a{,0}; distrilock cert retire tls a; reload; eventually is_refused a0"))
        .then(
            list().prints("cert:a revoked").prints("token:a revoked").prints("token:b revoked").prints("token:c valid"),
        )
        .then(row("restart; on c distrilock run x ./job; status").runs_job().never("DEGRADED"))
        .then(row("by_token b; restart; on b distrilock run x ./job").runs_job())
        .then(typed("distrilock token revoke d --access tls/access.toml").status(71).says("has no token \"d\""))
        .then(typed("distrilock token revoke d --access tls/acess.toml").status(71).says("does not exist"))
        .then(typed("distrilock cert retire tls ..").status(71).says("no such token"))
        .then(typed("distrilock cert list nowhere").status(71).says("nowhere"))
        .then(typed("distrilock token revoke").says("and revokes none").says("revoke = [\"sha256:"))
        .then(typed("distrilock token revoke a b").status(64).says("unexpected argument").never("sha256"))]);
}

#[test]
fn a_deleted_token_stops_working_and_its_rule_is_a_problem() {
    check([row("sed -i '/^a = /d' tls/access.toml; reload; eventually is_refused a; restart; status")
        .given(&script("by_token a; start; on a distrilock ping"))
        .prints("name a token that they do not have: /")
        .then(row("by_token a; reload; lacks DEGRADED; on a distrilock run x ./job").runs_job())]);
}

#[test]
fn a_new_host_may_lock_or_the_command_says_why_not() {
    let rules = r#"mkdir tls; printf '[[rule]]\nwho = ["cert:*"]\nmay = ["look"]\n' >tls/access.toml"#;
    let singled_out = r#"printf '[[rule]]\nwho = ["cert:web*"]\nmay = ["look"]\n' >>tls/access.toml"#;
    let may = |who: &str| typed(&format!("distrilock access test --access tls/access.toml {who} x"));
    check([row("by_cert a")
        .given(&format!("umask 022; {rules}; {singled_out}"))
        .then(may("cert:a"))
        .then(may("cert:b").status(1))
        .then(row("by_cert web1").says("cert:web1 may take no lock"))
        .then(may("cert:web1").status(1))]);
}

#[test]
fn a_refusal_says_who_may() {
    let rules = r#"printf '[[rule]]\nwho = ["cert:ops"]\nnames = ["x"]\nmay = ["configure"]\n' >>tls/access.toml"#;
    check([row("! on a distrilock pause y --reason test")
        .given(&script(&format!("by_token a; {rules}; start")))
        .says("run it as root on ")
        .then(
            row("sed -i /kick/s/.*/may=[]/ tls/access.toml; restart; ! on a distrilock pause x --reason test")
                .says("allowed to cert:ops;"),
        )]);
}

/// The file has an ACL of its own, or none, while its directory would give each new file another.
#[test]
fn a_rewritten_file_keeps_its_acl() {
    // The version, and entries of a tag, permissions and an id (linux/posix_acl_xattr.h).
    let acl_for = |uid: u32| {
        let mut acl = 2_u32.to_le_bytes().to_vec();
        for (tag, permissions, id) in [(1_u16, 6_u16, !0), (2, 4, uid), (4, 0, !0), (0x10, 4, !0), (0x20, 0, !0)] {
            acl.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
        }
        acl
    };
    const ACCESS: &str = "system.posix_acl_access";
    let folder = tempfile::tempdir().unwrap();
    let rules = folder.path().join("access.toml");
    fs::write(&rules, "").unwrap();
    let own = acl_for(4711);
    if setxattr(&rules, ACCESS, &own, XattrFlags::empty()).is_err() {
        return not_run("the temporary folder has no ACLs");
    }
    setxattr(folder.path(), "system.posix_acl_default", &acl_for(4712), XattrFlags::empty()).unwrap();
    let acl_after_adding = |host: &str| {
        let added =
            ended(command("", &["token", host, "--daemon", "db1", "--tls-dir", folder.path().to_str().unwrap()]));
        assert_eq!(added.code(), 0, "{}", added.err);
        let mut acl = [0_u8; 100];
        getxattr(&rules, ACCESS, &mut acl).map(|length| acl[..length].to_vec())
    };
    assert_eq!(acl_after_adding("a"), Ok(own));
    removexattr(&rules, ACCESS).unwrap();
    assert_eq!(acl_after_adding("b"), Err(Errno::NODATA));
}

/// The daemon knows a process with `SupplementaryGroups=` only by the socket that has admitted it.
/// Here the rules name another user, so the test's own stands for such a process.
#[test]
fn first_rules_keep_those_whom_a_private_socket_admits() {
    let pause = "distrilock --server unix:tls/distrilock.sock pause x --reason test";
    let other_user = r#"sed -i '/^"@private-socket"/s/=.*/= ["unix:4711"]/' tls/access.toml"#;
    check([typed(&format!("chmod 770 tls/distrilock.sock; {pause}"))
        .given(&script(&format!("by_token a; {other_user}; start")))
        .then(typed(&format!("chmod 777 tls/distrilock.sock; {pause}")).status(77).says("no access rule"))]);
}

/// Replaces the certificate of `a` by one that lasts so many days, and was made so many days ago.
fn with_certificate(days: u32, days_ago: u32) -> String {
    script(&format!(
        "by_cert a; openssl req -new -key tls/a.key -subj /CN=a -addext subjectAltName=DNS:a -out request
        ago {days_ago} openssl x509 -req -in request -copy_extensions copy -CA tls/ca.pem -CAkey tls/ca.key \\
            -set_serial 7 -days {days} -out tls/clients/a/distrilock/client.pem
        start"
    ))
}

#[test]
fn a_short_certificate_is_announced_only_in_its_last_third() {
    if let Some(why) = lacks_program("openssl") {
        return not_run(&why);
    }
    let nightly = || row("on a distrilock run --once-per day x ./job");
    check([
        nightly().given(&with_certificate(6, 3)).runs_job().then(row("status").never("renewal")),
        nightly()
            .given(&with_certificate(6, 5))
            .says("this host's certificate expires at")
            .runs_job()
            .then(row("status").prints("that of a expires at")),
    ]);
}

/// No job of these hosts is daily, so none warns by itself.
#[test]
fn the_daily_check_mentions_certificates_and_still_passes() {
    let hourly = "on a distrilock run --once-per hour x ./job";
    let new_daemon = "distrilock -q cert host tls 127.0.0.1; start";
    check([
        row("on b distrilock last-run --check")
            .given(&script(&format!("ago 805 by_cert a; by_cert b; {new_daemon}; {hourly}")))
            .prints("that of a expires at"),
        row("on a distrilock last-run --check")
            .given(&script(&format!("ago 3640 distrilock -q cert ca tls; by_token a 2>said; start; {hourly}")))
            .prints("this host's copy of the authority expires at"),
    ]);
}

#[test]
fn the_earlier_of_two_namesakes_among_authorities_is_announced() {
    let make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -subj /CN=Site";
    let two = format!("ago 360 {make} -days 365 >>tls/ca.pem 2>said; {make} -days 365 >>tls/ca.pem 2>said");
    if let Some(why) = lacks_program("openssl") {
        return not_run(&why);
    }
    check([row("status").given(&script(&format!("by_cert a; {two}; start"))).prints("the authority's (Site) expires")]);
}

#[test]
fn a_revocation_does_not_wait_for_a_new_certificate() {
    check([row("reload; eventually is_refused a0; on b distrilock run x ./job")
        .given(&script(
            "by_cert a; by_cert b; start; cp -r tls/clients/a{,0}; distrilock cert retire tls a
            ago -1 distrilock -q cert host tls 127.0.0.1",
        ))
        .runs_job()]);
}

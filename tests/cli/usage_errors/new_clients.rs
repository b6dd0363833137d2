//! `cert client --daemon` and `token --daemon`, in a directory of the test. The scenario
//! `one-daemon` of labs/systemd has /etc, the package and scp.

use std::env;

use distrilock_client::{Client, Server};

use super::harness::{Row, advice, check, typed};

/// Shell lines that may use the functions of tests/support/new-clients.
fn script(lines: &str) -> String {
    format!("set -e; . '{}/tests/support/new-clients'; {lines}", env!("CARGO_MANIFEST_DIR"))
}

fn row(lines: &str) -> Row {
    typed(&script(lines))
}

/// Shell lines that write the rules, and keep a copy in `before`.
fn rules(text: &str) -> String {
    format!("mkdir -p tls; printf '{text}' >before; install -m 604 before tls/access.toml")
}

fn may(question: &str) -> Row {
    typed(&format!("distrilock access test --access tls/access.toml {question}"))
}

/// The test's clients are local too, and must not get in for that reason.
const NOT_AS_LOCAL: &str = r#"sed -i 's/"local", //' tls/access.toml"#;

#[test]
fn either_kind_of_client_works_after_the_other() {
    let mixed = |lines: &str| {
        row("on a distrilock run x ./job")
            .given(&script(&format!("{lines}; {NOT_AS_LOCAL}; serve")))
            .runs_job()
            .then(row("on b distrilock run x ./job").runs_job())
            .then(typed("distrilock -q --server unix:tls/distrilock.sock pool set rig rig1"))
            .then(typed("grep -f tls/clients/b/distrilock/token steps log tls/access.toml").status(1))
    };
    check([mixed("by_cert a; by_token b"), mixed("by_token b; by_cert a")]);
}

/// The library reads its process's environment, so the test starts itself again as the client.
#[tokio::test]
async fn the_rust_library_needs_only_the_folder() {
    if env::var_os("AS_NEW_CLIENT").is_some() {
        let client = Client::builder().defaults().unwrap().connect(&Server::defaults().unwrap()).await.unwrap();
        client.lock("x").acquire().await.unwrap().release().await.unwrap();
        return;
    }
    let program = env::current_exe().unwrap();
    let on = |host: &str| {
        row(&format!("on {host} AS_NEW_CLIENT=1 '{}' the_rust_library_needs_only_the_folder", program.display()))
            .prints("ok. 1 passed")
    };
    check([on("a").given(&script(&format!("by_cert a; by_token b; {NOT_AS_LOCAL}; serve"))).then(on("b"))]);
}

/// The user adds a token, and does not restart the daemon as told.
#[test]
fn a_refused_token_learns_the_remedy() {
    check([row("on a distrilock run x ./job")
        .given(&script("by_cert a; serve; test ! -e tls/access.toml; by_token b"))
        .runs_job()
        .then(row("! on b distrilock run x ./job").says("--tls-client-auth optional"))
        .then(typed("cat steps").prints("--tls-client-auth optional"))]);
}

/// The user has asked for a token, and may wonder about the certificates.
#[test]
fn the_first_token_says_why_it_makes_a_certificate() {
    let token = |host: &str| typed(&format!("distrilock token {host} --daemon localhost --tls-dir tls"));
    check([token("a")
        .prints("needs a certificate.\nMade a certificate authority")
        .then(token("b").never("TLS keeps"))]);
}

#[test]
fn first_rules_keep_local_users_in_and_strangers_out() {
    check([row("by_token b")
        .then(may("local x"))
        .then(may("local x kick").status(1))
        .then(may("token:b x kick").status(1))
        .then(may("anyone x look").status(1))]);
}

#[test]
fn only_secrets_are_closed_to_other_users() {
    check([row("umask 0; by_token a; by_cert a; by_token b; cd tls; find clients ! -perm /007 | sort | xargs")
        .prints("clients clients/a/distrilock/client.key clients/b/distrilock/token\n")]);
}

#[test]
fn existing_rules_are_not_widened() {
    let narrow =
        r#"[tokens] # ours\nb = []\nout = []\n[[rule]]\nwho = ["token:b", "cert:web*"]\nnames = ["x"]\nmay = ["lock"]"#;
    check([row(
        "by_token b; by_cert Web1; by_cert db; by_token c.example; stat -c %a tls/access.toml; cat tls/access.toml",
    )
    .given(&rules(narrow))
    .prints("604\n[tokens] # ours\n")
    .never("Web1")
    .then(may("token:b y").status(1))
    .then(may("local x").status(1))
    .then(may("cert:db y"))
    .then(may("token:c.example y"))
    .then(row("sed -i s/cert:db/cert:other/ tls/access.toml; by_cert db").says("gives it no rights"))
    .then(row("by_token out").says("gives it no rights"))
    .then(may("token:out x").status(1))
    .then(row("by_token out 2>said; tail -n +2 said >>tls/access.toml"))
    .then(may("token:out x"))]);
}

/// A host still uses its old credentials, while the new ones are on their way.
#[test]
fn a_second_run_leaves_the_first_credentials_valid() {
    let twice = "by_cert a; by_token b; cp -r tls/clients/a{,0}; cp -r tls/clients/b{,0}; by_cert a; by_token b";
    check([row("for host in a a0 b b0; do on $host distrilock run x ./job; done")
        .given(&script(&format!("{twice}; {NOT_AS_LOCAL}; serve")))
        .runs_job()
        .then(typed("cmp -s tls/clients/b{,0}/distrilock/token").status(1))]);
}

#[test]
fn simultaneous_runs_lose_no_client() {
    check([row("for host in a b c d; do on $host distrilock run x ./job; done")
        .given(&script("for host in a b c d; do by_token $host & done; wait; by_token e; serve"))
        .runs_job()]);
}

#[test]
fn unsuitable_rules_stay_untouched() {
    let refused = |text: &str, why: &str| {
        row("! by_token b")
            .given(&rules(text))
            .says(why)
            .then(typed("cmp before tls/access.toml && test ! -e tls/ca.pem"))
    };
    check([
        refused("nonsense", "line 1"),
        refused(r#"rule = [{who = ["local"], may = ["lock"]}]"#, "[[rule]]"),
        refused(r#"[[rule]]\nwho = ["anyone"]\nmay = ["lock"]"#, r#"write "local", "cert:*""#)
            .then(row(r#"sed -i 's/"anyone"/"local", "cert:*"/' tls/access.toml; by_token b"#)),
    ]);
}

#[test]
fn the_names_of_hosts_are_checked() {
    let other_name = || typed("distrilock cert client tls b --daemon tls://db1:7");
    check([other_name()
        .given(&script("by_cert a"))
        .status(64)
        .says("is for 127.0.0.1, not for db1")
        .then(advice("distrilock cert host").says("made "))
        .then(other_name().prints("--tls :7 ").prints("scp -rp "))
        .then(typed("distrilock cert client tls DB1 --daemon db1").prints("the daemon's own host").never("scp"))
        .then(typed("distrilock cert client tls b --daemon tcp://db1").status(64).says("is no host"))
        .then(row("by_cert anna@b").status(64).says("is no host"))
        // A new ca.pem would make the daemon refuse the clients that it has.
        .then(row("rm tls/ca.*; ! by_cert c && test ! -e tls/ca.pem").says("another authority"))]);
}

/// Scripts that pick the line with the hash still find it.
#[test]
fn a_plain_token_names_its_rule() {
    check([typed("distrilock token ci 2>said | wc -c; cat said")
        .prints("65\n")
        .prints(r#"[[rule]] with who ["token:ci"] and may ["lock"]"#)
        .then(typed(r#"[ "$(grep = said)" = "$(tail -n +2 said)" ]"#))]);
}

//! A command that changes credentials has had its effect if it succeeds: beside other such
//! commands, after one that was killed, and with files that other tools have made. A real daemon
//! judges the result.

use distrilock_testing::{lacks_namespace, lacks_program, not_run};

use super::harness::{Row, check, typed};

/// - `authority` makes the directory `tls`, and `tokens NAME...` adds tokens to its rules.
/// - `admitted FILE...` starts a daemon, and prints those of these certificates and tokens that it
///   admits. `admits` fails unless they are its first argument.
/// - `at_once COMMAND...` runs them in parallel, and fails if one does.
/// - `own_authority SUBJECT` and `issue NAME OPTION...` use openssl. `$KEY` may choose the former's
///   key.
const FUNCTIONS: &str = r#"
set -e
authority() { distrilock -q cert ca tls; distrilock -q cert host tls 127.0.0.1; }
clients() { for name; do distrilock -q cert client tls "$name"; done; }
tokens() {
    for name; do
        distrilock token "$name" --daemon 127.0.0.1 --tls-dir tls >steps
        cp "tls/clients/$name/distrilock/token" "$name.token"
    done
}
admitted() {
    local rules=() file credential daemon found=()
    [ ! -e tls/access.toml ] || rules=(--access tls/access.toml)
    mkdir -p locks; : >log
    distrilockd -d locks --tls 127.0.0.1:0 --tls-cert tls/cert.pem --tls-key tls/key.pem \
        --tls-client-ca tls/ca.pem --tls-client-auth optional "${rules[@]}" --tcp unix:own.sock >addresses 2>log &
    daemon=$!
    until grep -q serving log; do kill -0 $daemon || { cat log >&2; return 1; }; sleep 0.01; done
    for file; do
        credential=(--token-file "$file")
        [[ $file != *.pem ]] || credential=(--cert "$file" --key "${file%.pem}.key")
        if distrilock --server "tls://$(sed -n 's/^tls //p' addresses)" --ca tls/ca.pem "${credential[@]}" ping &>said
        then found+=("$file"); fi
    done
    kill $daemon; wait $daemon || true
    echo "${found[*]}"
}
admits() { local found; found=$(admitted "${@:2}"); [ "$found" = "$1" ] || { echo "admitted: $found" >&2; false; }; }
at_once() {
    local line pid pids=()
    for line; do distrilock -q $line >/dev/null & pids+=($!); done
    for pid in "${pids[@]}"; do wait "$pid"; done
}
new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
own_authority() {
    mkdir -p tls
    openssl req -x509 ${KEY:-${new_key[*]}} -subj "$1" -keyout tls/ca.key -out tls/ca.pem 2>said
    issue cert; mv tls/cert.key tls/key.pem
}
issue() {
    local names=DNS:$1
    [ "$1" != cert ] || names=IP:127.0.0.1
    openssl req -new "${new_key[@]}" -subj "/CN=$1" -keyout "tls/$1.key" -out request 2>said
    openssl x509 -req -in request -CA tls/ca.pem -CAkey tls/ca.key -out "tls/$1.pem" \
        -extfile <(echo "subjectAltName=$names") "${@:2}" 2>said
}
"#;

fn row(lines: &str) -> Row {
    typed(&format!("{FUNCTIONS}{lines}"))
}

/// A command that fails with this text, and leaves all files as they are.
fn refused(words: &str, why: &str) -> Row {
    let line =
        format!("cp -a tls before; distrilock {words}; status=$?; diff -r before tls && rm -r before && exit $status");
    typed(&line).status(71).says(why)
}

#[test]
fn simultaneous_commands_lose_no_change() {
    let commands = [
        "'cert revoke tls '{a,b,c}",
        "'cert retire tls '{d,e,f}",
        "'token revoke --tls-dir tls '{g,h}",
        "'token revoke --access tls/access.toml '{i,j}",
        "'token revoke --access link.toml '{k,l}",
        "'token --daemon 127.0.0.1 --tls-dir tls '{m,n}",
        "'cert client --daemon 127.0.0.1 tls '{o,p}",
        "'cert client tls '{q,q,q}",
        "'cert host tls 127.0.0.1'{,}",
        "'cert renew tls'{,}",
    ];
    let valid = "kept.token tls/{kept,o,p,q}.pem tls/clients/{m,n}/distrilock/token";
    check([
        row("authority; clients {a..f} kept; tokens {d..l} kept; ln -s tls/access.toml link.toml")
            .then(row(&format!("at_once {}", commands.join(" "))))
            .then(row(&format!(r#"admits "$(echo {valid})" {valid} tls/{{a..f}}.pem {{d..l}}.token"#)))
            // Three certificates and two renewals, which may have come before the first of them.
            .then(typed("(( $(grep -c BEGIN tls/q.replaced) >= 2 )) && ! find tls -name '.*' | grep .")),
        row("for n in {1..6}; do distrilock -q cert ca tls && echo made & done; wait")
            .prints("made")
            .never("made\nmade")
            .then(row("distrilock -q cert host tls 127.0.0.1; clients a; admits tls/a.pem tls/a.pem")),
    ]);
}

/// More than any of these commands has.
const STEPS_MAX: usize = 30;

/// Kills the command at each step. `meanwhile` has to hold then, and `result` after a repetition.
fn killed(words: &str, meanwhile: &str, result: &str) -> Row {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/usage_errors/killed_at_step.c");
    let mut steps = row("authority; clients a kept; tokens a kept; cp tls/{a,kept}.{pem,key} .; mv tls before")
        .given(&format!("cc -shared -fPIC -o killed.so '{source}'"));
    for step in 1..=STEPS_MAX {
        // Daemons read nothing in subdirectories, so only a change beside those needs a new look.
        steps = steps.then(row(&format!(
            r#"[ ! -e ended ] || exit 0
            rm -rf tls; cp -a before tls
            {{ STEP={step} LD_PRELOAD=./killed.so distrilock {words} >steps; }} 2>said && echo {step} >ended && exit
            [ $? = 137 ]
            diff -q -x '.*' before tls >changed || true
            cmp -s changed checked || {{ {meanwhile}; cp changed checked; }}
            rm -f tls/new/ca.*
            distrilock -q {words} >steps
            {result}
            [ -z "$(find tls -name '.*')" ]"#
        )));
    }
    steps.then(typed("(( $(<ended) > 2 ))"))
}

const OTHERS_STAY: &str = "admits 'kept.pem kept.token' kept.pem kept.token";

#[test]
fn a_killed_revocation_harms_nobody_and_can_be_repeated() {
    let leaves = |left: &str| format!("admits '{left}kept.pem kept.token' a.pem a.token kept.pem kept.token");
    check([
        killed("cert revoke tls a", OTHERS_STAY, &leaves("a.token ")),
        killed("cert retire tls a", OTHERS_STAY, &leaves("")),
        killed("token revoke a --tls-dir tls", OTHERS_STAY, &leaves("a.pem ")),
        killed("token revoke a --access tls/access.toml", OTHERS_STAY, &leaves("a.pem ")),
    ]);
}

/// Whatever was issued on the way, retiring the host still shuts it out.
#[test]
fn a_killed_issue_harms_nobody_and_can_be_repeated() {
    let works = |new: &str| format!("admits '{new} a.pem kept.token' {new} a.pem kept.token");
    let and_is_revoked =
        format!("{}; distrilock cert retire tls a >steps; admits '' a.pem tls/a.pem", works("tls/a.pem"));
    check([
        killed("cert client tls a", OTHERS_STAY, &and_is_revoked),
        killed("cert client tls b --daemon 127.0.0.1", OTHERS_STAY, &works("tls/clients/b/distrilock/client.pem")),
        killed("token a --daemon 127.0.0.1 --tls-dir tls", OTHERS_STAY, &works("tls/clients/a/distrilock/token")),
    ]);
}

#[test]
fn a_killed_renewal_can_be_repeated() {
    let works = "admits 'tls/a.pem a.pem kept.token' tls/a.pem a.pem kept.token";
    check([
        killed("cert renew tls", works, works),
        // No rename replaces two files, so the key and the certificate may differ in between.
        killed("cert host tls 127.0.0.1", "true", works),
        // An authority is never replaced, not even half of one, so `killed` removes it.
        killed("cert ca tls/new", "true", "distrilock -q cert client tls/new a"),
    ]);
}

/// The first certificate has been moved to its host, and so was not there to be replaced.
/// Prints the kind of key in each certificate, such as `prime256v1`.
const KINDS: &str = r#"
kinds() {
    for file; do openssl x509 -in "$file" -noout -text | grep -Eom1 'prime256v1|secp384r1'; done | paste -sd ' '
}
"#;

#[test]
fn new_keys_are_on_p256() {
    if let Some(why) = lacks_program("openssl") {
        return not_run(&why);
    }
    let lines = "authority; clients a; kinds tls/{ca,cert,a}.pem";
    check([row(&format!("{KINDS}{lines}")).prints("prime256v1 prime256v1 prime256v1")]);
}

/// An authority with a key of another kind has signed the daemon's and a client's key on P-384, as
/// release 0.8 made them. It signs new keys, which work beside the old ones, and a renewal keeps
/// every key.
#[test]
fn keys_of_other_kinds_mix_with_new_ones_and_are_renewed() {
    if let Some(why) = lacks_program("openssl") {
        return not_run(&why);
    }
    let lines = r#"
        new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes)
        own_authority '/CN=distrilock authority old'; issue old; clients new
        cp tls/{old,new}.{pem,key} .
        admits 'old.pem new.pem' old.pem new.pem
        distrilock cert renew tls >steps 2>said; [ ! -s said ]
        if cmp -s old.pem tls/old.pem || cmp -s new.pem tls/new.pem; then exit 1; fi
        kinds tls/{cert,old,new}.pem
        all=({,tls/}{old,new}.pem)
        admits "${all[*]}" "${all[@]}"
        distrilock -q cert host tls 127.0.0.1
        admits "${all[*]}" "${all[@]}"
        distrilock -q cert revoke tls old
        admits 'new.pem tls/new.pem' "${all[@]}""#;
    check(["ec -pkeyopt ec_paramgen_curve:P-384", "rsa:2048", "ed25519"].map(|kind| {
        row(&format!("{KINDS}KEY='-newkey {kind} -nodes'{lines}")).prints("secp384r1 secp384r1 prime256v1")
    }));
}

/// The cost of a renewal would be quadratic if it listed the directory for each file. The leftover
/// of a killed command still goes, although its file is not the first one.
#[test]
fn a_renewal_lists_the_directory_no_more_often_for_more_clients() {
    let counter = r#"
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <stdio.h>
DIR *opendir(const char *path) {
    fprintf(stderr, "lists %s\n", path);
    return ((DIR *(*)(const char *))dlsym(RTLD_NEXT, "opendir"))(path);
}
"#;
    let lines = r#"
        listings() { LD_PRELOAD=./counter.so distrilock cert renew tls 2>&1 >steps | grep -c '^lists .*/tls$'; }
        authority; clients a; few=$(listings)
        clients {b..f}; touch tls/.f.pem.0123abcd.new; many=$(listings)
        echo "$few listings, then $many"; [ "$few" = "$many" ]; [ ! -e tls/.f.pem.0123abcd.new ]"#;
    check([row(&format!("cc -shared -fPIC -o counter.so -x c - <<'END'{counter}END{lines}")).prints("listings")]);
}

#[test]
fn a_certificate_that_was_moved_away_is_revoked_with_its_successor() {
    check([row(
        "distrilock cert client tls a --daemon 127.0.0.1 >steps; mv tls/a.pem tls/a.key .; admits a.pem a.pem",
    )
    .then(row("distrilock cert client tls a --daemon 127.0.0.1 >steps; distrilock cert retire tls a"))
    .then(row("admits '' a.pem"))]);
}

#[test]
fn an_authority_of_another_tool_revokes_or_says_why_not() {
    if let Some(why) = lacks_program("openssl") {
        return not_run(&why);
    }
    let revokes = |authority: &str| {
        row(&format!("{authority}; issue a -set_serial 2; issue b -set_serial 200; issue kept -set_serial 3"))
            .then(row("distrilock -q cert revoke tls a; distrilock cert retire tls b"))
            .then(row("admits tls/kept.pem tls/{a,b,kept}.pem"))
            .then(row("openssl verify -crl_check -CRLfile tls/crl.pem -CAfile tls/ca.pem tls/kept.pem"))
    };
    check([
        revokes("own_authority '/O=Example/CN=Example CA'"),
        revokes("KEY='-newkey rsa:2048 -nodes' own_authority /DC=com/DC=example/CN=CA+OU=Locks"),
        row("own_authority /CN=CA; issue a -set_serial 2; issue b -set_serial 2")
            .then(refused("cert revoke tls a", "would also refuse tls/b.pem")),
        // A leaked intermediate authority.
        row("own_authority /CN=CA; issue a -extfile <(echo basicConstraints=CA:true); distrilock cert retire tls a")
            .never("stays valid")
            .then(typed("distrilock cert list tls | tr -s ' '").prints("cert:a revoked")),
    ]);
}

/// The authority has a new key under its old name, and the old key has revoked `a`.
#[test]
fn the_list_of_an_earlier_key_is_kept() {
    if let Some(why) = lacks_program("openssl") {
        return not_run(&why);
    }
    check([row("own_authority /CN=CA; issue a; issue old; distrilock -q cert revoke tls a; cp tls/ca.pem .")
        .then(row("own_authority /CN=CA; issue b; issue new; cat ca.pem >>tls/ca.pem; distrilock -q cert revoke tls b"))
        .then(row("admits 'tls/old.pem tls/new.pem' tls/{a,b,old,new}.pem"))]);
}

/// `openssl req -x509` marks such a certificate as an authority's.
#[test]
fn a_self_signed_client_is_refused_if_it_is_on_its_own_list() {
    if let Some(why) = lacks_program("openssl") {
        return not_run(&why);
    }
    let own = "own_authority /CN=a; cp tls/{ca,a}.pem; cp tls/{ca,a}.key; issue b";
    check([row(&format!("{own}; distrilock -q cert revoke tls b; admits tls/a.pem tls/{{a,b}}.pem"))
        .then(row("distrilock -q cert revoke tls a; admits '' tls/a.pem"))]);
}

#[test]
fn each_list_has_a_higher_number() {
    if let Some(why) = lacks_program("openssl") {
        return not_run(&why);
    }
    let earlier = "printf '%s\\n' '[own]' database=index default_md=sha256 crlnumber=number >config; touch index
        echo FFFFFFFFFFFFFFFFFE >number
        openssl ca -config config -name own -gencrl -crldays 1 -cert tls/ca.pem -keyfile tls/ca.key -out tls/crl.pem 2>said";
    let revoke = || row("distrilock -q cert revoke tls a; openssl crl -in tls/crl.pem -noout -crlnumber");
    check([
        row("authority; clients a").then(revoke().prints("01\n")).then(revoke().prints("02\n")),
        row(&format!("authority; clients a; {earlier}"))
            .then(revoke().prints("FFFFFFFFFFFFFFFFFF\n"))
            .then(revoke().prints("01000000000000000000\n")),
    ]);
}

/// A common name has at most 64 characters, and the client is still known by its whole name.
#[test]
fn long_host_names_fit_into_certificates() {
    if let Some(why) = lacks_program("openssl").or(lacks_program("hostname")).or(lacks_namespace("unshare -rmu")) {
        return not_run(&why);
    }
    let name = "h".repeat(60);
    let authority = format!("unshare -ru sh -c 'hostname {name}; distrilock -q cert ca tls'");
    let lengths = "for file in tls/*.pem; do openssl x509 -in $file -noout -subject -nameopt RFC2253; done |
        awk -F CN= '{ print length($2) }'";
    check([row(&format!("{authority}; clients {name}.example.com; {lengths}"))
        .prints("64\n64\n")
        .then(typed("distrilock cert list tls").prints(&format!("cert:{name}.example.com ")))]);
}

#[test]
fn a_key_of_another_authority_signs_no_list() {
    check([row("authority; clients a; distrilock -q cert ca other; cp other/ca.key tls")
        .then(refused("cert revoke tls a", "is not the key of the first authority"))
        .then(refused("cert retire tls a", "is not the key of the first authority"))]);
}

/// The site has a new authority, and still trusts the old one.
#[test]
fn a_replaced_certificate_that_stays_valid_is_a_failure() {
    let change = "authority; clients a; cp -r tls old; rm tls/ca.*; authority; cat old/ca.pem >>tls/ca.pem; clients a";
    check([row(change)
        .then(typed("distrilock cert revoke tls a").status(71).says("still admit a certificate in tls/a.replaced"))
        .then(typed("distrilock cert retire tls a").status(71).says("a.replaced"))
        .then(row("admits old/a.pem {old,tls}/a.pem; distrilock -q cert revoke old a; cat old/crl.pem >>tls/crl.pem"))
        .then(row("distrilock -q cert revoke tls a; admits '' {old,tls}/a.pem"))]);
}

#[test]
fn an_unreadable_certificate_is_neither_replaced_nor_passed_over() {
    let damaged = |how: &str| {
        row(&format!("authority; clients a b; tokens a; {how}"))
            .then(refused("cert client tls a", "could never be revoked"))
            .then(refused("cert client tls a --daemon 127.0.0.1", "could never be revoked"))
            .then(refused("cert retire tls a", "a.pem"))
            .then(row("distrilock -q cert revoke tls b; rm tls/a.pem; clients a"))
    };
    check([
        damaged("sed -i '$d' tls/a.pem"),
        damaged(": >tls/a.pem"),
        row("authority; touch tls/a.{pem,key}; mkdir tls/other.pem; clients a; distrilock -q cert revoke tls a"),
        row("authority; clients a; cp tls/a.{pem,key} .; clients a; rm tls/a.pem; tokens a")
            .then(row("distrilock cert retire tls a; admits '' a.pem a.token")),
    ]);
}

#[test]
fn retiring_a_host_takes_all_its_credentials() {
    let given =
        "authority; clients web1; mv tls/{web1,copy}.pem; mv tls/{web1,copy}.key; clients Web1 web10; tokens web1 WEB1";
    let retire = |name: &str| {
        row(&format!("{given}; distrilock cert retire tls {name}; ls tls/clients | wc -l"))
            .prints("\n0\n")
            .never("stays valid")
            .then(row("admits tls/web10.pem tls/{copy,Web1,web10}.pem {web1,WEB1}.token"))
    };
    check(["wEb1", "cert:web1", "token:WEB1"].map(retire));
}

#[test]
fn a_revocation_says_which_credentials_are_left() {
    let twice = r#"sed -i '/^a = /{p; s/^a/twin/}' tls/access.toml"#;
    check([
        row("authority; clients a A; tokens a; distrilock cert revoke tls a")
            .says("stays valid: tls/A.pem")
            .says("token:a, which stays valid")
            .then(
                row(&format!("{twice}; distrilock token revoke a --tls-dir tls")).prints("A.pem").prints("token:twin"),
            ),
        row("distrilock token db1 --daemon db1 --tls-dir tls >steps; distrilock cert retire tls db1")
            .prints("/cert.pem"),
    ]);
}

#[test]
fn names_in_the_list_can_be_typed_back() {
    let given = "authority; clients Web1 Anna@b c; mv tls/{c,other}.pem; tokens Web1 d.example";
    let each = |kind: &str, words: &str| {
        format!("for who in $(distrilock cert list tls | grep -o '^{kind}:[^ ]*'); do distrilock -q {words} $who; done")
    };
    let count = || typed("distrilock cert list tls | grep -c ' revoked '").prints("5\n");
    let by_kind = format!("{}; {}", each("cert", "cert revoke tls"), each("token", "token revoke --tls-dir tls"));
    check([
        row(&format!("{given}; {by_kind}")).then(count()),
        row(&format!("{given}; {}", each("[a-z]*", "cert retire tls"))).then(count()),
        row(given)
            .then(refused("cert revoke tls token:Web1", "cert retire tls token:Web1"))
            .then(refused("cert revoke tls cert:other", "has no certificate"))
            .then(refused("cert retire tls daemon", "not that of a client")),
    ]);
}

#[test]
fn a_token_that_is_named_like_a_listing_comes_with_a_warning() {
    check(["list", "ls", "show"].map(|word| typed(&format!("distrilock token {word}")).says("distrilock cert list")));
}

//! Sessions over TLS with a real daemon: who gets one, who does not and why, and what a flood, a
//! new certificate or a restart does to them.

use std::collections::VecDeque;
use std::fs::{self, Permissions};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use distrilock_client::Server;
use distrilock_testing::certificates::{Authority, Issued, Secure, Valid, client, connect};
use distrilock_testing::{
    BINARY, DISTRILOCK, Daemon, GOB_REPLY_TYPES, GOB_REQUEST_TYPE, Manager, Setup, V1, command, ended, eventually,
    gob_request, http, raise_descriptor_limit,
};
use nix::sys::signal::Signal;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection};
use serde_json::{Value, json};
use tungstenite::Message;
use tungstenite::client::IntoClientRequest;

/// A daemon with this certificate, on every kind of socket.
fn daemon(own: &Issued) -> Setup {
    let any = "127.0.0.1:0";
    let setup = Daemon::setup().tcp(any).ws(any).tls(any).wss(any);
    setup.flag("--tls-cert", text(&own.certificate)).flag("--tls-key", text(&own.key))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path of ours")
}

fn tls_of(daemon: &Daemon) -> String {
    daemon.addresses("tls").swap_remove(0)
}

/// What a client of the authority connects with.
fn trusting(authority: &Authority, own: Option<&Issued>) -> ClientConfig {
    client(&authority.file(), own, &[&TLS13, &TLS12])
}

/// Sessions of both versions of TLS and of every transport exclude each other; each learns of the
/// end of another one's session.
#[test]
fn sessions_over_every_transport() {
    let authority = Authority::new();
    let daemon = daemon(&authority.issue("host", &["localhost"], Valid::Now)).start();
    let mut plain = V1::connect(&daemon.tcp());
    for version in [&TLS12, &TLS13] {
        let config = client(&authority.file(), None, &[version]);
        let mut holder = Secure::connect(&tls_of(&daemon), &config).unwrap();
        assert_eq!(holder.stream.conn.protocol_version(), Some(version.version));
        assert!(holder.gets("job") && !plain.gets("job"));
        // More than a record, in both directions. The last round's locks may not all be free yet.
        let note = format!("{:?}-{}", version.version, "n".repeat(200));
        for number in 0..200 {
            assert!(holder.gets(&format!("{note}-{number}")));
        }
        assert!(holder.request(json!({"op": "list"})).unwrap().to_string().len() > 16 * 1024);

        let address = daemon.addresses("wss").swap_remove(0);
        let stream = connect(&address, "localhost", &config).unwrap();
        let request = format!("wss://{address}/distrilock").into_client_request().unwrap();
        let (mut socket, _) = tungstenite::client(request, stream).unwrap();
        socket.send(Message::text(r#"{"id":1,"op":"acquire","lock":"job","wait_ms":null}"#)).unwrap();
        drop(holder);
        let reply: Value = serde_json::from_str(socket.read().unwrap().to_text().unwrap()).unwrap();
        assert_eq!((&reply["id"], &reply["ok"]), (&json!(1), &json!(true)));
        socket.close(None).unwrap();
        eventually("the end of the session frees the lock", || plain.gets("job"));
        plain.release("job");
    }
}

/// A page that came without TLS, which anybody on the way can have changed, is not of the same
/// origin as the port for HTTPS.
#[test]
fn pages_without_tls() {
    let authority = Authority::new();
    let daemon = daemon(&authority.issue("host", &["localhost"], Valid::Now)).start();
    let address = daemon.addresses("wss").swap_remove(0);
    for (scheme, status) in [("https", "200"), ("http", "403")] {
        let mut stream = connect(&address, "localhost", &trusting(&authority, None)).unwrap();
        let head = format!("GET /healthz HTTP/1.1\r\nHost: {address}\r\nOrigin: {scheme}://{address}\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(answer, format!("HTTP/1.1 {status}").as_bytes(), "{scheme}");
    }
}

/// A client without a certificate, one with a certificate of another authority and one whose
/// certificate has expired are refused, and learn why. Where certificates are optional, only the
/// first one gets a session.
#[test]
fn certificates_of_clients() {
    let (authority, other) = (Authority::new(), Authority::new());
    let host = authority.issue("host", &["localhost"], Valid::Now);
    let good = authority.issue("good", &["backup"], Valid::Now);
    let old = authority.issue("old", &["backup"], Valid::Past);
    let foreign = other.issue("foreign", &["backup"], Valid::Now);
    for (demand, anybody) in [("required", false), ("optional", true)] {
        let setup = daemon(&host).flag("--tls-client-ca", text(&authority.file()));
        let daemon = setup.flag("--tls-client-auth", demand).start();
        let ping = |own: Option<&Issued>| -> io::Result<Value> {
            Secure::connect(&tls_of(&daemon), &trusting(&authority, own))?.request(json!({"op": "ping"}))
        };
        assert_eq!(ping(Some(&good)).unwrap()["ok"], true);
        match ping(None) {
            Ok(reply) => assert!(anybody && reply["ok"] == true, "{reply}"),
            Err(error) => assert!(!anybody && error.to_string().contains("CertificateRequired"), "{error}"),
        }
        for (own, alert) in [(&old, "CertificateExpired"), (&foreign, "UnknownCA")] {
            let error = ping(Some(own)).unwrap_err().to_string();
            assert!(error.contains(alert), "{error}");
        }
        eventually("the log says who was refused", || {
            daemon.log().iter().filter(|line| line.contains("no TLS connection with 127.0.0.1:")).count() >= 2
        });
    }
}

/// The name in a client's certificate is who it is: access rules know it, whatever it says of
/// itself, and in every version of the protocol.
#[test]
fn names_in_access_rules() {
    let authority = Authority::new();
    let rules = authority.file().with_file_name("access.toml");
    fs::write(&rules, "[[rule]]\nwho = [\"cert:*.jobs\"]\nnames = [\"nightly*\"]\nmay = [\"lock\"]\n").unwrap();
    let setup = daemon(&authority.issue("host", &["localhost"], Valid::Now)).flag("--access", text(&rules));
    let setup = setup.flag("--tls-client-ca", text(&authority.file())).flag("--tls-client-auth", "optional");
    let daemon = setup.start();
    let session = |own: Option<&Issued>| Secure::connect(&tls_of(&daemon), &trusting(&authority, own)).unwrap();
    let acquire = json!({"op": "acquire", "lock": "nightly"});
    let own = authority.issue("backup", &["backup.jobs"], Valid::Now);
    let mut original = session(Some(&own)).stream;
    original.write_all(&[GOB_REQUEST_TYPE, &gob_request(2, "nightly-0.1")].concat()).unwrap();
    let mut reply = [0; GOB_REPLY_TYPES + 1];
    original.read_exact(&mut reply).unwrap();
    let mut reply = vec![0; reply[GOB_REPLY_TYPES].into()];
    original.read_exact(&mut reply).unwrap();
    assert!(reply.ends_with(&[0, 1, 2, 0]), "a grant: {reply:x?}");
    let mut backup = session(Some(&own));
    assert_eq!(backup.request(acquire.clone()).unwrap()["ok"], true);
    assert_eq!(backup.request(json!({"op": "acquire", "lock": "weekly"})).unwrap()["error"], "denied");
    for own in [None, Some(authority.issue("other", &["other.example"], Valid::Now))] {
        let mut other = session(own.as_ref());
        other.request(json!({"op": "hello", "version": 1, "name": "backup.jobs"})).unwrap();
        assert_eq!(other.request(acquire.clone()).unwrap()["error"], "denied");
    }
}

/// The doctor says until when a certificate is valid, and that one has expired.
#[test]
fn the_doctor_looks_at_certificates() {
    let authority = Authority::new();
    let examined = |valid| {
        let host = authority.issue("host", &["localhost"], valid);
        let mut doctor = Command::new(BINARY);
        doctor.args(["--check", "-d"]).arg(authority.file().parent().unwrap());
        doctor.arg("--tls-cert").arg(host.certificate).arg("--tls-key").arg(host.key);
        String::from_utf8(doctor.output().unwrap().stdout).unwrap()
    };
    let (good, old) = (examined(Valid::Now), examined(Valid::Past));
    assert!(good.contains("ok       certificate: valid until 4096") && good.contains("kernel TLS: "), "{good}");
    assert!(old.contains("wrong    certificate: ran out at 2002-01-01"), "{old}");
}

/// The doctor finds what keeps a daemon from starting on an address that others can reach: over TLS
/// as well, unless every client there needs a certificate.
#[test]
fn the_doctor_looks_at_who_can_connect() {
    let authority = Authority::new();
    let host = authority.issue("host", &["localhost"], Valid::Now);
    let examined = |more: &[&str]| {
        let mut doctor = Command::new(BINARY);
        doctor.args(["--check", "--tls", "0.0.0.0:0", "-d"]).arg(authority.file().parent().unwrap());
        doctor.arg("--tls-cert").arg(&host.certificate).arg("--tls-key").arg(&host.key).args(more);
        String::from_utf8(doctor.output().unwrap().stdout).unwrap()
    };
    let closed = "wrong    access: a daemon does not serve a network without access rules";
    let file = authority.file();
    let known = ["--tls-client-ca", text(&file)];
    assert!(examined(&[]).contains(closed) && !examined(&known).contains(closed));
}

/// A client that names no authority trusts those of its host.
#[test]
fn authorities_of_the_host() {
    let (authority, other) = (Authority::new(), Authority::new());
    let daemon = daemon(&authority.issue("host", &["localhost"], Valid::Now)).start();
    let server = format!("tls://{}", tls_of(&daemon).replace("127.0.0.1", "localhost"));
    for (known, why) in [(&authority, ""), (&other, "an authority that this client does not know")] {
        let mut ping = command(&server, &["ping"]);
        ping.env("SSL_CERT_FILE", known.file()).env_remove("SSL_CERT_DIR");
        let ping = ended(ping);
        assert!((ping.code() == 0) == why.is_empty() && ping.err.contains(why), "{}", ping.err);
    }
}

/// Certificates of clients are revoked, one after the other: from the next reload on, neither gets
/// in, and others do.
#[test]
fn certificates_are_revoked() {
    let folder = tempfile::tempdir().unwrap();
    let place = |name: &str| folder.path().join(name);
    for words in ["ca .", "host . localhost", "client . one", "client . two", "client . three"] {
        shell(&format!("distrilock cert {words}"), folder.path());
    }
    let host = Issued { certificate: place("cert.pem"), key: place("key.pem") };
    let daemon = daemon(&host).flag("--tls-client-ca", text(&place("ca.pem"))).start();
    let server: Server = format!("tls://{}", tls_of(&daemon).replace("127.0.0.1", "localhost")).parse().unwrap();
    let connect = |name: &str| {
        let builder = distrilock_client::Client::builder().ca(place("ca.pem"));
        let builder = builder.certificate(place(&format!("{name}.pem")), place(&format!("{name}.key")));
        builder.connect_blocking(std::slice::from_ref(&server)).map(drop)
    };
    assert!(connect("one").is_ok() && connect("two").is_ok());
    for name in ["one", "two"] {
        shell(&format!("distrilock cert revoke . {name}"), folder.path());
        reload(&daemon);
    }
    for name in ["one", "two"] {
        let error = connect(name).unwrap_err().to_string();
        assert!(error.contains("does not accept this client's certificate (CertificateRevoked)"), "{error}");
        assert!(error.contains("ask the daemon's administrator"), "{error}");
    }
    connect("three").unwrap();
}

/// An authority with the clients `good` and `bad`.
struct Hosts(tempfile::TempDir);

impl Hosts {
    fn new() -> Self {
        let hosts = Self(tempfile::tempdir().expect("a directory"));
        for words in ["ca .", "host . localhost", "client . good", "client . bad"] {
            hosts.shell(&format!("distrilock cert {words}"));
        }
        hosts
    }

    fn shell(&self, line: &str) {
        shell(line, self.0.path());
    }

    fn issued(&self, certificate: &str, key: &str) -> Issued {
        Issued { certificate: self.0.path().join(certificate), key: self.0.path().join(key) }
    }

    fn daemon(&self) -> Setup {
        daemon(&self.issued("cert.pem", "key.pem")).flag("--tls-client-ca", text(&self.0.path().join("ca.pem")))
    }

    fn config(&self, name: &str) -> ClientConfig {
        let own = self.issued(&format!("{name}.pem"), &format!("{name}.key"));
        client(&self.0.path().join("ca.pem"), Some(&own), &[&TLS13])
    }

    fn connect(&self, daemon: &Daemon, name: &str) -> Secure {
        let mut client = Secure::connect(&tls_of(daemon), &self.config(name)).expect("it is admitted");
        client.ping();
        client
    }
}

#[track_caller]
fn assert_denied_as_revoked(reply: &Value) {
    assert!(reply["error"] == "denied" && reply.to_string().contains("certificate has been revoked"), "{reply}");
}

/// A host is retired while it holds, waits, idles, watches and has a WebSocket. It gets no further
/// lock on any of these connections, even if the rules let anyone lock.
#[test]
fn a_revoked_certificate_gets_no_further_lock() {
    for has_rules in [false, true] {
        let hosts = Hosts::new();
        let mut setup = hosts.daemon();
        if has_rules {
            hosts.shell(r#"umask 077; echo 'rule = [{who = ["anyone"], may = ["lock"]}]' >rules"#);
            setup = setup.flag("--access", text(&hosts.0.path().join("rules")));
        }
        let daemon = setup.start();
        let mut good = hosts.connect(&daemon, "good");
        let [mut holder, mut waiter, mut idle, mut watcher] = ["bad"; 4].map(|name| hosts.connect(&daemon, name));
        assert!(good.gets("leader") && holder.gets("held"));
        waiter.stream.write_all(b"{\"id\":\"w\",\"op\":\"acquire\",\"lock\":\"leader\",\"wait_ms\":null}\n").unwrap();
        waiter.ping();
        assert_eq!(watcher.request(json!({"op": "watch"})).unwrap()["ok"], true);
        let address = daemon.addresses("wss").swap_remove(0);
        let stream = connect(&address, "localhost", &hosts.config("bad")).unwrap();
        let request = format!("wss://{address}/distrilock").into_client_request().unwrap();
        let (mut socket, _) = tungstenite::client(request, stream).unwrap();

        hosts.shell("distrilock cert retire . bad");
        reload(&daemon);
        assert_denied_as_revoked(&idle.request(json!({"op": "acquire", "lock": "free"})).unwrap());
        socket.send(Message::text(r#"{"id":1,"op":"acquire","lock":"free"}"#)).unwrap();
        assert_denied_as_revoked(&serde_json::from_str(socket.read().unwrap().to_text().unwrap()).unwrap());
        assert_eq!(good.request(json!({"op": "release", "lock": "leader"})).unwrap()["ok"], true);
        assert_denied_as_revoked(&waiter.receive().unwrap());
        eventually("the waiter has left the lock free", || good.gets("leader"));
        assert!(good.gets("new"));
        while !watcher.receive().unwrap()["incomplete"].to_string().contains("certificate has been revoked") {}

        // The holder is still working, so its lock stays until it lets go.
        assert!(!good.gets("held"));
        assert_eq!(holder.request(json!({"op": "release", "lock": "held"})).unwrap()["ok"], true);
        assert_denied_as_revoked(&holder.request(json!({"op": "acquire", "lock": "held"})).unwrap());
    }
}

/// With `--revoke`, a holder whose certificate is revoked is told to stop, as one with a token is.
#[test]
fn a_revoked_holder_is_stopped_on_request() {
    let hosts = Hosts::new();
    hosts.shell(r#"umask 077; echo 'rule = [{who = ["cert:*"], may = ["lock"]}]' >rules"#);
    let setup = hosts.daemon().flag("--access", text(&hosts.0.path().join("rules")));
    let daemon = setup.script("set -- --revoke \"$@\"").start();
    let mut holder = hosts.connect(&daemon, "bad");
    assert!(holder.gets("held"));
    hosts.shell("distrilock cert revoke . bad");
    reload(&daemon);
    assert_eq!(holder.receive().unwrap()["event"], "revoke");
}

/// The authority of a connected client is taken out of `ca.pem`, and then put back.
#[test]
fn a_connection_follows_its_authority() {
    let hosts = Hosts::new();
    let daemon = hosts.daemon().start();
    let mut client = hosts.connect(&daemon, "good");
    hosts.shell("distrilock cert ca other && mv ca.pem saved && cp other/ca.pem .");
    reload(&daemon);
    assert_denied_as_revoked(&client.request(json!({"op": "acquire", "lock": "job"})).unwrap());
    hosts.shell("mv saved ca.pem");
    reload(&daemon);
    assert!(client.gets("job"));
}

/// A deleted revocation list stays in force while its authority does. It does not keep a reload
/// from replacing that authority, whose key may have leaked.
#[test]
fn a_new_authority_needs_no_list_of_the_old_one() {
    let folder = tempfile::tempdir().unwrap();
    let place = |name: &str| folder.path().join(name);
    let cert = |words: &str| shell(&format!("distrilock cert {words}"), folder.path());
    for words in ["ca tls", "host tls localhost", "client tls good", "client tls bad", "revoke tls bad"] {
        cert(words);
    }
    let host = Issued { certificate: place("tls/cert.pem"), key: place("tls/key.pem") };
    let daemon = daemon(&host).flag("--tls-client-ca", text(&place("tls/ca.pem"))).start();
    let server: Server = format!("tls://{}", tls_of(&daemon).replace("127.0.0.1", "localhost")).parse().unwrap();
    let gets_in = |name: &str| {
        let builder = distrilock_client::Client::builder().ca(place("tls/ca.pem"));
        let builder = builder.certificate(place(&format!("{name}.pem")), place(&format!("{name}.key")));
        builder.connect_blocking(std::slice::from_ref(&server)).is_ok()
    };
    shell("rm tls/crl.pem", folder.path());
    reload(&daemon);
    assert!(gets_in("tls/good") && !gets_in("tls/bad"));

    shell("mv tls old", folder.path());
    for words in ["ca tls", "host tls localhost", "client tls good"] {
        cert(words);
    }
    reload(&daemon);
    assert!(gets_in("tls/good") && !gets_in("old/good"));

    cert("revoke tls good");
    reload(&daemon);
    assert!(!gets_in("tls/good"));
}

/// Two authorities and their revocation lists are joined as `cat` does it with files that have no
/// newline at their end: clients of both get in, and nobody who was revoked. `revoke` keeps the
/// list of the other authority. With a list that is cut off, no daemon starts, and the line is
/// named.
#[test]
fn authorities_are_joined() {
    let folder = tempfile::tempdir().unwrap();
    for authority in ["a", "b"] {
        for words in ["ca .", "client . good", "client . bad", "client . worse", "revoke . bad"] {
            let words = words.replace('.', authority);
            shell(&format!("distrilock cert {words}"), folder.path());
        }
    }
    shell("distrilock cert host a localhost; cat b/crl.pem >>a/crl.pem; distrilock cert revoke a worse", folder.path());
    shell("cp a/crl.pem .; printf %s \"$(cat a/ca.pem)\" \"$(cat b/ca.pem)\" >ca.pem", folder.path());
    let place = |name: &str| folder.path().join(name);
    let host = Issued { certificate: place("a/cert.pem"), key: place("a/key.pem") };
    let setup = || daemon(&host).flag("--tls-client-ca", text(&place("ca.pem")));
    let daemon = setup().start();
    let server: Server = format!("tls://{}", tls_of(&daemon).replace("127.0.0.1", "localhost")).parse().unwrap();
    let gets_in = |name: &&str| {
        let builder = distrilock_client::Client::builder().ca(place("ca.pem"));
        let builder = builder.certificate(place(&format!("{name}.pem")), place(&format!("{name}.key")));
        builder.connect_blocking(std::slice::from_ref(&server)).is_ok()
    };
    let clients = ["a/good", "a/bad", "a/worse", "b/good", "b/bad", "b/worse"];
    let served: Vec<&str> = clients.into_iter().filter(gets_in).collect();
    assert_eq!(served, ["a/good", "b/good", "b/worse"]);
    shell("head -n -2 a/crl.pem >crl.pem", folder.path());
    let log = setup().start_refused();
    assert!(log.contains("crl.pem cannot be used: line ") && log.contains("has no -----END"), "{log}");
}

/// Daemon and command read certificates, keys and revocation lists with comments around their
/// blocks, even comments that name the markers.
#[test]
fn files_with_comments() {
    const BEFORE: &str = "0: M\u{fc}ller's, until 2030\n# Paste from -----BEGIN CERTIFICATE----- on\n\
                          # -----BEGIN PRIVATE KEY-----\n# MIGHAgEAMBMGByqGSM49AgEGCCqGSM49\n# -----END PRIVATE KEY-----\n\
                          ----- current -----\n";
    const AFTER: &str =
        " # renewed\n# up to -----END CERTIFICATE-----\n# the next -----BEGIN CERTIFICATE----- goes here\n";
    let folder = tempfile::tempdir().unwrap();
    for words in ["ca .", "host . localhost", "client . good", "client . bad", "revoke . bad"] {
        shell(&format!("distrilock cert {words}"), folder.path());
    }
    let place = |name: &str| folder.path().join(name);
    for name in ["ca.pem", "ca.key", "cert.pem", "key.pem", "crl.pem", "good.pem", "good.key"] {
        let blocks = fs::read_to_string(place(name)).unwrap();
        fs::write(place(name), format!("{BEFORE}{}{AFTER}", blocks.trim_end())).unwrap();
    }
    shell("distrilock cert client . later", folder.path());
    let host = Issued { certificate: place("cert.pem"), key: place("key.pem") };
    let daemon = daemon(&host).flag("--tls-client-ca", text(&place("ca.pem"))).start();
    let server = tls_of(&daemon).replace("127.0.0.1", "localhost");
    for (name, expected) in [("good", "ran\n"), ("later", "ran\n"), ("bad", "refused\n")] {
        let files = format!("DISTRILOCK_CA=ca.pem DISTRILOCK_CERT={name}.pem DISTRILOCK_KEY={name}.key");
        let line = format!("{files} distrilock --server tls://{server} run x echo ran || echo refused");
        assert_eq!(shell(&line, folder.path()), expected, "{name}");
    }
}

/// The client library connects over TLS and WebSocket, and says what is wrong with a certificate, a
/// name or a port, and what to do.
#[test]
fn the_client_library() {
    let (authority, other) = (Authority::new(), Authority::new());
    let (host, own) =
        (authority.issue("host", &["localhost"], Valid::Now), authority.issue("own", &["me"], Valid::Now));
    let foreign = other.issue("foreign", &["me"], Valid::Now);
    let served = daemon(&host).flag("--tls-client-ca", text(&authority.file())).start();
    let old = daemon(&authority.issue("old", &["localhost"], Valid::Past)).start();
    let connect = |scheme: &str, address: &str, ca: &Authority, own: Option<&Issued>| {
        let server: Server = format!("{scheme}://{address}").parse().unwrap();
        let builder = distrilock_client::Client::builder().ca(ca.file());
        let builder = own.map_or(builder.clone(), |own| builder.certificate(&own.certificate, &own.key));
        builder.connect_blocking(&[server])
    };
    let port = |daemon: &Daemon, front: &str| daemon.addresses(front)[0].rsplit(':').next().unwrap().to_owned();
    let name = format!("localhost:{}", port(&served, "tls"));
    let client = connect("tls", &name, &authority, Some(&own)).unwrap();
    let held = client.lock("job").acquire().unwrap();
    let many: Vec<String> = (0..100).map(|number| format!("{}-{number}", "n".repeat(240))).collect();
    let all = client.locks(many.iter().take(30).map(String::as_str)).acquire().unwrap();
    assert_eq!((client.list().unwrap().len(), all.names().count()), (31, 30));
    let wss = connect("wss", &format!("localhost:{}", port(&served, "wss")), &authority, Some(&own)).unwrap();
    assert!(wss.peek("job").unwrap().locked);
    held.release().unwrap();
    assert!(wss.lock("job").acquire().is_ok());

    let address = served.addresses("tls").swap_remove(0);
    for (scheme, address, ca, own, why) in [
        ("tls", &name, &other, Some(&own), "an authority that this client does not know"),
        ("tls", &address, &authority, Some(&own), "for other names"),
        ("tls", &name, &authority, None, "serves only clients with a certificate"),
        ("tls", &name, &authority, Some(&foreign), "does not accept this client's certificate"),
        ("tls", &format!("localhost:{}", port(&old, "tls")), &authority, None, "has run out"),
        ("tls", &format!("localhost:{}", port(&served, "tcp")), &authority, None, "does not speak TLS"),
        ("wss", &format!("localhost:{}", port(&served, "ws")), &authority, None, "does not speak TLS"),
        ("tcp", &name, &authority, None, "this port speaks TLS"),
    ] {
        let error = connect(scheme, address, ca, own).map(drop).unwrap_err().to_string();
        assert!(error.contains(why), "{why}: {error}");
    }
}

/// Behind a proxy that passes TLS on, a client that is dropped says bye: its lock is not delayed.
#[test]
fn a_dropped_client_says_bye() {
    let authority = Authority::new();
    let daemon = daemon(&authority.issue("host", &["localhost"], Valid::Now)).start();
    for front in ["tls", "wss"] {
        let proxy = distrilock_testing::Proxy::start(&daemon.addresses(front)[0]);
        let server: Server =
            format!("{front}://{}", proxy.address().replace("127.0.0.1", "localhost")).parse().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let client =
            runtime.block_on(distrilock_client::Client::builder().ca(authority.file()).connect(&[server])).unwrap();
        drop((runtime.block_on(client.lock(front).acquire()).unwrap(), client));
        let reply = V1::connect(&daemon.tcp()).request(json!({"op": "acquire", "lock": front, "wait_ms": 15_000}));
        assert_eq!(reply["ok"], true, "{reply}");
    }
}

/// The commands of docs/operating/tls.md make two hosts speak TLS, exactly as written there;
/// directories stand in for the hosts, and the test for systemd.
#[test]
fn the_commands_of_the_manual_set_up_tls() {
    const MANUAL: &str = include_str!("../../docs/operating/tls.md");
    let section = MANUAL.split("\n## ").find(|section| section.starts_with("Two hosts in six commands")).unwrap();
    let lines = section.lines().filter_map(|line| line.strip_prefix("    "));
    let commands: Vec<&str> = lines.take_while(|line| !line.contains(" = ")).collect();
    assert_eq!(commands.len(), 6);
    let hosts = tempfile::tempdir().unwrap();
    let (db1, web1) = (hosts.path().join("db1/tls"), hosts.path().join("web1"));
    fs::create_dir(&web1).unwrap();
    let mut served = None;
    for command in commands {
        if command == "systemctl restart distrilock.socket" {
            let own = Issued { certificate: db1.join("cert.pem"), key: db1.join("key.pem") };
            served = Some(daemon(&own).flag("--tls-client-ca", text(&db1.join("ca.pem"))).start());
            continue;
        }
        let port = served.as_ref().map(|daemon| tls_of(daemon).rsplit(':').next().expect("a port").to_owned());
        let line = command
            .replace("/etc/distrilock/tls", text(&db1))
            .replace("scp ", "cp ")
            .replace("web1.example.com:", text(&web1))
            .replace("tls://db1.example.com", &format!("tls://localhost:{}", port.unwrap_or_default()))
            .replace("db1.example.com", "localhost");
        let printed = shell(&line, &web1);
        assert_eq!(printed, if command.ends_with("echo done") { "done\n" } else { "" }, "{command}");
    }
    let mode = |file: &str| fs::metadata(db1.join(file)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("ca.key"), mode("backup.key"), mode("ca.pem")), (0o600, 0o600, 0o644));
    // The daemon, which is another user, looks for its access rules in the parent directory.
    assert_eq!((mode("."), mode("..")), (0o755, 0o755));
    // Variables name the files as well.
    let server = tls_of(served.as_ref().unwrap()).replace("127.0.0.1", "localhost");
    let line = format!("distrilock --server tls://{server} run nightly -- echo done");
    let files = "export DISTRILOCK_CA=ca.pem DISTRILOCK_CERT=backup.pem DISTRILOCK_KEY=backup.key";
    assert_eq!(shell(&format!("{files}; {line}"), &web1), "done\n");
    // A second authority would make the certificates of the first one worthless.
    let again = Command::new(DISTRILOCK).args(["cert", "ca"]).arg(&db1).output().unwrap();
    assert!(!again.status.success() && String::from_utf8_lossy(&again.stderr).contains("is there already"));
}

/// Runs a line of shell that must succeed, and returns what it prints.
fn shell(line: &str, folder: &Path) -> String {
    let programs = Path::new(DISTRILOCK).parent().expect("it is in a folder");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").expect("there is one"));
    let ran = Command::new("sh").args(["-c", line]).current_dir(folder).env("PATH", path).output().expect("sh runs");
    assert!(ran.status.success(), "{line}: {}", String::from_utf8_lossy(&ran.stderr));
    String::from_utf8(ran.stdout).expect("text")
}

/// Plain text on a TLS port is answered in its own language, and garbage is not; neither keeps the
/// port from serving others.
#[test]
fn what_is_not_tls() {
    let authority = Authority::new();
    let daemon = daemon(&authority.issue("host", &["localhost"], Valid::Now)).start();
    let tls = tls_of(&daemon);
    let mut plain = V1::connect(&tls);
    plain.send(&json!({"id": 1, "op": "ping"}));
    let reply = plain.receive();
    assert!(reply["ok"] == false && reply["message"].as_str().unwrap().contains("tls://"), "{reply}");
    assert!(plain.closed().is_empty());
    let wss = daemon.addresses("wss").swap_remove(0);
    let page = http(&wss, &format!("GET / HTTP/1.1\r\nHost: {wss}\r\n\r\n"));
    assert!(page.starts_with("HTTP/1.1 400 ") && page.contains("Content-Length"), "{page}");
    for garbage in [&[0xff; 100][..], &[22, 3, 1, 0xff, 0xff], &[22, 3, 1, 0, 2, 1, 0], &[21, 3, 3, 0, 2, 1, 0], &[0]] {
        let mut client = V1::connect(&tls);
        client.send_bytes(garbage);
        client.finish();
        let answer = client.closed();
        assert!(answer.is_empty() || answer[0] == 21, "at most an alert: {answer:x?}");
    }
    assert!(Secure::connect(&tls, &trusting(&authority, None)).unwrap().gets("job"));
}

/// Thousands of clients begin a handshake and never complete it. Sessions that live go on, a new
/// one gets in all the same, and the daemon's memory and descriptors stay bounded.
#[test]
fn slow_handshakes_stall_nobody_else() {
    const TOTAL: usize = 10_000;
    const AT_ONCE: usize = 3000;
    raise_descriptor_limit();
    let authority = Authority::new();
    let daemon = daemon_with_room_for(1024, &authority);
    let (tls, config) = (tls_of(&daemon), trusting(&authority, None));
    let mut holder = Secure::connect(&tls, &config).unwrap();
    assert!(holder.gets("job"));
    let mut hello = Vec::new();
    let mut connection = ClientConnection::new(config.clone().into(), "localhost".try_into().unwrap()).unwrap();
    connection.write_tls(&mut hello).unwrap();
    let before = memory(&daemon);
    let mut slow: VecDeque<TcpStream> = VecDeque::new();
    for number in 0..TOTAL {
        let mut stream = TcpStream::connect(&tls).unwrap();
        // Some stop within the first message, and some after the daemon's answer.
        let part = if number % 10 == 0 { &hello[..] } else { &hello[..hello.len() / 2] };
        // The daemon may have closed it already, for newer ones.
        let _ = stream.write_all(part);
        slow.push_back(stream);
        if slow.len() > AT_ONCE {
            slow.pop_front();
        }
        if number % 500 == 0 {
            holder.ping();
            Secure::connect(&tls, &config).unwrap().ping();
        }
    }
    let grown = memory(&daemon).saturating_sub(before);
    assert!(grown < 100_000, "the daemon has grown by {grown} KiB");
    let open = || fs::read_dir(format!("/proc/{}/fd", daemon.pid())).unwrap().count();
    eventually("the daemon has closed what it does not keep", || open() < 1100);
    assert!(!V1::connect(&daemon.tcp()).gets("job"), "the lock is still held");
}

/// A daemon whose descriptors allow this many handshakes at once.
fn daemon_with_room_for(handshakes: usize, authority: &Authority) -> Daemon {
    let own = authority.issue("host", &["localhost"], Valid::Now);
    daemon(&own).script(&format!("ulimit -n {}", 2 * handshakes)).start()
}

/// As many clients as the daemon has room for have connected, and have not spoken yet. One more
/// gets in only when the first of them has been silent for a second.
#[test]
fn a_newcomer_ends_no_young_handshake() {
    raise_descriptor_limit();
    let authority = Authority::new();
    let daemon = daemon_with_room_for(1024, &authority);
    let (tls, config) = (tls_of(&daemon), trusting(&authority, None));
    let began = Instant::now();
    let silent: Vec<TcpStream> = (0..1024).map(|_| TcpStream::connect(&tls).unwrap()).collect();
    Secure::connect(&tls, &config).unwrap().ping();
    let waited = began.elapsed();
    assert!(waited >= Duration::from_secs(1), "a handshake was ended after {waited:?}");
    drop(silent);
}

/// More clients than the daemon has descriptors send their first message byte by byte, and never
/// its end. They give way, while a holder is served and a newcomer gets in.
#[test]
fn trickling_handshakes_give_way() {
    raise_descriptor_limit();
    let authority = Authority::new();
    let daemon = daemon_with_room_for(128, &authority);
    let (tls, config) = (tls_of(&daemon), trusting(&authority, None));
    let mut holder = Secure::connect(&tls, &config).unwrap();
    assert!(holder.gets("job"));
    let mut flood: Vec<TcpStream> = (0..300).map(|_| TcpStream::connect(&tls).unwrap()).collect();
    for stream in &mut flood {
        // The head of a record of 8 KiB. The daemon may have closed the connection already.
        let _ = stream.write_all(&[22, 3, 1, 32, 0]);
    }
    thread::scope(|scope| {
        let newcomer = scope.spawn(|| Secure::connect(&tls, &config).unwrap().gets("job"));
        while !newcomer.is_finished() {
            for stream in &mut flood {
                let _ = stream.write_all(&[0]);
            }
            holder.ping();
            thread::sleep(Duration::from_millis(100));
        }
        assert!(!newcomer.join().unwrap(), "the lock is still held");
    });
    eventually("the daemon says why it has closed them", || daemon.said().contains("it had stalled, and gave way"));
}

/// Clients announce unusually long messages. Fewer of those are kept than there is room for.
#[test]
fn large_handshakes_have_a_lower_limit() {
    raise_descriptor_limit();
    let authority = Authority::new();
    let daemon = daemon_with_room_for(2048, &authority);
    let tls = tls_of(&daemon);
    let mut flood = Vec::new();
    for _ in 0..1025 {
        let mut stream = TcpStream::connect(&tls).unwrap();
        // The head of a record of 16 KiB.
        stream.write_all(&[22, 3, 1, 64, 0]).unwrap();
        flood.push(stream);
    }
    eventually("one gives way", || daemon.said().contains("unusually large"));
    Secure::connect(&tls, &trusting(&authority, None)).unwrap().ping();
}

/// The most memory that a daemon has had, in KiB (proc_pid_status(5)).
fn memory(daemon: &Daemon) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", daemon.pid())).expect("it lives");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the line");
    line.trim().trim_end_matches(" kB").parse().expect("a number")
}

/// Has a daemon reload its files.
fn reload(daemon: &Daemon) {
    let ready = || daemon.notices().iter().filter(|notice| *notice == "READY=1").count();
    let before = ready();
    daemon.signal(Signal::SIGHUP);
    eventually("the daemon has read its files", || ready() > before);
    assert!(daemon.notices().contains(&"RELOADING=1".to_owned()));
}

/// The certificate is replaced again and again while clients connect: none is refused. One that
/// cannot be used, or has expired, does not replace the old one.
#[test]
fn certificates_are_renewed() {
    let authority = Authority::new();
    let host = authority.issue("host", &["localhost"], Valid::Now);
    let daemon = daemon(&host).start();
    let (tls, config) = (tls_of(&daemon), trusting(&authority, None));
    let (over, connected) = (AtomicBool::new(false), AtomicUsize::new(0));
    let reload = || reload(&daemon);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                Secure::connect(&tls, &config).unwrap().ping();
                connected.fetch_add(1, Ordering::Relaxed);
            }
        });
        for _ in 0..10 {
            authority.issue("host", &["localhost"], Valid::Now);
            reload();
            let before = connected.load(Ordering::Relaxed);
            eventually("clients connect", || connected.load(Ordering::Relaxed) > before);
        }
        over.store(true, Ordering::Relaxed);
    });
    let shown = || connect(&tls, "localhost", &config).unwrap().conn.peer_certificates().unwrap()[0].to_vec();
    let last = shown();
    authority.issue("host", &["localhost"], Valid::Past);
    reload();
    fs::write(&host.certificate, "-----BEGIN CERTIFICATE-----\nhalf").unwrap();
    reload();
    fs::remove_file(&host.certificate).unwrap();
    reload();
    assert_eq!(shown(), last);
    for why in ["ran out at 2002", "no certificate in PEM form", "is not there"] {
        let says_why = |line: &String| line.contains("the old certificate stays in use: ") && line.contains(why);
        eventually(why, || daemon.log().iter().any(says_why));
    }
    authority.issue("host", &["localhost"], Valid::Now);
    reload();
    assert_ne!(shown(), last);
}

/// The new certificate is valid only from tomorrow, is no server's, or has an expired intermediate.
#[test]
fn a_certificate_that_clients_refuse_replaces_no_good_one() {
    let authority = Authority::new();
    let host = authority.issue("host", &["localhost"], Valid::Now);
    let daemon = daemon(&host).start();
    let (tls, config) = (tls_of(&daemon), trusting(&authority, None));
    let is_refused = |why: &str| {
        reload(&daemon);
        let says_why = |line: &String| line.contains("the old certificate stays in use: ") && line.contains(why);
        eventually(why, || daemon.log().iter().any(says_why));
        Secure::connect(&tls, &config).unwrap().ping();
    };
    let params = |name: &str| {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    };

    authority.issue("host", &["localhost"], Valid::From(SystemTime::now() + Duration::from_secs(86_400)));
    is_refused("is not valid yet");

    let key = KeyPair::generate().unwrap();
    fs::write(&host.key, key.serialize_pem()).unwrap();
    let mut of_client = params("localhost");
    of_client.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    fs::write(&host.certificate, of_client.self_signed(&key).unwrap().pem()).unwrap();
    is_refused("is not for servers");

    let root = rcgen::Issuer::new(params("root"), KeyPair::generate().unwrap());
    let mut of_authority = params("localhost");
    of_authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    fs::write(&host.certificate, of_authority.signed_by(&key, &root).unwrap().pem()).unwrap();
    is_refused("is not for servers");

    let mut expired = params("intermediate");
    expired.not_after = rcgen::date_time_ymd(2002, 1, 1);
    let expired = rcgen::CertifiedIssuer::signed_by(expired, KeyPair::generate().unwrap(), &root).unwrap();
    let leaf = params("localhost").signed_by(&key, &expired).unwrap();
    fs::write(&host.certificate, leaf.pem() + &expired.pem()).unwrap();
    is_refused("the intermediate certificate");
}

/// The authority's clock is ahead, and nobody reloads a second time.
#[test]
fn a_certificate_is_taken_once_it_is_valid() {
    let authority = Authority::new();
    let host = authority.issue("host", &["localhost"], Valid::Now);
    let daemon = daemon(&host).start();
    let (tls, config) = (tls_of(&daemon), trusting(&authority, None));
    let shown = || connect(&tls, "localhost", &config).unwrap().conn.peer_certificates().unwrap()[0].to_vec();
    let old = shown();
    authority.issue("host", &["localhost"], Valid::From(SystemTime::now() + Duration::from_secs(3)));
    reload(&daemon);
    eventually("the new certificate is shown", || shown() != old);
}

/// The authorities of clients are added after the start, among the credentials of systemd: from the
/// next reload on, clients need a certificate. They still do when the file is gone, and the log
/// says why.
#[test]
fn authorities_are_added() {
    let authority = Authority::new();
    let (host, own) =
        (authority.issue("host", &["localhost"], Valid::Now), authority.issue("own", &["me"], Valid::Now));
    let credentials = tempfile::tempdir().unwrap();
    let place = |name: &str| credentials.path().join(name);
    fs::copy(&host.certificate, place("tls-cert")).unwrap();
    fs::copy(&host.key, place("tls-key")).unwrap();
    let setup = Daemon::setup().tls("127.0.0.1:0");
    let daemon = setup.environment("CREDENTIALS_DIRECTORY", text(credentials.path())).start();
    let gets_in = |own: Option<&Issued>| {
        let session = Secure::connect(&tls_of(&daemon), &trusting(&authority, own));
        session.and_then(|mut session| session.request(json!({"op": "ping"}))).is_ok()
    };
    assert!(gets_in(None));
    fs::copy(authority.file(), place("tls-client-ca")).unwrap();
    reload(&daemon);
    assert!(!gets_in(None) && gets_in(Some(&own)));
    fs::remove_file(place("tls-client-ca")).unwrap();
    reload(&daemon);
    assert!(!gets_in(None) && gets_in(Some(&own)));
    let why = format!("the old certificate stays in use: cannot read {}", place("tls-client-ca").display());
    eventually("the log says why", || daemon.log().iter().any(|line| line.contains(&why)));
}

/// A daemon does not start with a key that others can read, with the key of another certificate, or
/// without any; the message says what to do.
#[test]
fn an_unusable_key_prevents_the_start() {
    let authority = Authority::new();
    let (host, other) =
        (authority.issue("host", &["localhost"], Valid::Now), authority.issue("other", &["x"], Valid::Now));
    let mixed = Issued { certificate: host.certificate.clone(), key: other.key };
    let none = Issued { certificate: "/nonexistent/cert.pem".into(), key: host.key.clone() };
    let keyless = Issued { certificate: host.certificate.clone(), key: "/nonexistent/key.pem".into() };
    for (issued, why) in [
        (&mixed, "do not serve together"),
        (&none, "distrilock cert"),
        (&keyless, "cannot read /nonexistent/key.pem"),
        (&Issued { certificate: host.key.clone(), key: host.key.clone() }, "has no certificate in PEM form"),
    ] {
        let log = daemon(issued).start_refused();
        assert!(log.contains(why), "{log}");
    }
    fs::set_permissions(&host.key, Permissions::from_mode(0o644)).unwrap();
    let log = daemon(&host).start_refused();
    assert!(log.contains("every user of this host can read the key"), "{log}");
}

/// Certificates and keys that TLS libraries do not take: the message says what each is, and which
/// command helps.
#[test]
fn unsupported_certificates_are_explained() {
    let folder = tempfile::tempdir().unwrap();
    for (file, why) in [("version-1.pem", "of version 1"), ("p-521.pem", "on the curve P-521, which is not supported")]
    {
        let both = folder.path().join(file);
        fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/python/tests/tls").join(file), &both).unwrap();
        fs::set_permissions(&both, Permissions::from_mode(0o600)).unwrap();
        let log = daemon(&Issued { certificate: both.clone(), key: both }).start_refused();
        assert!(log.contains(why) && log.contains("openssl "), "{log}");
    }
}

/// `openssl req -x509` makes a certificate that has signed itself, and is that of an authority. A
/// client that trusts it connects, by its name, and the daemon takes that of a client.
#[test]
fn certificates_that_sign_themselves() {
    let folder = tempfile::tempdir().unwrap();
    let issue = |name: &str| {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let place = |end| folder.path().join(format!("{name}.{end}"));
        fs::write(place("pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(place("key"), key.serialize_pem()).unwrap();
        fs::set_permissions(place("key"), Permissions::from_mode(0o600)).unwrap();
        Issued { certificate: place("pem"), key: place("key") }
    };
    let (host, own, other) = (issue("localhost"), issue("backup"), issue("other"));
    let daemon = daemon(&host).flag("--tls-client-ca", text(&own.certificate)).start();
    let connect = |name: &str, ca: &Issued, own: &Issued| {
        let server: Server = format!("tls://{}", tls_of(&daemon).replace("127.0.0.1", name)).parse().unwrap();
        let builder = distrilock_client::Client::builder().ca(&ca.certificate).certificate(&own.certificate, &own.key);
        builder.connect_blocking(&[server]).map(drop).map_err(|error| error.to_string())
    };
    connect("localhost", &host, &own).unwrap();
    for (name, ca, own, why) in [
        ("127.0.0.1", &host, &own, "for other names"),
        ("localhost", &other, &own, "is that of an authority"),
        ("localhost", &host, &other, "does not accept this client's certificate"),
    ] {
        let error = connect(name, ca, own).unwrap_err();
        assert!(error.contains(why), "{why}: {error}");
    }
}

/// systemd passes a socket for TLS, and there is no certificate for it: the others are served.
#[test]
fn sockets_without_a_certificate() {
    let arguments = ["--tls-cert", "/nonexistent/cert.pem", "--tls-key", "/nonexistent/key.pem"].map(str::to_owned);
    let manager = Manager::start_with(&["tcp", "tls"], arguments.to_vec());
    V1::connect(&manager.address()).acquire("job");
    manager.stop();
}

/// Where the kernel has no TLS, a restart ends sessions over TLS, and they are told; all others
/// continue. Where it has, they continue as well.
#[test]
fn a_restart_keeps_sessions_or_tells_them() {
    let authority = Authority::new();
    let host = authority.issue("host", &["localhost"], Valid::Now);
    let arguments = ["--tls-cert", text(&host.certificate), "--tls-key", text(&host.key)].map(str::to_owned);
    let mut manager = Manager::start_with(&["tcp", "tls"], arguments.to_vec());
    let tls = manager.address_of("tls");
    let (mut plain, mut secure) =
        (V1::connect(&manager.address()), Secure::connect(&tls, &trusting(&authority, None)).unwrap());
    plain.acquire("plain");
    assert!(secure.gets("secure"));
    secure.stream.write_all(b"{\"id\":\"w\",\"op\":\"acquire\",\"lock\":\"plain\",\"wait_ms\":null}\n").unwrap();
    secure.ping();
    manager.leave();
    manager.run("");
    plain.ping();
    let kernel = fs::read_to_string("/proc/sys/net/ipv4/tcp_available_ulp").unwrap_or_default();
    if kernel.split_whitespace().any(|ulp| ulp == "tls") {
        secure.ping();
        assert!(!plain.gets("secure"));
    } else {
        let (waits, session) = (secure.receive().unwrap(), secure.receive().unwrap());
        assert_eq!((&waits["id"], &waits["error"]), (&json!("w"), &json!("closing")));
        assert!(session["id"].is_null() && session["error"] == "closing", "{session}");
        assert_eq!(secure.stream.read(&mut [0; 1]).unwrap(), 0, "it ends with close_notify");
        eventually("the lock is free after the stop time", || plain.gets("secure"));
    }
    manager.stop();
}

/// Sessions end in every way that a client can end them: properly, without a word, with an alert,
/// and in the middle of a record. Each time the lock is free.
#[test]
fn every_end_of_a_session_frees_its_lock() {
    let authority = Authority::new();
    let daemon = daemon(&authority.issue("host", &["localhost"], Valid::Now)).start();
    let (tls, config) = (tls_of(&daemon), trusting(&authority, None));
    let mut other = V1::connect(&daemon.tcp());
    let ends: [fn(Secure); 4] = [
        |mut client| {
            client.stream.conn.send_close_notify();
            client.stream.flush().unwrap();
            assert_eq!(client.stream.read(&mut [0; 1]).unwrap(), 0, "the daemon ends it as properly");
        },
        drop,
        |mut client| client.stream.sock.write_all(&[21, 3, 3, 0, 2, 2, 80]).unwrap(),
        |mut client| {
            client.stream.sock.write_all(&[23, 3, 3, 0, 200, 1, 2, 3]).unwrap();
            thread::sleep(Duration::from_millis(1));
        },
    ];
    for end in ends {
        let mut client = Secure::connect(&tls, &config).unwrap();
        assert!(client.gets("job") && !other.gets("job"));
        end(client);
        eventually("the lock is free", || other.gets("job"));
        other.release("job");
    }
}

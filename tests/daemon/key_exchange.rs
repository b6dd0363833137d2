//! The group of the key exchange, and the number of round trips that it takes. The suites of the
//! libraries for Python, Go and JavaScript look at the wire in the same way.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use distrilock_client::{Client, Server};
use distrilock_testing::certificates::{Authority, Secure, Valid, connect};
use distrilock_testing::{Daemon, command, ended};
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{CryptoProvider, SupportedKxGroup, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, HandshakeKind, NamedGroup, RootCertStore, ServerConfig, ServerConnection, StreamOwned,
    SupportedProtocolVersion,
};

type Groups<'a> = &'a [&'static dyn SupportedKxGroup];

/// The start of the extension `key_share` with a key for X25519. A HelloRetryRequest has no key
/// (RFC 8446, section 4.2.8).
const X25519_SHARE: [u8; 8] = [0, 0x33, 0, 0x24, 0, 0x1d, 0, 0x20];

fn daemon_of(authority: &Authority) -> Daemon {
    let own = authority.issue("host", &["localhost", "127.0.0.1"], Valid::Now);
    let setup = Daemon::setup().tls("127.0.0.1:0").wss("127.0.0.1:0");
    setup.flag("--tls-cert", &own.certificate.to_string_lossy()).flag("--tls-key", &own.key.to_string_lossy()).start()
}

#[expect(deprecated, reason = "it has no post-quantum key exchange, which no test needs")]
fn provider_with(groups: Groups<'_>) -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups: groups.to_vec(), ..ring::default_provider() })
}

fn client_with(authority: &Authority, groups: Groups<'_>, version: &'static SupportedProtocolVersion) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority.file()).expect("a certificate")).expect("it is an authority");
    let builder = ClientConfig::builder_with_provider(provider_with(groups)).with_protocol_versions(&[version]);
    builder.expect("the version is known").with_root_certificates(roots).with_no_client_auth()
}

fn ping(authority: &Authority, server: &str) -> Command {
    command(server, &["--ca", &authority.file().to_string_lossy(), "ping"])
}

/// Clients with one group, and with several, get their first one without a second hello. The last
/// order is that of the command and the Rust library up to release 0.8.
#[test]
fn each_client_gets_its_first_group_in_one_round_trip() {
    let authority = Authority::new();
    let daemon = daemon_of(&authority);
    let orders: [Groups<'_>; 6] = [
        &[X25519],
        &[SECP256R1],
        &[SECP384R1],
        &[X25519, SECP256R1, SECP384R1],
        &[SECP256R1, SECP384R1, X25519],
        &[SECP384R1, X25519, SECP256R1],
    ];
    for groups in orders {
        for version in [&TLS13, &TLS12] {
            let config = client_with(&authority, groups, version);
            let mut lines = Secure::connect(&daemon.addresses("tls")[0], &config).unwrap();
            lines.ping();
            let https = connect(&daemon.addresses("wss")[0], "localhost", &config).unwrap();
            for connection in [&lines.stream.conn, &https.conn] {
                let group = connection.negotiated_key_exchange_group().unwrap().name();
                let found = (group, connection.handshake_kind());
                assert_eq!(found, (groups[0].name(), Some(HandshakeKind::Full)), "{groups:?} in {version:?}");
            }
        }
    }
}

/// The daemon cannot see the groups in the first record of a hello that is split into several.
#[test]
fn a_client_with_a_split_hello_gets_in() {
    let authority = Authority::new();
    let daemon = daemon_of(&authority);
    for group in [X25519, SECP256R1, SECP384R1] {
        let mut config = client_with(&authority, &[group], &TLS13);
        config.max_fragment_size = Some(64);
        Secure::connect(&daemon.addresses("tls")[0], &config).unwrap().ping();
    }
}

/// Relays one connection. Returns its own address, and a thread that returns the daemon's first
/// record once the connection has ended.
fn relay_to(daemon: &str) -> io::Result<(String, JoinHandle<io::Result<Vec<u8>>>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    let daemon = TcpStream::connect(daemon)?;
    let relay = thread::spawn(move || {
        let (client, _) = listener.accept()?;
        thread::scope(|scope| {
            scope.spawn(|| {
                let _ = io::copy(&mut &client, &mut &daemon);
                let _ = daemon.shutdown(Shutdown::Both);
            });
            let mut record = vec![0; 5];
            (&daemon).read_exact(&mut record)?;
            record.resize(5 + usize::from(u16::from_be_bytes([record[3], record[4]])), 0);
            (&daemon).read_exact(&mut record[5..])?;
            (&client).write_all(&record)?;
            let _ = io::copy(&mut &daemon, &mut &client);
            Ok(record)
        })
    });
    Ok((address, relay))
}

fn assert_x25519_at_once(relay: JoinHandle<io::Result<Vec<u8>>>) {
    let record = relay.join().expect("it does not panic").expect("the daemon answers");
    assert!(record.windows(X25519_SHARE.len()).any(|bytes| bytes == X25519_SHARE), "{record:02x?}");
}

/// On the wire, the daemon's first record has its key for X25519.
#[test]
fn the_command_and_the_library_use_x25519_in_one_round_trip() {
    let authority = Authority::new();
    let daemon = daemon_of(&authority);
    for scheme in ["tls", "wss"] {
        let (address, relay) = relay_to(&daemon.addresses(scheme)[0]).unwrap();
        let run = ended(ping(&authority, &format!("{scheme}://{address}")));
        assert_eq!(run.code(), 0, "{}", run.err);
        assert_x25519_at_once(relay);

        let (address, relay) = relay_to(&daemon.addresses(scheme)[0]).unwrap();
        let server: Server = format!("{scheme}://{address}").parse().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            Client::builder().ca(authority.file()).connect(&[server]).await.unwrap();
        });
        drop(runtime);
        assert_x25519_at_once(relay);
    }
}

/// How a server treats a client with which it has no group in common.
#[derive(Clone, Copy, Debug)]
enum Refusal {
    Alert,
    HangUp,
}

/// Lets the command connect to a plain server of rustls with these groups, until a request arrives.
/// Returns the number of connections, and the group and the kind of the last handshake.
fn command_at_server_with(groups: Groups<'_>, refusal: Refusal) -> (usize, NamedGroup, HandshakeKind) {
    let authority = Authority::new();
    let own = authority.issue("host", &["127.0.0.1"], Valid::Now);
    let chain = vec![CertificateDer::from_pem_file(own.certificate).expect("a certificate")];
    let key = PrivateKeyDer::from_pem_file(own.key).expect("a key");
    let builder = ServerConfig::builder_with_provider(provider_with(groups)).with_safe_default_protocol_versions();
    let config = builder.expect("they are known").with_no_client_auth().with_single_cert(chain, key);
    let config = Arc::new(config.expect("they belong together"));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let server = thread::spawn(move || {
        for (earlier, socket) in listener.incoming().enumerate() {
            let mut socket = socket.expect("it can be accepted");
            let mut connection = ServerConnection::new(Arc::clone(&config)).expect("it is complete");
            if connection.read_tls(&mut socket).expect("it can be read") == 0 {
                break;
            }
            if connection.process_new_packets().is_err() {
                if matches!(refusal, Refusal::Alert) {
                    connection.write_tls(&mut socket).expect("the client waits");
                }
                continue;
            }
            let mut stream = StreamOwned::new(connection, socket);
            let mut request = String::new();
            BufReader::new(&mut stream).read_line(&mut request).expect("the handshake succeeds");
            assert!(request.contains("hello"), "{request}");
            let group = stream.conn.negotiated_key_exchange_group().expect("it is complete").name();
            return Some((earlier + 1, group, stream.conn.handshake_kind().expect("it is complete")));
        }
        None
    });
    let run = ended(ping(&authority, &format!("tls://{address}")));
    // An empty connection ends a server that still waits.
    drop(TcpStream::connect(address));
    server.join().expect("it does not panic").unwrap_or_else(|| panic!("no request has come: {}", run.err))
}

/// Daemons up to release 0.8 have these groups, and choose P-384 if it is offered.
#[test]
fn the_command_needs_one_round_trip_at_an_older_daemon() {
    let found = command_at_server_with(&[SECP384R1, X25519, SECP256R1], Refusal::Alert);
    assert_eq!(found, (1, NamedGroup::X25519, HandshakeKind::Full));
}

/// A proxy in front of the daemon has only one of the curves of NIST.
#[test]
fn the_command_reaches_a_server_without_x25519() {
    let found = command_at_server_with(&[SECP256R1], Refusal::Alert);
    assert_eq!(found, (1, NamedGroup::secp256r1, HandshakeKind::FullWithHelloRetryRequest));
    for refusal in [Refusal::Alert, Refusal::HangUp] {
        let found = command_at_server_with(&[SECP384R1], refusal);
        assert_eq!(found, (2, NamedGroup::secp384r1, HandshakeKind::FullWithHelloRetryRequest), "{refusal:?}");
    }
}

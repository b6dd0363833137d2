//! Patterns with a domain in a list of hosts, for hosts that know their domain and those that do
//! not.

use distrilock_testing::{Daemon, V1, eventually};
use serde_json::json;

/// A test machine that knows no domain must not take the work of `db*.prod.example.org`. Its
/// refusal says that it may be meant. Only an entry with its very name admits such a host.
#[test]
fn a_pattern_with_a_domain_refuses_a_host_that_knows_none() {
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/configure.toml");
    let daemon = Daemon::setup().flag("--access", rules).start();
    let hosts = ["db*.prod.example.org", "db5.example.org", "d?5.example.org", "*.lab.example.org"];
    V1::connect(&daemon.tcp()).configure(&json!([{"do": "set", "name": "backup", "hosts": hosts}]));
    for (host, is_admitted, is_warned) in [
        ("db1.prod.example.org", true, false),
        ("db-test", false, true),
        ("db3.localdomain", false, true),
        ("db4.example.com", false, false),
        ("db5", true, false),
        ("db5.localdomain", true, false),
        ("web1", false, false),
    ] {
        let mut session = V1::connect(&daemon.tcp());
        assert_eq!(session.request(json!({"op": "host_names", "names": [host]}))["ok"], true);
        for op in ["check_host", "acquire"] {
            let reply = session.request(json!({"op": op, "lock": "backup"}));
            assert_eq!(reply["ok"], is_admitted, "{host}: {reply}");
            assert_eq!(reply.to_string().contains("differs only"), is_warned, "{host}: {reply}");
        }
        if is_admitted {
            session.release("backup");
        }
    }
    eventually("the log says so", || {
        daemon.said().contains("db5 has not said its domain, and counts as db5.example.org")
    });
}

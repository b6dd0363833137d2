//! TLS with the package: the commands of the manual, reloads, and a key that systemd passes.

use std::net::TcpStream;

use distrilock_testing::eventually;

use crate::guest::{self, SERVICE, attempt, main_pid, sh};
use crate::report::Report;

/// Stands for the client's host.
const CLIENT: &str = "/srv/web1";

/// The six commands of docs/operating/tls.md make a client speak TLS with a daemon at an address
/// that is not loopback. Then the certificate is renewed, access rules are wrong, and only root may
/// read the key.
pub(crate) fn by_the_manual(report: &Report) {
    const MANUAL: &str = include_str!("../../docs/operating/tls.md");
    guest::install();
    sh(&format!("ip addr add 192.0.2.1/32 dev lo && echo 192.0.2.1 db1.example.com >> /etc/hosts && mkdir {CLIENT}"));
    let section = MANUAL.split("\n## ").find(|section| section.starts_with("Two hosts in six commands"));
    let lines = section.expect("the manual has it").lines().filter_map(|line| line.strip_prefix("    "));
    let commands: Vec<&str> = lines.take(6).collect();
    let at_client = |line: &str| attempt(&format!("cd {CLIENT} && {line}"));
    for command in &commands {
        let (done, said) = at_client(&command.replace("scp ", "cp ").replace("web1.example.com:", CLIENT));
        report.check(command, done, said);
    }
    let (renew, connect) = (commands[1], commands[5]);
    let (done, said) = at_client(connect);
    report.check("the client has a session", done && said.ends_with("done"), said);
    let (done, said) = at_client(&connect.replace(" --cert backup.pem --key backup.key", ""));
    report.check("without a certificate it has none", !done && said.contains("only clients with a certificate"), said);

    let pid = main_pid(SERVICE);
    let logged = |text: &str| sh(&format!("journalctl -b -q -o cat -u {SERVICE}")).matches(text).count();
    let before = logged("is valid until");
    sh(&format!("{renew} && systemctl reload {SERVICE}"));
    eventually("the daemon has the new certificate", || logged("is valid until") > before);
    sh(&format!("echo nonsense > /etc/distrilock/access.toml && systemctl reload {SERVICE}"));
    eventually("wrong access rules are refused", || logged("the old access rules stay in force") > 0);
    report.check("the same process reads both", main_pid(SERVICE) == pid, pid);

    let unit = format!("/etc/systemd/system/{SERVICE}.d");
    sh("cd /etc/distrilock && rm access.toml && chown root: tls/key.pem && chmod 0600 tls/key.pem");
    sh(&format!("mkdir {unit} && cp /usr/share/doc/distrilock/examples/credentials.conf {unit}"));
    sh(&format!("systemctl daemon-reload && systemctl restart {SERVICE}"));
    let (done, said) = at_client(connect);
    report.check("systemd passes the key", done && said.ends_with("done"), said);
    late_address(report);
}

/// Each socket for TLS is restricted to an address that the host does not have yet.
fn late_address(report: &Report) {
    const ADDRESS: &str = "192.0.2.2";
    let sockets = [("distrilock-tls.socket", 40802), ("distrilock-wss.socket", 40803)];
    sh(&format!("systemctl stop distrilock.socket {SERVICE}"));
    for (socket, port) in sockets {
        let folder = format!("/etc/systemd/system/{socket}.d");
        sh(&format!(
            "mkdir {folder} && cd {folder} && printf '%s\\n' [Socket] ListenStream={{,{ADDRESS}:{port}}} >one.conf"
        ));
    }
    sh("systemctl daemon-reload && systemctl start distrilock.socket");
    for (socket, _) in sockets {
        let (is_started, said) = attempt(&format!("systemctl start {socket}"));
        report.check(&format!("{socket} starts before its address is there"), is_started, said);
    }
    sh(&format!("ip addr add {ADDRESS}/32 dev lo"));
    for (socket, port) in sockets {
        report.check(&format!("then {socket} takes connections"), TcpStream::connect((ADDRESS, port)).is_ok(), "");
    }
}

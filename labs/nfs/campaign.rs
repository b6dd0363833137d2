//! The campaign of tests/campaign on three hosts. It asks this side for cuts and restarts.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use crate::emulated::succeed;
use crate::hosts::{Host, Server};
use crate::machine::option;
use crate::programs::PROGRAMS;
use crate::report::Report;

pub(crate) const NAME: &str = "campaign";

/// With the lab's usual lease, a stop time of 4 seconds leaves an emulated host no time to renew.
const LEASE_SECONDS: u64 = 20;

const SOCKET: &str = "/run/lab/campaign.socket";

/// The options that a word `NAME=VALUE` sets, and their defaults.
const SETTINGS: [(&str, Option<&str>); 3] = [("seed", Some("1")), ("duration", Some("5m")), ("faults", None)];

/// Outside the machine: adds the programs that need no interpreter to its disk.
pub(crate) fn add_programs(folder: &Path) {
    let build = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/campaign/build");
    let output = Command::new(build).stderr(Stdio::inherit()).output().expect("the script runs");
    assert!(output.status.success(), "the campaign could not be built");
    let built = String::from_utf8(output.stdout).expect("paths are text");
    for name in ["campaign", "program-go"] {
        let program = Path::new(built.trim()).join(name);
        if program.exists() {
            succeed(Command::new("strip").arg(program).arg("-o").arg(folder.join(name)));
        }
    }
}

pub(crate) fn play(server: &Server, report: &Report) {
    server.refuses_delegations();
    server.with_lease(LEASE_SECONDS, || {
        let hosts = server.hosts(NAME, ["ya", "yb", "yc"]);
        let listener = UnixListener::bind(SOCKET).expect("a fresh socket");
        let settings = settings();
        let mut command = Command::new(format!("{PROGRAMS}/campaign"));
        command.args(settings.iter().map(|setting| format!("--{setting}")));
        command.args(["--programs", PROGRAMS, "--libraries", PROGRAMS, "--outside", SOCKET]);
        command.args(["--lease", &LEASE_SECONDS.to_string(), "--dead-after", "12", "--patience", "30", "--lanes", "2"]);
        command.arg("--hosts").args(hosts.iter().map(|host| host.process_id().to_string()));
        let output = thread::scope(|scope| {
            scope.spawn(|| while serve(&listener, server, &hosts) {});
            let output = command.stderr(Stdio::inherit()).output();
            // A connection without a request ends the thread.
            drop(UnixStream::connect(SOCKET));
            output.expect("the campaign is on the disk")
        });
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            report.figure("it says", line);
            if let Some(folder) = line.strip_prefix("the history and the logs are in ") {
                let files = fs::read_dir(folder).into_iter().flatten().flatten();
                files.for_each(|file| report.show_if_failed(file.path()));
            }
        }
        let repeat = format!("labs/nfs/run {NAME} {}", settings.join(" ").replace(',', "+"));
        report.check("the promise is kept", output.status.success(), repeat);
    });
}

/// The kernel's command line has the lab's words. Commas separate them, so `+` joins faults.
fn settings() -> Vec<String> {
    let setting = |(name, default)| Some(format!("{name}={}", option(name).as_deref().or(default)?));
    SETTINGS.into_iter().filter_map(setting).collect()
}

/// Carries out one request; returns whether there was one.
fn serve(listener: &UnixListener, server: &Server, hosts: &[Host]) -> bool {
    let (mut stream, _) = listener.accept().expect("the socket is ours");
    let mut request = String::new();
    BufReader::new(&stream).read_line(&mut request).expect("a request is text");
    let host = |number: &str| &hosts[number.parse::<usize>().expect("a host has a number")];
    match request.split_whitespace().collect::<Vec<_>>()[..] {
        ["cut", number] => host(number).cut(),
        ["heal", number] => host(number).heal(),
        ["restart"] => {
            server.down();
            server.up_with(LEASE_SECONDS);
        }
        _ => return false,
    }
    writeln!(stream, "done").is_ok()
}

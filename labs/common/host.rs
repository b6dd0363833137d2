//! A host of a lab: namespaces of its own (network, host name, mounts), connected to the servers in
//! the first network namespace. Its link is cut by dropping every packet at both ends.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use distrilock_testing::{TIMEOUT, V1, eventually};
use serde_json::{Value, json};

use crate::programs::{FLAGS, PROGRAMS};
use crate::report::Report;

/// IFF_MULTICAST and IFF_BROADCAST (netdevice(7)), without and with IFF_UP.
const LINK_DOWN: &str = "0x1002";
const LINK_UP: &str = "0x1003";

/// A directory that all hosts see.
pub(crate) const SCRATCH: &str = "/run/lab";

/// How long a daemon that stops, or its keeper, waits for a holder that has not said what it needs.
pub(crate) const STOP_TIME: Duration = Duration::from_secs(10);

/// Runs a line of shell that must succeed.
#[track_caller]
pub(crate) fn sh(line: &str) -> String {
    let output = Command::new("sh").args(["-c", line]).output().expect("sh is there");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// A tc(8) at each end of a link, and the command for which it waits.
struct LinkChange([(Child, String); 2]);

impl LinkChange {
    fn is_ready(&self) -> bool {
        let waits_in = |tc: &Child| fs::read_to_string(format!("/proc/{}/wchan", tc.id())).unwrap_or_default();
        self.0.iter().all(|(tc, _)| waits_in(tc).contains("pipe"))
    }

    /// Changes both ends at once, so that a cut has one time.
    fn apply(mut self) {
        for (tc, command) in &mut self.0 {
            writeln!(tc.stdin.take().expect("it is a pipe"), "{command}").expect("tc reads");
        }
        for (mut tc, command) in self.0 {
            assert!(tc.wait().is_ok_and(|status| status.success()), "tc {command}");
        }
    }
}

/// A host: a client of its own to the servers. When it is dropped, everything that runs in it is
/// killed.
pub(crate) struct Host {
    pub(crate) name: String,
    index: u32,
    /// It only keeps the namespaces alive.
    process: Child,
}

impl Host {
    pub(crate) fn start(name: &str, index: u32) -> Self {
        sh(&format!(
            "ip netns add h{index} && ip link add v{index} type veth peer name eth0 netns h{index} &&
             ip addr add 10.0.{index}.1/24 dev v{index} && ip link set v{index} up"
        ));
        let script = format!(
            "hostname {name} && ip link set lo up && ip addr add 10.0.{index}.2/24 dev eth0 && ip link set eth0 up &&
             mkdir -p /mnt && echo up && exec sleep infinity"
        );
        let mut process = Command::new("ip")
            .args(["netns", "exec", &format!("h{index}"), "unshare", "--uts", "--mount", "--propagation", "private"])
            .args(["sh", "-c", &script])
            .stdout(Stdio::piped())
            .spawn()
            .expect("iproute2 is there");
        let mut line = String::new();
        let output = process.stdout.take().expect("it is a pipe");
        BufReader::new(output).read_line(&mut line).expect("it says when it is up");
        assert_eq!(line, "up\n", "the host {name}");
        Self { name: name.to_owned(), index, process }
    }

    /// A command that runs on this host.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["-t", &self.process.id().to_string(), "-n", "-u", "-m", program]).stdin(Stdio::null());
        command
    }

    /// No other host has this number.
    pub(crate) fn number(&self) -> u32 {
        self.index
    }

    /// A process that lives as long as the host.
    pub(crate) fn process_id(&self) -> u32 {
        self.process.id()
    }

    /// The name of its network namespace.
    pub(crate) fn network(&self) -> String {
        format!("h{}", self.index)
    }

    /// Its address, and the server's address on the same link.
    pub(crate) fn addresses(&self) -> [String; 2] {
        [2, 1].map(|last| format!("10.0.{}.{last}", self.index))
    }

    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> Output {
        self.command("sh").args(["-c", line]).output().expect("nsenter is there")
    }

    pub(crate) fn output(&self, line: &str) -> String {
        String::from_utf8_lossy(&self.run(line).stdout).into_owned()
    }

    pub(crate) fn unmount(&self) {
        let output = self.run("umount /mnt");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// A path on this host, for processes outside it.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{path}", self.process.id()))
    }

    /// The keeper files in its lock directory, of daemons and of keepers.
    pub(crate) fn keeper_files(&self) -> Vec<String> {
        let mut names = distrilock_testing::files(&self.path("/mnt/.distrilock"));
        names.retain(|name| name.starts_with("keeper-") || name.starts_with("kept-"));
        names
    }

    /// From now on no packet passes, in either direction, not even those already on their way.
    pub(crate) fn cut(&self) {
        // First at once, without another program; then permanently.
        self.while_down(|| self.link("blackhole").apply());
    }

    /// Packets pass again.
    pub(crate) fn heal(&self) {
        self.link("pfifo").apply();
    }

    /// Returns what cuts the link for a time. Its programs are running already: on a slow machine,
    /// starting them would take longer than the cut.
    pub(crate) fn prepare_cut(&self, time: Duration) -> impl FnOnce() {
        let [cut, heal] = ["blackhole", "pfifo"].map(|discipline| self.link(discipline));
        eventually("tc waits for its command", || cut.is_ready() && heal.is_ready());
        move || {
            let begin = Instant::now();
            self.while_down(|| cut.apply());
            thread::sleep(time.saturating_sub(begin.elapsed()).max(time / 2));
            heal.apply();
        }
    }

    fn while_down(&self, change: impl FnOnce()) {
        let flags = format!("/sys/class/net/v{}/flags", self.index);
        fs::write(&flags, LINK_DOWN).expect("sys is mounted");
        change();
        fs::write(&flags, LINK_UP).expect("sys is mounted");
    }

    fn link(&self, discipline: &str) -> LinkChange {
        let index = self.index;
        let ends = [(String::new(), format!("v{index}")), (format!("-n h{index}"), "eth0".to_owned())];
        LinkChange(ends.map(|(network, device)| {
            let tc =
                Command::new("tc").args(network.split_whitespace()).args(["-batch", "-"]).stdin(Stdio::piped()).spawn();
            (tc.expect("iproute2 is there"), format!("qdisc replace dev {device} root {discipline}"))
        }))
    }

    /// Starts a daemon on /mnt and waits until it serves.
    #[track_caller]
    pub(crate) fn daemon(&self, report: &Report, flags: &[&str]) -> Node {
        self.daemon_as(report, None, "/mnt", flags)
    }

    #[track_caller]
    pub(crate) fn daemon_as(&self, report: &Report, uid: Option<u32>, directory: &str, flags: &[&str]) -> Node {
        let mut node = self.spawn(report, uid, directory, flags);
        let deadline = Instant::now() + TIMEOUT;
        while !serves(&node.address, TIMEOUT) {
            let ended = node.child.try_wait().expect("it is our child");
            assert!(ended.is_none(), "{}: the daemon ended: {ended:?}: {}", self.name, node.said());
            assert!(Instant::now() < deadline, "{}: the daemon does not serve: {}", self.name, node.said());
            thread::sleep(Duration::from_millis(10));
        }
        node
    }

    /// Starts a daemon that should refuse to start, and returns its output.
    pub(crate) fn daemon_refuses(&self, report: &Report, directory: &str) -> Result<String, String> {
        self.daemon_refuses_as(report, None, directory)
    }

    pub(crate) fn daemon_refuses_as(
        &self,
        report: &Report,
        uid: Option<u32>,
        directory: &str,
    ) -> Result<String, String> {
        let mut node = self.spawn(report, uid, directory, &[]);
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match node.child.try_wait().expect("it is our child") {
                Some(status) if status.code().is_some_and(|code| code != 0) => return Ok(node.said()),
                Some(status) => return Err(format!("{status}: {}", node.said())),
                None if Instant::now() > deadline => return Err(format!("it runs: {}", node.said())),
                None if serves(&node.address, Duration::from_millis(500)) => {
                    return Err(format!("it serves: {}", node.said()));
                }
                None => thread::sleep(Duration::from_millis(10)),
            }
        }
    }

    /// Starts a daemon without waiting for it.
    pub(crate) fn spawn(&self, report: &Report, uid: Option<u32>, directory: &str, flags: &[&str]) -> Node {
        static NODES: AtomicU32 = AtomicU32::new(0);
        let number = NODES.fetch_add(1, Ordering::Relaxed);
        let base = Path::new(SCRATCH).join(format!("{}-{number}", self.name));
        let address = format!("unix:{}", base.with_extension("socket").display());
        let log = base.with_extension("log");
        let file = File::create(&log).expect("memory is left");
        let mut command = match uid {
            None => self.command(&format!("{PROGRAMS}/distrilockd")),
            Some(uid) => {
                let mut command = self.command("setpriv");
                command.arg(format!("--reuid={uid}")).arg(format!("--regid={uid}")).arg("--clear-groups");
                command.arg(format!("{PROGRAMS}/distrilockd"));
                command
            }
        };
        command.args(["-d", directory, "--tcp", &address]).args(FLAGS).args(flags);
        command.stdout(Stdio::null()).stderr(file);
        let child = command.spawn().expect("nsenter is there");
        report.show_if_failed(log.clone());
        Node { child, address, log }
    }

    /// Runs the command-line program on this host; returns its exit status and output.
    pub(crate) fn distrilock(&self, arguments: &[&str]) -> (Option<i32>, String) {
        let output =
            self.command(&format!("{PROGRAMS}/distrilock")).args(arguments).output().expect("nsenter is there");
        let said = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&said).into_owned())
    }

    /// Takes the link down for good, and kills everything on the host.
    pub(crate) fn destroy(mut self) {
        sh(&format!("ip link set v{} down", self.index));
        self.end();
    }

    fn end(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.end();
    }
}

/// Whether a daemon answers within this time. It has its socket before it has opened the lock
/// directory, which takes the whole grace period if the file server has just restarted.
fn serves(address: &str, timeout: Duration) -> bool {
    V1::try_connect(address).is_ok_and(|mut session| {
        let is_limited = session.stream().set_read_timeout(Some(timeout)).is_ok();
        is_limited && session.try_request(json!({"op": "ping"})).is_ok()
    })
}

/// A daemon on a host.
pub(crate) struct Node {
    child: Child,
    pub(crate) address: String,
    pub(crate) log: PathBuf,
}

impl Node {
    /// A fresh session.
    #[track_caller]
    pub(crate) fn session(&self) -> V1 {
        V1::connect(&self.address)
    }

    pub(crate) fn said(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn runs(&mut self) -> bool {
        self.child.try_wait().expect("it is our child").is_none()
    }

    /// Sends SIGTERM, and waits for the end. Nothing of the daemon is left then.
    pub(crate) fn stop(mut self) {
        sh(&format!("kill -TERM {}", self.pid()));
        eventually("the daemon stops", || !self.runs());
    }

    /// Kills the daemon and its keeper, neither of which can react, and waits for the end.
    pub(crate) fn kill_with_keeper(&mut self) {
        sh(&format!("kill -STOP {0} && kill -KILL $(pgrep -P {0} -x lock-keeper || echo none) {0}", self.pid()));
        eventually("the daemon ends", || !self.runs());
    }

    /// Sends SIGKILL. The process may only end when the file system answers, so this does not wait.
    /// Its keeper keeps the locks for [`STOP_TIME`], unless their holders [`declare_timing`].
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        let mut ended = false;
        // A process that waits for a cut link ends later, or never; it must not delay the lab.
        let deadline = Instant::now() + Duration::from_secs(2);
        while !ended && Instant::now() < deadline {
            ended = self.child.try_wait().is_ok_and(|status| status.is_some());
            thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Asks for a lock delay on a direct connection to the Unix socket at `address`: the delay ends
/// when the session is dropped.
#[track_caller]
pub(crate) fn declare_timing(session: &mut V1, address: &str) {
    let socket = fs::metadata(address.trim_start_matches("unix:")).expect("the daemon listens there");
    let address = format!("unix:{}:{}", socket.ino(), socket.mtime());
    let reply = session.request(json!({"op": "timing", "silence_ms": 20_000, "stop_ms": 10_000, "address": address}));
    assert_eq!(reply["direct"], true, "{reply}");
}

/// The reply to a request, once the file server has answered in time: on a slow machine, its calls
/// may take longer than a request waits for them.
pub(crate) fn answered(session: &mut V1, request: &Value) -> Value {
    let begun = Instant::now();
    loop {
        let reply = session.request(request.clone());
        if reply["error"] != "storage" || begun.elapsed() > TIMEOUT {
            return reply;
        }
    }
}

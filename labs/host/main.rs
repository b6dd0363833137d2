//! Situations that only root can set up: small and read-only file systems under the lock directory,
//! and hosts that are cut off or lose power. They run only when they are named, as in labs/run.

mod standby;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use distrilock_testing::{Daemon, Running, V1, Ws, command, connect, ended, eventually};
use nix::unistd::Uid;
use serde_json::json;
use tempfile::TempDir;

/// A small tmpfs, unmounted at the end.
struct Mount(TempDir);

impl Mount {
    fn new(options: &str) -> Self {
        assert!(Uid::effective().is_root(), "the system tests mount file systems: run them as root");
        let place = TempDir::new().expect("a directory");
        let options = format!("mode=0755,{options}");
        run(Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(place.path()));
        Self(place)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn remount(&self, option: &str) {
        run(Command::new("mount").args(["-o", &format!("remount,{option}")]).arg(self.path()));
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        run(Command::new("umount").arg("--lazy").arg(self.path()));
    }
}

#[track_caller]
fn run(command: &mut Command) {
    let status = command.status().expect("the command runs");
    assert!(status.success(), "{command:?}: {status}");
}

#[track_caller]
fn storage_fails(client: &mut V1, path: &Path, lock: &str, reason: &str) {
    let reply = client.request(json!({"op": "acquire", "lock": lock}));
    assert_eq!(reply["error"], "storage", "{reply}");
    let message = reply["message"].as_str().expect("a message").to_lowercase();
    let file = path.join(format!("{lock}.lck")).to_string_lossy().to_lowercase();
    assert!(message.contains(reason) && message.contains(&file), "{message}");
}

/// A full file system refuses new names as `storage`. Held names stay held, and room helps at once.
#[test]
fn a_full_file_system() {
    let mount = Mount::new("size=64k,nr_inodes=8");
    let daemon = Daemon::setup().directory(mount.path()).flag("--linger", "0").start();
    let mut client = V1::connect(&daemon.tcp());
    client.acquire("before");
    let mut fillers = Vec::new();
    while let Ok(mut file) = File::create(mount.path().join(format!("filler{}", fillers.len()))) {
        let _ = file.write_all(&[0; 8192]);
        fillers.push(file);
    }
    storage_fails(&mut client, mount.path(), "during", "no space left on device");
    let reply = client.request(json!({"op": "verify", "lock": "before"}));
    assert_eq!(reply["ok"], true, "{reply}");
    client.release("before");
    client.acquire("during");
}

/// A slot's fence finds no room, however many released files the daemon deletes for it: the request
/// is refused, and the slot is free.
#[test]
fn a_full_file_system_has_no_room_for_the_fence_of_a_slot() {
    let mount = Mount::new("size=256k");
    let daemon = Daemon::setup().directory(mount.path()).flag("--linger", "1h").start();
    let mut client = V1::connect(&daemon.tcp());
    let slot = |lock| json!({"op": "acquire", "lock": lock, "slots": 1, "fence": true});
    assert_eq!(client.request(slot("before"))["ok"], true);
    // Their files are empty, so deleting them does not help.
    for name in ["a", "b", "c", "d"] {
        client.acquire(name);
        client.release(name);
    }
    let filler = mount.path().join("filler");
    fs::write(&filler, vec![0; 1 << 20]).expect_err("the file system is small");
    let reply = client.request(slot("during"));
    assert_eq!(reply["error"], "storage", "{reply}");
    fs::remove_file(filler).expect("it is there");
    let reply = V1::connect(&daemon.tcp()).request(slot("during"));
    assert_eq!(reply["ok"], true, "{reply}");
}

/// A file system that turns read-only refuses as `storage`, and serves again when it becomes
/// writable.
#[test]
fn a_file_system_that_turns_read_only() {
    let mount = Mount::new("size=1m");
    // mount(8) refuses while a file is open for writing, as the daemon's own files are.
    let own = mount.path().join(".distrilock");
    fs::create_dir(&own).expect("there is room");
    run(Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(&own));
    let daemon = Daemon::setup().directory(mount.path()).flag("--linger", "0").start();
    let mut client = V1::connect(&daemon.tcp());
    mount.remount("ro");
    storage_fails(&mut client, mount.path(), "during", "read-only file system");
    client.ping();
    mount.remount("rw");
    client.acquire("during");
}

/// A daemon does not start on a read-only file system, and says why.
#[test]
fn a_file_system_that_is_read_only() {
    let mount = Mount::new("size=1m,ro");
    let said = Daemon::setup().directory(mount.path()).start_refused().to_lowercase();
    assert!(said.contains(&*mount.path().to_string_lossy().to_lowercase()), "{said}");
    assert!(said.contains("read-only"), "{said}");
    assert!(said.contains("readwritepaths=") && said.contains("mount it read-write"), "{said}");
}

/// A frozen file system, which answers no write until it thaws at the end.
struct Frozen<'a>(&'a Path);

impl<'a> Frozen<'a> {
    fn new(place: &'a Path) -> Self {
        run(Command::new("fsfreeze").arg("--freeze").arg(place));
        Self(place)
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        run(Command::new("fsfreeze").arg("--unfreeze").arg(self.0));
    }
}

fn page(daemon: &Daemon, path: &str) -> String {
    let mut stream = connect(&daemon.ws());
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("the daemon reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

/// The disk under the lock directory does not answer: health checks and metrics say so in time, and
/// sessions do not wait for the scrapers.
#[test]
fn a_scrape_while_the_disk_hangs() {
    let folder = TempDir::new().expect("a directory");
    let image = folder.path().join("image");
    File::create(&image).and_then(|file| file.set_len(32 << 20)).expect("an image");
    run(Command::new("mkfs.ext4").arg("-q").arg(&image));
    let mount = Mount(TempDir::new().expect("a directory"));
    run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(mount.path()));
    let daemon = Daemon::setup().directory(mount.path()).start();
    let mut client = V1::connect(&daemon.tcp());
    client.acquire("a");
    assert!(page(&daemon, "/readyz").starts_with("HTTP/1.1 200"));
    let frozen = Frozen::new(mount.path());
    eventually("the daemon notices", || page(&daemon, "/readyz").starts_with("HTTP/1.1 503"));
    std::thread::scope(|scope| {
        let scrapes: Vec<_> = (0..20).map(|_| scope.spawn(|| page(&daemon, "/metrics"))).collect();
        client.ping();
        for scrape in scrapes {
            let metrics = scrape.join().expect("a scrape does not panic");
            assert!(metrics.contains("\ndistrilock_storage_ready 0.0\n"), "{metrics}");
        }
    });
    assert!(page(&daemon, "/readyz").contains("has not answered for"));
    client.ping();
    drop(frozen);
    eventually("it is ready again", || page(&daemon, "/readyz").starts_with("HTTP/1.1 200"));
    client.release("a");
}

/// A separate host: a network namespace, connected to this one by a pair of virtual cables.
struct Host {
    name: String,
    cable: String,
    address: String,
}

impl Host {
    fn new(number: u8) -> Self {
        assert!(Uid::effective().is_root(), "the system tests make network namespaces: run them as root");
        let process = std::process::id();
        let (name, cable) = (format!("distrilock-{process}-{number}"), format!("dl{}-{number}", process % 100_000));
        let address = format!("10.{}.{}.1", 200 + number, process % 250);
        let there = format!("10.{}.{}.2", 200 + number, process % 250);
        let ip = |line: &str| run(Command::new("ip").args(line.split(' ')));
        ip(&format!("netns add {name}"));
        let host = Self { name, cable, address };
        let Self { name, cable, address } = &host;
        ip(&format!("link add {cable} type veth peer name eth0 netns {name}"));
        ip(&format!("addr add {address}/24 dev {cable}"));
        ip(&format!("link set {cable} up"));
        ip(&format!("-n {name} addr add {there}/24 dev eth0"));
        ip(&format!("-n {name} link set eth0 up"));
        ip(&format!("-n {name} link set lo up"));
        host
    }

    /// Runs `work` on the host: a socket that it opens stays there for good.
    fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(Path::new("/run/netns").join(&self.name)).expect("the namespace has a file");
        std::thread::scope(|scope| {
            let there = scope.spawn(|| {
                nix::sched::setns(&namespace, nix::sched::CloneFlags::CLONE_NEWNET).expect("root may");
                work()
            });
            there.join().expect("the work does not panic")
        })
    }

    /// Pulls the cable: no FIN, no RST, no answer to anything.
    fn cut_off(&self) {
        run(Command::new("ip").args(["-n", &self.name, "link", "set", "eth0", "down"]));
    }

    /// Loses all packets for this time, as a VPN that stalls does. Both ends send them to a
    /// hardware address that nobody has, so TCP gets no error and backs off.
    fn lose_packets_for(&self, time: Duration) {
        let Self { name, cable, address } = self;
        let there = format!("{}2", address.strip_suffix('1').expect("it is the first of its network"));
        let ip = |line: &str| run(Command::new("ip").args(line.split(' ')));
        let nobody = "lladdr 02:00:00:00:00:01 nud permanent";
        ip(&format!("neigh replace {there} dev {cable} {nobody}"));
        ip(&format!("-n {name} neigh replace {address} dev eth0 {nobody}"));
        std::thread::sleep(time);
        ip(&format!("neigh del {there} dev {cable}"));
        ip(&format!("-n {name} neigh del {address} dev eth0"));
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // One of the two may have disappeared with the other.
        let _ = Command::new("ip").args(["link", "del", &self.cable]).stderr(std::process::Stdio::null()).status();
        let _ = Command::new("ip").args(["netns", "del", &self.name]).status();
    }
}

/// A daemon that listens at every address has IPv4 clients, too, on a host without IPv6 and on one
/// that keeps the two apart.
#[test]
fn every_address_includes_ipv4_on_any_host() {
    for (number, setting) in [(2, "conf/all/disable_ipv6"), (3, "bindv6only")] {
        Host::new(number).run(|| {
            fs::write(Path::new("/proc/sys/net/ipv6").join(setting), "1").expect("root may");
            let daemon = Daemon::setup().tcp(":0").flag("--open", "--no-board").start();
            let address = daemon.tcp();
            let port = address.rsplit(':').next().expect("a port");
            V1::connect(&format!("127.0.0.1:{port}")).ping();
        });
    }
}

/// A library of release 0.3 takes `$DISTRILOCK_TOKEN` for a token, and refuses to send one over a
/// network in the clear. So the fence is put there only if the connection stays on the host.
#[test]
fn a_fence_is_no_token_in_the_clear() {
    let host = Host::new(9);
    run(Command::new("ip").args(["-n", &host.name, "addr", "add", "192.0.2.7/32", "dev", "lo"]));
    host.run(|| {
        for (address, expected) in [("192.0.2.7:0", "\n"), ("127.0.0.1:0", "set\n")] {
            let daemon = Daemon::setup().tcp(address).flag("--open", "--no-board").start();
            let line = ["run", "--fence", "x", "sh", "-c", "echo ${DISTRILOCK_TOKEN+set}"];
            let run = ended(command(&daemon.tcp(), &line));
            assert_eq!((run.code(), &*run.out), (0, expected), "{address}: {}", run.err);
        }
    });
}

/// A daemon listens at an address that means something only on one interface.
#[test]
fn an_address_of_one_interface() {
    let host = Host::new(4);
    run(Command::new("ip").args(["-n", &host.name, "addr", "add", "fe80::7/64", "dev", "eth0", "nodad"]));
    host.run(|| {
        let daemon = Daemon::setup().tcp("[fe80::7%eth0]:0").flag("--open", "--no-board").start();
        V1::connect(&daemon.tcp()).ping();
    });
}

/// A daemon is started by hand, as README.md says it: the command finds it and its lock directory,
/// and may end sessions. In another network, it finds the daemon of that one. A new daemon replaces
/// the socket that a killed one left.
#[test]
fn a_daemon_by_hand() {
    let (runtime, hosts) = (TempDir::new().expect("a folder"), [Host::new(5), Host::new(6)]);
    let start = || Daemon::setup().by_hand(runtime.path()).start();
    let asks = |arguments: &[&str]| {
        let mut asking = command("", arguments);
        asking.env("XDG_RUNTIME_DIR", runtime.path());
        asking
    };
    hosts[0].run(|| {
        let mut daemon = start();
        eventually("it says where it listens", || daemon.addresses("tcp").len() == 2);
        let addresses = daemon.addresses("tcp");
        let [tcp, own] = &addresses[..] else { unreachable!("there are two") };
        let socket = PathBuf::from(own.strip_prefix("unix:").expect("a Unix socket"));
        assert!(tcp == "127.0.0.1:40800" && socket.starts_with(runtime.path().join("distrilock")), "{tcp} {own}");
        let mode = |path: &Path| fs::metadata(path).expect("it is there").permissions().mode() & 0o777;
        assert_eq!((mode(&socket), mode(socket.parent().expect("a folder"))), (0o600, 0o700));
        let directory = daemon.directory().to_str().expect("a path").to_owned();

        let status = ended(asks(&["status"]));
        assert!(status.out.contains(&format!("{directory} (local)")), "{}{}", status.out, status.err);
        let mut python = Command::new("python3");
        python.args(["-c", "import distrilock; print(distrilock.Client().server)"]).env_remove("DISTRILOCK_SERVER");
        python.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python"));
        python.env("XDG_CONFIG_HOME", "/nonexistent").env("XDG_RUNTIME_DIR", runtime.path());
        let python = ended(python);
        assert_eq!(python.out, format!("unix:{}\n", socket.display()), "{}", python.err);
        let doctor = ended(asks(&["doctor", "--json"]));
        assert!(doctor.code() < 2 && doctor.out.contains(&directory), "{}{}", doctor.out, doctor.err);
        let history = ended(asks(&["history"]));
        assert!(history.err.contains("does not log to the journal"), "{history:?}");
        let mut holder = Running::start(asks(&["run", "x", "-c", "echo held; sleep 1000"]));
        holder.says("held");
        let kicked = ended(asks(&["kick", "x", "--reason", "a test"]));
        assert!(kicked.code() == 0 && holder.end().code() == 74, "{}", kicked.err);

        let refused = Daemon::setup().by_hand(runtime.path()).start_refused();
        assert!(refused.contains("is another daemon running"), "{refused}");
        // Where the network is another one, as in a container that shares the runtime directory,
        // there is another daemon.
        let second = hosts[1].run(start);
        let other = second.directory().to_str().expect("a path").to_owned();
        assert!(hosts[1].run(|| ended(asks(&["status"]))).out.contains(&other), "{}", second.said());
        drop(second);
        assert!(ended(asks(&["status"])).out.contains(&directory), "it is still the first one's");

        daemon.kill();
        assert!(socket.exists(), "nobody could remove it");
        let mut next = start();
        let directory = next.directory().to_str().expect("a path").to_owned();
        assert!(ended(asks(&["status"])).out.contains(&directory), "{}", next.said());
        next.terminate();
        assert!(!socket.exists());
    });
}

/// A host that is cut off silently loses its sessions after `--dead-after`, on both fronts, whether
/// its client was silent or was being written to; its locks are free then, and no earlier.
#[test]
fn dead_peers_lose_their_sessions_after_the_stated_time() {
    const DEAD_AFTER: Duration = Duration::from_secs(4);
    let host = Host::new(1);
    let any = format!("{}:0", host.address);
    let network = Daemon::setup().tcp("127.0.0.1:0").tcp(&any).ws(&any).flag("--open", "--no-board");
    let daemon = network.flag("--dead-after", "4").start();
    let (tcp, ws) = (daemon.addresses("tcp")[1].clone(), daemon.ws());

    let mut near = V1::connect(&daemon.tcp());
    near.acquire("written");
    let far = host.run(|| {
        let mut silent = V1::connect(&tcp);
        silent.acquire("silent");
        let mut silent_ws = Ws::connect(&ws);
        silent_ws.acquire("silent-ws");
        let mut waiting = V1::connect(&tcp);
        waiting.send(&json!({"op": "acquire", "lock": "written", "wait_ms": null}));
        waiting.ping();
        (silent, silent_ws, waiting)
    });
    let peek = |near: &mut V1, lock: &str| near.request(json!({"op": "peek", "lock": lock}))["locked"] == true;
    assert!(peek(&mut near, "silent") && peek(&mut near, "silent-ws"));

    let cut = Instant::now();
    host.cut_off();
    // The grant is written to a host that does not acknowledge it.
    near.release("written");
    let mut held: Vec<&str> = vec!["silent", "silent-ws", "written"];
    eventually("every lock of the dead host is free", || {
        held.retain(|lock| {
            let locked = peek(&mut near, lock);
            let elapsed = cut.elapsed();
            assert!(locked || elapsed > DEAD_AFTER / 2, "{lock} was freed after {elapsed:?} already");
            if !locked {
                println!("{lock} was free {elapsed:?} after the cut");
            }
            locked
        });
        held.is_empty()
    });
    assert!(cut.elapsed() < 5 * DEAD_AFTER, "freed only after {:?}", cut.elapsed());
    drop(far);
}

/// A job on another host, and a waiter beside the daemon. Both write to one file while they work.
struct Contest {
    job: Running,
    waiter: Running,
    daemon: Daemon,
    folder: TempDir,
}

impl Contest {
    fn start(host: &Host, dead_after: &str, options: &[&str]) -> Self {
        let network = Daemon::setup().tcp("127.0.0.1:0").tcp(&format!("{}:0", host.address));
        let daemon = network.flag("--open", "--no-board").flag("--dead-after", dead_after).start();
        let folder = TempDir::new().expect("a folder");
        let start = |server: &str, options: &[&str], script: &str| {
            let mut run = command(server, &[&["run"], options, &["backup", "-c", script]].concat());
            run.current_dir(folder.path());
            Running::start(run)
        };
        // Only SIGKILL ends it before its time.
        let work = "trap '' TERM; echo began; until [ -e enough ]; do echo job >>witness; sleep 0.5; done";
        let far = daemon.addresses("tcp")[1].clone();
        let job = host.run(|| start(&far, options, work));
        job.says("began");
        let waiter = start(&daemon.tcp(), &[], "echo waiter >>witness; sleep 2; echo waiter >>witness");
        let contest = Self { job, waiter, daemon, folder };
        eventually("the waiter waits", || contest.peek()["waiters"] == 1);
        contest
    }

    fn peek(&self) -> serde_json::Value {
        V1::connect(&self.daemon.tcp()).request(json!({"op": "peek", "lock": "backup"}))
    }

    /// Who has worked, in order.
    fn turns(&self) -> Vec<String> {
        let witness = fs::read_to_string(self.folder.path().join("witness")).expect("the job has written");
        let mut turns: Vec<String> = witness.lines().map(str::to_owned).collect();
        turns.dedup();
        turns
    }
}

/// The network is silent for a minute. A job with `--silence-max 2m` goes on, and its waiter waits.
/// A job without it is ended, before its waiter starts. `labs/run` names this test, to run it
/// beside the others.
#[test]
fn a_cut_of_a_minute_ends_only_the_job_without_silence_max() {
    let host = Host::new(7);
    let mut patient = Contest::start(&host, "5m", &["--silence-max", "2m"]);
    let mut plain = Contest::start(&host, "45", &[]);
    host.lose_packets_for(Duration::from_secs(60));

    let lost = plain.job.end();
    assert!(lost.code() == 74 && lost.err.contains("--silence-max"), "{lost:?}");
    assert_eq!(plain.waiter.end().code(), 0);
    assert_eq!(plain.turns(), ["job", "waiter"]);

    assert_eq!(patient.peek()["waiters"], 1);
    patient.job.tree.waits_for("sleep 0.5");
    File::create(patient.folder.path().join("enough")).expect("it is ours");
    // The daemon confirms the lock with TCP's next retransmission, some 50 s from now.
    let returned = Instant::now();
    while patient.turns() == ["job"] {
        assert!(returned.elapsed() < Duration::from_secs(150), "the lock never passes on: {}", patient.job.err());
        std::thread::sleep(Duration::from_millis(500));
    }
    println!("the lock passed on {:?} after the network had returned", returned.elapsed());
    let done = patient.job.end();
    assert_eq!((done.code(), done.err.as_str()), (0, ""));
    assert_eq!(patient.waiter.end().code(), 0);
    assert_eq!(patient.turns(), ["job", "waiter"]);
}

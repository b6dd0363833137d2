//! A host loses power, and a standby with another boot ID takes over its volume.
//!
//! The volume is ext4 on a loop device. The power cut shuts it down without a flush, so the standby
//! gets only what the daemon has synced.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use distrilock_testing::{Daemon, Ended, Running, Setup, command, ended, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::{Host, Mount, run};

/// `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH` (include/uapi/linux/ext4.h).
const SHUT_DOWN: &str =
    "import fcntl, os, struct, sys; fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";

/// A volume, as one boot of one host has mounted it.
struct Volume {
    mount: Mount,
    /// It has the image, the host's boot ID and the daemon's socket.
    folder: TempDir,
}

impl Volume {
    fn new() -> Self {
        let folder = TempDir::new().expect("a folder");
        let image = folder.path().join("image");
        File::create(&image).and_then(|file| file.set_len(32 << 20)).expect("an image");
        run(Command::new("mkfs.ext4").arg("-q").arg(&image));
        Self::mount(folder)
    }

    fn mount(folder: TempDir) -> Self {
        let boot_id = fs::read("/proc/sys/kernel/random/uuid").expect("the kernel draws one");
        fs::write(folder.path().join("boot_id"), boot_id).expect("it is ours");
        let mount = Mount(TempDir::new().expect("a directory"));
        // The journal's own commits would save some of what the daemon has failed to sync.
        run(Command::new("mount").args(["-o", "loop,commit=600"]).arg(folder.path().join("image")).arg(mount.path()));
        Self { mount, folder }
    }

    fn image(&self) -> PathBuf {
        self.folder.path().join("image")
    }

    fn socket(&self) -> String {
        format!("unix:{}/socket", self.folder.path().display())
    }

    fn daemon(&self) -> Setup {
        let bind = format!("mount --bind {}/boot_id /proc/sys/kernel/random/boot_id", self.folder.path().display());
        let boot = format!(r#"exec unshare --mount sh -c '{bind} && exec "$0" "$@"' "$0" "$@""#);
        Daemon::setup().directory(self.mount.path()).tcp(&self.socket()).script(&boot)
    }

    #[track_caller]
    fn ask(&self, line: &str) -> Ended {
        let mut asking = command(&self.socket(), &line.split(' ').collect::<Vec<_>>());
        asking.current_dir(self.folder.path());
        ended(asking)
    }

    #[track_caller]
    fn output_of(&self, line: &str) -> String {
        let done = self.ask(line);
        assert_eq!(done.code(), 0, "{line}: {done:?}");
        done.out
    }

    /// Cuts the power of the daemon's host, and returns the volume as the next host has it.
    fn cut_power(self, mut daemon: Daemon) -> Self {
        daemon.signal(Signal::SIGSTOP);
        run(Command::new("python3").args(["-c", SHUT_DOWN]).arg(self.mount.path()));
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", daemon.pid())).expect("it lives");
        for keeper in children.split_whitespace() {
            kill(Pid::from_raw(keeper.parse().expect("a process ID")), Signal::SIGKILL).expect("it lives");
        }
        daemon.kill();
        self.copy()
    }

    /// Stops the daemon, and returns the volume as the next host has it.
    fn move_as_planned(self, mut daemon: Daemon) -> Self {
        assert!(daemon.terminate().success());
        // An unmount writes nothing while another test's daemon has the mount in its namespace.
        self.write_back();
        self.copy()
    }

    fn write_back(&self) {
        run(Command::new("sync").arg("--file-system").arg(self.mount.path()));
    }

    fn copy(self) -> Self {
        let folder = TempDir::new().expect("a folder");
        fs::copy(self.image(), folder.path().join("image")).expect("there is room");
        Self::mount(folder)
    }
}

/// A job on a host of its own, which has a file locked for as long as it works.
struct Job {
    run: Running,
    host: Host,
    witness: TempDir,
}

impl Job {
    /// Starts the first daemon of the volume, and the job as its first client.
    fn start(volume: &Volume, host: Host) -> (Daemon, Self) {
        let network = volume.daemon().tcp(&format!("{}:0", host.address)).flag("--open", "--no-board");
        let daemon = network.flag("--dead-after", "15").start();
        // The roster then looks whole after a power cut, but lacks the job's name.
        volume.write_back();
        let witness = TempDir::new().expect("a folder");
        // Only SIGKILL ends it.
        let work = "trap '' TERM; exec 9>witness; flock 9; echo began; while :; do sleep 0.2; done";
        let mut job = command(&daemon.addresses("tcp")[1], &["run", "--kill-after", "2", "backup", "-c", work]);
        job.current_dir(witness.path());
        let run = host.run(|| Running::start(job));
        run.says("began");
        (daemon, Self { run, host, witness })
    }

    /// Runs the next job, which exits with 99 if this one still works.
    #[track_caller]
    fn is_followed_at(&mut self, volume: &Volume, options: &str) {
        let witness = self.witness.path().join("witness");
        volume.output_of(&format!("run {options} backup -- flock -n -E 99 {} true", witness.display()));
        assert_eq!(self.run.end().code(), 74);
    }
}

/// The job hears nothing of the power cut, and works on. The standby has a shorter `--dead-after`.
#[test]
fn a_standby_waits_until_the_job_has_stopped() {
    let first = Volume::new();
    let (daemon, mut job) = Job::start(&first, Host::new(10));
    job.host.cut_off();
    let standby = first.cut_power(daemon);
    let _daemon = standby.daemon().flag("--dead-after", "8").start();
    job.is_followed_at(&standby, "-w 100 --kill-after 1");
}

/// During its wait, the standby's daemon crashes, and then the standby loses power as well.
#[test]
fn further_failures_do_not_end_the_wait() {
    let first = Volume::new();
    let (daemon, mut job) = Job::start(&first, Host::new(11));
    job.host.cut_off();
    let second = first.cut_power(daemon);
    second.daemon().start().kill();
    let daemon = second.daemon().start();
    let third = second.cut_power(daemon);
    let _daemon = third.daemon().start();
    job.is_followed_at(&third, "-w 100");
}

/// A daemon that is stopped waits for its job, so the next host need not.
#[test]
fn a_planned_move_needs_no_wait() {
    let first = Volume::new();
    let (daemon, mut job) = Job::start(&first, Host::new(12));
    let second = first.move_as_planned(daemon);
    let daemon = second.daemon().start();
    job.is_followed_at(&second, "-n");
    assert!(!daemon.said().contains("not granted"), "{}", daemon.said());
}

/// Runs the commands, and cuts the power right after the last one, so that no later sync can save
/// its writes. No job is left, so the standby is told not to wait.
fn standby_after(lines: &[&str]) -> (Daemon, Volume) {
    let first = Volume::new();
    let daemon = first.daemon().start();
    for line in lines {
        first.output_of(line);
    }
    let standby = first.cut_power(daemon);
    (standby.daemon().flag("--lock-delay", "0").start(), standby)
}

/// A job that has run just before the power cut does not run again.
#[test]
fn no_finished_job_repeats() {
    for option in ["--once-per 6h", "--once-per-success 6h", "--once-for v42", "--once-for-success v42"] {
        let job = format!("run {option} job echo ran");
        // The files of the record are new, or are overwritten.
        for lines in [&[&*job][..], &["run --once-for v41 job true", "last-run --forget job", &job]] {
            let (_daemon, standby) = standby_after(lines);
            assert_eq!(standby.output_of(&job), "", "{lines:?}");
            let shown = standby.output_of("last-run job");
            assert!(shown.contains("succeeded"), "{lines:?}: {shown}");
        }
    }
}

/// The power fails while a migration runs. It counts from its start.
#[test]
fn no_interrupted_job_repeats() {
    let first = Volume::new();
    let daemon = first.daemon().start();
    let job =
        Running::start(command(&first.socket(), &["run", "--once-for", "v42", "job", "-c", "echo began; sleep 99"]));
    job.says("began");
    let standby = first.cut_power(daemon);
    let _daemon = standby.daemon().flag("--lock-delay", "0").start();
    assert_eq!(standby.output_of("run --once-for v42 job echo ran"), "");
}

/// The last fence before the cut is in a lock file that was deleted and created again.
#[test]
fn fences_rise_across_power_cuts() {
    let mut volume = Volume::new();
    let mut highest = 0;
    for _ in 0..3 {
        let daemon = volume.daemon().flag("--lock-delay", "0").flag("--linger", "0").start();
        for _ in 0..3 {
            eventually("the lock file is deleted", || !daemon.file("job").exists());
            let printed = volume.output_of("run --fence job printenv DISTRILOCK_FENCE");
            let fence: u64 = printed.trim().parse().expect("a number");
            assert!(fence > highest, "{fence} follows {highest}");
            highest = fence;
        }
        volume = volume.cut_power(daemon);
    }
}

/// A pool, a pause, its end and a sequence number are each the last thing before the cut.
#[test]
fn confirmed_changes_stay() {
    let (_daemon, standby) = standby_after(&["pool set rigs a b"]);
    assert!(standby.output_of("pool export").contains("rigs"));

    let pause = "pause --reason test job";
    let (_daemon, standby) = standby_after(&[pause]);
    let refused = standby.ask("run -n job echo ran");
    assert!(refused.out.is_empty() && refused.err.contains("paused"), "{refused:?}");

    let (_daemon, standby) = standby_after(&[pause, "resume job"]);
    assert_eq!(standby.output_of("run -n job echo ran"), "ran\n");

    let (_daemon, standby) = standby_after(&["run --sequence 42 job true"]);
    assert_eq!(standby.ask("run --sequence 41 job echo ran").out, "");
    assert_eq!(standby.output_of("run --sequence 43 job echo ran"), "ran\n");
}

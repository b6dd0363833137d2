//! [`Manager`] stands in for the service manager: it keeps the descriptors that the daemon stores,
//! and passes them to the next process.

use std::fs;
use std::io::IoSliceMut;
use std::mem::MaybeUninit;
use std::net::TcpListener;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use command_fds::{CommandFdExt, FdMapping};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use tempfile::TempDir;

use crate::{BINARY, TIMEOUT, eventually, stretch_time_limits};

/// Connections that may wait to be accepted.
const BACKLOG: i32 = 4096;

/// The service manager's side.
pub struct Manager {
    folder: TempDir,
    socket: UnixDatagram,
    stored: Vec<OwnedFd>,
    /// How many descriptors it keeps, like `FileDescriptorStoreMax=`.
    stored_max: usize,
    /// The sockets that the daemon is passed, with their names.
    listeners: Vec<(&'static str, TcpListener)>,
    /// What else is on its command line.
    arguments: Vec<String>,
    /// The daemon, if it is not the one that is tested.
    program: Option<PathBuf>,
    child: Option<Child>,
}

impl Manager {
    pub fn start() -> Self {
        Self::start_with(&["tcp"], Vec::new())
    }

    /// With a socket for each of these names.
    pub fn start_with(names: &[&'static str], arguments: Vec<String>) -> Self {
        let mut manager = Self::idle(names, arguments);
        manager.run("");
        manager
    }

    /// The same, before the first process of the daemon.
    pub fn idle(names: &[&'static str], arguments: Vec<String>) -> Self {
        let folder = TempDir::new().expect("a place");
        fs::create_dir(folder.path().join("locks")).expect("a fresh folder");
        let socket = UnixDatagram::bind(folder.path().join("notify")).expect("a fresh socket");
        socket.set_read_timeout(Some(TIMEOUT)).expect("it is a socket");
        let listen = |name: &&'static str| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("there are ports");
            rustix::net::listen(&listener, BACKLOG).expect("it listens");
            (*name, listener)
        };
        let listeners = names.iter().map(listen).collect();
        let stored = Vec::new();
        Self { folder, socket, stored, stored_max: usize::MAX, listeners, arguments, program: None, child: None }
    }

    /// Keeps no more than so many descriptors from now on, and closes the others.
    pub fn limit_store(&mut self, count: usize) {
        self.stored_max = count;
        self.close_surplus();
    }

    /// Closes what does not fit into the store. The daemon finds that out by the end of the last
    /// copy, and a child that another test is starting has a copy until its execve(2).
    fn close_surplus(&mut self) {
        while self.stored.len() > self.stored_max {
            let Some(surplus) = self.stored.pop() else { return };
            let link = fs::read_link(format!("/proc/self/fd/{}", surplus.as_raw_fd())).expect("it is open");
            drop(surplus);
            eventually("no other test's child has a copy", || !is_open_in_a_stranger(&link));
        }
    }

    /// The address of the first socket.
    pub fn address(&self) -> String {
        self.address_of(self.listeners[0].0)
    }

    pub fn address_of(&self, name: &str) -> String {
        let (_, listener) = self.listeners.iter().find(|(its, _)| *its == name).expect("it was asked for");
        listener.local_addr().expect("it is bound").to_string()
    }

    /// The next processes are of this program.
    pub fn upgrade(&mut self, program: &Path) {
        self.program = Some(program.to_owned());
    }

    /// The descriptors that the daemon has stored.
    pub fn stored(&self) -> &[OwnedFd] {
        &self.stored
    }

    /// The lock directory.
    pub fn locks(&self) -> PathBuf {
        self.folder.path().join("locks")
    }

    /// Runs a process of the daemon, after a line of shell, until it is ready.
    pub fn run(&mut self, script: &str) {
        self.child = Some(self.spawn(script));
        while !self.hear().lines().any(|line| line == "READY=1") {}
    }

    /// Starts a process of the daemon, after a line of shell, without waiting for it.
    pub fn spawn(&self, script: &str) -> Child {
        let copy = |end: &OwnedFd| end.try_clone().expect("there are descriptors");
        let listeners = self.listeners.iter().map(|(_, listener)| listener.try_clone().expect("there are descriptors"));
        let mut descriptors: Vec<OwnedFd> = listeners.map(OwnedFd::from).collect();
        descriptors.extend(self.stored.iter().map(copy));
        let names = self.listeners.iter().map(|(name, _)| *name).chain(self.stored.iter().map(|_| "store"));
        let names = names.collect::<Vec<_>>().join(":");
        let mappings = (3..).zip(descriptors).map(|(child_fd, parent_fd)| FdMapping { parent_fd, child_fd });
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("export LISTEN_PID=$$\n{script}\nexec \"$0\" \"$@\""));
        // In a virtual machine, the program is elsewhere.
        let programs = ["/lab/distrilockd", BINARY];
        let tested = || programs.into_iter().find(|path| Path::new(path).exists()).expect("it was built").into();
        command.arg(self.program.clone().unwrap_or_else(tested));
        command.arg("-d").arg(self.locks()).args(["--log", "warn"]).args(&self.arguments);
        if !self.arguments.iter().any(|flag| flag == "--stop-time") {
            // The tests' own sessions hold locks to the end, and have no work to stop.
            command.args(["--stop-time", "0.02"]);
        }
        command.env("LISTEN_FDNAMES", &names).env("LISTEN_FDS", names.split(':').count().to_string());
        command.env("NOTIFY_SOCKET", self.folder.path().join("notify")).env_remove("JOURNAL_STREAM");
        stretch_time_limits(&mut command);
        command.fd_mappings(mappings.collect()).expect("each descriptor has its number");
        command.spawn().expect("the daemon runs")
    }

    /// Receives one message. Descriptors to be stored are kept; all others are closed, which
    /// answers a barrier.
    fn hear(&mut self) -> String {
        let mut room = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
        let mut control = RecvAncillaryBuffer::new(&mut room);
        let mut text = [0; 4096];
        let got = recvmsg(&self.socket, &mut [IoSliceMut::new(&mut text)], &mut control, RecvFlags::CMSG_CLOEXEC);
        let bytes = got.expect("the daemon speaks in time").bytes;
        let text = String::from_utf8_lossy(&text[..bytes]).into_owned();
        let stores = text.lines().any(|line| line == "FDSTORE=1");
        if text.lines().any(|line| line == "FDSTOREREMOVE=1") {
            self.stored.clear();
        }
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(descriptors) = message {
                self.stored.extend(descriptors.filter(|_| stores));
            }
        }
        self.close_surplus();
        text
    }

    /// Makes the process hand everything to the next one.
    pub fn leave(&mut self) {
        let mut child = self.signal(Signal::SIGUSR2);
        // Its messages are read to the end, because it waits for the answer to the last one.
        while !self.hear().lines().any(|line| line == "BARRIER=1") {}
        assert!(child.wait().expect("it is our child").success(), "the daemon hands over");
    }

    /// The id of the process.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("there is a process").id()
    }

    /// Kills the process.
    pub fn kill(&mut self) {
        self.signal(Signal::SIGKILL).wait().expect("it is our child");
    }

    /// Stops the process.
    pub fn stop(mut self) {
        let mut child = self.signal(Signal::SIGTERM);
        assert!(child.wait().expect("it is our child").success(), "the daemon stops");
    }

    /// Sends the process a signal, and leaves it to the caller.
    pub fn signal(&mut self, signal: Signal) -> Child {
        let child = self.child.take().expect("there is a process");
        kill(Pid::from_raw(child.id().cast_signed()), signal).expect("it is our child");
        child
    }
}

/// Whether a child of this process that is no daemon has a descriptor with this target.
fn is_open_in_a_stranger(link: &Path) -> bool {
    let entries = |folder: String| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let lists = entries("/proc/self/task".to_owned()).flat_map(|task| fs::read_to_string(task.join("children")));
    lists.collect::<String>().split_whitespace().any(|child| {
        let is_daemon = fs::read_to_string(format!("/proc/{child}/comm")).is_ok_and(|name| name == "distrilockd\n");
        !is_daemon && entries(format!("/proc/{child}/fd")).any(|it| fs::read_link(it).is_ok_and(|found| found == link))
    })
}

impl Drop for Manager {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

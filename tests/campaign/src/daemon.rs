//! A daemon of the campaign, through all of its processes.

use std::ffi::OsString;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{self, Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use distrilock_client::blocking::Client;

use crate::clock::{SECOND, now, sleep, within};
use crate::manager::Manager;
use crate::scratch::Scratch;
use crate::witness::{Witness, locked};

/// How long a daemon may take to start or to end, on the slowest machine.
const TIMEOUT: u64 = 90 * SECOND;

/// A loopback address that no other campaign has, so that none can take a port that is free while
/// its daemon restarts. Process ids have 22 bits.
pub(crate) fn own_address() -> Ipv4Addr {
    Ipv4Addr::from_bits(0x7f40_0000 | process::id())
}

pub(crate) struct Daemon {
    pub(crate) number: usize,
    /// On a host of the NFS lab, only the Unix socket can be reached.
    pub(crate) tcp: Option<SocketAddr>,
    pub(crate) socket: PathBuf,
    /// Without one, the daemon runs as if it was started by hand.
    pub(crate) manager: Option<Manager>,
    words: Vec<OsString>,
    log: File,
    /// A fault keeps this locked while it acts on the daemon.
    process: Mutex<Option<Child>>,
    is_up: AtomicBool,
}

impl Daemon {
    /// `words` is the command without addresses.
    pub(crate) fn new(
        number: usize,
        mut words: Vec<OsString>,
        scratch: &Scratch,
        has_tcp: bool,
        is_managed: bool,
    ) -> Result<Self> {
        let socket = scratch.path(&format!("daemon-{number}.socket"));
        let listener = has_tcp.then(|| TcpListener::bind((own_address(), 0))).transpose()?;
        let tcp = listener.as_ref().map(TcpListener::local_addr).transpose()?;
        let mut manager = None;
        if is_managed {
            let listeners = listener.map(OwnedFd::from).into_iter().chain([UnixListener::bind(&socket)?.into()]);
            manager = Some(Manager::new(scratch.path(&format!("daemon-{number}.notify")), listeners.collect())?);
        } else {
            let addresses = tcp.iter().map(ToString::to_string).chain([unix(&socket)]);
            words.extend(addresses.flat_map(|address| ["--tcp".into(), address.into()]));
        }
        let log = scratch.log(&format!("daemon-{number}"))?;
        Ok(Self { number, tcp, socket, manager, words, log, process: Mutex::default(), is_up: false.into() })
    }

    pub(crate) fn unix_server(&self) -> String {
        unix(&self.socket)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.is_up.load(Ordering::Relaxed)
    }

    /// Waits until no other fault acts on the daemon.
    pub(crate) fn claim<'a>(&'a self, witness: &'a Witness) -> Result<Claim<'a>> {
        let mut claim = Claim { daemon: self, process: locked(&self.process), witness };
        if let Some(status) = claim.status()? {
            bail!("daemon {} has ended by itself: {status}", self.number);
        }
        Ok(claim)
    }

    pub(crate) fn connect(&self, within: Duration) -> Result<Client> {
        // The default stop time does not fit a short --dead-after.
        let builder = Client::builder().stop_within(Duration::from_secs(1));
        Ok(builder.connect_within(within).connect_blocking(&[self.unix_server().parse()?])?)
    }

    fn spawn(&self, more: &[&str]) -> Result<Child> {
        let mut command = Command::new("sh");
        let script = if self.manager.is_some() { r#"LISTEN_PID=$$ exec "$@""# } else { r#"exec "$@""# };
        command.args(["-c", script, "sh"]).args(&self.words).args(more).process_group(0);
        command.env_remove("NOTIFY_SOCKET").env_remove("JOURNAL_STREAM");
        command.stdin(Stdio::null()).stdout(self.log.try_clone()?).stderr(self.log.try_clone()?);
        if let Some(manager) = &self.manager {
            manager.pass_on(&mut command)?;
        }
        Ok(command.spawn()?)
    }
}

fn unix(socket: &Path) -> String {
    format!("unix:{}", socket.display())
}

/// The right to act on a daemon.
pub(crate) struct Claim<'a> {
    daemon: &'a Daemon,
    process: MutexGuard<'a, Option<Child>>,
    witness: &'a Witness,
}

impl Claim<'_> {
    pub(crate) fn pid(&self) -> Result<u32> {
        Ok(self.process.as_ref().with_context(|| format!("daemon {} does not run", self.daemon.number))?.id())
    }

    fn status(&mut self) -> Result<Option<ExitStatus>> {
        let status = self.process.as_mut().map(Child::try_wait).transpose()?.flatten();
        if status.is_some() {
            *self.process = None;
        }
        Ok(status)
    }

    /// Waits for the end of a process that has had a signal.
    pub(crate) fn wait(&mut self) -> Result<ExitStatus> {
        self.daemon.is_up.store(false, Ordering::Relaxed);
        let mut status = Ok(None);
        within(TIMEOUT, || {
            status = self.status();
            !matches!(status, Ok(None))
        });
        status?.with_context(|| format!("daemon {} does not end", self.daemon.number))
    }

    /// Runs a process with a mistyped option.
    pub(crate) fn fail_to_start(&mut self) -> Result<()> {
        *self.process = Some(self.daemon.spawn(&["--mistyped"])?);
        ensure!(!self.wait()?.success(), "daemon {} has accepted a mistyped option", self.daemon.number);
        Ok(())
    }

    /// Starts a process and waits until it serves. It may refuse to start for a while, as it does
    /// on a full disk.
    pub(crate) fn start(&mut self) -> Result<()> {
        let (daemon, deadline) = (self.daemon, now() + TIMEOUT);
        loop {
            if self.process.is_none() {
                *self.process = Some(daemon.spawn(&[])?);
            }
            let Err(error) = daemon.connect(Duration::from_secs(2)) else {
                daemon.is_up.store(true, Ordering::Relaxed);
                self.witness.note(&format!("daemon {} serves, as process {}", daemon.number, self.pid()?));
                return Ok(());
            };
            ensure!(now() < deadline, "daemon {} does not serve: {error:#}", daemon.number);
            sleep(SECOND / 10);
            if let Some(status) = self.status()? {
                self.witness.note(&format!("daemon {} {DOES_NOT_START}: {status}", daemon.number));
                sleep(SECOND / 2);
            }
        }
    }
}

pub(crate) const DOES_NOT_START: &str = "does not start";

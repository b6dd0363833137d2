//! `distrilock_keeper`: the process. What it does after its daemon's death is the daemon's code.

use std::cell::RefCell;
use std::collections::BTreeMap;

use kernel::process::Pid;
use kernel::thread::pid;
use sim_std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};

thread_local! {
    /// By process and descriptor.
    static TAGS: RefCell<BTreeMap<u32, BTreeMap<RawFd, u32>>> = RefCell::default();
}

pub fn tag(descriptor: RawFd, tag: u32) {
    TAGS.with_borrow_mut(|tags| tags.entry(pid().0).or_default().insert(descriptor, tag));
}

pub fn tags() -> impl Iterator<Item = (RawFd, u32)> {
    tags_of(pid()).into_iter().filter(|(_, tag)| *tag != 0)
}

fn tags_of(daemon: Pid) -> BTreeMap<RawFd, u32> {
    TAGS.with_borrow(|tags| tags.get(&daemon.0).cloned().unwrap_or_default())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeekMode {
    Advancing,
    FromFront,
}

pub fn set_peek_mode(socket: BorrowedFd<'_>, mode: PeekMode) -> nix::Result<()> {
    kernel::socket::set_peeks_advance(socket.as_raw_fd(), mode == PeekMode::Advancing)
}

#[derive(Debug)]
pub struct Keeper(Pid);

pub struct Inherited {
    pub tagged: Vec<(OwnedFd, u32)>,
    pub untagged: Vec<(OwnedFd, u32)>,
}

impl Keeper {
    pub fn start(_descriptors_max: u64, _rename: fn(), keep: fn(Inherited)) -> nix::Result<Self> {
        let daemon = pid();
        Ok(Self(kernel::process::clone_files(move || {
            daemon.wait();
            let (tags, open) = (tags_of(daemon), pid().descriptors().numbers());
            let open = open.into_iter().skip(3).map(|fd| (OwnedFd(fd), tags.get(&fd).copied().unwrap_or(0)));
            let (tagged, untagged) = open.partition(|(_, tag)| *tag != 0);
            keep(Inherited { tagged, untagged });
            0
        })))
    }

    pub fn if_alive(self) -> Option<Self> {
        self.0.exit().is_none().then_some(self)
    }

    pub fn dismiss(self) {
        self.0.kill();
    }
}

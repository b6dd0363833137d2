//! The daemon's side of the simulated service manager. The descriptor store's format is real.

#[path = "../../../src/systemd/ids.rs"]
pub(crate) mod ids;
#[path = "../../../src/systemd/store.rs"]
pub(crate) mod store;

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

/// The simulation has one subscriber for all daemons.
pub(crate) mod journal {
    pub(crate) const HISTORY_TARGET: &str = "distrilock_history";

    #[derive(Debug, thiserror::Error)]
    pub enum LogError {}

    pub(crate) struct Log;

    impl Log {
        pub(crate) fn place(&self) -> Option<&str> {
            None
        }
    }

    pub(crate) fn start(_: tracing::Level) -> Result<Log, LogError> {
        Ok(Log)
    }
}

pub(crate) mod sockets {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    pub enum SocketError {}

    #[derive(Debug)]
    pub enum Listener {
        Tcp(std::net::TcpListener),
        Unix(std::os::unix::net::UnixListener),
    }

    #[derive(Default)]
    pub(crate) struct Passed {
        pub(crate) tcp: Vec<Listener>,
        pub(crate) ws: Vec<Listener>,
        pub(crate) tls: Vec<Listener>,
        pub(crate) wss: Vec<Listener>,
        pub(crate) wake: Option<std::net::UdpSocket>,
        pub(crate) stored: Vec<(String, OwnedFd)>,
        pub(crate) unknown_fds: Vec<String>,
    }

    impl Passed {
        pub(crate) fn has_no_listener(&self) -> bool {
            false
        }
    }

    /// The listener is the first descriptor after the standard streams (sd_listen_fds(3)).
    pub(crate) fn take(copies: &mut Vec<(String, OwnedFd)>) -> Result<Passed, SocketError> {
        let stored = || {
            let all = kernel::host::current().descriptor_store.borrow().clone();
            all.into_iter().map(|(name, object)| (name, OwnedFd(kernel::descriptor::open(object)))).collect()
        };
        *copies = stored();
        Ok(Passed { tcp: vec![Listener::Unix(OwnedFd(3).into())], stored: stored(), ..Passed::default() })
    }
}

pub(crate) mod notify {
    use super::*;

    #[derive(Debug)]
    pub struct Notifier;

    /// The simulated manager processes each message at once.
    #[derive(Debug)]
    pub struct Receipt;

    impl Receipt {
        pub(crate) fn has_come(&self) -> bool {
            true
        }
    }

    impl Notifier {
        pub(crate) fn from_env() -> io::Result<Self> {
            Ok(Self)
        }

        pub(crate) fn may_keep_descriptors(&self) -> bool {
            true
        }

        pub(crate) fn keep(&self, name: &str, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
            for descriptor in descriptors {
                let object = kernel::descriptor::object(descriptor.as_raw_fd())?;
                let host = kernel::host::current();
                let mut store = host.descriptor_store.borrow_mut();
                if store.len() < host.descriptor_store_max {
                    store.push((name.to_owned(), object));
                }
            }
            Ok(())
        }

        pub(crate) fn drop_kept(&self, name: &str) -> io::Result<()> {
            kernel::host::current().descriptor_store.borrow_mut().retain(|(its, _)| its != name);
            Ok(())
        }

        pub(crate) fn forget(&self, names: &[String]) {
            kernel::host::current().descriptor_store.borrow_mut().retain(|(its, _)| !names.contains(its));
        }

        pub(crate) fn ask_for_receipt(&self) -> io::Result<Receipt> {
            Ok(Receipt)
        }

        pub(crate) fn while_starting<T>(&self, work: impl FnOnce() -> T) -> T {
            work()
        }

        pub(crate) fn barrier(&self) -> io::Result<()> {
            Ok(())
        }

        pub(crate) fn ready(&self) {
            kernel::host::current().ready.borrow_mut().push((kernel::thread::pid(), kernel::thread::now_us()));
        }

        pub(crate) fn reloading(&self) {}
        pub(crate) fn status(&self, _: &str) {}
        pub(crate) fn still_stopping(&self) {}
        pub(crate) fn stopping(&self) {}
        pub(crate) fn watchdog(&self) {}
    }

    pub(crate) fn watchdog_interval() -> Option<std::time::Duration> {
        None
    }
}

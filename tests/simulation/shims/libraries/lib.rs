//! Stands in for the daemon's other libraries that reach the operating system. Their top-level
//! names differ, so one crate can be imported under the name of each.

mod keeper;
mod nix_calls;
mod nix_socket;
mod rustix_files;
mod rustix_net;

pub use distrilock_client::*;
pub use keeper::*;
pub use nix::{Result, errno, libc};
pub use nix_calls::*;
pub use rustix::cmsg_space;
pub use rustix_files::*;

pub mod net {
    pub use crate::rustix_net::*;
}

use rand::RngExt;
use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::distr::{Distribution, StandardUniform};

pub fn random<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    kernel::random::with(|generator| generator.random())
}

pub fn random_range<T: SampleUniform>(range: impl SampleRange<T>) -> T {
    kernel::random::with(|generator| generator.random_range(range))
}

pub mod host_names {
    pub use distrilock_client::host_names::normalized;

    pub fn of_this_host() -> Vec<String> {
        vec![kernel::host::current().name.clone()]
    }
}

pub mod names {
    pub use distrilock_client::names::*;

    fn users() -> impl Iterator<Item = User> {
        (0..).zip(kernel::host::USERS).map(|(uid, name)| User { name: name.into(), uid, gid: 0 })
    }

    pub fn user(name: &str) -> std::io::Result<Option<User>> {
        Ok(users().find(|user| user.name == name))
    }

    pub fn user_of(uid: u32) -> std::io::Result<Option<User>> {
        Ok(users().find(|user| user.uid == uid))
    }
}

pub mod readiness {
    use sim_tokio::io::unix::AsyncFd;

    pub fn watched<T: sim_std::os::fd::AsFd>(value: T) -> std::io::Result<AsyncFd<T>> {
        AsyncFd::from_std(value)
    }
}

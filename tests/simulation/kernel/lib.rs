//! A small, deterministic model of Linux: threads, processes, clocks, files with locks, and Unix
//! sockets. Everything runs in one real thread, and every choice comes from one seed.
//!
//! It knows nothing of distrilock. Its state lasts as long as the real process, which therefore
//! runs one seed.

pub mod descriptor;
pub mod file;
pub mod host;
pub mod inode;
pub mod path;
pub mod process;
pub mod random;
pub mod socket;
pub mod thread;

pub use nix::errno::Errno;
pub use nix::{Result, libc};

//! [`Askers`]: the processes that ask for a script's own lock. The script's holder must not wait
//! for them, since they may be waiting for it. They are `distrilock` commands, and their command
//! lines say what they want.
//!
//! Only names are compared. Servers are not, since two addresses may lead to one lock directory.
//! Nor are modes: even a reader waits for another reader if a writer is queued between them.

use std::env::set_current_dir;
use std::fs;
use std::time::Duration;

use crate::cli::lock::command_line::{locks_of, parse};
use crate::cli::options::names::Names;
use crate::cli::options::{AcquireOptions, Verb};
use crate::cli::process::process_list::ProcessHandle;
use distrilock_client::LockName;

/// What a process asks or waits for. Of several processes, the greatest counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AsksFor {
    Nothing,
    /// Another lock, or the script's own without waiting for it.
    OtherLock,
    OwnLock,
}

#[derive(Default)]
pub(super) struct Askers {
    /// The script's locks.
    held: Vec<LockName>,
    /// Each command line is parsed only once: resolving a path in it can wait for a file server.
    judged: Vec<Judged>,
}

struct Judged {
    process: ProcessHandle,
    command_line: Vec<u8>,
    asks: AsksFor,
}

impl Askers {
    pub(super) fn new(held: Vec<LockName>) -> Self {
        Self { held, judged: Vec::new() }
    }

    /// A command line that cannot be understood asks for nothing, so its process keeps the lock.
    pub(super) fn judge(&mut self, process: ProcessHandle) -> AsksFor {
        if !process.is_called("distrilock") {
            return AsksFor::Nothing;
        }
        let Ok(command_line) = fs::read(process.file("cmdline")) else { return AsksFor::Nothing };
        if let Some(judged) = self.judged.iter().find(|it| it.process == process && it.command_line == command_line) {
            return judged.asks;
        }
        // Its relative paths start in its own directory. The holder's is the root, so that it keeps
        // no file system busy.
        let _ = set_current_dir(process.file("cwd"));
        let verb = parse(&command_line);
        let may_wait = verb.as_ref().is_some_and(|verb| !only_tries(verb));
        let wanted = verb.map(|verb| wanted_by(process, verb)).unwrap_or_default();
        let _ = set_current_dir("/");
        let asks = if wanted.is_empty() {
            AsksFor::Nothing
        } else if may_wait && wanted.iter().any(|name| self.held.contains(name)) {
            AsksFor::OwnLock
        } else {
            AsksFor::OtherLock
        };
        self.judged.retain(|judged| judged.process.is_alive());
        self.judged.push(Judged { process, command_line, asks });
        asks
    }
}

/// Whether a command gives up at once if its lock is busy, and so cannot wait for the holder.
fn only_tries(verb: &Verb) -> bool {
    let has_no_time = |options: &AcquireOptions| options.nonblock || options.wait() == Some(Duration::ZERO);
    match verb {
        Verb::Run(options) => options.skips_without_waiting() || has_no_time(&options.acquire),
        Verb::Lock(options) => has_no_time(&options.acquire),
        Verb::Try(_) => true,
        _ => false,
    }
}

fn wanted_by(process: ProcessHandle, verb: Verb) -> Vec<LockName> {
    match verb {
        Verb::Run(options) | Verb::Elect(options) => locks_of(&options.acquire),
        Verb::Lock(options) | Verb::Try(options) if !options.unlock => {
            // Without a name, `--fd` takes the path of the descriptor's file.
            if let Some(number) = options.fd
                && options.acquire.names.0.is_empty()
                && let Ok(path) = fs::read_link(process.file(&format!("fd/{number}")))
            {
                return Names::of_path(&path).map(|names| names.0).unwrap_or_default();
            }
            locks_of(&options.acquire)
        }
        Verb::Wait(options) => options.names.0.iter().chain(options.names.all_former()).cloned().collect(),
        _ => Vec::new(),
    }
}

//! What distinguishes the emulated machines: their kernels, their version of NFS and their options.

use std::fmt;
use std::fs;
use std::str::FromStr;

/// A version of NFS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    V40,
    V41,
    V42,
}

impl FromStr for Version {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let all = [Self::V40, Self::V41, Self::V42];
        all.into_iter().find(|version| version.to_string() == text).ok_or(())
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V40 => "4.0",
            Self::V41 => "4.1",
            Self::V42 => "4.2",
        })
    }
}

/// A release of Debian, whose kernel a machine boots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Suite {
    /// Debian 12, Linux 6.1.
    Bookworm,
    /// Debian 13, Linux 6.12, whose server grants write delegations.
    Trixie,
    /// Debian 13 with its newest kernel.
    Backports,
}

pub(crate) const SUITES: [Suite; 3] = [Suite::Bookworm, Suite::Trixie, Suite::Backports];

impl FromStr for Suite {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        SUITES.into_iter().find(|suite| suite.to_string() == text).ok_or(())
    }
}

impl fmt::Display for Suite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Bookworm => "bookworm",
            Self::Trixie => "trixie",
            Self::Backports => "backports",
        })
    }
}

/// A machine: the kernel of its hosts, and the version of NFS that they mount with. If the server
/// has another kernel, it is a machine of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Machine {
    pub(crate) suite: Suite,
    pub(crate) server: Suite,
    pub(crate) version: Version,
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.server != self.suite {
            write!(f, "{} for ", self.server)?;
        }
        write!(f, "{} {}", self.suite, self.version)
    }
}

pub(crate) const fn on(suite: Suite, version: Version) -> Machine {
    Machine { suite, server: suite, version }
}

/// Inside the machine: the value of the word `NAME=VALUE` among the lab's arguments.
pub(crate) fn option(name: &str) -> Option<String> {
    let line = fs::read_to_string("/proc/cmdline").expect("proc is mounted");
    let words = line.split_whitespace().find_map(|word| word.strip_prefix("lab.words="))?;
    words.split(',').find_map(|word| Some(word.strip_prefix(name)?.strip_prefix('=')?.replace('+', ",")))
}

//! The command line.

use std::path::PathBuf;

use clap::{Parser, ValueEnum, value_parser};

use crate::clock::{Micros, SECOND};
use crate::faults::Fault;
use crate::forms::Form;
use crate::judge::Bounds;
use crate::order::Client;

/// Plays random faults against three daemons and their jobs, and checks that no two jobs work at
/// once. The status is 0 if the promise was kept, 1 if not, and 2 if the campaign could not run.
#[derive(Parser)]
#[command(name = "tests/campaign/run", bin_name = "tests/campaign/run")]
pub(crate) struct Options {
    /// Chooses the faults, their order and their jobs
    #[arg(long, value_name = "N", default_value_t = fastrand::u64(..1_000_000), hide_default_value = true)]
    pub(crate) seed: u64,
    /// For how long to begin new faults: seconds, or a number with s, m or h
    #[arg(long, value_name = "TIME", default_value = "60", value_parser = time)]
    pub(crate) duration: Micros,
    /// Only these faults, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "FAULT")]
    pub(crate) faults: Vec<Fault>,
    /// Only these clients, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "CLIENT")]
    pub(crate) clients: Vec<Client>,
    /// Give this form to every job that can have it
    #[arg(long, value_name = "FORM")]
    pub(crate) form: Option<Form>,
    /// How many faults are under way at a time; as many jobs run beside them
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = value_parser!(u64).range(1..=64))]
    pub(crate) lanes: u64,
    /// The daemons' --dead-after, in seconds. From 15 on, clients tolerate a longer silence than
    /// the 10 seconds that a kick gives
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = value_parser!(u64).range(8..=45))]
    pub(crate) dead_after: u64,
    /// For how long a job may wait although nothing explains it
    #[arg(long, value_name = "TIME", default_value = "5", value_parser = time)]
    pub(crate) patience: Micros,
    /// The folder with distrilock and distrilockd
    #[arg(long, value_name = "DIR", env = "DISTRILOCK_PROGRAMS")]
    pub(crate) programs: PathBuf,
    /// The folder with the distrilockd of a previous release, which runs as a fourth daemon
    #[arg(long, value_name = "DIR")]
    pub(crate) previous: Option<PathBuf>,
    /// The folder with the programs in Python, Go and JavaScript; those that it lacks are left out
    #[arg(long, value_name = "DIR", env = "DISTRILOCK_CAMPAIGN_CLIENTS", hide = true)]
    pub(crate) libraries: Option<PathBuf>,
    /// For the NFS lab: a process on each of three hosts, which have the lock directory at /mnt
    #[arg(long, num_args = 3, value_name = "PID", requires = "outside")]
    pub(crate) hosts: Vec<u32>,
    /// For the NFS lab: its Unix socket, which takes the lines `cut N`, `heal N` and `restart`
    #[arg(long, value_name = "PATH", requires_all = ["hosts", "lease"])]
    pub(crate) outside: Option<PathBuf>,
    /// For the NFS lab: the server's lease time, and its grace period at most
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) lease: Option<Micros>,
    /// Keep the history and the logs even if all is well
    #[arg(long)]
    pub(crate) keep: bool,
}

impl Options {
    pub(crate) fn bounds(&self) -> Bounds {
        Bounds { delay: self.dead_after * SECOND, patience: self.patience }
    }
}

/// The word for a value on the command line.
pub(crate) fn word(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}

fn time(text: &str) -> Result<Micros, String> {
    let units = [("s", 1), ("m", 60), ("h", 3600)];
    let with_unit = units.into_iter().find_map(|(unit, seconds)| Some((text.strip_suffix(unit)?, seconds)));
    let (number, seconds) = with_unit.unwrap_or((text, 1));
    let number: u32 = number.parse().map_err(|_| "give whole seconds, or a number with s, m or h")?;
    (u64::from(number) * seconds).checked_mul(SECOND).filter(|time| *time < 1 << 60).ok_or("that is too long".into())
}

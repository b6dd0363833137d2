//! The programs under test, as this lab starts them.

/// Where the programs under test are, in the lab's own /run.
pub(crate) const PROGRAMS: &str = "/run/lab/programs";

/// With what every daemon is started: how long the cluster waits for a silent host.
pub(crate) const FLAGS: &[&str] = &["--storage-lease", "30"];

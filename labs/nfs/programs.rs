//! The programs under test, as this lab starts them.

/// Where the programs under test are inside the machine.
pub(crate) const PROGRAMS: &str = "/lab";

/// With what every daemon is started.
pub(crate) const FLAGS: &[&str] = &[];

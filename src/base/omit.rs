//! Safety steps that a test build can leave out, to show that the campaign and the simulation
//! notice. Without the cargo feature `omit-steps`, none ever is.

/// Whether `DISTRILOCK_OMIT` names this step.
#[inline]
#[must_use]
pub(crate) fn is_omitted(step: &str) -> bool {
    cfg!(feature = "omit-steps") && std::env::var_os("DISTRILOCK_OMIT").is_some_and(|omitted| omitted == step)
}

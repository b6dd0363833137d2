//! Lets a test build leave out a safety step, to show that the fault-injection tests notice
//! (tests/campaign and tests/simulation). Without the cargo feature `omit-steps`, no step is ever
//! left out.

/// Whether this step is in `DISTRILOCK_OMIT`, a list with commas.
#[inline]
#[must_use]
pub(crate) fn is_omitted(step: &str) -> bool {
    cfg!(feature = "omit-steps")
        && std::env::var_os("DISTRILOCK_OMIT")
            .is_some_and(|list| list.to_string_lossy().split(',').any(|it| it == step))
}

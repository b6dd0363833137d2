//! Safety steps that a test build can leave out, to show that the campaign and the simulation
//! notice. Without the cargo feature `omit-steps`, none ever is.

/// Whether this step is in `DISTRILOCK_OMIT`, a list with commas.
#[inline]
#[must_use]
pub(crate) fn is_omitted(step: &str) -> bool {
    cfg!(feature = "omit-steps")
        && std::env::var_os("DISTRILOCK_OMIT")
            .is_some_and(|list| list.to_string_lossy().split(',').any(|it| it == step))
}

//! Looks a host up in DNS from a program with a statically linked glibc. This is the last resort,
//! after /etc/hosts and getent(1).
//!
//! From 2.34 on, the modules `files` and `dns` are part of glibc itself (nss_module.c). Told to
//! use only these, getaddrinfo(3) loads nothing, and follows resolv.conf(5) as in any program.

use std::ffi::{CStr, c_char, c_int};
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::LazyLock;

/// The first glibc whose static library contains both modules.
const GLIBC_MIN: (u32, u32) = (2, 34);

/// The addresses of a host. The first call makes the whole process ignore the line `hosts` of
/// nsswitch.conf(5).
pub(super) fn addresses(host: &str) -> io::Result<Vec<IpAddr>> {
    static LOADS_NO_MODULE: LazyLock<bool> = LazyLock::new(use_built_in_modules);
    if !*LOADS_NO_MODULE {
        return Err(io::Error::other("this static program cannot use DNS without getent"));
    }
    Ok((host, 0).to_socket_addrs()?.map(|address| address.ip()).collect())
}

/// Restricts glibc's lookups of hosts to its built-in modules. Returns whether that has worked.
#[expect(unsafe_code, reason = "no crate wraps this call of <nss.h>")]
fn use_built_in_modules() -> bool {
    unsafe extern "C" {
        safe fn gnu_get_libc_version() -> *const c_char;
        fn __nss_configure_lookup(database: *const c_char, modules: *const c_char) -> c_int;
    }
    // SAFETY: glibc returns a constant string that ends in NUL.
    let version = unsafe { CStr::from_ptr(gnu_get_libc_version()) };
    // SAFETY: both strings are constant and end in NUL. glibc frees no list of modules that it
    // replaces, so a lookup in another thread keeps a valid one.
    has_modules(&version.to_string_lossy())
        && unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) } == 0
}

fn has_modules(version: &str) -> bool {
    let mut numbers = version.split('.').map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) >= GLIBC_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Versions are compared as numbers.
    #[test]
    fn older_versions_would_load_modules() {
        assert!(["2.34", "2.36", "2.41.9000", "2.100", "3.0"].into_iter().all(has_modules));
        assert!(!["2.33", "2.4", "2", ""].into_iter().any(has_modules));
    }
}

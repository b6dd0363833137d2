//! A hook through which the `distrilock` command sees the certificates of a TLS connection. It is
//! not part of the library's interface.

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;

/// The certificates on which a connection rests.
#[derive(Debug)]
pub struct Certificates<'a> {
    /// The client's chain, which may be empty.
    pub own: &'a [CertificateDer<'static>],
    /// The server's chain.
    pub server: &'a [CertificateDer<'static>],
    /// The authorities in the file that the option `ca` names; empty without that option.
    pub trusted: &'a [CertificateDer<'static>],
}

/// A function that is called after each successful handshake. The client's builder stores it, and
/// stays `Send`, `Sync` and unwind safe only because of these bounds.
#[derive(Clone)]
pub struct Observer(pub Arc<dyn Fn(&Certificates<'_>) + Send + Sync + UnwindSafe + RefUnwindSafe>);

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observer")
    }
}

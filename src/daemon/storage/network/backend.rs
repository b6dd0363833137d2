//! [`Backend`]: what keeps the locks of a network file system.

/// What keeps the locks of a network file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backend {
    /// An NFSv4 server, with this minor version.
    Nfs4(u8),
    /// The metadata servers of CephFS.
    Ceph,
    /// Nobody has tested it.
    Unknown,
}

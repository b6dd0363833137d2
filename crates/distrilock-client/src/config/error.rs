//! [`ConfigError`], and its messages.

use std::io;
use std::path::PathBuf;

use crate::connect::address::ParseServerError;

/// Why a connection setting in the environment or in a `client.toml` cannot be used. Such a setting
/// is an error rather than skipped, since a program might otherwise ask a daemon whose locks mean
/// nothing to the others. See [`Server::defaults`](crate::Server::defaults) for an example.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// `$DISTRILOCK_SERVER` is not a list of server addresses.
    #[error("$DISTRILOCK_SERVER: {0}")]
    Servers(#[from] ParseServerError),
    /// A file cannot be read.
    #[error("cannot read {}: {error}{}", .path.display(), remedy(.error))]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The system's reason.
        error: io::Error,
    },
    /// A `client.toml` has a mistake.
    #[error("{}, line {line}: {what}; it may have server, ca, cert, key, token_file and silence_max (docs/reference/client-toml.md)", .path.display())]
    Wrong {
        /// The file.
        path: PathBuf,
        /// The line, counted from 1.
        line: usize,
        /// The mistake.
        what: String,
    },
    /// A file or variable that should contain a token does not.
    #[error("{}: it does not contain a token: one line of 1 to 256 visible ASCII characters", .path.display())]
    Token {
        /// The file, or the variable.
        path: PathBuf,
    },
}

/// What to do about a file that cannot be read, if the error does not say it.
fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => "; make it readable",
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => "; create it, or correct its path",
        io::ErrorKind::IsADirectory | io::ErrorKind::FileTooLarge => "; check that the path is right",
        _ => "",
    }
}

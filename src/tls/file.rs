//! Reads the PEM files of TLS.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use super::error::TlsError;
use super::pem::Contents;

/// A longer file is refused. Bundles of all public authorities have some 200 KiB, and revocation
/// lists of large authorities some MiB.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Parses a file. Unless `is_there` accepts its contents, the error says that `wanted` is missing.
pub(super) fn contents(
    path: &Path,
    wanted: &'static str,
    is_there: fn(&Contents) -> bool,
) -> Result<Contents, TlsError> {
    let text = text_of(path)?;
    let pem_error = |error| TlsError::Pem { path: path.to_owned(), error };
    let found = Contents::read(&text, wanted).map_err(pem_error)?;
    if !is_there(&found) {
        return Err(pem_error(found.without(wanted, &text)));
    }
    Ok(found)
}

/// Reads a regular file of at most [`FILE_BYTES_MAX`] bytes.
pub(super) fn text_of(path: &Path) -> Result<Vec<u8>, TlsError> {
    let read = || {
        let invalid = |why: &str| io::Error::new(io::ErrorKind::InvalidInput, why);
        // Opening a FIFO would wait for a writer.
        if !fs::metadata(path)?.is_file() {
            return Err(invalid("it is not a file"));
        }
        let mut text = Vec::new();
        let read = File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut text)?;
        if read as u64 > FILE_BYTES_MAX { Err(invalid("it is longer than 64 MiB")) } else { Ok(text) }
    };
    read().map_err(|error| TlsError::Read { path: path.to_owned(), error })
}

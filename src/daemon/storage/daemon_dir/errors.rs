//! What the error of a file call says about the file.

use std::io;

use rustix::io::Errno;

/// Turns ENOENT into `None`.
pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

pub(crate) fn is_one_of(error: &io::Error, causes: &[Errno]) -> bool {
    Errno::from_io_error(error).is_some_and(|errno| causes.contains(&errno))
}

/// Whether an open has failed because no file of a daemon is there, rather than because one cannot
/// be read.
pub(crate) fn is_no_file(error: &io::Error) -> bool {
    let causes = [Errno::NOENT, Errno::INVAL, Errno::LOOP, Errno::ISDIR, Errno::NOTDIR, Errno::NXIO, Errno::STALE];
    is_one_of(error, &causes)
}

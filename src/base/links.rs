//! Symbolic links whose targets are missing, which [`Path::exists`] takes for no file.
//!
//! Such a link may have been made for a file that is yet to be written. Or the file is only out of
//! reach, as on a file system that is not mounted, and must not be treated as empty.

use std::path::{Path, PathBuf};

/// The kernel follows this many links in a path (path_resolution(7)).
const LINKS_MAX: usize = 40;

/// Whether this path, or a directory above it, is a link whose target is missing.
pub(crate) fn is_dangling(path: &Path) -> bool {
    path.ancestors().any(|part| part.is_symlink() && !part.exists())
}

/// Whether a link on this path leads to a missing directory, so that the file could not even be
/// created.
pub(crate) fn leads_to_missing_directory(path: &Path) -> bool {
    is_dangling(path) && !target_of(path).with_file_name(".").is_dir()
}

/// Follows the links at the end of a path. Unlike [`Path::canonicalize`], it needs no file there.
pub(crate) fn target_of(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(target) = path.read_link() else { break };
        path.pop();
        path.push(target);
    }
    path
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_missing_file_differs_from_a_missing_directory() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for (link, target) in [("early", "file"), ("cut", "away/file"), ("chain", "cut"), ("directory", "away")] {
            symlink(target, path(link)).unwrap();
        }
        assert_eq!(target_of(&path("chain")), path("away/file"));
        assert!(!is_dangling(&path("away/file")));
        assert!(is_dangling(&path("early")));
        for name in ["early", "away/file"] {
            assert!(!leads_to_missing_directory(&path(name)), "{name}");
        }
        for name in ["cut", "chain", "directory/file"] {
            assert!(leads_to_missing_directory(&path(name)), "{name}");
        }
    }
}

//! Writes credentials, so that nobody else can read a secret at any moment.
//!
//! A file is always replaced whole, by a rename. The `write` functions give it a fresh owner and
//! mode, `rewrite` keeps those of the old file, and the `update` functions rewrite where they can.
//! [`keep_private`] must have been called first: its umask protects a new file until it has its
//! mode. The caller must hold the `lock` that covers the file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{self, Path, PathBuf};
use std::sync::Mutex;

use nix::sys::stat::{Mode, umask};
use nix::unistd::Uid;
use rustix::fs::{XattrFlags, getxattr, listxattr, removexattr, setxattr};
use rustix::io::Errno;

use super::error::CertError;
use crate::base::links;
use crate::base::sync::locked;
use crate::cli::text::output::escaped;
use crate::tls::DEFAULT_FOLDER;
use distrilock_client::{names, shell};

/// The group that the daemon's key belongs to.
pub(super) const GROUP: &str = "distrilock";

/// The authority's subdirectory, with a directory for each host that `--daemon` has set up.
pub(super) const CLIENTS: &str = "clients";

/// The file with a token, in a client's directory.
pub(super) const TOKEN_FILE: &str = "token";

/// The longest extended attribute, and the longest list of their names (xattr(7)).
const XATTR_BYTES_MAX: usize = 64 * 1024;

/// The kernel computes these attributes from a file's contents, so they must not be copied.
const XATTRS_OF_CONTENTS: [&[u8]; 2] = [b"security.evm", b"security.ima"];

const TEMPORARY_SUFFIX: &str = ".new";

/// Who may read a file besides its owner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Readers {
    Nobody,
    /// The daemon, which does not run as root.
    Daemon,
}

/// From now on, new files and directories are for their owner alone.
pub(super) fn keep_private() {
    umask(Mode::from_bits_truncate(0o077));
}

/// Creates a directory, and those above it, that the daemon and other users can search.
pub(super) fn create_public_directory(path: &Path) -> Result<(), CertError> {
    let before = umask(Mode::from_bits_truncate(0o022));
    let created = fs::create_dir_all(path);
    umask(before);
    created.map_err(CertError::file("create", path))
}

/// Creates a directory for its owner alone.
pub(super) fn create_private_directory(path: &Path) -> Result<(), CertError> {
    fs::create_dir_all(path).map_err(CertError::file("create", path))
}

pub(super) fn directory_of_client(directory: &Path, name: &str) -> PathBuf {
    directory.join(CLIENTS).join(name).join("distrilock")
}

/// Removes a file, or a directory with its contents, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), CertError> {
    let removed = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    };
    removed.map_err(CertError::file("remove", path))
}

/// The absolute path of an authority's directory. It is [`DEFAULT_FOLDER`] however the user has
/// spelled that, since the access rules and the service are found by that path.
pub(super) fn absolute(directory: &Path) -> Result<PathBuf, CertError> {
    if is_alias_of(Path::new(DEFAULT_FOLDER), directory) {
        return Ok(DEFAULT_FOLDER.into());
    }
    path::absolute(directory).map_err(CertError::file("find", directory))
}

/// Whether `directory` leads to `default`, as through a link or `..`. One with rules of its own was
/// set up under that other path, and its daemon reads those rules, so it keeps the path.
fn is_alias_of(default: &Path, directory: &Path) -> bool {
    is_same(default, directory) && !directory.join("access.toml").exists()
}

/// Whether both paths lead to one file or directory.
pub(super) fn is_same(one: &Path, other: &Path) -> bool {
    let (Ok(one), Ok(other)) = (fs::metadata(one), fs::metadata(other)) else { return false };
    one.dev() == other.dev() && one.ino() == other.ino()
}

/// Fails if a file that seems not to exist may only be out of reach.
pub(super) fn check_is_in_reach(path: &Path) -> Result<(), CertError> {
    if links::leads_to_missing_directory(path) { Err(CertError::MissingTarget(path.to_owned())) } else { Ok(()) }
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, CertError> {
    fs::read(path).map_err(CertError::file("read", path))
}

/// Writes a file that its owner can read, and at most the daemon besides. The daemon gets access
/// through `GROUP`, and only if we are root and that group exists.
pub(super) fn write(path: &Path, text: &str, readers: Readers) -> Result<(), CertError> {
    replace(path, text.as_bytes(), |new| {
        if readers == Readers::Daemon
            && Uid::effective().is_root()
            && let Some(group) = names::group(GROUP)?
        {
            chown(new, None, Some(group.gid))?;
            fs::set_permissions(new, Permissions::from_mode(0o640))?;
        }
        Ok(())
    })
}

/// Writes a new file for everybody to read, whatever was there before.
pub(super) fn write_public(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), CertError> {
    write_with_mode(path, contents.as_ref(), 0o644)
}

fn write_with_mode(path: &Path, contents: &[u8], mode: u32) -> Result<(), CertError> {
    replace(path, contents, |new| fs::set_permissions(new, Permissions::from_mode(mode)))
}

/// [Rewrites](rewrite) a file, or creates it for everybody to read.
pub(super) fn update_public(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), CertError> {
    if can_be_rewritten(path) { rewrite(path, contents) } else { write_public(path, contents) }
}

/// [Rewrites](rewrite) a secret, or creates it with this mode. A rewrite keeps the permissions of
/// the owner and the group, and drops those of others.
pub(super) fn update_secret(path: &Path, contents: impl AsRef<[u8]>, mode: u32) -> Result<(), CertError> {
    if can_be_rewritten(path) {
        rewrite_within(path, contents.as_ref(), 0o770)
    } else {
        write_with_mode(path, contents.as_ref(), mode)
    }
}

/// Whether a file exists, and this user can give a new one the same owner.
fn can_be_rewritten(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| Uid::effective().is_root() || file.uid() == Uid::effective().as_raw())
}

/// Changes a file's contents. It keeps the symbolic links to it, its owner, its mode, and its
/// extended attributes, which include its ACL and its SELinux label.
pub(super) fn rewrite(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), CertError> {
    rewrite_within(path, contents.as_ref(), 0o7777)
}

/// Like [`rewrite`], but keeps only those bits of the old mode that are in `mode_mask`.
fn rewrite_within(path: &Path, contents: &[u8], mode_mask: u32) -> Result<(), CertError> {
    let path = path.canonicalize().map_err(CertError::file("find", path))?;
    replace(&path, contents, |new| {
        let old = fs::metadata(&path)?;
        chown(new, Some(old.uid()), Some(old.gid()))?;
        copy_attributes(&path, new)?;
        fs::set_permissions(new, Permissions::from_mode(old.mode() & mode_mask))
    })
}

/// Gives `new` the extended attributes of `old`. Of any further ones that `new` was created with,
/// it removes only those in `system.*`.
fn copy_attributes(old: &Path, new: &Path) -> io::Result<()> {
    let wanted = attributes(old)?;
    let present = attributes(new)?;
    // The directory's default ACL would open the new file to users who could not read the old one.
    for name in present.keys().filter(|name| name.starts_with(b"system.") && !wanted.contains_key(*name)) {
        removexattr(new, name.as_slice())?;
    }
    // Reverse order sets `user.*` before the ACL in `system.*`, which may take away the write
    // permission that setting `user.*` needs.
    for (name, value) in wanted.iter().rev() {
        if present.get(name) != Some(value) {
            setxattr(new, name.as_slice(), value, XattrFlags::empty())?;
        }
    }
    Ok(())
}

fn attributes(path: &Path) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut names = vec![0_u8; XATTR_BYTES_MAX];
    let length = match listxattr(path, names.as_mut_slice()) {
        Err(Errno::NOTSUP) => 0,
        listed => listed?,
    };
    let mut all = BTreeMap::new();
    for name in names[..length].split(|byte| *byte == 0) {
        if name.is_empty() || XATTRS_OF_CONTENTS.contains(&name) {
            continue;
        }
        let mut value = vec![0_u8; XATTR_BYTES_MAX];
        let length = getxattr(path, name, value.as_mut_slice())?;
        value.truncate(length);
        all.insert(name.to_vec(), value);
    }
    Ok(all)
}

/// Replaces a file atomically: a daemon that reads it finds the old one or the new one, even after
/// a power failure. `prepare` gets the path of the new file, to set its owner and mode.
fn replace(path: &Path, contents: &[u8], prepare: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), CertError> {
    remove_leftovers(path);
    let new = hidden_beside(path, &format!(".{:08x}{TEMPORARY_SUFFIX}", rand::random::<u32>()));
    let mut file = File::create_new(&new).map_err(CertError::file("write", path))?;
    // Copying an ACL also sets the old mode, which may be wider than the final one. So the file
    // stays empty until it is prepared.
    let written = prepare(&new)
        .and_then(|()| file.write_all(contents))
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&new, path));
    if written.is_err() {
        let _ = fs::remove_file(&new);
    }
    written.and_then(|()| sync_directory(directory_of(path))).map_err(CertError::file("write", path))
}

/// Removes the temporary files for `path` that killed commands have left. Nothing reads them, so a
/// failure does not matter.
fn remove_leftovers(path: &Path) {
    // Each directory is listed only once, since `cert renew` replaces thousands of files in one.
    // While this command has the lock, no other one can leave a file there.
    static FOUND: Mutex<BTreeMap<PathBuf, Vec<String>>> = Mutex::new(BTreeMap::new());
    let start = hidden_beside(path, ".");
    let Some(start) = start.file_name().and_then(|name| name.to_str()) else { return };
    let directory = directory_of(path);
    let mut found = locked(&FOUND);
    for name in found.entry(directory.to_owned()).or_insert_with(|| temporary_names_in(directory)) {
        if let Some(number) = name.strip_prefix(start).and_then(|rest| rest.strip_suffix(TEMPORARY_SUFFIX))
            && u32::from_str_radix(number, 16).is_ok()
        {
            let _ = fs::remove_file(directory.join(name));
        }
    }
}

fn temporary_names_in(directory: &Path) -> Vec<String> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| name.ends_with(TEMPORARY_SUFFIX)).collect()
}

/// Makes a rename durable (fsync(2)), unless the file system or the directory's mode rules it out.
fn sync_directory(directory: &Path) -> io::Result<()> {
    match File::open(directory).and_then(|directory| directory.sync_all()) {
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::PermissionDenied) => Ok(()),
        synced => synced,
    }
}

/// For `DIR/NAME`, returns `DIR/.NAME` with this suffix. No client's name begins with a dot.
pub(super) fn hidden_beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(suffix);
    path.with_file_name(name)
}

pub(super) fn directory_of(file: &Path) -> &Path {
    match file.parent() {
        Some(directory) if !directory.as_os_str().is_empty() => directory,
        _ => Path::new("."),
    }
}

pub(super) fn shown(path: &Path) -> String {
    escaped(&path.display().to_string())
}

/// A path as it can be typed into a shell.
pub(super) fn typed(path: &Path) -> String {
    escaped(&shell::word(&path.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_directory_is_known_by_any_path() {
        let root = tempfile::tempdir().unwrap();
        let default = root.path().join("tls");
        let link = root.path().join("link");
        fs::create_dir_all(default.join("clients")).unwrap();
        std::os::unix::fs::symlink(&default, &link).unwrap();
        assert!(is_alias_of(&default, &link));
        assert!(is_alias_of(&default, &default.join("clients/..")));
        assert!(!is_alias_of(&default, root.path()));
        assert!(!is_alias_of(&default, &root.path().join("missing")));

        fs::write(link.join("access.toml"), "").unwrap();
        assert!(!is_alias_of(&default, &link));
    }
}

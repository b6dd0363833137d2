//! `std::fs`.

use std::ffi::OsString;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kernel::file;
use kernel::inode::Stat;
use kernel::libc::{O_CREAT, O_EXCL, O_RDWR, O_TRUNC, S_IFDIR, S_IFLNK, S_IFREG, S_IFSOCK};
use kernel::path::At;

use crate::os::fd::{AsRawFd, OwnedFd};
use crate::time::SystemTime;
pub use std::fs::Permissions;
pub use {canonicalize as read_link, metadata as symlink_metadata};

crate::descriptor_type!(File);

impl File {
    pub fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::options().open(path)
    }

    pub fn options() -> OpenOptions {
        OpenOptions { flags: 0, mode: 0o666 }
    }

    pub fn metadata(&self) -> io::Result<Metadata> {
        Ok(Metadata(file::stat(self.as_raw_fd())?))
    }

    pub fn set_len(&self, length: u64) -> io::Result<()> {
        Ok(file::truncate(self.as_raw_fd(), length)?)
    }

    pub fn set_permissions(&self, permissions: Permissions) -> io::Result<()> {
        Ok(At(self.as_raw_fd(), Path::new("")).chmod(permissions.mode())?)
    }

    pub fn sync_all(&self) -> io::Result<()> {
        Ok(file::sync(self.as_raw_fd())?)
    }

    pub fn sync_data(&self) -> io::Result<()> {
        self.sync_all()
    }
}

impl FileExt for File {
    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize> {
        Ok(file::read(self.as_raw_fd(), into, Some(offset))?)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        Ok(file::write(self.as_raw_fd(), bytes, Some(offset))?)
    }
}

macro_rules! stream {
    ($type:ty) => {
        impl Read for $type {
            fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
                Ok(file::read(self.as_raw_fd(), into, None)?)
            }
        }

        impl Write for $type {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                Ok(file::write(self.as_raw_fd(), bytes, None)?)
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }

        impl Seek for $type {
            fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
                Ok(file::seek(self.as_raw_fd(), to)?)
            }
        }
    };
}

stream!(File);
stream!(&File);

#[derive(Clone)]
pub struct OpenOptions {
    flags: i32,
    mode: u32,
}

macro_rules! flags {
    ($($name:ident: $flags:expr),*) => {$(
        pub fn $name(&mut self, is_set: bool) -> &mut Self {
            self.custom_flags(if is_set { $flags } else { 0 })
        }
    )*};
}

impl OpenOptions {
    flags!(read: kernel::libc::O_RDONLY, write: O_RDWR, create: O_CREAT, create_new: O_CREAT | O_EXCL, truncate: O_TRUNC);

    pub fn custom_flags(&mut self, flags: i32) -> &mut Self {
        self.flags |= flags;
        self
    }

    pub fn mode(&mut self, mode: u32) -> &mut Self {
        self.mode = mode;
        self
    }

    pub fn open(&self, path: impl AsRef<Path>) -> io::Result<File> {
        Ok(File(OwnedFd(At::root(&path).open(self.flags, self.mode)?)))
    }
}

#[derive(Clone, Debug)]
pub struct Metadata(Stat);

macro_rules! getters {
    ($stat:ident: $($name:ident -> $type:ty = $value:expr;)*) => {$(
        pub fn $name(&self) -> $type {
            let $stat = self.0;
            $value
        }
    )*};
}

#[expect(clippy::len_without_is_empty, reason = "as in std")]
impl Metadata {
    getters! { stat:
        dev -> u64 = stat.st_dev;
        ino -> u64 = stat.st_ino;
        mode -> u32 = stat.st_mode;
        nlink -> u64 = stat.st_nlink;
        uid -> u32 = stat.st_uid;
        gid -> u32 = stat.st_gid;
        len -> u64 = stat.st_size.cast_unsigned();
        size -> u64 = stat.st_size.cast_unsigned();
        mtime -> i64 = stat.st_mtime;
        mtime_nsec -> i64 = stat.st_mtime_nsec;
        ctime -> i64 = stat.st_ctime;
        ctime_nsec -> i64 = stat.st_ctime_nsec;
        permissions -> Permissions = Permissions::from_mode(stat.st_mode);
        file_type -> Self = Self(stat);
        is_file -> bool = stat.is(S_IFREG);
        is_dir -> bool = stat.is(S_IFDIR);
        is_socket -> bool = stat.is(S_IFSOCK);
        is_symlink -> bool = stat.is(S_IFLNK);
    }

    /// The simulated file systems keep no times of birth.
    pub fn created(&self) -> io::Result<SystemTime> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn modified(&self) -> io::Result<SystemTime> {
        Ok(SystemTime(Duration::from_nanos((self.mtime() * 1_000_000_000 + self.mtime_nsec()).cast_unsigned())))
    }
}

#[derive(Default)]
pub struct DirBuilder(u32);

impl DirBuilder {
    pub fn new() -> Self {
        Self(0o755)
    }

    pub fn mode(self, mode: u32) -> Self {
        Self(mode)
    }

    pub fn create(self, path: impl AsRef<Path>) -> io::Result<()> {
        Ok(At::root(&path).mkdir(self.0)?)
    }
}

pub type ReadDir = std::vec::IntoIter<io::Result<DirEntry>>;

#[derive(Debug)]
pub struct DirEntry(PathBuf);

impl DirEntry {
    pub fn path(&self) -> PathBuf {
        self.0.clone()
    }

    pub fn file_name(&self) -> OsString {
        self.0.file_name().unwrap_or_default().to_owned()
    }

    pub fn metadata(&self) -> io::Result<Metadata> {
        metadata(&self.0)
    }

    pub fn file_type(&self) -> io::Result<Metadata> {
        self.metadata()
    }
}

pub fn read_dir(path: impl AsRef<Path>) -> io::Result<ReadDir> {
    let entries = At::root(&path).list()?.into_iter().map(|name| Ok(DirEntry(path.as_ref().join(name))));
    Ok(entries.collect::<Vec<_>>().into_iter())
}

pub fn metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
    Ok(Metadata(At::root(&path).stat()?))
}

pub fn exists(path: impl AsRef<Path>) -> io::Result<bool> {
    Ok(canonicalize(path).is_ok())
}

pub fn canonicalize(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    Ok(At::root(&path).canonical()?)
}

pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(4096);
    File::open(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(io::Error::other)
}

pub fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    Ok(At::root(&path).unlink()?)
}

pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    Ok(At::root(&from).rename(At::root(&to))?)
}

pub fn create_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    DirBuilder::new().create(path)
}

pub fn set_permissions(path: impl AsRef<Path>, permissions: Permissions) -> io::Result<()> {
    Ok(At::root(&path).chmod(permissions.mode())?)
}

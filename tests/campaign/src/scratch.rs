//! The scratch directory of a campaign, with its sockets, logs and lock directory.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{env, process};

use anyhow::{Context, Result, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{getegid, geteuid};

pub(crate) struct Scratch {
    folder: PathBuf,
    /// Why the lock directory is not a small file system of its own, if it is not.
    pub(crate) not_small: Option<String>,
}

impl Scratch {
    /// Has to be called before there is a second thread: see unshare(2).
    pub(crate) fn new() -> Result<Self> {
        let folder = env::temp_dir().join(format!("campaign-{}-{:04x}", process::id(), fastrand::u16(..)));
        fs::DirBuilder::new().mode(0o700).create(&folder).with_context(|| folder.display().to_string())?;
        fs::create_dir(folder.join("locks"))?;
        fs::create_dir(folder.join("until"))?;
        let not_small = mount_small(&folder.join("locks")).err().map(|error| format!("cannot mount a tmpfs: {error}"));
        Ok(Self { folder, not_small })
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    pub(crate) fn log(&self, name: &str) -> io::Result<File> {
        File::options().create(true).append(true).open(self.path(&format!("{name}.log")))
    }

    /// The first line of each log that tells of a panic.
    pub(crate) fn panics(&self) -> Vec<String> {
        let paths = fs::read_dir(&self.folder).into_iter().flatten().flatten().map(|entry| entry.path());
        let panic = |log: PathBuf| {
            let text = String::from_utf8_lossy(&fs::read(&log).ok()?).into_owned();
            Some(format!("{}: {}", log.display(), text.lines().find(|line| line.contains(" panicked at "))?))
        };
        paths.filter(|path| path.extension().is_some_and(|end| end == "log")).filter_map(panic).collect()
    }

    /// Fills the lock directory's file system until the result is dropped.
    pub(crate) fn fill(&self) -> Result<File> {
        ensure!(self.not_small.is_none(), "only a file system of the campaign's own is filled");
        let path = self.path(&format!("locks/filling-{}", fastrand::u64(..)));
        let mut file = File::create(&path)?;
        fs::remove_file(path)?;
        match io::copy(&mut io::repeat(0), &mut file) {
            Err(error) if error.kind() != ErrorKind::StorageFull => Err(error.into()),
            _ => Ok(file),
        }
    }

    pub(crate) fn clear(&self, keeps_logs: bool) -> Result<()> {
        if self.not_small.is_none() {
            umount2(&self.path("locks"), MntFlags::MNT_DETACH)?;
        }
        Ok(fs::remove_dir_all(if keeps_logs { self.path("until") } else { self.folder.clone() })?)
    }
}

/// Mounts a tmpfs that only this process and its descendants see.
fn mount_small(at: &Path) -> Result<()> {
    let (user, group) = (geteuid(), getegid());
    if unshare(CloneFlags::CLONE_NEWNS).is_err() {
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUSER)?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("{user} {user} 1"))?;
        fs::write("/proc/self/gid_map", format!("{group} {group} 1"))?;
    }
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    Ok(mount(Some("tmpfs"), at, Some("tmpfs"), MsFlags::empty(), Some("size=4m,mode=700"))?)
}

//! Decides which types of file system can be trusted with locks. The daemon, the doctor and
//! docs/several-daemons/file-systems.md all use this one table.
//!
//! The kernel itself keeps the locks of a file system that has no `lock` operation
//! (`vfs_lock_file` in fs/locks.c), and of FUSE if the program behind it implements no locks
//! (`fuse_file_lock` in fs/fuse/file.c). That is right where no other host can reach the files, and
//! grants a lock twice where one can. So a type is local only if it is known to be. Types that are
//! known to grant locks twice are refused, and all others are served with a warning.

/// A row of the table.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FileSystem {
    /// Its types in /proc/self/mountinfo; for FUSE, what follows `fuse.` there.
    types: &'static [&'static str],
    /// The row applies only to mounts with one of these options. If it is empty, it applies to all.
    options: &'static [&'static str],
    /// Whether it may be under a lock directory.
    pub support: Support,
    /// The reason for the verdict, for messages.
    pub why: &'static str,
    /// What to do about it; after `RefusedOption`, how to mount it instead.
    pub remedy: &'static str,
}

/// Whether a file system may be under a lock directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Support {
    /// It belongs to this host alone.
    Local,
    /// It is an interface of the kernel, such as /proc, in which no lock file can be created.
    NoFiles,
    /// NFSv4, which has steps of its own.
    Nfs4,
    /// CephFS, which has its own ranges, times and proofs.
    Ceph,
    /// NFS before version 4.
    OldNfs,
    /// Its locks may or may not hold, so it is served with a warning.
    Unproven,
    /// A lock could be granted twice.
    Refused,
    /// A lock could be granted twice because of the mount option.
    RefusedOption,
    /// A lock could be granted twice, unless this is set.
    Unless(Setting),
}

/// A setting that makes a file system's locks hold across hosts, but is not a mount option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setting {
    /// The volume option `client.strict-locks` of GlusterFS.
    GlusterStrictLocks,
    /// `tuneUseGlobalFileLocks` in the configuration of a BeeGFS client.
    BeegfsGlobalLocks,
}

const NFS: &[&str] = &["nfs", "nfs4"];
const LOCKS_STAY_ON_HOST: &str = "locks stay on each host, so two hosts can be granted the same one";
pub(super) const USE_ANOTHER: &str =
    "use NFSv4, or a directory on a disk of this host if no other host takes these locks";

const CEPH: &str = "the metadata servers keep the locks, and daemons notice when they drop one";

/// The table. The first row that applies counts, so rows with options precede those without.
static FILE_SYSTEMS: &[FileSystem] = &[
    FileSystem {
        // Disks, memory, and what is stacked on them (see `stacked`). None has a `lock` operation.
        types: &[
            "adfs",
            "affs",
            "aufs",
            "bcachefs",
            "bfs",
            "btrfs",
            "devtmpfs",
            "ecryptfs",
            "exfat",
            "ext2",
            "ext3",
            "ext4",
            "f2fs",
            "hfs",
            "hfsplus",
            "hpfs",
            "jffs2",
            "jfs",
            "minix",
            "msdos",
            "nilfs2",
            "ntfs",
            "ntfs3",
            "omfs",
            "overlay",
            "overlayfs",
            "ramfs",
            "reiser4",
            "reiserfs",
            "rootfs",
            "shiftfs",
            "simfs",
            "sysv",
            "tmpfs",
            "ubifs",
            "udf",
            "ufs",
            "vfat",
            "xfs",
            "yaffs2",
            "zfs",
        ],
        options: &[],
        support: Support::Local,
        why: "only this host can mount it, and its kernel keeps the locks",
        remedy: "",
    },
    FileSystem {
        types: &[
            "binfmt_misc",
            "bpf",
            "cgroup",
            "cgroup2",
            "configfs",
            "debugfs",
            "devpts",
            "efivarfs",
            "fusectl",
            "mqueue",
            "proc",
            "pstore",
            "securityfs",
            "selinuxfs",
            "sysfs",
            "tracefs",
        ],
        options: &[],
        support: Support::NoFiles,
        why: "the kernel shows itself in it, and nobody can create a lock file",
        remedy: "choose a directory on a disk",
    },
    FileSystem {
        types: &["autofs"],
        options: &[],
        support: Support::Refused,
        why: "nothing is mounted there yet",
        remedy: "mount it before the daemon starts",
    },
    FileSystem {
        types: NFS,
        options: &["vers=2", "vers=3"],
        support: Support::OldNfs,
        why: "a lock outlives its host there until someone clears it",
        remedy: "with vers=4.2",
    },
    FileSystem {
        types: NFS,
        options: &["soft", "softerr"],
        support: Support::RefusedOption,
        why: "an unlock that times out counts as done, and a lock as granted",
        remedy: "hard",
    },
    FileSystem {
        types: NFS,
        options: &["ro"],
        support: Support::RefusedOption,
        why: "lock files cannot be created",
        remedy: "read-write",
    },
    FileSystem {
        types: NFS,
        options: &["nolock"],
        support: Support::RefusedOption,
        why: "locks would stay on this host",
        remedy: "without nolock",
    },
    FileSystem {
        types: NFS,
        options: &["local_lock=all", "local_lock=posix"],
        support: Support::RefusedOption,
        why: "locks would stay on this host",
        remedy: "with local_lock=none",
    },
    FileSystem {
        types: NFS,
        options: &[],
        support: Support::Nfs4,
        why: "the server keeps the locks, and daemons notice when it drops one",
        remedy: "",
    },
    FileSystem { types: &["ceph"], options: &["recover_session=clean"], support: Support::Ceph, why: CEPH, remedy: "" },
    FileSystem {
        // Measured: once its session was ended, the mount refused everything until it was mounted
        // again.
        types: &["ceph"],
        options: &[],
        support: Support::Refused,
        why: "a host that was cut off for a minute can never use the mount again",
        remedy: "mount it with recover_session=clean",
    },
    FileSystem { types: &["ceph-fuse"], options: &[], support: Support::Ceph, why: CEPH, remedy: "" },
    FileSystem {
        // ocfs2_fops_no_plocks in fs/ocfs2/file.c.
        types: &["ocfs2"],
        options: &["localflocks"],
        support: Support::RefusedOption,
        why: LOCKS_STAY_ON_HOST,
        remedy: "without localflocks",
    },
    FileSystem {
        // o2cb is the only cluster stack without fcntl locks (fs/ocfs2/stack_o2cb.c), and the only
        // one with a heartbeat (ocfs2_verify_heartbeat in fs/ocfs2/super.c). Old tools name no
        // stack. Measured: locks were granted twice.
        types: &["ocfs2"],
        options: &["cluster_stack=o2cb", "heartbeat=local", "heartbeat=global"],
        support: Support::Refused,
        why: "its cluster stack o2cb has no fcntl locks: they stay on each host, and two are granted the same one",
        remedy: "use the cluster stack pcmk, or NFSv4",
    },
    FileSystem {
        // gfs2_file_fops_nolock in fs/gfs2/file.c.
        types: &["gfs2"],
        options: &["localflocks"],
        support: Support::RefusedOption,
        why: LOCKS_STAY_ON_HOST,
        remedy: "without localflocks",
    },
    FileSystem {
        types: &["gfs2", "ocfs2"],
        options: &[],
        support: Support::Unproven,
        why: "a host that is cut off keeps working while another one is granted its lock, unless the cluster powers it off",
        remedy: "let the cluster power off such hosts, or use NFSv4",
    },
    FileSystem {
        // ll_sbi_flags in lustre/llite/llite_lib.c.
        types: &["lustre"],
        options: &["localflock"],
        support: Support::RefusedOption,
        why: LOCKS_STAY_ON_HOST,
        remedy: "with flock",
    },
    FileSystem {
        types: &["lustre"],
        options: &["noflock"],
        support: Support::RefusedOption,
        why: "nothing can be locked",
        remedy: "with flock",
    },
    FileSystem {
        // mount.cifs(8): "Do not send byte range lock requests to the server".
        types: &["cifs", "smb3", "smbfs"],
        options: &["nobrl"],
        support: Support::RefusedOption,
        why: LOCKS_STAY_ON_HOST,
        remedy: "without nobrl",
    },
    FileSystem {
        // orangefs_lock in fs/orangefs/file.c: it locks on this host, or not at all.
        types: &["pvfs2", "orangefs"],
        options: &[],
        support: Support::Refused,
        why: "locks stay on this host, or nothing can be locked",
        remedy: USE_ANOTHER,
    },
    FileSystem {
        // There is no `lock` in coda_file_operations (fs/coda/file.c) and vboxsf_reg_fops
        // (fs/vboxsf/file.c).
        types: &["coda", "vboxsf"],
        options: &[],
        support: Support::Refused,
        why: LOCKS_STAY_ON_HOST,
        remedy: USE_ANOTHER,
    },
    FileSystem {
        // "byte-range locks only enforced for processes on this machine" (afs_vnop_flock.c of
        // OpenAFS). The kernel's own client refuses them (fs/afs/flock.c). Ours are such locks.
        types: &["afs"],
        options: &[],
        support: Support::Refused,
        why: "only whole files can be locked on the server: other locks stay on this host, or fail",
        remedy: USE_ANOTHER,
    },
    FileSystem {
        // v9fs_file_lock in fs/9p/vfs_file.c reports success and does nothing.
        types: &["9p"],
        options: &["version=9p2000.u", "noextend"],
        support: Support::RefusedOption,
        why: "every lock is granted, even while another program holds it",
        remedy: "with version=9p2000.L",
    },
    FileSystem {
        // Directories that a virtual machine gets from its host. QEMU's server for 9p grants every
        // lock (v9fs_lock in hw/9pfs/9p.c), and virtiofsd leaves locks to the guest. WSL and Docker
        // Desktop use both.
        types: &["9p", "virtiofs", "drvfs", "fakeowner", "grpcfuse"],
        options: &[],
        support: Support::Unproven,
        why: "locks can stay in this virtual machine, and exclude nobody outside it",
        remedy: "use it only if no other machine takes these locks",
    },
    FileSystem {
        // Measured: after its servers had restarted one after another, a held lock was granted to
        // another host.
        types: &["glusterfs"],
        options: &[],
        support: Support::Unless(Setting::GlusterStrictLocks),
        why: "a held lock can be granted to another host when the volume's servers restart, and no strict locks are seen",
        remedy: "run: gluster volume set VOLUME client.strict-locks on, and mount the whole volume again",
    },
    FileSystem {
        types: &["beegfs", "beegfs_nodev", "fhgfs"],
        options: &[],
        support: Support::Unless(Setting::BeegfsGlobalLocks),
        why: "locks stay on each host by default, so two hosts can be granted the same one",
        remedy: "set tuneUseGlobalFileLocks = true in beegfs-client.conf on every host, and mount it again",
    },
    FileSystem {
        // Programs behind FUSE that implement no locks: there is no `lock` in sshfs_oper (sshfs.c)
        // and s3fs_oper (s3fs.cpp), and the others are for buckets, whose mounts do not know of
        // each other.
        types: &["sshfs", "s3fs", "gcsfuse", "rclone", "mountpoint-s3"],
        options: &[],
        support: Support::Refused,
        why: LOCKS_STAY_ON_HOST,
        remedy: USE_ANOTHER,
    },
    FileSystem {
        // NTFS and others, where a program reads the disk. libfuse may rename an open file that is
        // deleted, and let it stay.
        types: &["fuseblk"],
        options: &[],
        support: Support::Unproven,
        why: "only this host can mount it, but nobody has tested the program that drives it",
        remedy: "use a file system of the kernel if you can",
    },
    FileSystem {
        types: &["davfs", "fuse", "gpfs", "lustre", "cifs", "smb3", "smbfs", "ncpfs"],
        options: &[],
        support: Support::Unproven,
        why: UNTESTED.why,
        remedy: UNTESTED.remedy,
    },
];

/// The row for every file system that the table does not list.
pub(super) static UNTESTED: FileSystem = FileSystem {
    types: &[],
    options: &[],
    support: Support::Unproven,
    why: "nobody has tested whether locks hold there when a host is cut off, and lost locks are not noticed",
    remedy: "use NFSv4 or a local file system if you can",
};

/// A BeeGFS whose running client does not show for certain that it shares its locks.
pub(super) static UNCONFIRMED: FileSystem = FileSystem {
    types: &[],
    options: &[],
    support: Support::Unproven,
    why: "/proc/fs/beegfs does not confirm that this mount has tuneUseGlobalFileLocks, without which two hosts can be \
          granted the same lock; lost locks are not noticed",
    remedy: "mount it again if the setting is newer than the mount, and run distrilock doctor DIR --peer HOST",
};

impl FileSystem {
    pub(super) fn identify(kind: &str, source: &str, options: &[String]) -> &'static Self {
        let program = fuse_program(kind, source);
        for row in FILE_SYSTEMS {
            let is_type_listed = match program {
                // A FUSE program may call itself anything, even ext4, so it never counts as local.
                Some(program) => row.support != Support::Local && row.types.contains(&program),
                None => row.types.contains(&kind),
            };
            if !is_type_listed {
                continue;
            }
            if row.options.is_empty() || row.matching_option(options).is_some() {
                return row;
            }
        }
        &UNTESTED
    }

    /// Returns the first of a mount's options that makes this row apply, so that a refusal can name
    /// it.
    pub(super) fn matching_option<'a>(&self, options: &'a [String]) -> Option<&'a str> {
        options.iter().map(String::as_str).find(|option| self.options.contains(option))
    }

    /// Returns whether a type, as in a mount unit or in /etc/fstab, is known to belong to this host
    /// alone. Any other may be that of a mount helper, such as `efs` or `aznfs`.
    pub(super) fn is_local(kind: &str) -> bool {
        matches!(Self::identify(kind, "", &[]).support, Support::Local | Support::NoFiles)
    }

    /// Returns whether a type of file system whose locks are [`Support::Unproven`] is made for
    /// several hosts. An eCryptfs on top of such a type is refused: it does not pass locks down, so
    /// two hosts could get the same lock.
    pub(super) fn is_shared(kind: &str) -> bool {
        ["cifs", "smb3", "smbfs", "ncpfs", "gfs2", "ocfs2", "gpfs", "lustre"].contains(&kind)
    }
}

/// The program behind a FUSE mount is either part of the type, as in `fuse.sshfs`, or the type is
/// `fuse` and the source begins with the program, as in `sshfs#host:/path` or `mountpoint-s3`.
fn fuse_program<'a>(kind: &'a str, source: &'a str) -> Option<&'a str> {
    if let Some(("fuse" | "fuseblk", program)) = kind.split_once('.') {
        return Some(program);
    }
    if kind == "fuse" {
        return source.split('#').next();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::entry::entries;
    use super::*;

    const MANUAL: &str = include_str!("../../../../docs/several-daemons/file-systems.md");

    /// Lines of /proc/self/mountinfo as the kernel writes them, after the dash.
    #[test]
    fn each_kind_of_mount() {
        use Support::{Local, NoFiles, OldNfs, Refused, RefusedOption, Unless, Unproven};
        for (line, support) in [
            ("ext4 /dev/vda1 rw,discard", Local),
            ("btrfs /dev/sda2 rw,ssd,subvolid=256,subvol=/@home", Local),
            ("overlay overlay rw,lowerdir=/l,upperdir=/u,workdir=/w", Local),
            ("zfs tank/locks rw,xattr,posixacl", Local),
            ("bcachefs /dev/sda:/dev/sdb rw", Local),
            ("proc proc rw", NoFiles),
            ("autofs systemd-1 rw,fd=54,pgrp=1,timeout=0,minproto=5,maxproto=5,direct,pipe_ino=1", Refused),
            ("nfs4 files:/x rw,vers=4.2,hard,proto=tcp,local_lock=none", Support::Nfs4),
            ("nfs files:/x rw,vers=3,hard,proto=tcp,local_lock=none", OldNfs),
            ("nfs4 files:/x rw,vers=4.2,softerr,proto=tcp,local_lock=none", RefusedOption),
            ("ocfs2 /dev/sdb rw,_netdev,heartbeat=local,nointr,data=ordered,errors=remount-ro", Refused),
            ("ocfs2 /dev/sdb rw,_netdev,heartbeat=global,cluster_stack=o2cb,coherency=full", Refused),
            ("ocfs2 /dev/sdb rw,heartbeat=none,nointr,cluster_stack=pcmk,coherency=full", Unproven),
            ("ocfs2 /dev/sdb rw,heartbeat=none,nointr,localflocks,,cluster_stack=pcmk", RefusedOption),
            ("gfs2 /dev/sdb rw,relatime", Unproven),
            ("gfs2 /dev/sdb rw,localflocks", RefusedOption),
            ("lustre 10.0.0.1@tcp:/scratch rw,checksum,flock,user_xattr,lruresize", Unproven),
            ("lustre 10.0.0.1@tcp:/scratch rw,checksum,localflock,user_xattr,lruresize", RefusedOption),
            ("cifs //files/x rw,vers=3.1.1,cache=strict,username=x,serverino,mapposix", Unproven),
            ("cifs //files/x rw,vers=3.1.1,cache=strict,username=x,serverino,mapposix,nobrl", RefusedOption),
            ("pvfs2 tcp://orange:3334/orangefs rw,local_lock", Refused),
            ("vboxsf vagrant rw,iocharset=utf8,uid=1000,gid=1000", Refused),
            ("afs AFS rw", Refused),
            ("9p share rw,access=client,trans=virtio", Unproven),
            ("9p share rw,access=any,trans=tcp,version=9p2000.u,port=564", RefusedOption),
            ("9p C:\\134 rw,dirsync,aname=drvfs;path=C:\\;uid=1000;symlinkroot=/mnt/,trans=fd", Unproven),
            ("virtiofs share rw", Unproven),
            ("fakeowner /run/host_mark/Users rw,fakeowner", Unproven),
            ("ceph 10.0.0.1:6789:/ rw,name=admin,secret=<hidden>,acl", Refused),
            ("ceph 10.0.0.1:6789:/ rw,name=admin,secret=<hidden>,recover_session=clean,acl", Support::Ceph),
            ("fuse.ceph-fuse ceph-fuse rw,user_id=0,group_id=0,allow_other", Support::Ceph),
            ("fuse.glusterfs 10.0.0.1:/locks rw,user_id=0,allow_other", Unless(Setting::GlusterStrictLocks)),
            ("beegfs beegfs_nodev rw,cfgFile=/etc/beegfs/beegfs-client.conf", Unless(Setting::BeegfsGlobalLocks)),
            ("fuse.sshfs host:/x rw,user_id=0,group_id=0", Refused),
            ("fuse sshfs#host:/x rw,user_id=0,group_id=0", Refused),
            ("fuse mountpoint-s3 rw,user_id=0,group_id=0", Refused),
            ("fuse.rclone remote: rw,user_id=0,group_id=0", Refused),
            ("fuse.ext4 program rw,user_id=0,group_id=0", Unproven),
            ("fuse /dev/fuse rw,user_id=0,group_id=0", Unproven),
            ("fuseblk /dev/sdc1 rw,user_id=0,group_id=0,blksize=4096", Unproven),
            ("newfs thing rw", Unproven),
        ] {
            let mounts = entries(format!("30 22 0:40 / /srv/locks rw,relatime shared:1 - {line}").as_bytes());
            let [mount] = &*mounts else { panic!("{line} is not read") };
            let found = FileSystem::identify(&mount.kind, &mount.source, &mount.options);
            assert_eq!(found.support, support, "{line}");
        }
    }

    /// Types as they are in mount units and /etc/fstab, where they may be those of mount(8).
    #[test]
    fn types_of_mount_units() {
        for kind in ["nfs", "nfs4", "ceph", "cifs", "sshfs", "fuse.ext4", "glusterfs", "9p", "efs", "aznfs", ""] {
            assert!(!FileSystem::is_local(kind), "{kind}");
        }
        for kind in ["ext4", "tmpfs", "proc"] {
            assert!(FileSystem::is_local(kind), "{kind}");
        }
    }

    fn code(words: &[&str], between: &str) -> String {
        words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(between)
    }

    fn row(what: &str, known: &FileSystem) -> String {
        let support = match known.support {
            Support::Local | Support::Nfs4 | Support::Ceph => "served".to_owned(),
            Support::Unproven => format!("served with a warning: {}", known.why),
            // The refusal itself gives the reason.
            _ => "refused".to_owned(),
        };
        let mount_it = if matches!(known.support, Support::RefusedOption | Support::OldNfs) { "mount it " } else { "" };
        format!("| {what} | {support} | {mount_it}{} |\n", known.remedy).replace("|  |", "| |")
    }

    /// The manual has this table.
    #[test]
    fn the_manual_says_the_same() {
        let mut table = String::new();
        for known in FILE_SYSTEMS {
            let with = if known.options.is_empty() { "" } else { " with " };
            let what = code(known.types, ", ") + with + &code(known.options, " or ");
            table += &row(&what, known);
        }
        table += &row("any other", &UNTESTED);
        assert!(MANUAL.contains(&table), "docs/several-daemons/file-systems.md should have these rows:\n{table}");
    }
}

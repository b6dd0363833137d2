//! The smallest Ceph cluster that serves a CephFS: a monitor, an OSD on a sparse file, and two
//! metadata servers, of which one takes over from the other. Everything runs from a tree of
//! Debian's packages, in the first network namespace of the lab; what it writes is in memory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use distrilock_testing::eventually;

use crate::host::sh;

/// The cluster's address, which every host can reach.
const ADDRESS: &str = "10.41.0.1";

/// What [`Cluster::obey`] knows: the metadata server fails, and another one serves.
pub(crate) const FAIL_OVER: &str = "fail over";
pub(crate) const AWAIT: &str = "serve";

/// The OSD answers nothing for 25 seconds.
pub(crate) const STALL_OSD: &str = "stall the OSD";

/// Followed by the path of a file of the cluster's machine: the answer is its text.
pub(crate) const READ: &str = "read ";

/// Followed by a host's address: its sessions are ended.
pub(crate) const EVICT: &str = "evict ";

const ID: &str = "41600000-0000-4000-8000-000000000001";

/// The metadata servers.
const SERVERS: [&str; 2] = ["a", "b"];

pub(crate) struct Cluster {
    tree: PathBuf,
    osd: Option<Child>,
    servers: Mutex<Vec<(&'static str, Child)>>,
}

impl Cluster {
    pub(crate) fn start(tree: &Path) -> Self {
        let at = tree.display();
        sh(&format!(
            "ip address add {ADDRESS}/32 dev lo
             mount --rbind /dev {at}/dev
             mount -t proc proc {at}/proc
             for place in etc/ceph var/lib/ceph var/log/ceph run tmp mnt; do
                 mkdir -p {at}/$place && mount -t tmpfs lab {at}/$place
             done
             mkdir -p {at}/var/lib/ceph/mon/ceph-a {at}/var/lib/ceph/osd/ceph-0 {at}/run/ceph {at}/mnt/ceph
             mkdir -p {at}/var/lib/ceph/mds/ceph-a {at}/var/lib/ceph/mds/ceph-b"
        ));
        fs::write(tree.join("etc/ceph/ceph.conf"), settings()).expect("memory is left");
        let mut cluster = Self { tree: tree.to_owned(), osd: None, servers: Mutex::default() };
        let place = format!("[v2:{ADDRESS}:41600/0,v1:{ADDRESS}:41601/0]");
        cluster.run(&format!(
            "monmaptool --create --clobber --fsid {ID} --addv a '{place}' /tmp/monmap
             admin=/etc/ceph/ceph.client.admin.keyring
             ceph-authtool --create-keyring $admin --gen-key -n client.admin \\
                 --cap mon 'allow *' --cap osd 'allow *' --cap mds 'allow *'
             ceph-authtool --create-keyring /tmp/keyring --gen-key -n mon. --cap mon 'allow *'
             ceph-authtool /tmp/keyring --import-keyring $admin
             ceph-mon --mkfs -i a --monmap /tmp/monmap --keyring /tmp/keyring"
        ));
        drop(cluster.spawn("mon", "ceph-mon -f -i a"));
        cluster.run(&format!(
            "timeout 60 ceph osd new {ID} 0
             ceph auth get-or-create osd.0 mon 'allow profile osd' osd 'allow *' -o /var/lib/ceph/osd/ceph-0/keyring
             ceph-osd -i 0 --mkfs --osd-uuid {ID}
             for name in a b; do
                 ceph auth get-or-create mds.$name mon 'profile mds' osd 'allow rwx' mds allow \\
                     -o /var/lib/ceph/mds/ceph-$name/keyring
             done"
        ));
        cluster.osd = Some(cluster.spawn("osd", "ceph-osd -f -i 0"));
        SERVERS.iter().for_each(|name| cluster.serve(name));
        cluster.run(
            "ceph osd pool create meta 8; ceph osd pool create data 8; ceph fs new cephfs meta data
             ceph fs set cephfs session_timeout 30; ceph fs set cephfs session_autoclose 40",
        );
        cluster.await_server();
        cluster
    }

    /// Runs a line of shell in the tree; it must succeed.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        let output =
            Command::new("chroot").arg(&self.tree).args(["sh", "-ec", line]).output().expect("chroot is there");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn spawn(&self, name: &str, line: &str) -> Child {
        let log = File::create(self.tree.join(format!("tmp/{name}.log"))).expect("memory is left");
        let mut command = Command::new("chroot");
        command.arg(&self.tree).args(["sh", "-c", &format!("exec {line}")]).stdin(Stdio::null());
        command.stdout(log.try_clone().expect("descriptors are left")).stderr(log).spawn().expect("chroot is there")
    }

    fn serve(&self, name: &'static str) {
        let server = self.spawn(name, &format!("ceph-mds -f -i {name}"));
        self.servers.lock().expect("nobody panics with it").push((name, server));
    }

    /// The metadata server that serves.
    fn active(&self) -> Option<&'static str> {
        let state = self.run("ceph mds stat");
        SERVERS.into_iter().find(|name| state.contains(&format!("0={name}=up:active")))
    }

    fn await_server(&self) {
        eventually("a metadata server serves", || self.active().is_some());
    }

    /// Does what a scenario asks for.
    pub(crate) fn obey(&self, line: &str) -> Option<String> {
        match line {
            FAIL_OVER => self.fail_over(),
            STALL_OSD => drop(sh(&format!("kill -STOP {0}; sleep 25; kill -CONT {0}", self.osd.as_ref()?.id()))),
            AWAIT => self.await_server(),
            _ => match line.strip_prefix(READ) {
                Some(file) => return fs::read_to_string(self.tree.join(file.trim_start_matches('/'))).ok(),
                None => self.evict(line.strip_prefix(EVICT)?),
            },
        }
        Some(String::new())
    }

    /// Kills the metadata server that serves, and starts it again as the one that waits.
    fn fail_over(&self) {
        let name = self.active().expect("one serves");
        let process = self.process_of_active();
        let mut servers = self.servers.lock().expect("nobody panics with it");
        let place = servers.iter().position(|(one, _)| *one == name).expect("it was started");
        let (_, mut server) = servers.swap_remove(place);
        drop(servers);
        server.kill().expect("it is our child");
        server.wait().expect("it is our child");
        self.serve(name);
        // The monitor learns of the death when the new process reports under the same name. If that
        // one is slow to start, it would wait for `mds_beacon_grace`, 15 s, and hosts would lose
        // their locks. The command fails if the monitor knows already.
        self.run(&format!("ceph mds fail {process} || true"));
    }

    /// The monitor's number for the process that serves, its "gid".
    fn process_of_active(&self) -> u64 {
        let state: serde_json::Value =
            serde_json::from_str(&self.run("ceph fs get cephfs -f json")).expect("it is JSON");
        state["mdsmap"]["up"]["mds_0"].as_u64().expect("one serves")
    }

    /// Ends the sessions of a client with this address, as an administrator does.
    fn evict(&self, address: &str) {
        let name = self.active().expect("one serves");
        let sessions = self.run(&format!("ceph daemon mds.{name} session ls"));
        let sessions: serde_json::Value = serde_json::from_str(&sessions).expect("it is JSON");
        // "client.4121 10.0.3.2:0/123" or "client.4121 v1:10.0.3.2:0/123".
        let is_its = |session: &&serde_json::Value| {
            session["inst"].as_str().is_some_and(|client| client.contains(&format!("{address}:")))
        };
        let its: Vec<_> = sessions.as_array().expect("a list").iter().filter(is_its).collect();
        assert!(!its.is_empty(), "{address} has no session: {sessions}");
        for session in its {
            self.run(&format!("ceph daemon mds.{name} session evict {}", session["id"]));
        }
    }
}

fn settings() -> String {
    format!(
        "[global]
fsid = {ID}
mon_host = [v2:{ADDRESS}:41600/0,v1:{ADDRESS}:41601/0]
public_addr = {ADDRESS}
ms_bind_port_min = 41610
ms_bind_port_max = 41699
osd_pool_default_size = 1
osd_pool_default_min_size = 1
mon_allow_pool_size_one = true
osd_crush_chooseleaf_type = 0
osd_memory_target = 939524096
bluestore_block_size = 1073741824
mon_data_avail_crit = 1
mon_data_avail_warn = 2
admin_socket = /run/ceph/$name.asok
pid_file =
run_dir = /run/ceph
[client.nfs]
# rados(8) would wait for the socket of a frozen nfs-ganesha.
admin_socket =
[mds]
mds_cache_memory_limit = 268435456
mds_reconnect_timeout = 30
"
    )
}

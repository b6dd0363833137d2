//! Two NFS servers in front of the cluster, with the files of docs/several-daemons/nfs-heads.md:
//! keepalived gives one of them the address that the hosts mount, and starts and kills nfs-ganesha.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Mutex;

use distrilock_testing::eventually;

use crate::host::{Host, sh};

/// The address that moves.
pub(crate) const ADDRESS: &str = "10.9.0.60";

/// What [`Heads::obey`] knows: the server that has the address dies; the other one serves, and the
/// dead one waits again.
pub(crate) const DIES: &str = "head dies";
pub(crate) const AWAIT: &str = "head serves";

/// The server that has the address cannot reach the cluster any more, and the other one serves; it
/// can again.
pub(crate) const CUT: &str = "head cut off";
pub(crate) const HEAL: &str = "head healed";

/// The server that waits begins to serve as well, at an address of its own, which is the answer: as
/// another server, or as if the two had lost sight of each other. It ends that.
pub(crate) const BOTH: &str = "both heads serve";
pub(crate) const SPLIT: &str = "heads part";
pub(crate) const ONE: &str = "one head serves";

/// The server with the higher address of its own serves: of two masters, keepalived keeps that one.
pub(crate) const HIGHER: &str = "higher head serves";

/// No packet passes between the servers until both serve; then one of them gives the address up.
pub(crate) const PART_AND_MEET: &str = "heads part and meet";

/// nfs-ganesha is frozen, and the other server serves.
pub(crate) const HANGS: &str = "head hangs";

/// The answer is the process ID of each nfs-ganesha that runs.
pub(crate) const PROCESS: &str = "head's process";

const NAMES: [&str; 2] = ["a", "b"];

/// The way to the hosts.
const HOSTS: &str = "10.0.0.0/16 via 10.9.0.2";

/// What is different in the lab: addresses, shorter times, and no systemd.
const REPLACED: [(&str, &str); 7] = [
    ("Lease_Lifetime = 60", "Lease_Lifetime = 30"),
    ("Grace_Period = 90", "Grace_Period = 30"),
    ("fall 4", "fall 2"),
    ("192.0.2.0/24", "10.0.0.0/16"),
    ("192.0.2.60/24", "10.9.0.60/24"),
    ("interface eth0", "interface eth1"),
    ("/usr/bin/systemctl", "/etc/keepalived/systemctl"),
];

/// Stands for systemctl and the unit nfs-ganesha.
const SYSTEMCTL: &str = "#!/bin/sh
number=$(cat /run/ganesha.pid 2>/dev/null) && kill -KILL \"$number\" 2>/dev/null
rm -f /run/ganesha.pid
[ \"$1\" = stop ] || exec ganesha.nfsd -L /tmp/ganesha.log -f /etc/ganesha/ganesha.conf -p /run/ganesha.pid
";

/// Starts nfs-ganesha under another name, so that it ends no session.
const AS_ANOTHER: &str = r#"sed 's/nodeid = .*/nodeid = "two";/' /etc/ganesha/ganesha.conf > /etc/ganesha/too.conf
ganesha.nfsd -L /tmp/ganesha.log -f /etc/ganesha/too.conf -p /run/ganesha.pid"#;

/// A server. Its first network leads to the cluster, its second one to the hosts.
struct Head {
    host: Host,
    keepalived: Mutex<Option<Child>>,
}

pub(crate) struct Heads {
    tree: PathBuf,
    heads: Vec<Head>,
}

impl Heads {
    pub(crate) fn start(tree: &Path) -> Self {
        let heads = (0..).zip(NAMES).map(|(n, name)| head(tree, 201 + n, name)).collect();
        let heads = Self { tree: tree.to_owned(), heads };
        heads.heads.iter().for_each(|head| heads.wait(head));
        eventually("an NFS server serves", || heads.active().is_some());
        heads
    }

    /// Does what a scenario asks for.
    pub(crate) fn obey(&self, line: &str) -> Option<String> {
        match line {
            DIES => self.active()?.die(),
            AWAIT => {
                eventually("the other server serves", || self.active().is_some());
                self.heads.iter().for_each(|head| self.wait(head));
            }
            CUT => {
                let cut = self.active()?;
                cut.host.cut();
                self.await_takeover(cut);
            }
            HANGS => {
                let hung = self.active()?;
                self.in_tree(hung, "kill -STOP $(cat /run/ganesha.pid)");
                self.await_takeover(hung);
            }
            HEAL => self.heads.iter().for_each(|head| head.host.heal()),
            BOTH => return Some(self.also_serves(self.waiting()?, AS_ANOTHER)),
            SPLIT => return Some(self.also_serves(self.waiting()?, "/etc/keepalived/nfs-head start")),
            ONE => drop(self.in_tree(self.waiting()?, "/etc/keepalived/nfs-head stop")),
            HIGHER if self.heads[1].has_address() => {}
            HIGHER => return self.obey(DIES).and_then(|_| self.obey(AWAIT)),
            PART_AND_MEET => {
                let second = self.waiting()?;
                self.isolate("on");
                self.await_answer(second);
                self.isolate("off");
                eventually("the second server gives the address up", || !second.has_address());
            }
            PROCESS => return Some(self.heads.iter().map(|head| self.in_tree(head, "cat /run/ganesha.pid")).collect()),
            _ => return None,
        }
        Some(String::new())
    }

    /// The server that has the address, if it answers.
    fn active(&self) -> Option<&Head> {
        TcpStream::connect((ADDRESS, 2049)).ok()?;
        self.heads.iter().find(|head| head.has_address())
    }

    fn waiting(&self) -> Option<&Head> {
        let active = self.active()?;
        self.heads.iter().find(|head| head.host.name != active.host.name)
    }

    /// Starts the server of a head beside the other one; returns its address.
    fn also_serves(&self, head: &Head, command: &str) -> String {
        self.in_tree(head, command);
        self.await_answer(head);
        format!("10.9.0.{}", head.host.number())
    }

    fn await_answer(&self, head: &Head) {
        let call = "timeout 4 rpcinfo -a 127.0.0.1.8.1 -T tcp 100003 4";
        eventually("nfs-ganesha answers", || self.in_tree(head, call).contains("ready"));
    }

    fn await_takeover(&self, from: &Head) {
        eventually("the server gives the address up", || !from.has_address());
        let is_other = |head: &Head| head.host.name != from.host.name;
        eventually("the other server serves", || self.active().is_some_and(is_other));
    }

    /// Isolated ports of a bridge reach all ports but each other (bridge(8)).
    fn isolate(&self, on_or_off: &str) {
        for head in &self.heads {
            sh(&format!("bridge link set dev p{} isolated {on_or_off}", head.host.number()));
        }
    }

    fn in_tree(&self, head: &Head, line: &str) -> String {
        let output = head.host.command("chroot").arg(&self.tree).args(["sh", "-c", line]).output();
        String::from_utf8_lossy(&output.expect("nsenter is there").stdout).into_owned()
    }

    /// keepalived runs, and waits for its turn.
    fn wait(&self, head: &Head) {
        let mut keepalived = head.keepalived.lock().expect("nobody panics with it");
        if keepalived.is_none() {
            // A machine that boots has no such files.
            head.host.output(&format!("rm -f {0}/run/*.pid {0}/run/nfs-head.*", self.tree.display()));
            let mut command = head.host.command("chroot");
            command.arg(&self.tree).args(["keepalived", "--dont-fork", "--log-console", "--vrrp"]);
            let log = fs::File::create(format!("/run/lab/keepalived-{}", head.host.name)).expect("memory is left");
            command.stdout(log.try_clone().expect("descriptors are left")).stderr(log).stdin(Stdio::null());
            *keepalived = Some(command.spawn().expect("nsenter is there"));
        }
    }
}

impl Head {
    fn has_address(&self) -> bool {
        self.host.output("ip address show dev eth1").contains(ADDRESS)
    }

    /// Everything on it ends at once, and nobody hears from it.
    fn die(&self) {
        let (network, holder) = (self.host.network(), self.host.process_id());
        sh(&format!(
            "ip -n {network} link set eth1 down
             for number in $(ip netns pids {network}); do
                 [ $number = {holder} ] || kill -KILL $number || true
             done
             ip -n {network} address del {ADDRESS}/24 dev eth1
             ip -n {network} link set eth1 up
             ip -n {network} route add {HOSTS}"
        ));
        if let Some(mut process) = self.keepalived.lock().expect("nobody panics with it").take() {
            let _ = process.wait();
        }
    }
}

fn head(tree: &Path, number: u32, name: &str) -> Head {
    let host = Host::start(&format!("head-{name}"), number);
    let (network, [_, router]) = (host.network(), host.addresses());
    sh(&format!(
        "ip link add p{number} type veth peer name eth1 netns {network}
         ip link set p{number} master br0 up
         ip -n {network} address add 10.9.0.{number}/24 dev eth1
         ip -n {network} link set eth1 up
         ip -n {network} route add 10.41.0.1 via {router}
         ip -n {network} route add {HOSTS}"
    ));
    let tree = tree.display();
    host.output(&format!(
        "for place in run tmp etc/ganesha etc/keepalived; do mount -t tmpfs -o mode=755 lab {tree}/$place; done
         mkdir -p {tree}/run/ceph {tree}/run/ganesha"
    ));
    let write = |file: &str, text: &str| fs::write(host.path(&format!("{tree}/{file}")), text).expect("memory is left");
    for (file, text) in [
        ("ganesha/ganesha.conf", include_str!("../../systemd/examples/nfs-heads/ganesha.conf")),
        ("keepalived/nfs-head", include_str!("../../systemd/examples/nfs-heads/nfs-head")),
        ("keepalived/keepalived.conf", include_str!("../../systemd/examples/nfs-heads/keepalived.conf")),
    ] {
        let text = REPLACED.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to));
        write(&format!("etc/{file}"), &text);
    }
    write("etc/keepalived/systemctl", SYSTEMCTL);
    host.output(&format!("chmod 755 {tree}/etc/keepalived/systemctl {tree}/etc/keepalived/nfs-head"));
    Head { host, keepalived: Mutex::default() }
}

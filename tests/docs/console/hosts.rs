//! Plays the guide to hosts. Each host is a directory, into which all absolute paths lead, and each
//! daemon has a loopback address of its own. Stand-ins do the work of ssh, scp and systemctl.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use distrilock_testing::{DISTRILOCK, Daemon, command, ended, eventually, unix_ms, write_program};
use nix::sys::signal::Signal;
use nix::unistd::Uid;
use tempfile::TempDir;

use super::likeness::is_like;
use super::{ROOT, Step, steps};

pub(super) const PAGE: &str = "operating/hosts.md";

/// This section has a test of its own, since its daemon needs access rules.
const ADMINISTERING: &str = "Administer from another host\n";

const RULES: &str = "etc/distrilock/access.toml";

const HOSTS: [&str; 4] = ["host1", "host2", "host3", "host4"];

/// The hosts that get a daemon, and their addresses.
const ADDRESSES: [(&str, &str); 2] = [("host1", "127.0.0.1"), ("host4", "127.0.0.4")];

/// As on a real host, a command asks the host's own daemon unless there is a client.toml. It does
/// not inherit the locks of its caller.
const SSH: &str = r#"#!/bin/sh
cd "$SITE/${1#root@}" || exit 255
shift
server=unix:$PWD/socket
[ ! -e etc/distrilock/client.toml ] || server=
exec env -i PATH="$PATH" SITE="$SITE" TZ="$TZ" DISTRILOCK_TEST_PATIENCE="$DISTRILOCK_TEST_PATIENCE" \
    DISTRILOCK_SERVER="$server" XDG_CONFIG_HOME="$PWD/etc" bash -c "$*" 2>&1
"#;

const UNITS: &str = "distrilock.service distrilock.socket distrilock-ws.socket distrilock-local.socket";

/// What docs/one-daemon.md has left behind.
const EARLIER: [(&str, &str); 7] = [
    ("host1", "mkdir -p /etc/default /etc/distrilock /var/lib/distrilock && touch /etc/default/distrilock"),
    ("host1", "distrilock cert ca /etc/distrilock/tls"),
    ("host1", "distrilock cert host /etc/distrilock/tls host1"),
    ("host1", "systemctl restart distrilock.socket"),
    ("host1", "distrilock cert client /etc/distrilock/tls host2 --daemon host1"),
    ("host1", "scp -rp /etc/distrilock/tls/clients/host2/distrilock root@host2:/etc/"),
    ("host2", "distrilock run --once-per day nightly -- true"),
];

struct Site {
    daemons: BTreeMap<String, Daemon>,
    /// `IP:PORT` of each host whose daemon has been started.
    endpoints: BTreeMap<String, String>,
    /// The hosts whose own daemon is turned off.
    masked: BTreeSet<String>,
    zone: String,
    folder: TempDir,
}

impl Site {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        symlink(DISTRILOCK, folder.path().join("distrilock")).expect("it is ours");
        write_program(&folder.path().join("ssh"), SSH);
        write_program(&folder.path().join("scp"), "#!/bin/sh\nexec cp \"$@\"\n");
        for host in HOSTS {
            fs::create_dir_all(folder.path().join(host).join("etc")).expect("it is ours");
        }
        // It is about noon in this zone, so the nightly job does not become due again.
        let hour = i64::try_from(unix_ms() / 3_600_000 % 24).expect("it is below 24");
        // host4 has been a client before it gets the daemon.
        let masked = BTreeSet::from(["host2", "host4"].map(str::to_owned));
        Self {
            daemons: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            masked,
            zone: format!("NOON{:+}", hour - 12),
            folder,
        }
    }

    fn root_of(&self, host: &str) -> String {
        self.folder.path().join(host).display().to_string()
    }

    /// Runs a command, which must succeed, and returns what it prints.
    fn enter(&mut self, host: &str, line: &str) -> String {
        if let Some(arguments) = line.strip_prefix("systemctl ") {
            self.systemctl(host, arguments);
            return String::new();
        }
        let ssh = ended(self.ssh(host, line));
        // The status of tar if the running daemon has changed a file meanwhile.
        let has_changed = line.contains(" -cf ") && ssh.code() == 1 && self.daemons.contains_key(host);
        assert!(ssh.code() == 0 || has_changed, "{host}$ {line}\n{}{}", ssh.out, ssh.err);
        self.as_shown(host, &ssh.out)
    }

    fn ssh(&self, host: &str, line: &str) -> Command {
        let folder = self.folder.path();
        let mut ssh = Command::new(folder.join("ssh"));
        // The tests' own command knows how far time limits are stretched.
        ssh.envs(command("", &[]).get_envs().filter_map(|(name, value)| Some((name, value?))));
        let path = format!("{}:{}", folder.display(), std::env::var("PATH").expect("it is set"));
        ssh.env("PATH", path).env("SITE", folder).env("TZ", &self.zone);
        ssh.args([host, &self.as_run(host, line)]);
        ssh
    }

    /// Enters the commands of a text's `console` blocks, and compares their output.
    fn play(&mut self, text: &str) {
        for Step { host, command, output, .. } in steps(text) {
            let printed = self.enter(host, command);
            let mut printed: Vec<&str> = printed.lines().collect();
            let mut shown = output;
            // The advice that follows depends on systemd and on the user. labs/systemd follows it.
            if shown.pop_if(|line| *line == "...").is_some() {
                assert!(printed.len() > shown.len(), "{command} gives no advice");
                printed.truncate(shown.len());
            }
            let (shown, printed) = (shown.join("\n"), printed.join("\n"));
            assert!(is_like(&shown, &printed), "{host}$ {command}\nshows:\n{shown}\nbut prints:\n{printed}");
        }
    }

    /// Replaces the page's paths and addresses with the real ones.
    fn as_run(&self, host: &str, line: &str) -> String {
        let mut line = line.replace(" /", &format!(" {}/", self.root_of(host)));
        for other in HOSTS {
            line = line.replace(&format!("root@{other}:"), &format!("{}/", self.root_of(other)));
        }
        for (name, endpoint) in &self.endpoints {
            for prefix in ["--daemon ", "tls://"] {
                line = line.replace(&format!("{prefix}{name}"), &format!("{prefix}{endpoint}"));
            }
        }
        if line.starts_with("distrilock cert host ") {
            line = line.replace(&format!(" {host}"), &format!(" {}", address_of(host)));
        }
        line
    }

    fn as_shown(&self, host: &str, printed: &str) -> String {
        let mut printed = printed.replace(&self.root_of(host), "");
        for (name, endpoint) in &self.endpoints {
            printed = printed.replace(endpoint, &format!("{name}:40802"));
        }
        for (name, address) in ADDRESSES {
            printed = printed.replace(address, name);
        }
        printed
    }

    fn systemctl(&mut self, host: &str, arguments: &str) {
        match arguments {
            "restart distrilock.socket" => self.start(host),
            "try-reload-or-restart distrilock" => self.reload(host),
            "stop distrilock.socket distrilock.service" => {
                if let Some(mut daemon) = self.daemons.remove(host) {
                    assert!(daemon.terminate().success());
                }
            }
            _ if arguments == format!("--quiet mask --now {UNITS}") => {
                self.masked.insert(host.to_owned());
            }
            _ if arguments == format!("--quiet unmask {UNITS}") => {
                self.masked.remove(host);
            }
            // These matter only at a boot.
            "--quiet enable distrilock.socket"
            | "--quiet disable distrilock.socket"
            | "--quiet mask distrilock.service" => {}
            _ => panic!("there is no stand-in for systemctl {arguments}"),
        }
    }

    fn start(&mut self, host: &str) {
        assert!(!self.masked.contains(host), "the daemon of {host} is masked");
        let root = self.root_of(host);
        let mut setup = Daemon::setup().directory(&PathBuf::from(&root).join("var/lib/distrilock"));
        setup = setup.tcp(&format!("unix:{root}/socket")).tls(&format!("{}:0", address_of(host)));
        for (option, file) in [("--tls-cert", "cert.pem"), ("--tls-key", "key.pem"), ("--tls-client-ca", "ca.pem")] {
            setup = setup.flag(option, &format!("{root}/etc/distrilock/tls/{file}"));
        }
        let rules = format!("{root}/{RULES}");
        if Path::new(&rules).exists() {
            setup = setup.flag("--access", &rules);
        }
        let daemon = setup.start();
        eventually("the daemon has logged its certificate", || readings(&daemon) > 0);
        self.endpoints.insert(host.to_owned(), daemon.addresses("tls").swap_remove(0));
        self.daemons.insert(host.to_owned(), daemon);
    }

    fn reload(&self, host: &str) {
        let daemon = &self.daemons[host];
        let before = readings(daemon);
        daemon.signal(Signal::SIGHUP);
        eventually("the daemon has read its files", || readings(daemon) > before);
    }
}

fn address_of(host: &str) -> &'static str {
    ADDRESSES.iter().find(|(name, _)| *name == host).expect("this host has a daemon").1
}

/// How often the daemon has read its files, of which the certificate is the last.
fn readings(daemon: &Daemon) -> usize {
    daemon.log().iter().filter(|line| line.contains("is valid until")).count()
}

fn page() -> String {
    fs::read_to_string(Path::new(ROOT).join("docs").join(PAGE)).expect("the manual has it")
}

/// A host is added, renewed and retired, and the daemon moves with its authority and its records.
#[test]
fn the_guide_to_hosts_shows_what_its_commands_print() {
    let mut site = Site::new();
    for (host, line) in EARLIER {
        site.enter(host, line);
    }
    for section in page().split("\n## ").filter(|section| !section.starts_with(ADMINISTERING)) {
        site.play(section);
    }
    assert!(site.daemons.keys().eq(["host4"]), "only the new daemon runs");
    assert!(site.masked.contains("host3"), "the new host cannot fall back to its own daemon");
    // A host that is set up again from the daemon's copy finds the new daemon.
    site.enter("host4", "scp -rp /etc/distrilock/tls/clients/host2/distrilock root@host2:/etc/");
    site.enter("host2", "distrilock ping");
    // The revocation has moved too.
    site.enter("host3", "sed -i 's|tls://host1|tls://host4|' /etc/distrilock/client.toml");
    assert_eq!(site.enter("host3", "distrilock ping --quiet || echo refused"), "refused\n");
}

/// With the guide's rules, host2 kicks, pauses and changes a pool, and the other hosts still lock.
#[test]
fn another_host_administers_with_the_rules_of_the_guide() {
    let page = page();
    let section = |heading: &str| page.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let mut site = Site::new();
    // A file that --access names has to exist, so these rules stand for a daemon without any.
    let rules = Path::new(&site.root_of("host1")).join(RULES);
    site.enter("host1", "mkdir -p /etc/distrilock");
    fs::write(&rules, "[[rule]]\nwho = [\"local\", \"cert:*\"]\nmay = [\"lock\"]\n").unwrap();
    site.enter("host1", &format!("chmod 600 /{RULES}"));
    for (host, line) in EARLIER {
        site.enter(host, line);
    }
    site.play(section("Add a host\n"));
    let set_pool = "distrilock pool set licence --size 2";
    let is_denied = |site: &Site, host: &str| ended(site.ssh(host, set_pool)).code() == 77;
    assert!(is_denied(&site, "host2"));

    let job = site.ssh("host3", "distrilock run backup -- sh -c 'touch begun; exec sleep 600'");
    let job = thread::spawn(move || ended(job).code());
    eventually("the job holds its lock", || Path::new(&site.root_of("host3")).join("begun").exists());
    let (_, block) = section(ADMINISTERING).split_once("```toml\n").unwrap();
    let (block, _) = block.split_once("```").unwrap();
    // Only a host with the package has this group.
    fs::write(&rules, block.replace("unix-group:distrilock", &format!("unix:{}", Uid::effective()))).unwrap();
    site.play(section(ADMINISTERING));

    assert_eq!(job.join().unwrap(), 74, "the kick has ended the job");
    assert!(is_denied(&site, "host3"));
    site.enter("host1", set_pool);
    for host in ["host1", "host2", "host3"] {
        site.enter(host, "distrilock run backup -- true");
    }
}

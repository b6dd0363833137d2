//! A new user follows docs/one-daemon.md on three booted hosts: without the package and with it, by
//! certificates and by tokens. The page's commands run as written and must print what it shows.
//! The commands that they print run too, over real ssh.

use std::process::Command;
use std::sync::LazyLock;
use std::{fs, thread};

use distrilock_testing::container::{Container, said};
use distrilock_testing::eventually;
use jiff::Timestamp;

use crate::booted::plain_hosts;
use crate::report::Report;

const PAGE: &str = include_str!("../../docs/one-daemon.md");

const HOSTS_PAGE: &str = include_str!("../../docs/operating/hosts.md");

const NAMES: [&str; 3] = ["host1", "host2", "host3"];

/// The host key that all hosts share serves as root's key too.
const PREPARE: &str = r#"set -e
for n in 1 2 3; do echo "192.0.2.$n host$n"; done >>/etc/hosts
install -D -m 600 /etc/ssh/ssh_host_ed25519_key ~root/.ssh/id_ed25519
cp /etc/ssh/ssh_host_ed25519_key.pub ~root/.ssh/authorized_keys
echo "host? $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >~root/.ssh/known_hosts
echo 'KexAlgorithms curve25519-sha256' >~root/.ssh/config
systemctl start ssh
printf '#!/bin/sh\necho backed up\n' >/usr/local/bin/backup
chmod +x /usr/local/bin/backup
dpkg-deb --fsys-tarfile /lab/distrilock.deb |
    tar -x -C /usr/local/bin --strip-components=3 ./usr/bin/distrilock ./usr/sbin/distrilockd"#;

const INSTALL: &str = "rm /usr/local/bin/distrilock* && dpkg -i /lab/distrilock.deb";

/// The unit in which the daemon runs without the package.
const BY_HAND: &str = "by-hand";

struct Lab<'a> {
    hosts: [&'a Container; 3],
    report: &'a Report,
}

pub(crate) fn by_the_guide(report: &Report) {
    let blocks: Vec<&str> = PAGE.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    let [certificate, exclusion, trial, token, no_package] = blocks[..] else { panic!("other blocks: {blocks:?}") };
    let booted = plain_hosts(NAMES, "one-daemon", report);
    let lab = Lab { hosts: booted.each_ref().map(|host| &host.container), report };
    lab.connect();
    lab.share_host_key();
    lab.on_each(PREPARE);
    lab.without_root();
    let round = |first_step: &str| {
        lab.follow(&lab.play(first_step));
        lab.follow(&lab.play(&any_output(first_step).replace("host2", "host3")));
        lab.play(exclusion);
        lab.play(&exclusion.replace("host2", "host3"));
        lab.play(trial);
        lab.nightly_job();
        lab.rights();
    };
    for first_step in [no_package, &any_output(token)] {
        round(first_step);
        lab.start_again(BY_HAND);
    }
    lab.on_each(INSTALL);
    lab.turn_on_own_daemons();
    round(token);
    lab.start_again("distrilock.socket distrilock.service");
    lab.hosts[0].must("cp /usr/share/distrilock/default /etc/default/distrilock && systemctl start distrilock.socket");
    round(certificate);
    lab.other_options_are_refused(token);
    // host2 changes to a token, and host3 keeps its certificate.
    lab.follow(&lab.play(token));
    lab.rights();
    let (status, text) = shell(lab.hosts[0], "journalctl | grep -f /etc/distrilock/tls/clients/host2/distrilock/token");
    report.check("the token is in no log", status == Some(1), text);
    lab.lost_file(certificate);
    lab.turn_on_own_daemons();
    lab.no_fallback();
    lab.retirement_follows_the_options();
}

impl Lab<'_> {
    /// Gives host1 a link to each of the others.
    fn connect(&self) {
        let [first, others @ ..] = self.hosts;
        let network = |host: &Container| host.path("/proc/1/ns/net").display().to_string();
        for (n, other) in (2..).zip(others) {
            let link =
                format!("--net={} ip link add to{n} type veth peer to1 netns {}", network(first), network(other));
            let (status, text) =
                said(Command::new("nsenter").args(link.split(' ')).output().expect("nsenter is there"));
            assert_eq!(status, Some(0), "{text}");
            first.must(&format!("ip addr add 192.0.2.1 peer 192.0.2.{n} dev to{n} && ip link set to{n} up"));
            other.must(&format!("ip addr add 192.0.2.{n} peer 192.0.2.1 dev to1 && ip link set to1 up"));
        }
    }

    /// Gives host1's key for ssh to the others, whose own differs if they are of another suite.
    fn share_host_key(&self) {
        let [first, others @ ..] = self.hosts;
        for other in others {
            for key in ["/etc/ssh/ssh_host_ed25519_key", "/etc/ssh/ssh_host_ed25519_key.pub"] {
                fs::copy(first.path(key), other.path(key)).expect("both hosts have this key");
            }
        }
    }

    /// Runs a script on all hosts at once, and returns what they print.
    fn on_each(&self, script: &str) -> String {
        thread::scope(|scope| {
            let shells = self.hosts.map(|host| scope.spawn(move || must(host, script)));
            shells.map(|shell| shell.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))).concat()
        })
    }

    /// Runs the commands of a block, and compares their output. Returns that of the last one.
    fn play(&self, block: &str) -> String {
        let mut lines = block.lines().peekable();
        let mut last = String::new();
        while let Some(line) = lines.next() {
            let (host, command) = prompt(line).expect("a command comes before its output");
            let mut shown = String::new();
            while let Some(output) = lines.next_if(|line| prompt(line).is_none()) {
                shown += &format!("{output}\n");
            }
            last = must(self.hosts[host], command);
            let holds = is_as_shown(&last, &shown);
            self.report.check(line, holds, if holds { "" } else { &last });
        }
        last
    }

    /// Runs the commands that step 1 has printed.
    fn follow(&self, output: &str) {
        let host = self.hosts[0];
        for command in output.lines().filter_map(|line| line.strip_prefix("    ")) {
            let reloads =
                || host.must("journalctl -q -o cat -u distrilock -u by-hand").matches("is valid until").count();
            let reload = |command: &str| {
                // The daemon reads its files in the background, the certificate last.
                must(host, "distrilock ping");
                eventually("the daemon has logged its start", || reloads() > 0);
                let before = reloads();
                must(host, command);
                eventually("the daemon has read its files", || reloads() > before);
            };
            if command.contains("reload") {
                reload(command);
            } else if !command.starts_with("distrilockd ") {
                must(host, &command.replace("USER", "backup"));
            } else if host.is_active(BY_HAND) {
                reload(&format!("systemctl kill --kill-who=main -s HUP {BY_HAND}"));
            } else {
                must(host, &format!("systemd-run --unit={BY_HAND} -p Type=notify -p User=root {command}"));
            }
        }
    }

    /// A user keeps the files in a directory of their own, and has no ~/.config on host2 yet.
    fn without_root(&self) {
        self.on_each("useradd -m anna && cp -rp ~root/.ssh ~anna && chown -R anna ~anna");
        let as_user = |line: &str| must(self.hosts[0], &format!("runuser -l anna -c '{line}'"));
        let output = as_user("distrilock token host2 --daemon host1 --tls-dir tls");
        let commands: Vec<&str> = output.lines().filter_map(|line| line.strip_prefix("    ")).collect();
        let [prepare, serve, copy] = commands[..] else { panic!("other steps: {output}") };
        as_user(prepare);
        must(self.hosts[0], &format!("systemd-run --unit=anna -p Type=notify -p User=anna {serve}"));
        as_user(copy);
        let output = as_user("ssh host2 distrilock run x -- stat -c %a .config/distrilock/token");
        self.report.check("a user without root sets up their account", output == "600\n", output);
        self.hosts[0].must("systemctl stop anna");
    }

    /// All hosts start the command of the page's crontab at once.
    fn nightly_job(&self) {
        let job = PAGE.lines().find_map(|line| line.strip_prefix("    0 3 * * *  root  ")).expect("the page has it");
        let output = self.on_each(job);
        self.report.check("one host runs the job, and the others are silent", output == "backed up\n", output);
    }

    fn rights(&self) {
        let lock_as = |user: &str| format!("runuser -u {user} -- distrilock run x -- true");
        for (name, host) in NAMES.into_iter().zip(self.hosts) {
            let (status, text) = shell(host, &lock_as("backup"));
            self.report.check(&format!("a job runs without root on {name}"), status == Some(0), text);
        }
        let (status, text) = shell(self.hosts[0], "distrilock pool set rig rig1");
        self.report.check("root on host1 still administers", status == Some(0), text);
        self.refused("another user on host2", 1, &lock_as("nobody"), "Permission denied");
        let anonymous = "sed -i.all '3,$d' /etc/distrilock/client.toml; distrilock run x -- true";
        let (status, text) = shell(self.hosts[1], anonymous);
        self.hosts[1].must("mv /etc/distrilock/client.toml.all /etc/distrilock/client.toml");
        let says_why = text.contains("only clients with a certificate") || text.contains("no access rule");
        self.report.check("a client without credentials is refused", status != Some(0) && says_why, text);
    }

    fn refused(&self, what: &str, host: usize, script: &str, why: &str) {
        let (status, text) = shell(self.hosts[host], script);
        self.report.check(&format!("{what} is refused"), status != Some(0) && text.contains(why), text);
    }

    /// First rules would shut out the clients of `--open`, and be ignored with `--access`.
    fn other_options_are_refused(&self, block: &str) {
        let (_, command) = block.lines().find_map(prompt).expect("it has a command");
        for option in ["--open", "--access"] {
            self.hosts[0].must(&format!("echo 'DISTRILOCKD_OPTIONS=\"{option}\"' >>/etc/default/distrilock"));
            self.refused(&format!("a token for a daemon with {option}"), 0, command, option);
            self.hosts[0].must("sed -i '$d' /etc/default/distrilock && test ! -e /etc/distrilock/access.toml");
        }
    }

    /// A copy of the rules keeps host2's token. That matters only while the service reads it.
    fn retirement_follows_the_options(&self) {
        let host = self.hosts[0];
        let retire = "distrilock cert retire /etc/distrilock/tls host2";
        host.must("cp -p /etc/distrilock/access.toml /etc/other.toml");
        host.must("echo 'DISTRILOCKD_OPTIONS=\"--access /etc/other.toml\"' >>/etc/default/distrilock");
        self.refused("a retirement that leaves a token", 0, retire, "still admits a token");
        host.must("echo DISTRILOCKD_OPTIONS= >>/etc/default/distrilock");
        let (status, text) = shell(host, retire);
        self.report.check("a retirement ignores rules that are overridden", status == Some(0), text);
    }

    /// host2 loses its client.toml, before and after its own daemon is turned off.
    fn lost_file(&self, block: &str) {
        const JOB: &str = "distrilock run x -- echo the job ran";
        let (host, report) = (self.hosts[1], self.report);
        self.turn_on_own_daemons();
        host.must("cd /etc/distrilock && cp -p client.toml whole && : >client.toml");
        for (command, expected) in [(JOB, "client.toml is empty, so"), ("distrilock doctor", "warning  client: ")] {
            let (_, text) = shell(host, command);
            report.check(&format!("{command} warns of an empty client.toml"), text.contains(expected), text);
        }
        report.check("the job has started host2's own daemon", host.is_active("distrilock.service"), "");

        host.must("rm /etc/distrilock/client.toml");
        self.follow(block.lines().find(|line| line.contains("systemctl mask")).expect("the page shows it"));
        let stays_off = |when: &str| {
            let (status, text) = shell(host, JOB);
            let says_why = text.contains("turned off") && !text.contains("start") && !text.contains("the job ran");
            report.check(&format!("a job without client.toml fails {when}"), status == Some(68) && says_why, text);
            let units = host.must("systemctl list-units --no-legend --state=active,failed 'distrilock*'");
            report.check(&format!("no unit is active or has failed {when}"), units.trim().is_empty(), units);
        };
        stays_off("after the mask");
        let (status, text) = shell(host, "PATH=$PATH:/sbin:/bin apt-get install -y /lab/next.deb");
        let is_upgraded = status == Some(0) && text.contains("Setting up distrilock");
        report.check("apt upgrades a masked daemon, without an error", is_upgraded && !text.contains("Failed"), text);
        stays_off("after an upgrade");
        // A boot starts the enabled sockets through this target.
        host.must("systemctl start sockets.target");
        stays_off("after the sockets of a boot have started");

        host.must("mv /etc/distrilock/whole /etc/distrilock/client.toml");
        let (status, text) = shell(host, JOB);
        report.check("with its file, host2 runs jobs again", status == Some(0) && text == "the job ran\n", text);
    }

    /// Does on host2 and host3 what the guide to hosts does on the host to which the daemon moves.
    fn turn_on_own_daemons(&self) {
        let commands = HOSTS_PAGE.lines().filter_map(|line| line.strip_prefix("host4$ "));
        for command in commands.filter(|command| command.starts_with("systemctl ")) {
            for host in &self.hosts[1..] {
                must(host, command);
            }
        }
    }

    fn no_fallback(&self) {
        self.hosts[0].must("systemctl stop distrilock.socket distrilock-tls.socket distrilock.service");
        self.refused("a job without host1", 1, "distrilock run x -- true", "tls://host1");
        let is_unused =
            |host: &&Container| host.is_active("distrilock.socket") && !host.is_active("distrilock.service");
        self.report.check(
            "the other hosts have never asked their own daemons",
            self.hosts[1..].iter().all(is_unused),
            "",
        );
    }

    fn start_again(&self, units: &str) {
        self.hosts[0].must(&format!("systemctl stop {units} && rm -rf ~root/.local/state /var/lib/distrilock"));
        self.on_each("rm -r /etc/distrilock");
    }
}

/// Runs a script with as little environment as cron gives. The time zone keeps midnight, when a
/// daily job is due again, hours away.
fn shell(host: &Container, script: &str) -> (Option<i32>, String) {
    static ZONE: LazyLock<String> =
        LazyLock::new(|| format!("TZ=UTC{}", Timestamp::now().as_second() / 3600 % 24 - 12));
    let script = format!("exec 2>&1; export HOME=~root; {script}");
    host.run("env", &["-i", "PATH=/usr/local/bin:/usr/sbin:/usr/bin", &ZONE, "sh", "-c", &script])
}

#[track_caller]
fn must(host: &Container, script: &str) -> String {
    let (status, text) = shell(host, script);
    assert_eq!(status, Some(0), "{script}: {text}");
    text
}

/// The number of the host and the command, of a line such as `host1$ true`.
fn prompt(line: &str) -> Option<(usize, &str)> {
    let (host, command) = line.split_once("$ ")?;
    Some((NAMES.iter().position(|name| *name == host)?, command))
}

/// A block's command, for a case whose output the page does not show.
fn any_output(block: &str) -> String {
    format!("{}\n...\n", block.lines().next().expect("it has a command"))
}

/// Times may differ, and `...` stands for any lines before and after.
fn is_as_shown(output: &str, shown: &str) -> bool {
    // With --verbose, a slow disk is enough for a line about the wait, which then names no holder.
    let is_slow_disk = |line: &str| line.starts_with("distrilock: waiting for ") && !line.contains("held by");
    let lines: Vec<&str> = output.lines().filter(|line| !is_slow_disk(line)).collect();
    let output = &lines.join("\n");
    let words = |text: &str| {
        let is_time = |word: &str| {
            let word = word.trim_matches(['(', ')', ',', ';']);
            word.starts_with(|c: char| c.is_ascii_digit()) && !word.starts_with("127.")
                || ["s", "min", "h"].contains(&word)
        };
        text.replace("status ", "status=")
            .split_whitespace()
            .filter(|word| !is_time(word))
            .collect::<Vec<_>>()
            .join(" ")
    };
    match shown.strip_prefix("...\n") {
        Some(part) => words(output).contains(&words(part.trim_end_matches("...\n"))),
        None => words(output) == words(shown),
    }
}

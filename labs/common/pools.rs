//! A new user follows docs/guides/pools.md on two hosts. Every block runs as written, on the hosts
//! that its first line names. All blocks append their output to one file outside the lock
//! directory, so the order of its lines is a witness of which job had which rig.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Child;

use distrilock_testing::write_program;
use serde_json::{Value, json};

use crate::host::{SCRATCH, answered};
use crate::hosts::{Host, Node, Server};
use crate::programs::PROGRAMS;
use crate::report::Report;

const PAGE: &str = include_str!("../../docs/guides/pools.md");

/// What the reader does after the page, by the reference: they move a rig, limit a job to a group
/// of hosts, and define a lab in a file.
const FURTHER_SCRIPTS: [&str; 7] = [
    "# on host1
    distrilock pool rm rig rig4
    distrilock pool set bench rig4 board=rpi5
    distrilock run -n --pool bench true",
    "# on host1
    distrilock pool set storage --hosts 'host2,files*'
    distrilock pool set backup --hosts @storage",
    "# on host1 and host2
    distrilock run backup ./backup.sh",
    r#"# on host1
    distrilock pool export >pools.toml
    printf '%s\n' '[lab]' 'pause_after = 2' >>pools.toml
    printf '%s\n' 'members."Pixel 7" = "android phone"' 'members."/dev/ttyACM0" = "probe"' >>pools.toml
    seq -f 'members."PLC %g" = "plc:S7 Property-A"' 48 >>pools.toml
    distrilock pool apply --dry-run pools.toml
    distrilock pool apply pools.toml"#,
    r#"# on host2
    for job in 1 2; do
        distrilock run --pool lab --where plc:S7 --pool lab --where probe \
            -c 'echo "flashing $DISTRILOCK_MEMBER_0 through $DISTRILOCK_MEMBER_1"'
    done"#,
    "# on host2
    for job in 1 2; do distrilock run --pool lab --member 'Pixel 7' false || echo failed; done",
    "# on host1
    distrilock pool ls lab | grep paused
    distrilock resume lab 'Pixel 7'",
];

/// The reader's own programs, and what stands in for them.
const STAND_INS: [(&str, &str); 5] = [
    ("deploy.sh", "deploys"),
    ("simulate", "simulates with $DISTRILOCK_TAKE"),
    ("render", "renders with $DISTRILOCK_TAKE"),
    ("train.sh", "trains on $CUDA_VISIBLE_DEVICES by $CUDA_DEVICE_ORDER with $DISTRILOCK_POOL_LICENCE_TAKE"),
    ("backup.sh", "backs up"),
];

/// What the page promises, a part of a line that shows it, and how many lines have that part.
const PROMISES: [(&str, &str, usize); 14] = [
    ("the other host is told of the freeze", "was not run", 1),
    ("nothing is deployed during the freeze", "host2 deploys", 0),
    ("deploys work after the freeze", "host1 deploys", 1),
    ("a job gets two licences", "host2 simulates with 2", 1),
    ("a job gets its megabytes", "host1 renders with 12000", 1),
    ("a job finds its GPUs and its licence", "host2 trains on 0,1 by PCI_BUS_ID with 1", 1),
    ("a host of the group runs the job", "host2 backs up", 1),
    ("another host does not", "host1 backs up", 0),
    ("a job gets two kinds of member", "flashing PLC 1 through /dev/ttyACM0", 1),
    ("members take turns", "flashing PLC 2 through /dev/ttyACM0", 1),
    ("the other host sees that a failing member is paused", "  paused by distrilockd: 2 jobs", 1),
    ("the file adds the lab", "add lab: ", 2),
    ("it changes nothing that was exported", "change ", 0),
    ("no lock is lost", "was lost", 0),
];

/// The rigs of the jobs while rig2 is paused: two by label, one on two rigs, and two by name.
const DURING_PAUSE: [&str; 5] = ["rig1", "rig1", "rig1,rig5", "rig3", "rig4"];

/// One job by itself, five on each host, and those during the pause.
const JOBS: usize = 1 + 10 + DURING_PAUSE.len();

pub(crate) fn follow(server: &Server, report: &Report) {
    let hosts = server.hosts("pools", ["host1", "host2"]);
    let nodes = hosts.each_ref().map(|host| host.daemon(report, &[]));
    judge(&run_blocks(&hosts, &nodes, report), report);

    let settings = answered(&mut nodes[1].session(), &json!({"op": "settings"}));
    let describe = |name: &Value| {
        let count = ["members", "hosts"].iter().find_map(|list| name[*list].as_array()).map(Vec::len);
        json!([name["name"], count.map_or_else(|| name["size"].clone(), Value::from)])
    };
    let found: Value = settings["names"].as_array().into_iter().flatten().map(describe).collect();
    let expected = [
        ("backup", 1),
        ("bench", 1),
        ("gpu.host2", 4),
        ("lab", 50),
        ("licence", 8),
        ("memory.host1", 60_000),
        ("rig", 4),
        ("storage", 2),
    ];
    report.check("the file adds the lab, and keeps all that was exported", found == json!(expected), found);
}

/// The page's blocks and the further scripts, each with a first line that names its hosts.
/// tests/docs compares the output that `console` blocks show.
fn scripts() -> Vec<String> {
    let mut scripts = Vec::new();
    for block in PAGE.split("```") {
        if let Some(script) = block.strip_prefix("sh\n") {
            scripts.push(script.to_owned());
        } else if let Some(session) = block.strip_prefix("console\n") {
            let commands = session.lines().filter_map(|line| line.split_once("$ "));
            scripts.extend(commands.map(|(host, command)| format!("# on {host}\n{command}\n")));
        }
    }
    scripts.extend(FURTHER_SCRIPTS.map(str::to_owned));
    scripts
}

/// Runs the page's blocks, one after the other, and returns all that they print.
fn run_blocks(hosts: &[Host; 2], nodes: &[Node; 2], report: &Report) -> String {
    let log = Path::new(SCRATCH).join("pools.log");
    report.show_if_failed(log.clone());
    for (host, node) in hosts.iter().zip(nodes) {
        // The server's grace period delays the daemon.
        node.session().ping();
        fs::create_dir(home(host)).expect("a fresh folder");
        for (name, deed) in STAND_INS {
            write_program(&home(host).join(name), &format!("#!/bin/sh\necho \"$(hostname) {deed}\"\n"));
        }
    }
    let read = || fs::read_to_string(&log).unwrap_or_default();
    for block in &scripts() {
        let (place, commands) = block.split_once('\n').expect("a block has lines");
        let before = read().len();
        let named = hosts.iter().zip(nodes).filter(|(host, _)| place.contains(&host.name));
        let shells: Vec<Child> = named.map(|(host, node)| shell(host, node, block, &log)).collect();
        let statuses: Vec<_> = shells.into_iter().map(|mut shell| shell.wait().expect("it is our child")).collect();
        let works = !statuses.is_empty() && statuses.iter().all(|status| status.success());
        let what = format!("{place}: {}", commands.lines().next().unwrap_or_default());
        report.check(&what, works, format!("{:?}", &read()[before..]));
    }
    read()
}

fn home(host: &Host) -> PathBuf {
    Path::new(SCRATCH).join(format!("pools-{}", host.name))
}

fn shell(host: &Host, node: &Node, block: &str, log: &Path) -> Child {
    let output = || File::options().create(true).append(true).open(log).expect("memory is left");
    // Both hosts and the server share the processors. If those are emulated, ten commands that
    // start at once can keep a daemon from reading the boards in the time for which `ls` waits.
    let mut command = host.command("nice");
    command.args(["-n", "19", "sh", "-e", "-c", &format!("cd {}\n{block}", home(host).display())]);
    command.env("PATH", format!("{PROGRAMS}:/usr/bin:/bin")).env("DISTRILOCK_SERVER", &node.address);
    command.stdout(output()).stderr(output()).spawn().expect("nsenter is there")
}

/// What the lines of the page's job say about the rigs.
#[derive(Debug, Default)]
struct Witness<'a> {
    finished: usize,
    in_use_max: usize,
    /// The lines of jobs that took a rig that was in use.
    overlaps: Vec<&'a str>,
    /// The rigs that jobs took while rig2 was paused.
    during_pause: Vec<String>,
}

impl<'a> Witness<'a> {
    fn of(said: &'a str) -> Self {
        let mut witness = Self::default();
        let mut in_use = BTreeSet::new();
        let mut is_paused = false;
        for line in said.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                [_, "takes", rigs, ..] => {
                    for rig in rigs.split(',') {
                        if !in_use.insert(rig) {
                            witness.overlaps.push(line);
                        }
                    }
                    if is_paused {
                        witness.during_pause.push(Vec::from_iter(BTreeSet::from_iter(rigs.split(','))).join(","));
                    }
                    witness.in_use_max = witness.in_use_max.max(in_use.len());
                }
                [_, "leaves", rigs] => {
                    in_use.retain(|rig| !rigs.split(',').any(|left| left == *rig));
                    witness.finished += 1;
                }
                ["rig2", "of", "rig", "is", state, ..] => is_paused = state == "paused",
                _ => {}
            }
        }
        witness
    }
}

fn judge(said: &str, report: &Report) {
    let witness = Witness::of(said);
    let seen = format!("{witness:?}");
    report.check("all jobs finish, several at a time", witness.finished == JOBS && witness.in_use_max > 1, &seen);
    report.check("no rig ever has two jobs", witness.overlaps.is_empty(), &seen);
    report.check(
        "the paused rig gets none, and jobs get what they select",
        witness.during_pause == DURING_PAUSE,
        &seen,
    );

    let mut summary = said.lines().skip_while(|line| !line.contains("MEDIAN WAIT"));
    let header = summary.next().unwrap_or_default();
    let row = summary.find(|line| line.starts_with("rig ")).unwrap_or_default();
    let runs =
        header.find("RUNS").and_then(|column| row.get(column..)?.split_whitespace().next()?.parse::<usize>().ok());
    report.check("the summary counts the jobs of both hosts", runs == Some(JOBS), row);

    for (promise, part, times) in PROMISES {
        let lines: Vec<&str> = said.lines().filter(|line| line.contains(part)).collect();
        report.check(promise, lines.len() == times, format!("{lines:?}"));
    }
}

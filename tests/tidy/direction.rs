//! Everything points down: no crate, module or file knows what stands above it.

use crate::graph::Graph;
use crate::sources::{Source, mentions, none, program_sources, sources, text};

/// The modules of `src` and `src/daemon` from the bottom. One may use those below, and on the
/// lowest rung also its neighbours.
const RUNGS: [&[&str]; 18] = [
    &["base", "due", "explain", "limits", "pool_rules", "settings"],
    &["stop_time", "systemd", "tls"],
    &["storage"],
    &[FORMATS, "server_clock"],
    &["access", "certificates", "membership"],
    &["telemetry"],
    &[SETTINGS_TABLE],
    &["locks"],
    &["views"],
    &["queue"],
    &["scheduled", "sequence"],
    &["boards"],
    &["history", "monitors", "pools"],
    &["shared"],
    &["health"],
    &["session"],
    &["server"],
    &["process"],
];

/// The files that features keep in the lock directory.
const FORMATS: &str = "the formats";

/// The settings of names, as `locks` reads them.
const SETTINGS_TABLE: &str = "the table of settings";

/// The parts of features that stand lower than their directory, each with the module that it counts
/// as.
const LOWER_PARTS: [(&str, &str); 12] = [
    ("src/daemon/boards/board_file", FORMATS),
    ("src/daemon/history/recorder", "telemetry"),
    ("src/daemon/history/segment_file", FORMATS),
    ("src/daemon/pools/current_settings", SETTINGS_TABLE),
    ("src/daemon/pools/member_lists", SETTINGS_TABLE),
    ("src/daemon/pools/settings_file", FORMATS),
    ("src/daemon/pools/settings_table", SETTINGS_TABLE),
    ("src/daemon/queue/queue_file", FORMATS),
    ("src/daemon/queue/wake/peer_sockets", FORMATS),
    ("src/daemon/scheduled/record_kinds", FORMATS),
    ("src/daemon/scheduled/records", "storage"),
    ("src/daemon/sequence/records", FORMATS),
];

/// The modules that stand beside the daemon, and what they may use besides the lowest rung.
const BESIDE: [(&str, &[&str]); 2] = [
    // The doctor examines a directory without a daemon.
    ("doctor", &["access", "storage", FORMATS, "tls"]),
    // The command knows daemons only through distrilock-client, and their events by the ids.
    ("cli", &["access", "doctor", "systemd", "tls"]),
];

/// The features that only advise who tries a lock and when, or show what happened.
pub(crate) const ADVISORY_FEATURES: [&str; 6] = [
    "src/daemon/boards",
    "src/daemon/history",
    "src/daemon/membership",
    "src/daemon/queue",
    "src/daemon/scheduled",
    "src/daemon/sequence",
];

/// What these must not mention.
const NOT_FOR_ADVISERS: [&str; 7] =
    ["Notice::Answer", "Notice::Lost", "try_fast", "set_draining", "take_over", "perform", "perform_with_details"];

/// Where no file may use another one that uses it, directly or not.
const WITHOUT_CIRCLES: [&str; 4] =
    ["crates/distrilock-protocol/src", "crates/distrilock-engine/src", "crates/distrilock-client/src", "src"];

/// The same for the programs of several files in `labs` and `benches`, each with the directory from
/// which it includes more.
const PROGRAMS_WITHOUT_CIRCLES: [(&str, Option<&str>); 7] = [
    ("benches/load", None),
    ("benches/pools", Some("benches/turns")),
    ("benches/turns", Some("benches/pools")),
    ("labs/ceph", Some("labs/common")),
    ("labs/nfs", Some("labs/common")),
    ("labs/prometheus", None),
    ("labs/systemd", Some("labs/common")),
];

/// Files that define a type whose methods or variants are spread over their children. They use
/// those children and are used by them; the children must not form circles among themselves.
const HUBS: [&str; 2] = ["src/daemon/session/mod.rs", "crates/distrilock-protocol/src/v1/op/mod.rs"];

/// What a place must not mention, and why. A place is a file or a directory of the project.
const FORBIDDEN: [(&str, &[&str], &str); 16] = [
    (
        "crates/distrilock-engine/src",
        &[
            "std::env",
            "std::fs",
            "std::net",
            "std::os",
            "std::process",
            "Mutex",
            "RwLock",
            "atomic",
            "mpsc",
            "std::thread",
            "std::time",
            "tokio",
            "tracing",
            "Codec",
            "v0",
            "v1",
        ],
        "the engine decides, without I/O, clock or locks: of the protocol it knows names and limits",
    ),
    (
        "crates/distrilock-protocol/src",
        &[
            "std::env",
            "std::fs",
            "std::net",
            "std::os",
            "std::process",
            "std::thread",
            "Instant",
            "SystemTime",
            "tokio",
            "nix",
            "hyper",
        ],
        "the protocol turns bytes into messages, without a socket or a clock",
    ),
    (
        "crates/distrilock-client/src/session",
        &["std::net", "tokio::net", "tokio::time", "Instant", "BootTime::now", "Mutex"],
        "a client's session decides, without a socket or a clock",
    ),
    (
        "src/daemon/session",
        &["crate::systemd", "std::net", "std::os", "tokio", "hyper", "nix::sys", "TcpStream"],
        "a session knows no socket: it takes messages and notices, and appends to a buffer",
    ),
    (
        "src/daemon/session/acquire/machine",
        &["Session", "Shared", "Locks", "Instant", "clock", "Mutex", "rand"],
        "an acquire's state machine decides, without I/O or a clock",
    ),
    (
        "src/daemon/storage",
        &["std::net", "tokio", "Codec", "distrilock_protocol::v0", "distrilock_protocol::v1"],
        "storage makes calls, and does not know for whom",
    ),
    (
        "src/daemon/views",
        &["submit", "Input", "Notice::Answer", "try_fast", "daemon::storage::LockDirectory"],
        "views only read locks",
    ),
    (
        "src/daemon/telemetry",
        &["submit", "Input", "Notice", "daemon::locks", "daemon::storage"],
        "telemetry only logs and counts",
    ),
    (
        "src/daemon/monitors",
        &["Notice", "try_fast", "set_draining", "hand_over", "take_over"],
        "monitors only submit ADVISORY_INPUTS, and ask sessions to end",
    ),
    (
        "src/daemon/history/recorder",
        &["submit", "Input", "Notice", "daemon::locks", "daemon::storage"],
        "the recorder only keeps what it is told",
    ),
    (
        "src/daemon/pools",
        &["submit", "Input", "Notice", "try_fast", "set_draining", "take_over", "perform"],
        "settings take effect only through the table that they give to locks",
    ),
    ("src/daemon/boards", &["submit", "Input"], "boards only show locks"),
    ("src/daemon/queue", &["Notice", "hand_over"], "the queue and its wake-ups reach sessions only through locks"),
    (
        "src/daemon/locks",
        &["daemon::queue", "PeerState", "UdpSocket", "UnixStream"],
        "locks knows other daemons only through the trait Peers",
    ),
    ("src/cli", &["distrilock_engine"], "the command knows daemons only through distrilock-client"),
    (
        "src/doctor",
        &["distrilock_protocol::v0", "distrilock_protocol::v1"],
        "the doctor examines a directory, and speaks with no client",
    ),
];

/// What `monitors` and the features may submit: each makes the engine try a lock sooner or later,
/// move a request up in its queue or refuse it.
pub(crate) const ADVISORY_INPUTS: [&str; 7] =
    ["Advance", "ExpectHint", "Hint", "HintAll", "Promote", "RemoteWaiter", "Withdraw"];

/// Words of the modules that carry out the engine's file operations, and so can grant a lock twice.
const GRANT_WORDS: [&str; 4] = ["OpenFile", "FileOp", "Input::Done", "LockInput::Done"];

/// Where these belong, apart from the engine and the modules called `hand_over`. The doctor tries
/// locks for itself.
const GRANT_PLACES: [&str; 4] =
    ["crates/distrilock-engine/src", "src/daemon/storage", "src/daemon/locks", "src/doctor"];

/// What a crate must not depend on, and why. Cargo keeps everything else.
const DEPENDENCIES_FORBIDDEN: [(&str, &[&str], &str); 2] = [
    (
        "distrilock-protocol",
        &[
            "distrilock-engine",
            "distrilock-client",
            "hyper",
            "libc",
            "nix",
            "rustix",
            "tokio",
            "tokio-tungstenite",
            "tracing",
        ],
        "the protocol turns bytes into messages, without sockets or a runtime",
    ),
    (
        "distrilock-client",
        &[
            "distrilock",
            "distrilock-engine",
            "clap",
            "hyper",
            "libsystemd",
            "listenfd",
            "sd-notify",
            "tracing-journald",
            "tracing-subscriber",
        ],
        "a client's program does not compile the daemon",
    ),
];

/// The usual libraries for a daemon under systemd, each with what it does here. Others maintain and
/// test them, so none may be dropped or replaced, whatever that would save in build time or size.
const DEPENDENCIES_REQUIRED: [(&str, &str); 9] = [
    ("clap", "parses the command lines"),
    ("libsystemd", "finds credentials and the journal's stream, and knows unit names and ids"),
    ("listenfd", "takes the sockets that systemd passes"),
    ("nix", "makes the system calls that std lacks"),
    ("sd-notify", "reports readiness, and fills the store of descriptors"),
    ("tokio", "runs the sessions and the timers"),
    ("tokio-tungstenite", "speaks WebSocket for the command and the client library"),
    ("tracing", "records what the daemon logs"),
    ("tracing-journald", "sends that to the journal, with its fields"),
];

/// All that the engine may depend on.
const DEPENDENCIES_OF_ENGINE: [&str; 1] = ["distrilock-protocol"];

/// Words of file operations, which belong to `storage`, to the formats of features, and to the
/// engine's steps of such operations.
const FILE_WORDS: [&str; 8] = ["ofd_lock", "fcntl", "F_OFD", "unlink", "remove_file", "openat", "flock", "OpenOptions"];
/// The keeper asks fcntl(2) which descriptors are open.
const FILE_PLACES: [&str; 3] =
    ["src/daemon/storage", "crates/distrilock-engine/src/steps", "crates/distrilock-keeper/src"];

const MARKER: &str = "cli/verbs/lock/detached/descriptor/marker.rs";

/// What uses such a word elsewhere, by the file's end, and why.
const FILE_WORDS_ELSEWHERE: [(&str, &str, &str); 18] = [
    ("cli/verbs/cert/lock.rs", "flock", "makes the commands that change credentials take turns"),
    ("cli/verbs/cert/files.rs", "remove_file", "removes a credential that a client no longer has"),
    ("cli/verbs/fence.rs", "fcntl", "where nix has the type for flock(2), which locks the records of fences"),
    ("cli/verbs/help.rs", "flock", "names a section of the manual"),
    ("cli/text/hint.rs", "flock", "is a word that users type in place of a verb"),
    (MARKER, "fcntl", "marks a script's descriptor, so that the kernel shows who has it"),
    (MARKER, "F_OFD", "such a marker belongs to the open file description"),
    (MARKER, "flock", "is the type of the argument of that call"),
    ("cli/process/exec.rs", "fcntl", "leaves a descriptor open for the next program"),
    ("cli/process/exec.rs", "OpenOptions", "opens an inherited descriptor anew, by /proc/self/fd"),
    ("cli/verbs/run/ci/stream.rs", "fcntl", "where nix has the flags of open(2)"),
    ("cli/verbs/run/ci/stream.rs", "OpenOptions", "opens a pseudo-terminal with O_NOCTTY"),
    ("cli/verbs/run/launcher.rs", "fcntl", "where nix has the flags of pipe2(2)"),
    ("cli/verbs/run/launcher_link.rs", "OpenOptions", "opens an inherited pipe anew, without blocking"),
    ("systemd/sockets.rs", "fcntl", "names the call in an error of a socket"),
    ("daemon/process/resource_limits.rs", "fcntl", "duplicates a descriptor to a high number, so that the table grows"),
    ("daemon/process/bind.rs", "flock", "locks the folder in which it binds a Unix socket"),
    ("daemon/process/bind.rs", "remove_file", "removes the Unix socket that a dead daemon left"),
];

/// A module takes something from one that stands above or beside it.
#[test]
fn modules_point_down() {
    let sources = sources();
    let daemon = Graph::new(sources.iter().filter(|source| source.root == "src"));
    let mut offences = Vec::new();
    let edges = daemon.edges(true);
    assert!(edges.len() > 100, "this test finds only {edges:?}");
    for (from, to) in edges {
        let (user, used) = (module_of(from), module_of(to));
        let skipped = |module| matches!(module, "lib" | "bin");
        if user != used && !skipped(user) && !skipped(used) && !may_use(user, used) {
            offences.push(format!("{from} uses {to}"));
        }
    }
    none(&offences, "the direction of modules");
}

fn module_of(path: &str) -> &str {
    if let Some((_, module)) = lower_part(path) {
        return module;
    }
    let below = path.strip_prefix("src/daemon/").or(path.strip_prefix("src/")).expect("it is in the package");
    below.split('/').next().expect("there is a first").trim_end_matches(".rs")
}

fn lower_part(path: &str) -> Option<(&'static str, &'static str)> {
    let contains = |place: &str| path == format!("{place}.rs") || path.starts_with(&format!("{place}/"));
    LOWER_PARTS.into_iter().find(|(place, _)| contains(place))
}

fn is_advisory(source: &Source) -> bool {
    ADVISORY_FEATURES.iter().any(|place| source.is_in(place))
}

/// Whether it is a feature's format, which makes the calls on that feature's own files.
fn is_format(source: &Source) -> bool {
    let is_lower_part = lower_part(&source.path).is_some_and(|(_, module)| module == FORMATS || module == "storage");
    is_lower_part || source.is_in("src/daemon/membership")
}

fn may_use(user: &str, used: &str) -> bool {
    let rung = |module: &str| RUNGS.iter().position(|rung| rung.contains(&module));
    if rung(used) == Some(0) {
        return true;
    }
    if let Some((_, more)) = BESIDE.iter().find(|(module, _)| *module == user) {
        return more.contains(&used);
    }
    let user = rung(user).unwrap_or_else(|| panic!("{user} has no place in RUNGS"));
    rung(used).is_some_and(|used| used < user)
}

/// A file uses another one that uses it.
#[test]
fn no_circle_of_files() {
    let sources = sources();
    let mut offences = Vec::new();
    for place in WITHOUT_CIRCLES {
        let root = sources.iter().map(|source| source.root).find(|root| place.starts_with(root)).expect("a crate");
        let graph = Graph::new(sources.iter().filter(|source| source.root == root));
        offences.extend(uses_in_circles(&graph, |path| path.starts_with(place) && !HUBS.contains(&path)));
    }
    for (own, shared) in PROGRAMS_WITHOUT_CIRCLES {
        let graph = Graph::new(program_sources(own, shared).iter());
        assert!(!graph.edges(false).is_empty(), "this test finds no uses in {own}");
        offences.extend(uses_in_circles(&graph, |_| true));
    }
    none(&offences, "circles of files");
}

/// The uses that form circles among the files that `counts` accepts.
fn uses_in_circles(graph: &Graph, counts: impl Fn(&str) -> bool) -> Vec<String> {
    let edges = graph.edges(true);
    let mut uses = Vec::new();
    for circle in graph.circles(counts) {
        let within = edges.iter().filter(|(from, to)| circle.contains(from) && circle.contains(to));
        uses.extend(within.map(|(from, to)| format!("{from} uses {to}")));
    }
    uses
}

/// A module mentions what it must not know.
#[test]
fn modules_know_what_they_may() {
    let mut offences = Vec::new();
    for source in sources() {
        for (_, words, why) in FORBIDDEN.iter().filter(|(place, ..)| source.is_in(place)) {
            for (n, line) in source.code() {
                let mentioned = words.iter().filter(|word| mentions(line, word));
                offences.extend(mentioned.map(|word| format!("{}:{n}: {word}: {why}", source.path)));
            }
        }
        for (n, line) in source.code().filter(|_| is_advisory(&source)) {
            let mentioned = NOT_FOR_ADVISERS.iter().filter(|word| mentions(line, word));
            offences.extend(mentioned.map(|word| format!("{}:{n}: {word}: it only advises", source.path)));
        }
    }
    none(&offences, "what a module must not know");
    let moved = |place: &&str| !sources().iter().any(|source| source.is_in(place));
    let lower_parts = LOWER_PARTS.iter().map(|(place, _)| *place);
    let places = FORBIDDEN.iter().map(|(place, ..)| *place).chain(lower_parts).chain(ADVISORY_FEATURES);
    let moved: Vec<&str> = places.filter(moved).collect();
    assert_eq!(moved, [""; 0], "places that are not there any more");
}

/// Something that can grant a lock twice slips out of the few places that are reviewed for it.
#[test]
fn few_places_can_grant() {
    let mut offences = Vec::new();
    for source in sources() {
        let is_hand_over = source.module().iter().any(|module| module == "hand_over");
        let may_grant = is_hand_over || GRANT_PLACES.iter().any(|place| source.is_in(place));
        for (n, line) in source.code() {
            let words = GRANT_WORDS.iter().filter(|word| !may_grant && mentions(line, word));
            offences.extend(words.map(|word| format!("{}:{n}: {word}", source.path)));
            if source.is_in("src/daemon/monitors") || is_advisory(&source) {
                let inputs = line.split("Input::").skip(1);
                let names = inputs.map(|rest| rest.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default());
                let others = names.filter(|name| !ADVISORY_INPUTS.contains(name));
                offences.extend(others.map(|name| format!("{}:{n}: Input::{name}", source.path)));
            }
        }
    }
    none(&offences, "what can grant a lock twice");
}

/// The trait through which `locks` sees other daemons grows into a second home for them.
#[test]
fn the_trait_of_peers_stays_small() {
    let methods = text("src/daemon/locks/peers.rs").lines().filter(|line| line.starts_with("    fn ")).count();
    assert!((1..=7).contains(&methods), "Peers has {methods} methods");
}

/// A crate takes a dependency that it must not have.
#[test]
fn crates_stay_small() {
    let mut offences = Vec::new();
    for (name, forbidden, why) in DEPENDENCIES_FORBIDDEN {
        let dependencies = dependencies(&format!("crates/{name}/Cargo.toml"));
        assert!(!dependencies.is_empty(), "{name} depends on something");
        let found = dependencies.iter().filter(|dependency| forbidden.contains(&dependency.as_str()));
        offences.extend(found.map(|dependency| format!("{name} depends on {dependency}: {why}")));
    }
    let may = |dependency: &String| DEPENDENCIES_OF_ENGINE.contains(&dependency.as_str());
    let found = dependencies("crates/distrilock-engine/Cargo.toml").into_iter().filter(|dependency| !may(dependency));
    offences
        .extend(found.map(|dependency| format!("distrilock-engine depends on {dependency}: it needs std and names")));
    none(&offences, "dependencies");
}

/// A required package is gone, or only tests or other packages still use it.
#[test]
fn the_product_uses_each_required_package() {
    let sources = sources();
    let mut offences = Vec::new();
    for (package, purpose) in DEPENDENCIES_REQUIRED {
        let path = format!("{}::", package.replace('-', "_"));
        let is_dependency_of = |source: &Source| {
            let folder = source.root.strip_suffix("src").expect("the sources of a crate are in its src");
            dependencies(&format!("{folder}Cargo.toml")).iter().any(|dependency| dependency == package)
        };
        let mut users = sources.iter().filter(|source| source.code().any(|(_, line)| mentions(line, &path)));
        if !users.any(is_dependency_of) {
            offences.push(format!("no crate depends on {package} and uses it: it {purpose}"));
        }
    }
    none(&offences, "required packages");
}

/// What a crate is built with: its manifest's `[dependencies]`, those of some targets too.
fn dependencies(path: &str) -> Vec<String> {
    let manifest = text(path);
    let (mut found, mut within) = (Vec::new(), false);
    for line in manifest.lines() {
        if let Some(heading) = line.strip_prefix('[') {
            let heading = heading.trim_end_matches(']');
            let is_of_target = heading.starts_with("target.") && heading.ends_with(".dependencies");
            within = heading == "dependencies" || is_of_target;
            assert!(!heading.starts_with("dependencies."), "{path}: dependencies are lines of one table");
        } else if within {
            let key = line.split(['=', '.', ' ']).next().filter(|key| !key.is_empty() && !key.starts_with('#'));
            found.extend(key.map(str::to_owned));
        }
    }
    found
}

/// Something outside of `storage` touches lock files, or an exception is there for what is gone.
#[test]
fn only_storage_makes_file_calls() {
    let mut offences = Vec::new();
    let mut unused: Vec<_> = FILE_WORDS_ELSEWHERE.iter().map(|(path, word, _)| (*path, *word)).collect();
    let elsewhere = |source: &Source| !FILE_PLACES.iter().any(|place| source.is_in(place)) && !is_format(source);
    for source in sources().iter().filter(|source| elsewhere(source)) {
        for (n, line) in source.code() {
            let more = ["std::fs", "fs::read", "FileExt"].into_iter().filter(|_| is_advisory(source));
            for word in FILE_WORDS.into_iter().chain(more).filter(|word| mentions(line, word)) {
                let known = |(path, known): &(&str, &str)| source.path == format!("src/{path}") && *known == word;
                unused.retain(|exception| !known(exception));
                if !FILE_WORDS_ELSEWHERE.iter().any(|(path, word, _)| known(&(path, word))) {
                    offences.push(format!("{}:{n}: {word}", source.path));
                }
            }
        }
    }
    none(&offences, "file calls outside of storage");
    assert_eq!(unused, [], "exceptions that are not needed any more");
}

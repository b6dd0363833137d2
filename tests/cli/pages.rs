//! Documentation and generated pages: they mention every option, and their examples work.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use distrilock_testing::{DISTRILOCK, Daemon, Running, V1, command, ended, unix_ms, write_program};

fn page(name: &str) -> String {
    let path = format!("{}/docs/{name}", env!("CARGO_MANIFEST_DIR"));
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// A value of `TZ` in which it is now between 12:00 and 13:00.
pub(super) fn zone_at_noon() -> String {
    let utc_hour = unix_ms() / 3_600_000 % 24;
    format!("NOON{}", utc_hour.cast_signed() - 12)
}

/// The verbs that --help lists.
pub(super) fn verbs() -> Vec<String> {
    let help = ended(command("", &["--help"])).out;
    let (verbs, _) = help.split_once("\nOptions:\n").expect("the options follow the verbs");
    // What is indented more belongs to the description of a verb.
    let lines = verbs.lines().filter(|line| line.starts_with("  ") && !line.starts_with("   "));
    let verbs: Vec<String> = lines.filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect();
    assert!(verbs.len() > 15, "this test finds only {verbs:?}");
    verbs
}

/// Each way of asking for help lists the verbs in groups. That none is missing follows from the
/// number of man pages (`man_pages_and_completions`).
#[test]
fn verbs_are_listed_in_groups() {
    for words in [&["--help"][..], &["-h"], &["help"], &[]] {
        let run = ended(command("", words));
        let help = run.out + &run.err;
        assert!(help.contains("\n\nTake locks:\n  run ") && help.contains("\n\nInspect locks:\n  ls "), "{help}");
        assert!(!help.contains("Commands:") && !help.contains('\x1b'), "{help}");
    }
}

/// The long options that a help text lists.
fn options(help: &str) -> Vec<String> {
    let lines = help.lines().filter(|line| line.trim_start().starts_with('-'));
    let words = lines.flat_map(|line| line.split([' ', ',', '=']).filter(|word| word.starts_with("--")).take(1));
    words.map(|word| word.trim_end_matches(']').to_owned()).collect()
}

/// An option is added, but the manual does not mention it.
#[test]
fn every_option_is_documented() {
    let pages = ["distrilock", "run", "scheduled-jobs", "pools", "scripts", "administration"];
    let manual = pages.map(|name| page(&format!("reference/{name}.md"))).concat();
    let whole =
        |option: &str| manual.match_indices(option).any(|(at, _)| !manual[at + option.len()..].starts_with(['-', '_']));
    let mut seen = 0;
    for verb in verbs() {
        let help = ended(command("", &[&verb, "--help"]));
        assert_eq!(help.code(), 0);
        for option in options(&help.out).iter().filter(|option| *option != "--help") {
            assert!(whole(option), "the reference does not mention {option} of {verb}");
            seen += 1;
        }
    }
    assert!(seen > 40, "this test finds only {seen} options");
}

/// The headings of a help text, each with the long options under it.
fn groups(help: &str) -> Vec<(String, Vec<String>)> {
    let heading = |line: &str| Some(line.strip_suffix(':').filter(|line| line.ends_with("ptions"))?.to_owned());
    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    for line in help.lines() {
        match (heading(line), groups.last_mut()) {
            (Some(heading), _) => groups.push((heading, Vec::new())),
            (None, Some((_, found))) => found.extend(options(line)),
            (None, None) => {}
        }
    }
    groups
}

/// Options stand in groups, those of the connection last, whatever the verb; and the manual has the
/// groups of `run` in the same order.
#[test]
fn options_stand_in_groups() {
    let connection = ["--server", "--connect-timeout", "--ca", "--cert", "--key", "--token-file"];
    for verb in verbs() {
        let groups = groups(&ended(command("", &[&verb, "--help"])).out);
        let (last, others) = groups.split_last().expect("there are options");
        assert_eq!(
            (last.0.as_str(), &last.1[..]),
            ("Connection options", &connection.map(str::to_owned)[..]),
            "{verb}"
        );
        assert!(others.iter().all(|(_, found)| found.iter().all(|it| !connection.contains(&&**it))), "{verb}");
        assert!(
            others[0].0 == "Options" && others[0].1.ends_with(&["--quiet".to_owned(), "--help".to_owned()]),
            "{verb}"
        );
    }
    let groups = groups(&ended(command("", &["run", "--help"])).out);
    let headings: Vec<&str> = groups.iter().map(|(heading, _)| &**heading).collect();
    assert_eq!(headings, ["Options", "Lock options", "Command options", "Connection options"]);
    let manual = page("reference/run.md");
    let (_, section) = manual.split_once("\n## run\n").expect("the manual has it");
    // The first group has the everyday options, and then four that other verbs have too.
    let (everyday, general) = groups[0].1.split_at(groups[0].1.len() - 4);
    assert_eq!(general, ["--verbose", "--silence-max", "--quiet", "--help"]);
    let first_table = [("Everyday options".to_owned(), everyday.to_vec())];
    for (heading, expected) in first_table.iter().chain(&groups[1..]) {
        let (_, table) = section.split_once(&format!("\n### {heading}\n")).expect("a heading of the manual");
        let rows = table.lines().skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
        let cells = rows.filter_map(|row| row.split(" | ").next());
        let words = cells.flat_map(|cell| cell.split(['`', ' ']).filter(|word| word.starts_with("--")));
        // Other names of an option stand beside it.
        let written: Vec<&str> = words.filter(|word| expected.iter().any(|option| option == word)).collect();
        assert_eq!(written, expected.iter().map(String::as_str).collect::<Vec<_>>(), "{heading}");
    }
}

/// The man page of a command such as `distrilock pool`, without the escapes of `-` and `'`.
fn man_page(folder: &Path, path: &str) -> String {
    let file = format!("{}.1", path.replace(' ', "-"));
    let is_packaged = include_str!("../../packaging/files").contains(&format!("\nbuild:man/{file} "));
    assert!(is_packaged, "packaging/files lacks {file}");
    let roff = fs::read_to_string(folder.join(&file)).unwrap_or_else(|error| panic!("{file}: {error}"));
    roff.replace("\\-", "-").replace("\\*(Aq", "'")
}

/// Checks that each page that the page of `path` names exists and has the examples of `-h`, and
/// likewise for the pages that those name. Returns their verbs, such as `pool set`.
fn check_named_pages(folder: &Path, path: &str) -> Vec<String> {
    let prefix = format!("{}-", path.replace(' ', "-"));
    let mut named = Vec::new();
    for verb in man_page(folder, path).lines().filter_map(|line| line.strip_prefix(&prefix)?.strip_suffix("(1)")) {
        let path = format!("{path} {verb}");
        let words: Vec<&str> = path.split(' ').skip(1).collect();
        let help = ended(command("", &[&words[..], &["-h"]].concat())).out;
        let examples = help.split("\n\n").find_map(|block| block.strip_prefix("Examples:")).expect("-h has examples");
        let section = format!(".SH EXAMPLES\n.nf{}\n.fi\n", examples.replace("\n  ", "\n"));
        assert!(man_page(folder, &path).contains(&section), "the page of {path} lacks {section}");
        named.push(words.join(" "));
        named.extend(check_named_pages(folder, &path));
    }
    named
}

/// There are man pages for every verb and for the daemon, and completions for every shell.
#[test]
fn man_pages_and_completions() {
    let folder = tempfile::tempdir().unwrap();
    assert_eq!(ended(command("", &["man", folder.path().to_str().unwrap()])).code(), 0);
    let page =
        |name: &str| fs::read_to_string(folder.path().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
    assert!(page("distrilock.1").contains("distrilock"));
    let verbs = verbs();
    for verb in &verbs {
        assert!(page(&format!("distrilock-{verb}.1")).contains(".SH"), "{verb}");
    }
    let run = page("distrilock-run.1");
    let at = |part: &str| run.find(part).unwrap_or_else(|| panic!("{part}: {run}"));
    let parts = ["LOCK OPTIONS", "min\\-hold", "COMMAND OPTIONS", "kill\\-after", "CONNECTION OPTIONS", "token\\-file"];
    assert!(parts.map(at).is_sorted(), "{run}");
    assert!(page("distrilockd.8").contains("dead\\-after"));
    let named = check_named_pages(folder.path(), "distrilock");
    assert_eq!(named.iter().filter(|name| !name.contains(' ')).count(), verbs.len());
    assert!(named.iter().any(|name| name == "pool set"), "{named:?}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), named.len() + 2);
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = ended(command("", &["completions", shell]));
        // The others ask the program itself.
        let part = if ["elvish", "powershell"].contains(&shell) { "kill-after" } else { "complete" };
        assert!(script.code() == 0 && script.out.contains(part), "{shell}");
        assert!(!script.out.contains("run:guard"), "{shell}");
    }
}

/// `help` knows verbs and topics, and says which topics there are.
#[test]
fn help_knows_verbs_and_topics() {
    for (words, code, part) in [
        (&["help"][..], 0, "exit-status"),
        (&["help", "run"], 0, "--kill-after"),
        (&["help", "exit-status"], 0, "the lock was lost while CMD ran"),
        (&["help", "nonsense"], 64, "exit-status"),
    ] {
        let run = ended(command("", words));
        assert!(run.code() == code && (run.out + &run.err).contains(part), "{words:?}");
    }
}

/// The `sh` blocks of a page.
fn blocks(text: &str) -> Vec<String> {
    let parts = text.split("```sh\n").skip(1);
    parts.map(|part| part.split("```").next().expect("a split has a first part").to_owned()).collect()
}

fn program(folder: &Path, name: &str, text: &str) {
    write_program(&folder.join(name), &format!("#!/bin/sh\n{text}\n"));
}

/// Each distrilock line in coming-from.md works as it stands.
#[test]
fn each_line_of_coming_from_works() {
    let folder = tempfile::tempdir().unwrap();
    // Only the Unix socket may change settings.
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let _daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).start();
    std::os::unix::fs::symlink(DISTRILOCK, folder.path().join("distrilock")).unwrap();
    for name in ["backup.sh", "job.sh", "train.sh", "make", "daemon", "restart.sh", "render"] {
        program(folder.path(), name, &format!("echo {name} ran"));
    }
    // The lines must fit the host, whatever its real size.
    program(folder.path(), "nproc", "echo 8");
    fs::write(folder.path().join("config"), "the config\n").unwrap();
    let path = format!("{}:{}", folder.path().display(), std::env::var("PATH").unwrap());
    let mut said = String::new();
    let guide = page("guides/coming-from.md");
    let mut blocks = blocks(&guide);
    assert_eq!(blocks.len(), 6);
    let in_tables = guide.lines().filter(|line| line.starts_with('|')).flat_map(|row| row.split('`'));
    blocks.extend(in_tables.filter(|code| code.starts_with("distrilock ")).map(str::to_owned));
    for block in blocks {
        // A file in that directory may be another user's.
        let block = block.replace("9>/var/lock/", "9>");
        let mut shell = Command::new("bash");
        shell.args(["-e", "-c", &block]).current_dir(folder.path()).env("PATH", &path).stdin(Stdio::null());
        shell.env("DISTRILOCK_SERVER", &socket);
        let run = ended(shell);
        assert_eq!(run.code(), 0, "{block}\n{}", run.err);
        said.push_str(&run.out);
    }
    for (line, times) in [
        ("x", 2),
        ("y", 1),
        ("the config", 1),
        ("backup.sh ran", 11),
        ("job.sh ran", 2),
        ("train.sh ran", 2),
        ("make ran", 2),
        ("restart.sh ran", 1),
        ("render ran", 1),
        ("daemon ran", 1),
        ("alone: a b", 1),
        ("input", 1),
    ] {
        assert_eq!(said.lines().filter(|said| *said == line).count(), times, "{line}:\n{said}");
    }
}

/// Two jobs follow nested lists of hosts. They do nothing once this host has left the inner list.
#[test]
fn jobs_run_only_while_their_host_is_in_the_group() {
    let folder = tempfile::tempdir().unwrap();
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let _daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).start();
    std::os::unix::fs::symlink(DISTRILOCK, folder.path().join("distrilock")).unwrap();
    let path = format!("{}:{}", folder.path().display(), std::env::var("PATH").unwrap());
    let script = r#"
        distrilock pool set db --hosts "$(hostname)" >&2
        distrilock pool set backend --hosts @db,files1.example.com >&2
        distrilock pool set vacuum --hosts @backend >&2
        distrilock run --skip-if-busy vacuum -- echo vacuum
        distrilock run --shared backend -- echo rotate
        distrilock pool set db --hosts db2.example.com >&2
        distrilock run --skip-if-busy vacuum -- echo vacuum again
        distrilock run --shared backend -- echo rotate again
    "#;
    let mut shell = Command::new("bash");
    shell.args(["-e", "-c", script]).current_dir(folder.path()).env("PATH", &path).stdin(Stdio::null());
    shell.env("DISTRILOCK_SERVER", &socket);
    let run = ended(shell);
    assert_eq!((run.code(), run.out.as_str()), (0, "vacuum\nrotate\n"), "{}", run.err);
}

/// The commands of which-option.md run their jobs, and the equivalents do what the page says.
#[test]
fn each_command_of_which_option_works() {
    let folder = tempfile::tempdir().unwrap();
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).start();
    std::os::unix::fs::symlink(DISTRILOCK, folder.path().join("distrilock")).unwrap();
    program(folder.path(), "job.sh", "echo ran $DISTRILOCK_LOCK $1");
    let path = format!("{}:{}", folder.path().display(), std::env::var("PATH").unwrap());
    // A run per `day` counts from midnight, so late in the evening one per `1d` would be due again.
    let zone = zone_at_noon();
    let shell = |script: &str| {
        let mut shell = Command::new("bash");
        shell.args(["-e", "-c", script]).current_dir(folder.path()).stdin(Stdio::null());
        // Under a real CI runner, --ci would delay its job.
        shell.env_clear().env("PATH", &path).env("DISTRILOCK_SERVER", &socket).env("BUILD_NUMBER", "7");
        shell.env("TZ", &zone);
        ended(shell)
    };
    let page = page("guides/which-option.md");
    let run = shell(&blocks(&page).concat());
    let jobs: Vec<&str> = run.out.lines().filter_map(|line| line.strip_prefix("ran ")).collect();
    assert_eq!((run.code(), jobs), (0, vec!["sync", "nightly", "licence", "rig rig3", "deploy"]), "{}", run.err);

    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("taken");
    for (options, name, code, out) in [
        ("--skip-if-busy", "taken", 0, ""),
        ("-n", "taken", 1, ""),
        ("-n --ok-if-busy", "taken", 0, ""),
        ("-n -E 0", "taken", 0, ""),
        ("--once-per 1d", "nightly", 0, ""),
        ("--slots 4 licence", "", 0, "ran licence\n"),
        ("build --lease licence=2:4", "", 0, "ran build,licence\n"),
        ("build --pool licence --take 2", "", 0, "ran build,licence\n"),
    ] {
        assert!(page.contains(options), "{options}");
        let run = shell(&format!("distrilock run {options} {name} ./job.sh"));
        assert_eq!((run.code(), run.out.as_str()), (code, out), "{options}: {}", run.err);
    }

    let known = options(&shell("for verb in run pause 'pool set'; do distrilock $verb --help; done").out);
    for word in page.split(['`', ' ', '=', '\n']).filter(|word| word.starts_with("--")) {
        assert!(known.iter().any(|option| option == word), "there is no {word}");
    }
}

/// The examples in flock(1)'s manual work with `distrilock run` in place of flock.
#[test]
fn flocks_own_examples() {
    let daemon = Daemon::start();
    let server = daemon.tcp();
    // shell1> flock /tmp -c cat    shell2> flock -w .007 /tmp -c echo; /bin/echo $?
    let mut first = command(&server, &["run", "/tmp", "-c", "cat"]);
    let (input, keys) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC).unwrap();
    first.stdin(input);
    let mut first = Running::start(first);
    first.tree.waits_for("cat");
    let second = ended(command(&server, &["run", "-w", ".007", "/tmp", "-c", "echo"]));
    assert_eq!((second.code(), second.out.as_str()), (1, ""));
    // shell1> flock -s /tmp -c cat would share the lock with others that use -s.
    drop(keys);
    assert_eq!(first.end().code(), 0);
    // shell> flock -x local-lock-file echo 'a b c'
    let plain = ended(command(&server, &["run", "-x", "local-lock-file", "echo", "a b c"]));
    assert_eq!((plain.code(), plain.out.as_str()), (0, "a b c\n"));
    let mut holder = V1::connect(&server);
    holder.acquire("__tmp");
    let conflict = ended(command(&server, &["run", "-n", "-E", "7", "/tmp", "true"]));
    assert_eq!(conflict.code(), 7);
    // shell> exec 4<>/var/lock/mylockfile; flock -n 4 || exit 1
    let descriptor = ended(command(&server, &["run", "-n", "4"]));
    assert_eq!(descriptor.code(), 64);
    assert!(descriptor.err.contains("distrilock lock --fd 4 -n || exit"), "{}", descriptor.err);
    holder.release("__tmp");
}

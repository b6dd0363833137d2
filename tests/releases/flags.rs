//! The verbs and flags of each release are still understood.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use distrilock_testing::{BINARY, DISTRILOCK};

use crate::recorded::{old, releases, text, write};

const FILE: &str = "flags.txt";

fn run(program: &Path, arguments: &[&str]) -> (String, String) {
    let output = Command::new(program).args(arguments).env("XDG_CONFIG_HOME", "/nonexistent").output();
    let output = output.unwrap_or_else(|error| panic!("{}: {error}", program.display()));
    [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).into()
}

/// The flags in a text of `--help`, with their aliases.
fn flags(help: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let (_, options) = help.split_once("\nOptions:\n").unwrap_or_default();
    let at_begin = |line: &str| line.trim_start().starts_with('-') && line.len() - line.trim_start().len() < 10;
    for line in options.lines().filter(|line| at_begin(line)) {
        let words = line.split([' ', ',']).filter(|word| !word.is_empty());
        found.extend(words.take_while(|word| word.starts_with(['-', '<'])).map(str::to_owned));
    }
    let text = options.split_whitespace().collect::<Vec<_>>().join(" ");
    for aliases in text.split("[alias").skip(1) {
        let (aliases, _) = aliases.split_once(']').expect("it is closed");
        found.extend(aliases.split([' ', ',']).filter(|word| word.starts_with('-')).map(str::to_owned));
    }
    found.retain(|word| word.starts_with('-'));
    found
}

/// Every verb with its flags, one verb a line.
fn all_flags(command: &Path, daemon: &Path) -> String {
    let (help, _) = run(command, &["--help"]);
    let (verbs, _) = help.split_once("\nOptions:\n").expect("the options follow the verbs");
    let is_verb = |line: &&str| line.starts_with("  ") && !line.starts_with("   ");
    let verbs = verbs.lines().filter(is_verb).filter_map(|line| line.split_whitespace().next());
    let line = |name: &str, help: &str| format!("{name} {}\n", flags(help).into_iter().collect::<Vec<_>>().join(" "));
    let of_verb = |verb: &str| line(verb, &run(command, &[verb, "--help"]).0);
    let all: String = verbs.filter(|verb| *verb != "help").map(of_verb).collect();
    all + &line("distrilockd", &run(daemon, &["--help"]).0)
}

#[test]
fn flags_of_each_release() {
    let mut all = BTreeSet::new();
    for release in releases() {
        let recorded = text(&release, FILE);
        for line in recorded.lines() {
            let (verb, flags) = line.split_once(' ').expect("a verb and its flags");
            all.extend(flags.split(' ').map(|flag| (verb.to_owned(), flag.to_owned())));
        }
    }
    assert!(all.len() > 100, "only {all:?}");
    let mut offences = Vec::new();
    for (verb, flag) in all {
        // With a value that may be wrong, a flag is refused otherwise than one that is unknown.
        let with_value = format!("{flag}=x");
        let (_, said) = match verb.as_str() {
            "distrilockd" => run(Path::new(BINARY), &[&with_value, "--help"]),
            verb => run(Path::new(DISTRILOCK), &[verb, &with_value, "--help"]),
        };
        if said.contains(&format!("unexpected argument '{flag}'")) || said.contains("unrecognized") {
            offences.push(format!("{verb} {flag}: {said}"));
        }
    }
    assert!(offences.is_empty(), "{}", offences.join("\n"));
}

#[test]
#[ignore = "tests/releases/record runs it"]
fn record_the_flags() {
    write(FILE, &all_flags(&old("distrilock"), &old("distrilockd")));
}

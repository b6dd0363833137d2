//! `-h` is one screen with examples, and agrees with `--help`. A unit test parses the examples.

use std::process::Command;

use distrilock_testing::{BINARY, DISTRILOCK, ended};

use super::pages::verbs;

/// Checks the screen of a verb and of its sub-verbs, and returns it.
fn check(program: &str, verb: &[&str]) -> String {
    let [short, long] = ["-h", "--help"].map(|flag| {
        let mut command = Command::new(program);
        command.args(verb).arg(flag);
        let run = ended(command);
        assert_eq!((run.code(), &*run.err), (0, ""), "{verb:?} {flag}");
        run.out
    });
    let lines: Vec<&str> = short.lines().collect();
    assert!(lines.len() <= 40 && lines.iter().all(|line| line.len() <= 80), "{short}");
    assert!(lines[2] == "Examples:" && lines[3].contains(&verb.join(" ")), "{short}");
    assert!(short.ends_with(" --help\n") && short != long, "{short}");
    for option in lines.iter().map(|line| line.trim_start()).filter(|line| line.starts_with('-')) {
        assert!(long.lines().any(|line| flags(line) == flags(option)), "{verb:?} has no {option}");
    }
    let sub_verbs = long.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    for name in sub_verbs.filter(|line| !line.starts_with("   ")).filter_map(|line| line.split_whitespace().next()) {
        assert!(short.contains(&format!("\n  {name} ")), "{name}: {short}");
        check(program, &[verb, &[name]].concat());
    }
    short
}

fn flags(line: &str) -> Vec<&str> {
    line.split_whitespace().take_while(|word| word.starts_with('-')).collect()
}

#[test]
fn every_screen_fits_and_begins_with_an_example() {
    check(BINARY, &[]);
    let top = check(DISTRILOCK, &[]);
    for verb in verbs() {
        assert!(top.split([' ', ',', '\n']).any(|word| word == verb), "{verb}: {top}");
        check(DISTRILOCK, &[&verb]);
    }
}

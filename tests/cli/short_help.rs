//! `-h` is one screen with examples, and agrees with `--help`. A unit test parses the examples.

use std::process::Command;

use distrilock_testing::{BINARY, DISTRILOCK, command, ended};

use super::pages::verbs;

/// Checks the screen of a verb and of its sub-verbs, and returns it.
fn check(program: &str, verb: &[&str]) -> String {
    let [short, long] = ["-h", "--help"].map(|flag| {
        let mut help = Command::new(program);
        help.args(verb).arg(flag);
        let run = ended(help);
        assert_eq!((run.code(), &*run.err), (0, ""), "{verb:?} {flag}");
        run.out
    });
    let lines: Vec<&str> = short.lines().collect();
    assert!(lines.len() <= 40 && lines.iter().all(|line| line.len() <= 80), "{short}");
    assert!(lines[2] == "Examples:" && lines[3].contains(&verb.join(" ")), "{short}");
    assert!(short.ends_with(" --help\n") && short != long, "{short}");
    assert!(!short.contains("--until-exit"), "it is superseded by --fd: {short}");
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

/// The options that the help of `run` describes, in their short and long forms.
fn options_of_run(flag: &str) -> Vec<String> {
    let help = ended(command("", &["run", flag])).out;
    // What is indented more belongs to a description.
    let lines = help.lines().filter(|line| !line.starts_with("       "));
    lines.flat_map(flags).map(|word| word.trim_end_matches(',').to_owned()).collect()
}

/// A new user looks up an option of `run` that README has shown.
#[test]
fn run_explains_every_option_that_readme_uses() {
    let all = options_of_run("--help");
    let explained = options_of_run("-h");
    let words = include_str!("../../README.md").split(|it: char| !it.is_ascii_alphanumeric() && it != '-');
    let used: Vec<&str> =
        words.filter(|word| all.iter().any(|option| option == word) && !["-h", "--help"].contains(word)).collect();
    assert!(used.contains(&"-n") && used.contains(&"--retry"), "this test finds only {used:?}");
    for word in used {
        assert!(explained.iter().any(|option| option == word), "run -h lacks {word}");
    }
}

/// The headings and verbs of a help text, in their order and in lower case.
fn headings_and_verbs(flag: &str) -> Vec<String> {
    let help = ended(command("", &[flag])).out.to_lowercase();
    let (_, rest) = help.split_once("\nusage: ").expect("the verbs follow the usage");
    let (groups, _) = rest.split_once("\noptions:\n").expect("the options follow the verbs");
    let (described, only_named) = groups.split_once("\nother verbs:\n").unwrap_or((groups, ""));
    let mut found = Vec::new();
    for line in described.lines().skip(1).filter(|line| !line.starts_with("   ")) {
        match line.strip_prefix("  ") {
            Some(verb) => found.extend(verb.split(' ').next()),
            None => found.extend(line.strip_suffix(':')),
        }
    }
    for line in only_named.lines() {
        let (heading, verbs) = line.trim().split_once("  ").expect("the verbs follow their heading");
        found.push(heading);
        found.extend(verbs.trim().split(", "));
    }
    found.into_iter().map(str::to_owned).collect()
}

#[test]
fn both_helps_group_the_verbs_alike() {
    let short = headings_and_verbs("-h");
    assert!(short.len() > verbs().len(), "this test finds only {short:?}");
    assert_eq!(short, headings_and_verbs("--help"));
}

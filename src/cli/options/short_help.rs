//! What `-h` prints: one screen for each verb, with examples and the options that most people need.
//! The screens are in `short_help.txt`, and tests hold them to the parser.

use clap::{Command, CommandFactory};

use super::CommandLine;

/// Each screen follows a line such as `== distrilock pool set`.
const SCREENS: &str = include_str!("short_help.txt");

impl CommandLine {
    /// The command line for printing help only: each verb's help is its screen.
    pub(in crate::cli) fn with_short_help() -> Command {
        with_screens(Self::command(), "distrilock")
    }

    /// The lines of examples on the screen under `path`, such as `distrilock pool set`.
    pub(in crate::cli) fn examples(path: &str) -> Vec<&'static str> {
        let blocks = screen(path).unwrap_or_default().split("\n\n");
        let examples = blocks.filter_map(|block| block.strip_prefix("Examples:\n"));
        examples.flat_map(str::lines).map(str::trim_start).collect()
    }
}

fn screen(path: &str) -> Option<&'static str> {
    SCREENS.split("== ").find_map(|screen| screen.strip_prefix(path)?.strip_prefix('\n'))
}

/// Gives `command` the screen under `path`, such as `distrilock pool`, and does the same for its
/// verbs. A command without a screen keeps the help of clap.
fn with_screens(command: Command, path: &str) -> Command {
    let Some(screen) = screen(path) else { return command };
    command.override_help(format!("{screen}\nFor all options: {path} --help")).mut_subcommands(|verb| {
        let path = format!("{path} {}", verb.get_name());
        with_screens(verb, &path)
    })
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::Parser;

    use super::super::{Verb, with_pool_as_name};
    use super::*;
    use crate::settings::{SHORT_HELP, Settings};

    /// The words of each example, as a shell splits them.
    fn examples(screens: &str) -> Vec<Vec<OsString>> {
        let blocks = screens.split("\n\n").filter_map(|block| block.strip_prefix("Examples:\n"));
        let words = |line: &str| {
            // The example of `lock --fd` first has the shell open a descriptor.
            let line = line.split_once(" && ").map_or(line, |(_, command)| command);
            let script = format!("DISTRILOCK_FENCE=7; printf '%s\\n' {}", line.split(" > ").next().unwrap());
            let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert!(output.status.success(), "{line}");
            String::from_utf8(output.stdout).unwrap().lines().map(OsString::from).collect()
        };
        let examples: Vec<_> = blocks.flat_map(str::lines).filter(|line| !line.starts_with("  #")).map(words).collect();
        assert!(!examples.is_empty());
        examples
    }

    #[test]
    fn every_example_parses() {
        for words in examples(SCREENS) {
            let line = CommandLine::try_parse_from(with_pool_as_name(words.clone(), CommandLine::command));
            if let Verb::Run(run) | Verb::Elect(run) = line.unwrap_or_else(|error| panic!("{words:?}: {error}")).verb {
                assert_eq!(run.check().and_then(|()| run.words()).err(), None, "{words:?}");
            }
        }
        for words in examples(SHORT_HELP) {
            Settings::try_parse_from(&words).unwrap_or_else(|error| panic!("{words:?}: {error}"));
        }
    }
}

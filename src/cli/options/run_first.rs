//! Parses the command line of `run` without the other verbs. clap builds the options of every verb
//! that it knows before it looks at a word, and `run` pays for that in two of its processes, the
//! launcher and the guard (see `verbs::run`). clap's own remedy, `defer`, would put the options
//! that all verbs have first in their help.

use std::ffi::OsString;

use clap::{Parser, Subcommand};

use super::{CommandLine, CommandLineOf, Reentry, RunOptions, Verb};

#[derive(Debug, Subcommand)]
enum OnlyRun {
    Run(Box<RunOptions>),
}

impl CommandLine {
    /// Parses like `try_parse_from`. Help and errors come from the parser that knows all verbs.
    pub(in crate::cli) fn parse_run_first(arguments: &[OsString]) -> Result<Self, clap::Error> {
        let mut line = match Self::of_run(arguments) {
            Some(line) => line,
            None => Self::try_parse_from(arguments).or_else(|error| Self::of_token_revoke(arguments).ok_or(error))?,
        };
        // A refusal sees only `AcquireOptions`, but whether it may advise `--reenter` also depends
        // on the verb and its other options.
        match &mut line.verb {
            Verb::Run(options) => options.acquire.reentry_of_verb = options.reentry(),
            Verb::Elect(options) => options.acquire.reentry_of_verb = Reentry::Impossible,
            _ => {}
        }
        Ok(line)
    }

    /// `None` unless this is a valid command line of `run`.
    fn of_run(arguments: &[OsString]) -> Option<Self> {
        if !arguments.iter().any(|word| word == "run") {
            return None;
        }
        let CommandLineOf { servers, quiet, verb: OnlyRun::Run(options) } =
            CommandLineOf::try_parse_from(arguments).ok()?;
        Some(Self { servers, quiet, verb: Verb::Run(options) })
    }

    /// Without a name after it, `token revoke` makes a token called `revoke`, as in release 0.6.
    fn of_token_revoke(arguments: &[OsString]) -> Option<Self> {
        let verb_index = arguments.windows(2).position(|pair| pair[0] == "token" && pair[1] == "revoke")?;
        let mut reordered = arguments.to_vec();
        // Move the word behind `--`, where clap takes it as the name instead of a verb.
        let name = reordered.remove(verb_index + 1);
        reordered.extend([OsString::from("--"), name]);
        let line = Self::try_parse_from(reordered).ok()?;
        if matches!(line.verb, Verb::Token(_)) { Some(line) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The short parser reads a run as the whole one does, and leaves it everything else.
    #[test]
    fn both_parsers_agree() {
        let words = |line: &str| Vec::from_iter(["distrilock"].into_iter().chain(line.split(' ')).map(OsString::from));
        for line in [
            "run a true",
            "-q --server b run -n a -- ls -l",
            "run --server b -q -w 2 a,b -c run",
            "--ca run run run run --help",
        ] {
            let whole = CommandLine::try_parse_from(words(line)).unwrap();
            assert_eq!(format!("{:?}", CommandLine::of_run(&words(line)).unwrap()), format!("{whole:?}"));
        }
        for line in ["peek run", "help run", "run --help", "run --wiat 1 a true", "--ca run ls", "elect run run"] {
            assert!(CommandLine::of_run(&words(line)).is_none(), "{line}");
        }
    }
}

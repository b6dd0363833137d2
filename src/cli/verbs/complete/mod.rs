//! `distrilock complete`: what the word at the cursor can be completed to, for the `scripts` that
//! `distrilock completions` prints. The shells only ask: `words` joins what bash has split,
//! `cursor` finds out what the word can be, and `values` has the answers.
//!
//! An answer is a line, with a tab before its description if there is one; or one line that leaves
//! it to the shell: `:files`, `:folders`, or `:command N`, where another program's command line
//! begins with word N, counted from 0 as the shell has split the line.

mod cursor;
mod scripts;
mod values;
mod words;

use clap::{Command, CommandFactory};

use crate::cli::error::CommandError;
use crate::cli::options::{CommandLine, CompleteOptions};
use crate::cli::status;
use crate::cli::text::output::print;
use cursor::CursorContext;
use values::{Candidate, Values};
use words::{Words, unreplaced_bytes};

pub(super) use scripts::main_of_completions;

pub(super) fn main(options: &CompleteOptions) -> Result<u8, CommandError> {
    let given: Vec<String> = options.words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let words = match &options.line {
        Some(line) => Words::joined(&given, options.cursor, line),
        None => Words::new(&given, options.cursor),
    };
    let mut root = CommandLine::command();
    root.build();
    let current = words.current();
    // bash replaces only what follows the last `:` or `=` of the word, so answers omit these bytes.
    let unreplaced = options.breaks.as_ref().map_or(0, |breaks| unreplaced_bytes(current, breaks));
    let (context, servers) = cursor::find(&root, &words.words);
    let candidates = match context {
        CursorContext::Verb(command) => verbs(command, current),
        CursorContext::Option(command) => long_options(command, current),
        CursorContext::Value { arg, start } => match values::for_argument(arg, &current[start..], &servers) {
            Values::Files => vec![Candidate::without_help(":files".to_owned())],
            Values::Directories => vec![Candidate::without_help(":folders".to_owned())],
            Values::Candidates(mut candidates) => {
                // A candidate is only the value. Put a leading `--option=` back before it.
                for candidate in &mut candidates {
                    let whole_word = format!("{}{}", &current[..start], candidate.word);
                    // Every candidate begins with what was typed, so the index is within the word.
                    candidate.word = whole_word[unreplaced..].to_owned();
                }
                candidates
            }
        },
        CursorContext::OtherCommand(first) => {
            vec![Candidate::without_help(format!(":command {}", words.number(first)))]
        }
        CursorContext::Nowhere => Vec::new(),
    };
    print(&candidates.into_iter().map(line).collect::<String>())?;
    Ok(status::DONE)
}

fn line(Candidate { word, help }: Candidate) -> String {
    match help.as_deref().and_then(|help| help.lines().next()) {
        Some(help) => format!("{word}\t{help}\n"),
        None => format!("{word}\n"),
    }
}

fn verbs(command: &Command, prefix: &str) -> Vec<Candidate> {
    let verbs = command.get_subcommands().filter(|verb| !verb.is_hide_set() && verb.get_name().starts_with(prefix));
    verbs
        .map(|verb| Candidate { word: verb.get_name().to_owned(), help: verb.get_about().map(ToString::to_string) })
        .collect()
}

fn long_options(command: &Command, prefix: &str) -> Vec<Candidate> {
    let mut candidates = Vec::new();
    for option in command.get_arguments().filter(|option| !option.is_hide_set()) {
        let Some(long) = option.get_long() else { continue };
        let word = format!("--{long}");
        if word.starts_with(prefix) {
            candidates.push(Candidate { word, help: option.get_help().map(ToString::to_string) });
        }
    }
    candidates
}

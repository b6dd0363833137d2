//! What people may have meant by a command line that clap refuses. A corrected line is recommended
//! only if it parses.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory, Error, Parser};

use super::output::escaped;
use super::programs::is_program;
use super::warnings::number_after_nonblock;
use crate::base::near_miss::{correct_tips, is_typo};
use crate::cli::options::usage_error::{OPTION_SYNONYMS, UsageError};
use crate::cli::options::{CommandLine, Verb, with_pool_as_name};
use distrilock_client::shell;

/// Verbs, and what other tools call them.
const SYNONYMS: [(&str, &[&str]); 13] = [
    ("run", &["exec", "with"]),
    ("lock", &["acquire", "take"]),
    ("try", &["trylock", "try-lock"]),
    ("who", &["show", "get", "info", "inspect", "describe", "owner", "check"]),
    ("ls", &["list", "locks", "ps", "show", "get", "info", "status"]),
    ("kick", &["kill", "stop", "cancel", "break", "steal", "revoke", "force-unlock"]),
    ("pause", &["freeze", "disable", "suspend", "block"]),
    ("resume", &["unpause", "unreserve", "unfreeze", "enable", "unblock", "continue"]),
    ("history", &["log", "logs"]),
    ("status", &["health", "stats"]),
    ("set", &["add", "create", "new"]),
    ("rm", &["remove", "delete", "del"]),
    ("apply", &["import"]),
];

/// What people type to release a lock, which no verb does.
const RELEASE_WORDS: [&str; 9] = ["unlock", "ulock", "nlock", "unhold", "release", "free", "rm", "remove", "delete"];

/// Returns what to write instead of these arguments, if there is a guess, and removes clap's tips
/// where they would mislead.
pub(crate) fn hint(error: &mut Error, arguments: &[OsString]) -> Option<String> {
    // Its tip for an unknown option, `-- -u`, would take a lock named `-u`.
    error.remove(ContextKind::Suggested);
    if !error.use_stderr() {
        return None;
    }
    correct_tips(error, &mut innermost_verb(arguments), OPTION_SYNONYMS);
    keep_only_completions(error);
    let words: Vec<&str> = arguments.iter().skip(1).map(|word| word.to_str()).collect::<Option<_>>()?;
    let fails_alike = |at: &usize| parse(&words[..=*at]).is_err_and(|other| other.kind() == error.kind());
    let culprit = || (0..words.len()).find(fails_alike);
    let hint = match error.kind() {
        ErrorKind::InvalidSubcommand => for_unknown_verb(&words, culprit()?),
        ErrorKind::UnknownArgument => for_unknown_argument(&words, culprit()?),
        ErrorKind::ValueValidation => for_text_as_name(&words, &error.get(ContextKind::InvalidValue)?.to_string()),
        ErrorKind::MissingRequiredArgument if verb_of(&words)? == "fence" => {
            Some("if NUMBER is $DISTRILOCK_FENCE, it is empty here: distrilock run sets it with --fence".to_owned())
        }
        _ => None,
    }?;
    error.remove(ContextKind::SuggestedSubcommand);
    Some(escaped(&hint))
}

/// The verb whose options these arguments use, or the program if they have no verb.
fn innermost_verb(arguments: &[OsString]) -> Command {
    let mut root = CommandLine::command().ignore_errors(true);
    root.build();
    let all = root.try_get_matches_from_mut(arguments).unwrap_or_default();
    let mut command = &root;
    let mut matches = &all;
    while let Some((name, inner_matches)) = matches.subcommand()
        && let Some(inner) = command.find_subcommand(name)
    {
        command = inner;
        matches = inner_matches;
    }
    command.clone()
}

/// Keeps the verbs that clap suggests only if they begin with the typed word. It would also
/// suggest `kick` for `unkick`.
fn keep_only_completions(error: &mut Error) {
    let Some(ContextValue::Strings(mut verbs)) = error.remove(ContextKind::SuggestedSubcommand) else { return };
    let Some(typed) = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string) else { return };
    verbs.retain(|verb| verb.starts_with(&typed));
    if !verbs.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(verbs));
    }
}

fn for_unknown_verb(words: &[&str], at: usize) -> Option<String> {
    let (before, word, after) = (&words[..at], words[at], &words[at + 1..]);
    if word == "reserve" {
        let pause = [before.strip_suffix(&["pool"]).unwrap_or(before), &["pause", "--allow", "me"], after].concat();
        let line = valid(&[&pause]).or_else(|| valid(&[&pause, &["--reason", "reserved"]]));
        return Some(line.map_or_else(
            || "you may mean pause --allow me; see: distrilock help pause".to_owned(),
            |line| format!("you may mean: {line}"),
        ));
    }
    let root = CommandLine::command();
    let parent = verb_of(before);
    // These come first, since they look like the verbs that do the opposite.
    if parent.is_none() && RELEASE_WORDS.contains(&word) {
        return Some(how_to_release(before, after));
    }
    if ["undrain", "uncordon"].contains(&word) {
        return valid(&[before, &["drain", "--end"], after]).map(|line| format!("you may mean: {line}"));
    }
    let similar = similar_verb(parent.as_ref().map_or(Some(&root), |parent| root.find_subcommand(parent))?, word);
    // `check ./job` lacks its verb, and `pool pause` has one too many.
    let has_script = parent.is_none() && after.first().is_some_and(|next| next.contains('/') && is_program(next));
    let corrected =
        similar.filter(|verb| *verb == "run" || !has_script).and_then(|verb| valid(&[before, &[verb], after]));
    let without_pool =
        || valid(&[before.strip_suffix(&["pool"]).filter(|_| ["pause", "resume"].contains(&word))?, &words[at..]]);
    if let Some(line) = corrected.or_else(without_pool) {
        return Some(format!("you may mean: {line}"));
    }
    if let Some(parent) = parent {
        return Some(format!("to see what {parent} can do: distrilock help {parent}"));
    }
    match (word, valid(&[before, &["run", word], after]), similar) {
        ("version", ..) => Some("you may mean: distrilock --version".to_owned()),
        (_, None, Some(verb)) => Some(format!("you may mean {verb}; see: distrilock help {verb}")),
        (_, line, _) => {
            // A bare word may be a name, unless it is the beginning of a verb.
            let is_name = after.is_empty() && !root.get_subcommands().any(|verb| verb.get_name().starts_with(word));
            let line = line.or_else(|| valid(&[before, &["run", word, "./backup.sh"]]).filter(|_| is_name))?;
            Some(format!("to run a command under a lock with this name: {line}"))
        }
    }
}

fn for_unknown_argument(words: &[&str], at: usize) -> Option<String> {
    if words == ["-v"] {
        return Some("you may mean: distrilock --version".to_owned());
    }
    let as_run = |line| format!("to run a command under a lock: {line}");
    let verb = verb_of(&words[..at]);
    if ["-u", "--unlock"].contains(&words[at]) && matches!(verb.as_deref(), None | Some("run" | "lock")) {
        return Some(how_to_release(&[], &words[at + 1..]));
    }
    if verb.as_deref() == Some("lock") && words[at] == "--force" {
        let verb_at = words.iter().position(|word| *word == "lock")?;
        return Some(how_to_release(&words[..verb_at], &words[verb_at + 1..]));
    }
    if words[at] == "--force"
        && let Ok(line) = parse(&[&words[..at], &words[at + 1..]].concat())
        && let Verb::Run(run) = line.verb
        && run.once().is_some()
    {
        return Some(UsageError::Forced(run.acquire.names.typed()).to_string());
    }
    let Some(verb) = verb else {
        // The verb comes after its options, or there is none, as with flock(1).
        let root = CommandLine::command();
        let mut verbs = (at..words.len()).filter(|at| root.find_subcommand(words[*at]).is_some());
        let moved = verbs.next().and_then(|at| valid(&[&[words[at]], &words[..at], &words[at + 1..]]));
        return moved
            .map(|line| format!("the verb comes first: {line}"))
            .or_else(|| valid(&[&["run"], words]).map(as_run));
    };
    if let ["help", verbs @ ..] = words {
        let is_known = parse(&[verbs, &["--help"]].concat()).is_err_and(|error| error.kind() == ErrorKind::DisplayHelp);
        return is_known.then(|| format!("you may mean: {} --help", quoted(verbs)));
    }
    let run: &[&str] = match verb.as_str() {
        "lock" | "hold" | "wait" => &["run"],
        "try" => &["run", "-n"],
        _ => return None,
    };
    if !words[at].starts_with('-')
        && !is_program(words[at])
        && let Some(hint) = number_after_nonblock(&words[..at])
    {
        return Some(hint);
    }
    let at = words.iter().position(|word| *word == verb)?;
    let line = valid(&[&words[..at], run, &words[at + 1..]]).map(as_run);
    line.or_else(|| {
        let is_option = words.iter().any(|word| word.starts_with('-'));
        (!is_option).then(|| format!("{verb} takes no command, unlike run; separate several names with commas"))
    })
}

/// Messages show the lock `name:shop/main` as `shop/main`, and people type what they see.
fn for_text_as_name(words: &[&str], value: &str) -> Option<String> {
    let is_text = value.contains('/') && !value.starts_with(['/', '.', '~', '$']) && !value.contains([',', '=']);
    let at = words.iter().position(|word| is_text && *word == value)?;
    let line = valid(&[&words[..at], &[&format!("name:{value}")], &words[at + 1..]])?;
    Some(format!("if {value} is a name: {line}"))
}

fn how_to_release(global_options: &[&str], words: &[&str]) -> String {
    let mut names = words.to_vec();
    names.retain(|word| !["--force", "-f", "--unlock", "-u"].contains(word));
    let who = valid(&[global_options, &["who"], &names]).or_else(|| valid(&[global_options, &["ls"]]));
    let who = who.unwrap_or_else(|| "distrilock ls".to_owned());
    let kick = valid(&[global_options, &["kick"], &names, &["--reason", "stuck"]]);
    let kick = kick.unwrap_or_else(|| "see distrilock help kick".to_owned());
    format!(
        "a lock is released when the distrilock run or lock that holds it ends; to see which one that is: {who}; to stop \
         its work and free the lock: {kick}"
    )
}

/// The verb of `parent` of which this word is a synonym or a misspelling.
fn similar_verb<'a>(parent: &'a Command, word: &str) -> Option<&'a str> {
    let word = word.to_ascii_lowercase();
    let verbs = || parent.get_subcommands().filter(|verb| !verb.is_hide_set()).map(Command::get_name);
    let mut meant = SYNONYMS.iter().filter(|(_, others)| others.contains(&word.as_str())).map(|(verb, _)| *verb);
    let synonym = meant.find(|meant| verbs().any(|verb| verb == *meant));
    synonym.or_else(|| verbs().find(|verb| is_typo(&word, verb)))
}

/// The verb among these words, which need not be a whole command line.
fn verb_of(words: &[&str]) -> Option<String> {
    let command = CommandLine::command().no_binary_name(true).ignore_errors(true);
    command.try_get_matches_from(words).ok()?.subcommand_name().map(str::to_owned)
}

fn parse(words: &[&str]) -> Result<CommandLine, Error> {
    let arguments = ["distrilock"].iter().chain(words).map(OsString::from).collect();
    CommandLine::try_parse_from(with_pool_as_name(arguments, CommandLine::command))
}

/// The command line made of these parts, quoted for a shell, unless it would be refused.
fn valid(parts: &[&[&str]]) -> Option<String> {
    let words = parts.concat();
    if let Verb::Run(options) = parse(&words).ok()?.verb {
        let command = options.check().and_then(|()| options.words()).ok()?;
        command.first()?.to_str().filter(|program| program.contains('/') || is_program(program))?;
    }
    Some(quoted(&words))
}

fn quoted(words: &[&str]) -> String {
    format!("distrilock {}", words.iter().copied().map(shell::word).collect::<Vec<_>>().join(" "))
}

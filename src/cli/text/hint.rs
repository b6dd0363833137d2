//! Guesses what the user meant by a command line that clap refuses. `cli::main` prints the [`hint`]
//! below clap's error.
//!
//! Most guesses edit the words, and recommend the result only if it parses ([`if_valid`]):
//!
//! | typed after `distrilock` | recommended | function |
//! |---|---|---|
//! | `list` | `ls` | [`for_unknown_verb`] |
//! | `list jobs` | `last-run` | [`for_noun`] |
//! | `pool drain rig` | `pause rig --reason maintenance` | [`for_pause_of_pool`] |
//! | `status db` | `who db` | [`for_status_of_name`] |
//! | `reserve rig` | `pause --allow me rig --reason reserved` | [`for_reserve`] |
//! | `unlock db` | `who db`, and `kick db --reason stuck` | [`how_to_release`] |
//! | `db ./job` | `run db ./job` | [`for_name_in_place_of_verb`] |
//! | `-n run db ./job` | `run -n db ./job` | [`for_option_before_verb`] |
//! | `lock db ./job` | `run db ./job` | [`for_verb_without_command`] |
//! | `who` | `ls` | [`for_missing_name`] |
//! | `who rig rig2` | `who rig --member rig2` | [`for_second_name`] |
//! | `who shop/main` | `who name:shop/main` | [`for_text_as_name`] |
//!
//! Throughout, `words` are the arguments without the program's name, and `words[at]` is the one
//! that clap has refused. `before` and `after` are the words on either side of it.

use std::ffi::OsString;
use std::path::Path;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory, Error, Parser};

use super::output::escaped;
use super::programs::is_program;
use super::warnings::number_after_nonblock;
use crate::base::near_miss::{correct_tips, is_typo};
use crate::cli::options::usage_error::{OPTION_SYNONYMS, explain_word};
use crate::cli::options::{CommandLine, Verb, with_pool_as_name};
use distrilock_client::shell;

/// Verbs, and what other tools call them. The last three are verbs of `pool`. A word may be listed
/// twice: the first verb that exists at that place in the command line wins.
const SYNONYMS: [(&str, &[&str]); 14] = [
    ("run", &["exec", "with", "flock"]),
    ("elect", &["leader"]),
    ("lock", &["acquire", "take"]),
    ("try", &["trylock", "try-lock"]),
    ("who", &["show", "get", "info", "inspect", "describe", "owner", "check"]),
    ("ls", &["list", "locks", "ps", "show", "get", "info", "status"]),
    ("kick", &["kill", "stop", "cancel", "break", "steal", "revoke", "force-unlock"]),
    ("pause", &["freeze", "disable", "suspend", "block", "drain"]),
    ("resume", &["unpause", "unreserve", "unfreeze", "enable", "unblock", "continue", "undrain"]),
    ("history", &["log", "logs"]),
    ("status", &["health", "stats"]),
    ("set", &["add", "create", "new"]),
    ("rm", &["remove", "delete", "del"]),
    ("apply", &["import"]),
];

/// The verbs that list things, and what people call those things.
const LISTS: [(&[&str], &[&str]); 5] = [
    (&["ls"], &["locks", "all"]),
    (&["last-run"], &["jobs"]),
    (&["pool", "ls"], &["pools"]),
    (&["history"], &["history", "logs"]),
    (&["status"], &["status"]),
];

/// What people type as a verb to release a lock. There is no such verb.
const RELEASE_WORDS: [&str; 9] = ["unlock", "ulock", "nlock", "unhold", "release", "free", "rm", "remove", "delete"];

/// The verbs that report on the locks that the user names.
const EXPLAINING_VERBS: [&str; 2] = ["who", "peek"];

/// Returns what to write instead of these arguments, if there is a guess, and removes clap's tips
/// where they would mislead.
pub(crate) fn hint(error: &mut Error, arguments: &[OsString]) -> Option<String> {
    // clap's tip for an unknown option, `-- -u`, would take a lock named `-u`.
    error.remove(ContextKind::Suggested);
    if !error.use_stderr() {
        return None;
    }
    correct_tips(error, &mut innermost_verb(arguments), OPTION_SYNONYMS);
    keep_only_completions(error);
    let words: Vec<&str> = arguments.iter().skip(1).map(|word| word.to_str()).collect::<Option<_>>()?;
    let hint = guess(error, &words)?;
    // Our guess replaces the verbs that clap suggests.
    error.remove(ContextKind::SuggestedSubcommand);
    Some(escaped(&hint))
}

/// Not escaped.
fn guess(error: &Error, words: &[&str]) -> Option<String> {
    match error.kind() {
        ErrorKind::InvalidSubcommand => for_unknown_verb(words, wrong_word_index(words, error.kind())?),
        ErrorKind::UnknownArgument => for_unknown_argument(words, wrong_word_index(words, error.kind())?),
        ErrorKind::ValueValidation => for_text_as_name(words, &error.get(ContextKind::InvalidValue)?.to_string()),
        ErrorKind::MissingRequiredArgument if verb_of(words)? == "fence" => {
            Some("if NUMBER is $DISTRILOCK_FENCE, it is empty here: distrilock run sets it with --fence".to_owned())
        }
        ErrorKind::MissingRequiredArgument if verb_of(words)? == "run" => for_key_of_job(error, words),
        ErrorKind::MissingRequiredArgument => for_missing_name(words),
        _ => None,
    }
}

/// The hint for `who` or `peek` without a name, which is meant to show all locks.
fn for_missing_name(words: &[&str]) -> Option<String> {
    let verb = verb_of(words).filter(|verb| EXPLAINING_VERBS.contains(&verb.as_str()))?;
    let verb_at = words.iter().position(|word| *word == verb)?;
    let line = if_valid(&[&words[..verb_at], &["ls"], &words[verb_at + 1..]])?;
    Some(format!("to list all locks: {line}"))
}

/// The hint if `words[at]` follows the name of `who` or `peek`, as a member does for `pause`.
fn for_second_name(words: &[&str], at: usize) -> Option<String> {
    let line = if_valid(&[&words[..at], &["--member"], &words[at..]])?;
    Some(format!("to ask about a member of a pool: {line}; to ask about several locks, separate them with commas"))
}

/// The hint for a `--key` that has no `--cert` and is no file, and so may be the key of a job.
fn for_key_of_job(error: &Error, words: &[&str]) -> Option<String> {
    let lacks_cert = error.get(ContextKind::InvalidArg)?.to_string().contains("--cert");
    let key = words.windows(2).find(|pair| pair[0] == "--key")?[1];
    if !lacks_cert || key.contains('/') || Path::new(key).exists() {
        return None;
    }
    Some("--key is the private key of a certificate; to run a job once for a key, use --once-for KEY".to_owned())
}

/// Finds the word that clap has refused: it ends the shortest beginning of the line that fails with
/// the same kind of error.
fn wrong_word_index(words: &[&str], kind: ErrorKind) -> Option<usize> {
    (0..words.len()).find(|at| parse(&words[..=*at]).is_err_and(|error| error.kind() == kind))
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

/// `words[at]` should be a verb, and is none. The first guess that fits wins.
fn for_unknown_verb(words: &[&str], at: usize) -> Option<String> {
    let before = &words[..at];
    let word = words[at];
    let after = &words[at + 1..];
    if word == "reserve" {
        return Some(for_reserve(before, after));
    }
    let root = CommandLine::command();
    // Some verbs have verbs of their own. In `pool sett`, the parent is `pool`.
    if let Some(parent) = verb_of(before) {
        if let Some(verb) = similar_verb(root.find_subcommand(&parent)?, word)
            && let Some(hint) = suggest(&[before, &[verb], after])
        {
            return Some(hint);
        }
        let hint = for_pause_of_pool(before, word, after);
        return hint.or_else(|| Some(format!("to see what {parent} can do: distrilock help {parent}")));
    }
    // `check` is a synonym of `who`, but in `check ./job` it is the name of a lock.
    let precedes_program = after.first().is_some_and(|next| next.contains('/') && is_program(next));
    if !precedes_program && let Some(hint) = for_noun(before, word, after) {
        return Some(hint);
    }
    if let Some(hint) = for_explained_word(None, word) {
        return Some(hint);
    }
    // Check these words before looking for typos: `ulock` is one letter away from `lock`, which
    // does the opposite.
    if RELEASE_WORDS.contains(&word) {
        return Some(how_to_release(before, without_noun(after)));
    }
    if ["undrain", "uncordon"].contains(&word) {
        return suggest(&[before, &["drain", "--end"], after]);
    }
    let similar = similar_verb(&root, word);
    // Before a program, the only similar verb that makes sense is `run`.
    let is_name = similar.is_none() || (precedes_program && similar != Some("run"));
    if !is_name && let Some(verb) = similar {
        // In `exec job make`, the lock is really called `job`.
        let takes_lock = ["run", "elect", "lock", "try"].contains(&verb);
        let arguments = if takes_lock { after } else { without_noun(after) };
        if let Some(hint) = suggest(&[before, &[verb], arguments]) {
            return Some(hint);
        }
    }
    if word == "version" {
        return Some("you may mean: distrilock --version".to_owned());
    }
    if is_name && let Some(hint) = for_name_in_place_of_verb(before, word, after) {
        return Some(hint);
    }
    // The line does not parse with the similar verb, so only name that verb.
    if let Some(verb) = similar {
        return Some(format!("you may mean {verb}; see: distrilock help {verb}"));
    }
    // A last word may be a name without a command, so show one. If it begins a verb, it is more
    // likely an abbreviation.
    if after.is_empty() && !root.get_subcommands().any(|verb| verb.get_name().starts_with(word)) {
        return for_name_in_place_of_verb(before, word, &["./backup.sh"]);
    }
    None
}

/// The hint if a word says what kind of thing is meant, as in `jobs`, `list locks` or `delete pool
/// rig`. Replacing only the verb would take that word for the name of a lock.
fn for_noun(before: &[&str], word: &str, after: &[&str]) -> Option<String> {
    if let ("add" | "list", [noun @ ("host" | "hosts"), ..]) = (word, after) {
        return for_explained_word(None, noun);
    }
    let root = CommandLine::command();
    if let ["pool", rest @ ..] = after {
        let verb = verb_called(root.find_subcommand("pool")?, word)?;
        return suggest(&[before, &["pool", verb], rest]);
    }
    let shows = |word: &str| word == "status" || matches!(verb_called(&root, word), Some("ls" | "who"));
    let list_of = |noun: &str| LISTS.iter().find(|(_, nouns)| nouns.contains(&noun)).map(|(verb, _)| *verb);
    let (noun, rest) = match after {
        [next, rest @ ..] if shows(word) && list_of(next).is_some() => (*next, rest),
        [next, rest @ ..] if shows(next) => (word, rest),
        _ => (word, after),
    };
    suggest(&[before, list_of(noun)?, rest])
}

/// Drops the first word of `lock db` or `job nightly`, which is not the name.
fn without_noun<'a>(words: &'a [&'a str]) -> &'a [&'a str] {
    match words {
        ["lock" | "job" | "pool", name, ..] if !name.starts_with('-') => &words[1..],
        _ => words,
    }
}

fn for_explained_word(verb: Option<&str>, word: &str) -> Option<String> {
    let meant = explain_word(verb, word)?;
    Some(format!("you may mean {meant}"))
}

/// `pause` and `resume` are not verbs of `pool`, so `pool pause` has one word too many.
fn for_pause_of_pool(before: &[&str], word: &str, after: &[&str]) -> Option<String> {
    let global_options = before.strip_suffix(&["pool"])?;
    let root = CommandLine::command();
    // Not `verb_called`: for a pool, `drain` does not mean the verb that drains a daemon.
    let verb = synonym_of(&root, word).unwrap_or(word);
    if !["pause", "resume"].contains(&verb) {
        return None;
    }
    let line = [global_options, &[verb], after].concat();
    suggest(&[&line]).or_else(|| suggest(&[&line, &["--reason", "maintenance"]]))
}

/// `status` describes the daemon, and takes no name.
fn for_status_of_name(words: &[&str]) -> Option<String> {
    let verb_at = words.iter().position(|word| *word == "status")?;
    let before = &words[..verb_at];
    let after = &words[verb_at + 1..];
    for_noun(before, "status", after).or_else(|| suggest(&[before, &["who"], without_noun(after)]))
}

/// The hint for `reserve` and `pool reserve`. A reservation is a pause that lets its author pass.
fn for_reserve(before: &[&str], after: &[&str]) -> String {
    let global_options = before.strip_suffix(&["pool"]).unwrap_or(before);
    let pause = [global_options, &["pause", "--allow", "me"], after].concat();
    // A pause needs a reason, so add one if the line has none.
    let hint = suggest(&[&pause]).or_else(|| suggest(&[&pause, &["--reason", "reserved"]]));
    hint.unwrap_or_else(|| "you may mean pause --allow me; see: distrilock help pause".to_owned())
}

/// The hint if the line begins with the name of a lock, as for flock(1), and lacks the verb `run`.
fn for_name_in_place_of_verb(before: &[&str], name: &str, command: &[&str]) -> Option<String> {
    let line = if_valid(&[before, &["run", name], command])?;
    Some(format!("to run a command under a lock with this name: {line}"))
}

fn for_unknown_argument(words: &[&str], at: usize) -> Option<String> {
    if words == ["-v"] {
        return Some("you may mean: distrilock --version".to_owned());
    }
    let verb = verb_of(&words[..at]);
    // flock(1) releases a lock with -u. So does our `lock`, where clap refuses it only as an extra
    // argument after `--`.
    if ["-u", "--unlock"].contains(&words[at]) && matches!(verb.as_deref(), None | Some("run" | "lock")) {
        return Some(how_to_release(&[], &words[at + 1..]));
    }
    // `lock --force` is meant to take the lock from its holder.
    if verb.as_deref() == Some("lock") && words[at] == "--force" {
        let verb_at = words.iter().position(|word| *word == "lock")?;
        return Some(how_to_release(&words[..verb_at], &words[verb_at + 1..]));
    }
    let Some(verb) = verb else { return for_option_before_verb(words, at) };
    if words[at].starts_with("--")
        && let Some(hint) = for_explained_word(Some(&verb), words[at])
    {
        return Some(hint);
    }
    if verb == "status" && !words[at].starts_with('-') {
        return for_status_of_name(words);
    }
    if EXPLAINING_VERBS.contains(&verb.as_str()) && !words[at].starts_with('-') {
        return for_second_name(words, at);
    }
    // `help` takes one word, so `help pool set` has to be `pool set --help`.
    if let ["help", verbs @ ..] = words {
        let is_known = parse(&[verbs, &["--help"]].concat()).is_err_and(|error| error.kind() == ErrorKind::DisplayHelp);
        return if is_known { Some(format!("you may mean: {} --help", quoted(verbs))) } else { None };
    }
    for_verb_without_command(words, at, &verb)
}

/// The hint if no verb precedes the option `words[at]`. If a verb follows, it is moved to the
/// front. Otherwise the line may be meant for flock(1), and `run` is put before it.
fn for_option_before_verb(words: &[&str], at: usize) -> Option<String> {
    let root = CommandLine::command();
    if let Some(verb_at) = (at..words.len()).find(|index| root.find_subcommand(words[*index]).is_some())
        && let Some(line) = if_valid(&[&[words[verb_at]], &words[..verb_at], &words[verb_at + 1..]])
    {
        return Some(format!("the verb comes first: {line}"));
    }
    suggest_run(&[&["run"], words])
}

/// The hint if a verb that takes no command, such as `lock`, seems to be given one at `words[at]`.
fn for_verb_without_command(words: &[&str], at: usize, verb: &str) -> Option<String> {
    let equivalent_run: &[&str] = match verb {
        "lock" | "hold" | "wait" => &["run"],
        "try" => &["run", "-n"],
        _ => return None,
    };
    // In `lock -n 3 NAME`, the number was taken for the name, which leaves a word over.
    if !words[at].starts_with('-')
        && !is_program(words[at])
        && let Some(hint) = number_after_nonblock(&words[..at])
    {
        return Some(hint);
    }
    let verb_at = words.iter().position(|word| *word == verb)?;
    if let Some(hint) = suggest_run(&[&words[..verb_at], equivalent_run, &words[verb_at + 1..]]) {
        return Some(hint);
    }
    // The last guess is that the extra words are a command or further names. A line with any option
    // gets no such hint. That includes every line whose refused word is an unknown option.
    if words.iter().any(|word| word.starts_with('-')) {
        return None;
    }
    Some(format!("{verb} takes no command, unlike run; separate several names with commas"))
}

fn suggest(parts: &[&[&str]]) -> Option<String> {
    let line = if_valid(parts)?;
    Some(format!("you may mean: {line}"))
}

fn suggest_run(parts: &[&[&str]]) -> Option<String> {
    let line = if_valid(parts)?;
    Some(format!("to run a command under a lock: {line}"))
}

/// The hint if `value` was refused as a path, but may be a text that lacks its `name:`. Messages
/// show the lock `name:shop/main` as `shop/main`, and people type what they see.
fn for_text_as_name(words: &[&str], value: &str) -> Option<String> {
    // Exclude what clearly is a path, a list of names, or a `--lease` with its count.
    let is_text = value.contains('/') && !value.starts_with(['/', '.', '~', '$']) && !value.contains([',', '=']);
    if !is_text {
        return None;
    }
    let at = words.iter().position(|word| *word == value)?;
    let line = if_valid(&[&words[..at], &[&format!("name:{value}")], &words[at + 1..]])?;
    Some(format!("if {value} is a name: {line}"))
}

/// The hint for somebody who tries to release a lock with a command. `words` are those after the
/// wrong verb or option, and may name the lock.
fn how_to_release(global_options: &[&str], words: &[&str]) -> String {
    let mut names = words.to_vec();
    names.retain(|word| !["--force", "-f", "--unlock", "-u"].contains(word));
    let who = if_valid(&[global_options, &["who"], &names]).or_else(|| if_valid(&[global_options, &["ls"]]));
    let who = who.unwrap_or_else(|| "distrilock ls".to_owned());
    let kick = if_valid(&[global_options, &["kick"], &names, &["--reason", "stuck"]]);
    let kick = kick.unwrap_or_else(|| "see distrilock help kick".to_owned());
    format!(
        "a lock is released when the distrilock run or lock that holds it ends; to see which one that is: {who}; to stop \
         its work and free the lock: {kick}"
    )
}

/// The verb of `parent` of which this word is a synonym or a misspelling.
fn similar_verb<'a>(parent: &'a Command, word: &str) -> Option<&'a str> {
    let word = word.to_ascii_lowercase();
    verb_called(parent, &word).or_else(|| verbs_of(parent).find(|verb| is_typo(&word, verb)))
}

/// The verb of `parent` that has this word as its name or as a synonym.
fn verb_called<'a>(parent: &'a Command, word: &str) -> Option<&'a str> {
    verbs_of(parent).find(|verb| *verb == word).or_else(|| synonym_of(parent, word))
}

fn synonym_of<'a>(parent: &'a Command, word: &str) -> Option<&'a str> {
    let mut meant = SYNONYMS.iter().filter(|(_, others)| others.contains(&word));
    meant.find_map(|(meant, _)| verbs_of(parent).find(|verb| verb == meant))
}

fn verbs_of(parent: &Command) -> impl Iterator<Item = &str> {
    parent.get_subcommands().filter(|verb| !verb.is_hide_set()).map(Command::get_name)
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

/// Concatenates the parts to a command line, quoted for a shell. `None` if it would be refused.
fn if_valid(parts: &[&[&str]]) -> Option<String> {
    let words = parts.concat();
    if let Verb::Run(options) | Verb::Elect(options) = parse(&words).ok()?.verb {
        let command = options.check().and_then(|()| options.words()).ok()?;
        let program = command.first()?.to_str()?;
        // Almost any words parse as a `run`, so also require that CMD looks like a program.
        if !program.contains('/') && !is_program(program) {
            return None;
        }
    }
    Some(quoted(&words))
}

fn quoted(words: &[&str]) -> String {
    format!("distrilock {}", words.iter().copied().map(shell::word).collect::<Vec<_>>().join(" "))
}

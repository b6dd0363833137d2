//! Parses a command line up to the cursor, to find out what kind of word belongs there.

use clap::{Arg, Command};

#[derive(Debug)]
pub(super) enum CursorContext<'a> {
    /// A verb, or an option of the whole command.
    Verb(&'a Command),
    /// An option of this verb.
    Option(&'a Command),
    /// A value of this option or argument, which begins at the byte `start` of the word.
    Value { arg: &'a Arg, start: usize },
    /// A word of another program's command line, which begins at the word with this index.
    OtherCommand(usize),
    /// Nothing that we know.
    Nowhere,
}

/// A lenient parser of the words before the cursor. clap would refuse an unfinished line.
struct PartialParse<'a> {
    command: &'a Command,
    positional_count: usize,
    options_ended: bool,
    /// The option that takes the next word.
    pending_option: Option<&'a Arg>,
    servers: Vec<String>,
}

/// Returns what the last word can be, and the servers that the words before it name. The first word
/// is the program.
pub(super) fn find<'a>(root: &'a Command, words: &[String]) -> (CursorContext<'a>, Vec<String>) {
    let mut parse = PartialParse {
        command: root,
        positional_count: 0,
        options_ended: false,
        pending_option: None,
        servers: Vec::new(),
    };
    let Some((current, before)) = words.split_last() else { return (CursorContext::Nowhere, Vec::new()) };
    for (n, word) in before.iter().enumerate().skip(1) {
        if parse.is_other_command(word) {
            return (CursorContext::OtherCommand(n), parse.servers);
        }
        if !parse.consume(word) {
            return (CursorContext::Nowhere, parse.servers);
        }
    }
    let context = if parse.is_other_command(current) {
        CursorContext::OtherCommand(words.len() - 1)
    } else {
        parse.context(current)
    };
    (context, parse.servers)
}

impl<'a> PartialParse<'a> {
    /// The positional argument that comes next. The last one may take any number of words.
    fn positional(&self) -> Option<&'a Arg> {
        if let Some(next) = self.command.get_positionals().nth(self.positional_count) {
            return Some(next);
        }
        let last = self.command.get_positionals().last()?;
        let repeats = last.get_num_args().is_some_and(|count| count.max_values() > 1);
        if repeats { Some(last) } else { None }
    }

    /// Whether the command line of another program begins here.
    fn is_other_command(&self, word: &str) -> bool {
        // Options between NAME and CMD are still ours, and so is the `--` that ends them.
        let is_option = !self.options_ended && word.starts_with('-') && word != "-";
        self.pending_option.is_none() && !is_option && self.positional().is_some_and(Arg::is_trailing_var_arg_set)
    }

    /// Takes in the next word. Returns false if it is an unknown verb. An unknown option is assumed
    /// to take no value.
    fn consume(&mut self, word: &str) -> bool {
        if let Some(option) = self.pending_option.take() {
            self.record_value(option, word);
        } else if self.options_ended || !word.starts_with('-') || word == "-" {
            return self.consume_positional(word);
        } else if word == "--" {
            self.options_ended = true;
        } else if let Some(long) = word.strip_prefix("--") {
            match long.split_once('=') {
                Some((name, value)) => {
                    if let Some(option) = self.long(name) {
                        self.record_value(option, value);
                    }
                }
                None => self.pending_option = self.long(long).filter(|option| takes_value(option)),
            }
        } else {
            self.consume_short_options(&word[1..]);
        }
        true
    }

    fn consume_positional(&mut self, word: &str) -> bool {
        if self.command.has_subcommands() {
            let verb = self.command.find_subcommand(word);
            self.command = verb.unwrap_or(self.command);
            return verb.is_some();
        }
        self.positional_count += 1;
        true
    }

    /// Takes in a group of one-letter options, such as `nw5` of `-nw5`. The first option that takes
    /// a value gets the rest of the word, or the next word if nothing is left.
    fn consume_short_options(&mut self, letters: &str) {
        for (at, letter) in letters.char_indices() {
            let has_this_name =
                |arg: &&Arg| arg.get_short_and_visible_aliases().is_some_and(|all| all.contains(&letter));
            let Some(option) = self.command.get_arguments().find(has_this_name).filter(|option| takes_value(option))
            else {
                continue;
            };
            if at + letter.len_utf8() == letters.len() {
                self.pending_option = Some(option);
            }
            return;
        }
    }

    fn long(&self, name: &str) -> Option<&'a Arg> {
        let has_this_name = |arg: &&Arg| arg.get_long_and_visible_aliases().is_some_and(|all| all.contains(&name));
        self.command.get_arguments().find(has_this_name)
    }

    /// Keeps the values of `--server`, which say whom to ask for names. No other value matters.
    fn record_value(&mut self, option: &Arg, value: &str) {
        if option.get_long() == Some("server") {
            self.servers.push(value.to_owned());
        }
    }

    fn context(&self, current: &str) -> CursorContext<'a> {
        if let Some(option) = self.pending_option {
            return CursorContext::Value { arg: option, start: 0 };
        }
        if !self.options_ended && current.starts_with('-') {
            let Some((name, _)) = current.strip_prefix("--").and_then(|long| long.split_once('=')) else {
                return CursorContext::Option(self.command);
            };
            return match self.long(name) {
                Some(option) => CursorContext::Value { arg: option, start: "--".len() + name.len() + "=".len() },
                None => CursorContext::Nowhere,
            };
        }
        if self.command.has_subcommands() {
            return CursorContext::Verb(self.command);
        }
        self.positional().map_or(CursorContext::Nowhere, |arg| CursorContext::Value { arg, start: 0 })
    }
}

fn takes_value(option: &Arg) -> bool {
    option.get_action().takes_values()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::options::CommandLine;

    fn context(line: &str) -> String {
        let mut root = CommandLine::command();
        root.build();
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        match find(&root, &words) {
            (CursorContext::Verb(_), _) => "verb".into(),
            (CursorContext::Option(verb), _) => format!("option of {}", verb.get_name()),
            (CursorContext::Value { arg, start }, _) => format!("{} after {start}", arg.get_id()),
            (CursorContext::OtherCommand(first), _) => format!("command from {first}"),
            (CursorContext::Nowhere, _) => "nowhere".into(),
        }
    }

    /// Options take the values that they take, and what comes after the name is another program's.
    #[test]
    fn earlier_words_decide_what_the_last_can_be() {
        for (line, expected) in [
            ("d ", "verb"),
            ("d --server x ", "verb"),
            ("d --ser", "option of distrilock"),
            ("d run ", "names after 0"),
            ("d run -", "option of run"),
            ("d run -w", "option of run"),
            ("d run -w ", "wait after 0"),
            ("d run -w 5 ba", "names after 0"),
            ("d run -sw5 ba", "names after 0"),
            ("d run --on-lost ", "on_lost after 0"),
            ("d run --on-lost=k", "on_lost after 10"),
            ("d run -n x ", "command from 4"),
            ("d run x make -j", "command from 3"),
            ("d run x -- make -j", "command from 4"),
            ("d run x --", "option of run"),
            ("d run x --wa", "option of run"),
            ("d run x -w ", "wait after 0"),
            ("d run x -w 5 ma", "command from 5"),
            ("d run x -- -w", "command from 4"),
            ("d peek a ", "nowhere"),
            ("d ls a ", "patterns after 0"),
            ("d fence f 5 ca", "command from 4"),
            ("d nonsense ", "nowhere"),
        ] {
            assert_eq!(context(line), expected, "{line}");
        }
        let mut root = CommandLine::command();
        root.build();
        let words = ["d", "--server=a", "run", "--server", "b", ""].map(str::to_owned);
        assert_eq!(find(&root, &words).1, ["a", "b"]);
    }
}

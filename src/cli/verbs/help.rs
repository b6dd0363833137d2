//! `distrilock help`: describes a verb, as `--help` does, or a topic, in the words of the manual.

use clap::Command;

use crate::cli::error::CommandError;
use crate::cli::options::usage_error::UsageError;
use crate::cli::options::{CommandLine, HelpOptions};
use crate::cli::status;
use crate::cli::text::output::print;

const MANUAL: &str = concat!(
    include_str!("../../../docs/reference/distrilock.md"),
    include_str!("../../../docs/reference/run.md"),
    include_str!("../../../docs/reference/scheduled-jobs.md"),
    include_str!("../../../docs/reference/pools.md"),
    include_str!("../../../docs/reference/scripts.md"),
    include_str!("../../../docs/reference/administration.md"),
);

/// The topics, with the headings of their sections.
const TOPICS: [(&str, &str); 16] = [
    ("servers", "Where the daemon is"),
    ("names", "Names"),
    ("combining", "How options combine"),
    ("warnings", "Warnings"),
    ("time-limits", "Time limits"),
    ("pools", "Taking from a pool"),
    ("once-per", "Once per day"),
    ("once-for", "Once for a key"),
    ("loss", "When the lock is lost"),
    ("background", "Processes in the background"),
    ("scripts", "In place of flock 9"),
    ("exit-status", "Exit status"),
    ("environment", "Environment"),
    ("files", "Files"),
    ("signals", "Signals"),
    ("examples", "Examples"),
];

const COLUMNS_MAX: usize = 80;

/// What stands before the text of a table's row, and of an item in a list.
const INDENT: &str = "    ";

pub(super) fn main(options: &HelpOptions) -> Result<u8, CommandError> {
    let mut root = CommandLine::with_grouped_verbs();
    root.build();
    let text = match options.what.as_deref() {
        None => format!("{}\nTopics: {}\n", root.render_long_help(), topics()),
        Some(word) => match TOPICS.iter().find(|(topic, _)| *topic == word) {
            Some((_, heading)) => plain(section(heading)),
            None => verb(&mut root, word).ok_or_else(|| UsageError::NoTopic { topics: topics() })?,
        },
    };
    print(&text)?;
    Ok(status::DONE)
}

fn topics() -> String {
    TOPICS.map(|(topic, _)| topic).join(", ")
}

fn verb(root: &mut Command, name: &str) -> Option<String> {
    Some(root.find_subcommand_mut(name)?.render_long_help().to_string())
}

/// The text of the manual's section with this heading, up to the next heading of any level.
fn section(heading: &str) -> &'static str {
    let is_wanted = |line: &str| line.trim_start_matches('#').trim() == heading;
    let mut heading_offsets = MANUAL.match_indices("\n#").map(|(at, _)| at + 1);
    let from = heading_offsets.find(|at| MANUAL[*at..].lines().next().is_some_and(is_wanted));
    let from = from.expect("each topic has its section, as a test shows");
    let until = heading_offsets.next().unwrap_or(MANUAL.len());
    MANUAL[from..until].split_once('\n').map_or("", |(_, text)| text.trim_matches('\n'))
}

/// Markdown as text for a terminal: without its marks, and wrapped. It knows what the manual uses:
/// paragraphs, lists, tables of two columns, and indented code.
fn plain(markdown: &str) -> String {
    let mut text = String::new();
    for block in markdown.split("\n\n") {
        if block.starts_with(INDENT) {
            text.push_str(&format!("{block}\n\n"));
            continue;
        }
        if block.starts_with('|') {
            // The first two lines are the heads of the columns, and a rule.
            for row in block.lines().skip(2) {
                let row = without_marks(row.trim_matches('|'));
                let (first, second) = row.split_once(" | ").unwrap_or((&row, ""));
                text.push_str(&(wrapped(first, "") + &wrapped(second, INDENT)));
            }
        } else if is_item(block) {
            let mut item = String::new();
            for line in block.lines() {
                if is_item(line) {
                    text.push_str(&wrapped(&without_marks(&item), INDENT));
                    item.clear();
                }
                item.push_str(&format!("{} ", line.trim()));
            }
            text.push_str(&wrapped(&without_marks(&item), INDENT));
        } else {
            text.push_str(&wrapped(&without_marks(block), ""));
        }
        text.push('\n');
    }
    format!("{}\n", text.trim_end())
}

fn is_item(line: &str) -> bool {
    line.starts_with("- ") || line.split_once(". ").is_some_and(|(number, _)| number.parse::<u8>().is_ok())
}

fn without_marks(text: &str) -> String {
    let mut plain = String::new();
    let mut rest = text;
    while let Some((before, link)) = rest.split_once('[') {
        plain.push_str(before);
        match link.split_once("](").and_then(|(words, after)| Some((words, after.split_once(')')?.1))) {
            // If the words contain a bracket, the first one began no link.
            Some((words, after)) if !words.contains(['[', ']']) => {
                plain.push_str(words);
                rest = after;
            }
            _ => {
                plain.push('[');
                rest = link;
            }
        }
    }
    (plain + rest).replace("**", "").replace('`', "").replace("\\|", "|")
}

fn wrapped(text: &str, indent: &str) -> String {
    let mut lines = String::new();
    let mut line = String::new();
    for word in text.split_whitespace() {
        if !line.is_empty() && indent.len() + line.len() + 1 + word.len() > COLUMNS_MAX {
            lines.push_str(&format!("{indent}{line}\n"));
            line.clear();
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);
    }
    if line.is_empty() { lines } else { format!("{lines}{indent}{line}\n") }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each topic has a section of the manual with something in it, and no marks of Markdown are
    /// left in the text.
    #[test]
    fn each_topic_has_a_section_in_plain_text() {
        for (topic, heading) in TOPICS {
            let text = plain(section(heading));
            assert!(text.lines().count() > 2, "{topic}: {text}");
            let prose: Vec<&str> = text.lines().filter(|line| !line.starts_with(INDENT)).collect();
            assert!(prose.iter().all(|line| !line.contains("](") && !line.contains('`')), "{topic}: {text}");
            assert!(prose.iter().all(|line| line.len() <= COLUMNS_MAX), "{topic}: {text}");
        }
    }

    #[test]
    fn markdown_loses_its_marks() {
        let markdown = "See [there](a.md#b), or\n`x[1]`, **now**.\n\n| `-a` | |\n|---|---|\n| `-a` | all \\| none |\n\n    code `x`\n\n1. one\n   more\n2. two";
        assert_eq!(
            plain(markdown),
            "See there, or x[1], now.\n\n-a\n    all | none\n\n    code `x`\n\n    1. one more\n    2. two\n"
        );
    }
}

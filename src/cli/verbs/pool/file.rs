//! The settings as a TOML file, for `pool export` and `pool apply`. It has no pauses: these come
//! and go between two commits, and a file from git must not lift or revive one.
//!
//! An export looks like this:
//!
//! ```toml
//! # distrilock export: complete only with the line "end of export" below
//!
//! [licence]
//! size = 8
//!
//! [rig]
//! hosts = ["lab*"]
//! members.rig1 = { board = "rpi4" }
//!
//! # end of export
//! ```
//!
//! Applying a file removes whatever it lacks, so an export that was cut short is refused. A long
//! file is first checked in pieces (`file_pieces`), which needs little memory.

use std::collections::BTreeMap;
use std::fmt::Write;

use clap::ValueEnum;
use toml::de::DeTable;

use super::advice::warn;
use super::file_members::members;
use super::file_pieces::{PIECE_BYTES, Pieces};
use super::file_size::{TooLarge, Totals, check_memory};
use super::file_values::{Mistake, Part, QUOTE_DOTS, Value, each, mistake, scalar, words};
use super::table::in_order;
use crate::cli::options::pool::{MemberOrder, one_name};
use distrilock_client::{Change, NameSettings, PoolMember};
use distrilock_protocol::limits::{HOSTS_MAX, NAME_SETTINGS_BYTES_MAX};

/// The first line of an export. A file that has it must have [`END`] as well.
const BEGIN: &str = "# distrilock export: complete only with the line \"end of export\" below\n";

/// The last line of an export. People may add names after it.
const END: &str = "# end of export\n";

/// The last line of an export that lacks names. It stands in place of [`END`], so that earlier
/// releases refuse such a file too.
const PARTIAL: &str = "# partial export: the access rules hide other names\n";

/// What follows the first line. Exports of 0.4 begin with it.
const HEADER: &str = "# The pools and hosts of a distrilock directory, for: distrilock pool apply FILE\n\
                      # Pauses are not kept here, and applying this file leaves them as they are.\n";

const KEY_SHOWN_CHARS_MAX: usize = 256;

#[derive(Debug, thiserror::Error)]
pub(super) enum FileError {
    #[error("line {line}: {what}")]
    Line { line: usize, what: String },
    #[error("it is empty, perhaps because an export failed; to remove all settings, apply a file with only a comment")]
    Empty,
    #[error("this export was cut short; copy or export it again. If it is whole, end it with the line: {}", END.trim())]
    Cut,
    #[error(
        "this export lacks the names that the access rules hid, and they would lose their settings; export all names"
    )]
    Partial,
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    #[error(transparent)]
    Read(#[from] std::io::Error),
}

/// The export of all names.
pub(super) fn write(names: &[NameSettings]) -> String {
    without_last_line(names) + END
}

/// An export of only some names, which [`read`] refuses.
pub(super) fn write_partial(names: &[NameSettings]) -> String {
    without_last_line(names) + PARTIAL
}

fn without_last_line(names: &[NameSettings]) -> String {
    let mut text = format!("{BEGIN}{HEADER}");
    // Writing to memory cannot fail.
    for settings in names.iter().filter(|settings| settings.is_defined()) {
        let NameSettings { name, size, members, hosts, fixed_order, pause_after, .. } = settings;
        let _ = writeln!(text, "\n[{}]", key(name));
        if let Some(size) = size {
            let _ = writeln!(text, "size = {size}");
        }
        if !hosts.is_empty() {
            let hosts: Vec<_> = hosts.iter().map(|host| quoted(host)).collect();
            let _ = writeln!(text, "hosts = [{}]", hosts.join(", "));
        }
        if *fixed_order {
            text.push_str("order = \"fixed\"\n");
        }
        if let Some(count) = pause_after {
            let _ = writeln!(text, "pause_after = {count}");
        }
        for PoolMember { name, labels, .. } in in_order(members) {
            let labels: Vec<_> =
                labels.iter().map(|(name, value)| format!(" {} = {}", key(name), quoted(value))).collect();
            let space = if labels.is_empty() { "" } else { " " };
            let _ = writeln!(text, "members.{} = {{{}{space}}}", key(name), labels.join(","));
        }
    }
    text + "\n"
}

fn key(name: &str) -> String {
    let is_bare = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    if is_bare { name.to_owned() } else { quoted(name) }
}

fn quoted(text: &str) -> String {
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        c if c.is_control() => format!("\\u{:04X}", u32::from(c)),
        c => c.to_string(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}

/// The settings in a file, in the order and the form in which a daemon keeps them.
pub(super) fn read(text: &str) -> Result<Vec<NameSettings>, FileError> {
    if text.trim().is_empty() {
        return Err(FileError::Empty);
    }
    if text.lines().any(|line| line.trim() == PARTIAL.trim()) {
        return Err(FileError::Partial);
    }
    if is_cut(text) {
        return Err(FileError::Cut);
    }
    // An export of 0.4 has no end line, so a missing line break is the only sign of a cut. An
    // editor may leave a whole file like this too, so it gets only a warning.
    if text.starts_with(HEADER) && !text.ends_with('\n') {
        warn("the last line of this export has no line break; check that the file was not cut short");
    }
    if text.len() > PIECE_BYTES {
        check_pieces(text)?;
        check_memory(text)?;
    }
    parse(text, Part::Whole).map_err(|Mistake { offset, what }| mistake_at(text, offset, what))
}

/// Refuses a file that is wrong or past the limits, with little memory, and without reading on.
fn check_pieces(text: &str) -> Result<(), FileError> {
    let mut totals = Totals::default();
    for piece in Pieces::new(text) {
        // A long string or comment cannot be cut, so even a piece may be too large to parse.
        if piece.text.len() > 2 * PIECE_BYTES {
            check_memory(&piece.text)?;
        }
        let names = parse(&piece.text, Part::Piece)
            .map_err(|Mistake { offset, what }| mistake_at(text, piece.in_file(offset), what))?;
        names.iter().try_for_each(|settings| totals.add(settings))?;
    }
    Ok(())
}

/// Names the line of a mistake, and adds what that line shows of its cause.
fn mistake_at(text: &str, offset: usize, mut what: String) -> FileError {
    let lines_before = text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    let line = text.lines().nth(lines_before).unwrap_or_default();
    // A no-break space comes with text that is copied from a web page, and cannot be seen.
    if line.contains('\u{a0}') {
        what.push_str("; the line has a no-break space");
    }
    if let Some(member) = unquoted_member(line) {
        let _ = write!(what, "; this name needs quotes: members.{}", quoted(member));
    }
    if line.starts_with("```") {
        what = "``` belongs to Markdown; remove this line and the one that closes it".to_owned();
    }
    FileError::Line { line: lines_before + 1, what }
}

/// The name in a line such as `members.Pixel 7 = {}`, which TOML takes only in quotes.
fn unquoted_member(line: &str) -> Option<&str> {
    let (dotted_key, _) = line.trim_start().strip_prefix("members.")?.split_once('=')?;
    let name = dotted_key.split('.').next()?.trim();
    if name.is_empty() || name.contains(['"', '\'', '{']) {
        return None;
    }
    let needs_quotes = key(name) != name;
    if needs_quotes { Some(name) } else { None }
}

/// Whether the text is an export that lacks its end. Applying it would remove the missing names.
fn is_cut(text: &str) -> bool {
    let has_line = |wanted: &str| text.lines().any(|line| line.split_whitespace().eq(wanted.split_whitespace()));
    if has_line(END) {
        return false;
    }
    // The cut may lie within the first lines, so that the text is only a prefix of them. Ignore a
    // line break that a shell has added. But `#` with a line break is a whole file: one that has
    // only a comment, and removes all settings.
    let remnant = if text.trim() == "#" { text } else { text.trim_end() };
    let is_cut_within = |header: &str| header.trim_end().strip_prefix(remnant).is_some_and(|rest| !rest.is_empty());
    has_line(BEGIN) || is_cut_within(BEGIN) || is_cut_within(HEADER)
}

/// Parses a file, or a piece of one, and checks it as a daemon would.
fn parse(text: &str, part: Part) -> Result<Vec<NameSettings>, Mistake> {
    let root = DeTable::parse(text).map_err(|error| Mistake {
        offset: error.span().map_or(0, |span| span.start),
        what: error.message().to_owned(),
    })?;
    let mut names = BTreeMap::new();
    for (written, value) in root.get_ref() {
        let name = one_name(written.get_ref()).map_err(|error| mistake(written, error))?;
        let Some(table) = value.get_ref().as_table() else {
            return Err(mistake(written, "each name is a table, as in [licence], with its settings below"));
        };
        let settings = settings(&name, table, part)?;
        changes(&settings).iter().try_for_each(Change::check).map_err(|error| mistake(written, error))?;
        if settings.size.is_some() && settings.has_policy() {
            return Err(mistake(written, "order and pause_after are for a pool with members, not with a size"));
        }
        if serde_json::to_vec(&settings.hosts).is_ok_and(|it| it.len() > NAME_SETTINGS_BYTES_MAX) {
            return Err(mistake(written, format!("a name has at most {NAME_SETTINGS_BYTES_MAX} bytes of hosts")));
        }
        if names.insert(name, (written, settings)).is_some() {
            return Err(mistake(written, "this name is in the file twice"));
        }
    }
    // A piece may refer to a group that another piece defines.
    if part == Part::Whole {
        let is_missing = |group: &&str| names.get(*group).is_none_or(|(_, group)| group.hosts.is_empty());
        for (written, settings) in names.values() {
            let mut groups = settings.hosts.iter().filter_map(|host| host.strip_prefix('@'));
            if let Some(group) = groups.find(is_missing) {
                let what = format!("the hosts include @{group}, but [{group}] has no hosts in this file");
                return Err(mistake(written, what));
            }
        }
    }
    Ok(names.into_values().map(|(_, settings)| settings).filter(NameSettings::is_defined).collect())
}

/// The changes that give these settings to a name that has none.
pub(super) fn changes(settings: &NameSettings) -> Vec<Change> {
    let NameSettings { name, size, members, hosts, fixed_order, pause_after, .. } = settings.clone();
    let hosts = if hosts.is_empty() { None } else { Some(hosts) };
    let mut changes = vec![Change::Set { name, size, members, hosts }];
    if fixed_order {
        changes.push(Change::fixed_order(&settings.name, true));
    }
    if let Some(count) = pause_after {
        changes.push(Change::pause_after(&settings.name, count));
    }
    changes
}

fn settings(name: &str, table: &DeTable<'_>, part: Part) -> Result<NameSettings, Mistake> {
    let mut settings = NameSettings::new(name);
    for (key, value) in table {
        match &**key.get_ref() {
            "size" => {
                let size = scalar(value).and_then(|size| size.trim().parse().ok());
                let size = size.ok_or_else(|| mistake(value, "a size is a whole number, as in size = 8"))?;
                Change::size(name, size).check().map_err(|error| mistake(value, error))?;
                settings.size = Some(size);
            }
            "hosts" => settings.hosts = hosts(name, value, part)?,
            "members" => settings.members = members(name, value, part)?,
            "order" => {
                let order = scalar(value).and_then(|order| MemberOrder::from_str(order.trim(), true).ok());
                let order = order.ok_or_else(|| mistake(value, "the order is \"rotate\" or \"fixed\""))?;
                settings.fixed_order = order == MemberOrder::Fixed;
            }
            "pause_after" | "pause-after" => {
                let count = scalar(value).and_then(|count| count.trim().parse::<u32>().ok());
                let count =
                    count.ok_or_else(|| mistake(value, "this is a number of failed jobs, as in pause_after = 3"))?;
                settings.pause_after = if count > 0 { Some(count) } else { None };
            }
            other => {
                let other = String::from_iter(other.chars().take(KEY_SHOWN_CHARS_MAX));
                let hint = if value.get_ref().is_table() { format!("; {QUOTE_DOTS}") } else { String::new() };
                return Err(mistake(
                    key,
                    format!("{other:?} is none of size, members, hosts, order, pause_after{hint}"),
                ));
            }
        }
    }
    Ok(settings)
}

/// Reads the hosts of a name, and normalizes them as a daemon does.
fn hosts(name: &str, value: &Value<'_>, part: Part) -> Result<Vec<String>, Mistake> {
    let mut hosts = Vec::new();
    for entry in each(value) {
        let list = scalar(entry).ok_or_else(|| mistake(entry, "hosts are texts, as in hosts = [\"db1\", \"web*\"]"))?;
        // One more than the limit is enough to be refused.
        Change::hosts(name, words(&list).take(HOSTS_MAX + 1)).check().map_err(|error| mistake(entry, error))?;
        if value.get_ref().is_array() && words(&list).count() > 1 {
            part.warn(&format!(
                "{list:?} is taken as several hosts; give each its own quotes, as in [\"db1\", \"db2\"]"
            ));
        }
        for host in words(&list) {
            let is_group = host.starts_with('@');
            hosts.push(if is_group { host.to_owned() } else { host.trim_end_matches('.').to_lowercase() });
        }
    }
    if hosts.is_empty() && part == Part::Whole {
        return Err(mistake(
            value,
            "the list of hosts is empty; leave it out to allow all, or pause the name to allow none",
        ));
    }
    Ok(hosts)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ways in which people write members and hosts mean the same, and an export is read back.
    #[test]
    fn all_forms_of_members_and_hosts_mean_the_same() {
        let exported = "\n[\"backup.db\"]\nsize = 1000\nhosts = [\"db1\", \"web*\"]\n\n[gpu]\nmembers.0 = {}\nmembers.1 = {}\n\n\
                        [rig]\nmembers.\"rig.1\" = { os = \"3.10\", tty = \"C:\\\\ \\\"x\\\"\" }\n";
        for text in [
            exported,
            "'backup.db' = { size = 1_000, hosts = 'DB1., web*' }\ngpu.members = [1, 0]\n\
             [rig.members.'rig.1']\nos = 3.10\ntty = 'C:\\ \"x\"'\nnone = ''\n[unused]",
            "[gpu]\nmembers = '0, 1'\n[[rig.members]]\nname = 'rig.1'\nos = '3.10'\ntty = 'C:\\ \"x\"'\n\
             ['backup.db']\nsize = '1000'\nhosts = ['db1', 'web*']",
        ] {
            assert_eq!(write(&read(text).unwrap()), format!("{BEGIN}{HEADER}{exported}\n{END}"), "{text}");
        }
        assert_eq!(read(&write(&[])).unwrap(), []);
    }

    /// Wherever a long file is cut into pieces, it means the same, and a mistake keeps its line.
    #[test]
    fn a_piece_may_end_anywhere() {
        let text = "a = { hosts = ['@b', '',], members = [{ os = 1, labels = ['p', 'q'], name = 'x' }, 'y'] }\n\
                    [ b ] # [,\nhosts = [\n'db1', # ],\n\"\"\"\ndb2\"\"\"\n]\n\
                    [[c.members]]\nos = 1.5\nname = 'x'\nram = '[,'\n[[c.members]]\nname = 'y'\n\
                    [d]\nmembers.x.os = 1\nmembers.x.ram = 2\n";
        let expected = read(text).unwrap();
        for (cut, _) in text.match_indices([',', '\n']) {
            let long = format!("#{}\n{text}", "-".repeat(PIECE_BYTES - cut - 2));
            assert_eq!(read(&long).unwrap(), expected, "{cut}");
            let error = read(&format!("{long}order = 7")).unwrap_err().to_string();
            assert!(error.starts_with(&format!("line {}: the order", long.lines().count() + 1)), "{cut}: {error}");
        }
    }

    /// A space does not split a member's name where it belongs to it.
    #[test]
    fn a_space_may_belong_to_a_members_name() {
        for (list, first) in [("['Pixel 7']", "Pixel 7"), ("'Pixel 7'", "Pixel 7"), ("'iPad Air, iPhone'", "iPad Air")]
        {
            assert_eq!(read(&format!("a.members = {list}")).unwrap()[0].members[0].name, first);
        }
    }

    /// Wherever an export is cut, it is refused. Additions, exports of 0.4 and files that were
    /// written by hand apply.
    #[test]
    fn a_cut_export_is_refused() {
        let by_hand = "[a]\nsize = 128\n[b]\nhosts = ['db1']\n";
        let whole = write(&read(by_hand).unwrap());
        for cut in 1..whole.trim_end().len() {
            assert!(matches!(read(&whole[..cut]), Err(FileError::Cut)), "{cut}");
        }
        assert!(matches!(read(&HEADER[..60]), Err(FileError::Cut)));
        for (text, names) in [
            (format!("{whole}[c]\nsize = 1"), 3),
            (whole.replace('\n', "\r\n"), 2),
            (format!("{HEADER}{by_hand}"), 2),
            (HEADER.to_owned(), 0),
            ("#\n".to_owned(), 0),
        ] {
            assert_eq!(read(&text).unwrap().len(), names, "{text}");
        }
    }

    /// A mistake is named with its line.
    #[test]
    fn a_mistake_is_named_with_its_line() {
        for (text, expected) in [
            (" \n", "it is empty"),
            ("[a]\nsize = 8\n[b", "line 3: "),
            (
                "\n[backup.db]\nsize = 1",
                "line 2: \"db\" is none of size, members, hosts, order, pause_after; a name with a dot needs quotes",
            ),
            ("[a]\nsize = 0", "line 2: a size is 1 to"),
            ("[a]\nsize = 1.5", "line 2: a size is a whole number"),
            ("```toml\n[a]", "line 1: ``` belongs to Markdown"),
            ("size = 8", "line 1: each name is a table"),
            ("[a]\nsize = 1\nmembers = ['x']", "line 1: a pool has a size or members"),
            ("[a]\nmembers = ['x',\n'x']", "line 3: the member x is listed twice"),
            ("[a.members]\nx = {}\ny = { 'a b' = 1 }", "line 3: \"a b\" is not a label's name"),
            ("[a]\nmembers = ['x,y']", "line 2: \"x,y\" is not a member's name"),
            ("[a]\nmembers.'x ' = {}", "line 2: \"x \" is not a member's name"),
            ("[a]\nmembers.x = ['5G']", "line 2: \"5G\" is not a label's name"),
            ("[a]\nmembers.x = 'os=1 os=2'", "line 2: the label \"os\" has two values"),
            ("[a.members]\nx = {}\norder = 'fixed'", "line 3: a member is written as in"),
            ("[a]\norder = 'random'", "line 2: the order is"),
            ("[a]\npause_after = -1", "line 2: this is a number"),
            ("[a]\nsize = 2\npause_after = 1", "line 1: order and pause_after are for"),
            ("[a]\nhosts = []", "line 2: the list of hosts is empty"),
            ("[a]\nhosts = ['web[12]']", "line 2: \"web[12]\" is not a host"),
            ("[a]\nhosts = ['@b']", "line 1: the hosts include @b"),
        ] {
            let error = read(text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }
}

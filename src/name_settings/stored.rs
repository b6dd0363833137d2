//! The text of the settings in the lock directory, which daemons of 0.4 read and write as well.
//!
//! Those match a pattern with names and texts, but not with paths. For them, a pattern of paths is
//! stored a second time, encoded as lock names are. The pauses of that twin name the original in
//! `pattern`, and this release skips them.
//!
//! They also drop the fields that they do not know. A line break after the JSON, which they do not
//! write, shows that this has not happened.

use std::cmp::Reverse;

use crate::storage::settings_file::Content;
use distrilock_client::escaped;
use distrilock_protocol::v1::{NameSettings, Pause, is_pattern};

/// The settings in a whole copy.
pub(super) fn parse(content: &Content) -> Option<Vec<NameSettings>> {
    if content.revision == 0 {
        return Some(Vec::new());
    }
    let mut names: Vec<NameSettings> = serde_json::from_slice(&content.text).ok()?;
    for settings in &mut names {
        settings.pauses.retain(|pause| pause.pattern.is_none());
        // A daemon of 0.4 replaces one pause of several in place.
        sort(&mut settings.pauses);
    }
    Some(names)
}

/// Puts pauses in the order of [`NameSettings::pauses`].
pub(super) fn sort(pauses: &mut [Pause]) {
    let end = |pause: &Pause| Reverse(pause.until_unix_ms.unwrap_or(u64::MAX));
    pauses.sort_by(|one, other| (&one.member, end(one)).cmp(&(&other.member, end(other))));
}

/// The text for these settings. Twins come first, because the last entry of a name counts.
pub(super) fn text(names: &[&NameSettings]) -> Vec<u8> {
    let twins: Vec<NameSettings> = names.iter().copied().filter_map(twin).collect();
    let all: Vec<&NameSettings> = twins.iter().chain(names.iter().copied()).collect();
    let mut text = json(&all);
    text.push(b'\n');
    text
}

/// Whether a daemon wrote this that knows neither policies nor reservations.
pub(super) fn is_of_earlier_release(content: &Content) -> bool {
    !content.text.ends_with(b"\n")
}

/// The size of a part of the settings, in the files and in a message.
pub(super) fn bytes(value: &impl serde::Serialize) -> usize {
    json(value).len()
}

fn json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("text and numbers are valid JSON")
}

fn twin(settings: &NameSettings) -> Option<NameSettings> {
    let name = &settings.name;
    if !is_pattern(name) || !name.starts_with(['/', '*']) || !name.contains('/') {
        return None;
    }
    let encode = |byte: u8| if b"*?".contains(&byte) { char::from(byte).to_string() } else { escaped(&[byte]) };
    let mut twin = settings.clone();
    twin.name = name.bytes().map(encode).collect();
    twin.pauses.iter_mut().for_each(|pause| pause.pattern = Some(name.clone()));
    Some(twin)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::locks::settings_table::SettingsTable;
    use serde_json::{Value, json};

    /// A daemon of 0.4 finds a pattern of paths in a form that it matches. This release sees only
    /// the original, and its pauses in order.
    #[test]
    fn both_releases_read_it() {
        let pause = |until_ms| json!({"by": "joe", "reason": "r", "since_unix_ms": 1, "until_unix_ms": until_ms});
        let settings = serde_json::from_value(json!({"name": "/my_jobs/*", "pauses": [pause(5), pause(9)]})).unwrap();
        let text = text(&[&settings]);
        assert_eq!(serde_json::from_slice::<Value>(&text).unwrap()[0]["name"], "__my_5fjobs__*");
        let table = SettingsTable::new(1, parse(&Content { revision: 1, text }).unwrap(), 0);
        assert_eq!(
            json!(Vec::from_iter(table.iter())),
            json!([{"name": "/my_jobs/*", "pauses": [pause(9), pause(5)]}])
        );
    }
}

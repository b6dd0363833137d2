//! `views`, `monitors` and the advisory features must not revoke, resize or free a lock, not even
//! through functions of `locks`. This follows calls by their names, not by types.

use std::collections::BTreeSet;

use crate::direction::{ADVISORY_FEATURES, ADVISORY_INPUTS};
use crate::sources::{Source, none, sources, without_visibility};

fn restricted() -> impl Iterator<Item = &'static str> {
    ["src/daemon/monitors", "src/daemon/views"].into_iter().chain(ADVISORY_FEATURES)
}

/// Notices that take nothing from a holder. Any other one counts as able to.
const HARMLESS_NOTICES: [&str; 4] = ["Checked", "Inherited", "NewSnapshot", "Ready"];

/// Besides the advisory inputs: the time, and closing files that nobody holds.
const HARMLESS_INPUTS: [&str; 2] = ["Now", "Shed"];

/// The engine's methods that change holders without an input.
const ENGINE_METHODS: [&str; 4] = ["try_fast_grant", "hand_over", "try_fast_release", "take_over"];

/// These pass any input to the engine, so a call is judged by the input that its caller builds.
const SUBMITTERS: [&str; 3] = ["submit", "submit_to_all", "submit_to_shard"];

/// Files and collections have methods of these names too, so the receiver decides.
const COMMON_NAMES: [&str; 2] = ["drain", "open"];
const RECEIVERS: [&str; 2] = ["locks.", "mailboxes."];

/// The calls that are meant to end a hold. CONTRIBUTING.md lists their files for review.
const REVIEWED: [&str; 2] =
    ["src/daemon/monitors/hold_limits.rs: revoke", "src/daemon/queue/supersede.rs: replace_older"];

struct Function<'a> {
    name: &'a str,
    /// Whether it can be called from outside `locks`.
    is_exported: bool,
    body: Vec<&'a str>,
}

/// The functions of a file. rustfmt closes each at the indentation at which it opens.
fn functions(source: &Source) -> Vec<Function<'_>> {
    let (mut lines, mut found) = (source.code().map(|(_, line)| line), Vec::new());
    while let Some(line) = lines.next() {
        let head = line.trim_start();
        let bare = without_visibility(head).trim_start_matches("const ").trim_start_matches("async ");
        let Some(rest) = bare.strip_prefix("fn ").filter(|rest| !rest.ends_with([';', '}'])) else { continue };
        let end = format!("{}}}", &line[..line.len() - head.len()]);
        let body = lines.by_ref().take_while(|line| *line != end).collect();
        let is_exported = head.starts_with("pub ") || head.starts_with("pub(crate) ");
        found.push(Function { name: identifier(rest), is_exported, body });
    }
    found
}

fn is_in_identifier(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn identifier(text: &str) -> &str {
    text.split(|c| !is_in_identifier(c)).next().unwrap_or_default()
}

/// Whether a line calls a function of this name, or passes it on.
fn calls(line: &str, name: &str) -> bool {
    line.match_indices(name).any(|(at, _)| {
        let (before, after) = (&line[..at], &line[at + name.len()..]);
        let is_word = !before.ends_with(is_in_identifier) && !after.starts_with(is_in_identifier);
        let is_ours = !COMMON_NAMES.contains(&name) || RECEIVERS.iter().any(|receiver| before.ends_with(*receiver));
        let is_call = is_ours && after.starts_with('(') && !before.ends_with("fn ");
        is_word && (is_call || before.ends_with("Locks::") || is_ours && before.ends_with("Self::"))
    })
}

/// What in a line can affect a holder: an input, a notice, or a call of one of these functions.
fn hazard<'a>(line: &'a str, functions: &BTreeSet<&'a str>) -> Option<&'a str> {
    let variants = |prefix| line.split(prefix).skip(1).map(identifier);
    let input = variants("Input::").find(|it| !ADVISORY_INPUTS.contains(it) && !HARMLESS_INPUTS.contains(it));
    let notice = variants("Notice::").find(|it| !HARMLESS_NOTICES.contains(it));
    input
        .or(notice)
        .or_else(|| line.split(|c| !is_in_identifier(c)).find(|word| functions.contains(word) && calls(line, word)))
}

/// The hazards in restricted modules, as `FILE: NAME`.
fn hazards(sources: &[Source]) -> Vec<String> {
    let mut rest: Vec<_> =
        sources.iter().filter(|source| source.is_in("src/daemon/locks")).flat_map(functions).collect();
    rest.retain(|function| !SUBMITTERS.contains(&function.name));
    let (mut all, mut exported) = (BTreeSet::from(ENGINE_METHODS), BTreeSet::from(ENGINE_METHODS));
    while let Some(at) = rest.iter().position(|it| it.body.iter().any(|line| hazard(line, &all).is_some())) {
        let Function { name, is_exported, .. } = rest.swap_remove(at);
        all.insert(name);
        exported.extend(is_exported.then_some(name));
    }
    let mut found = Vec::new();
    for source in sources.iter().filter(|source| restricted().any(|place| source.is_in(place))) {
        let names = source.code().filter_map(|(_, line)| hazard(line, &exported));
        found.extend(names.map(|name| format!("{}: {name}", source.path)));
    }
    found
}

/// A restricted module gains a way to end a hold, or an exception outlives its call.
#[test]
fn restricted_modules_take_nothing_from_holders() {
    let (reviewed, others): (Vec<_>, Vec<_>) =
        hazards(&sources()).into_iter().partition(|it| REVIEWED.contains(&&**it));
    none(&others, "calls that can revoke, resize or free a lock");
    assert_eq!(reviewed, REVIEWED);
}

/// Each restricted module calls real methods of `Locks`, and a new one that wraps a wrapper.
#[test]
fn calls_through_wrappers_are_found() {
    let file =
        |path: String, text: &str| Source { path, root: "src", lines: text.lines().map(str::to_owned).collect() };
    let wrappers =
        "pub(crate) fn tidy_up(&self) {\n    self.inner();\n}\nfn inner(&self) {\n    self.enforce_hosts();\n}";
    let caller = "locks.set_name_settings(table);
        locks.is_draining();
        alias.set_pools(&table);
        locks.submit(&name, Input::Hint(name), source);
        locks.try_fast_release(&name, session, false);
        locks.drain();
        names.drain();
        File::open(path);
        all.for_each(Locks::tidy_up);
        locks.mailboxes.post(session, Notice::Revoked(why));";
    let names = ["set_name_settings", "set_pools", "try_fast_release", "drain", "tidy_up", "Revoked"];
    let mut sources = sources();
    sources.retain(|source| source.is_in("src/daemon/locks"));
    sources.push(file("src/daemon/locks/new.rs".into(), wrappers));
    sources.extend(restricted().map(|place| file(format!("{place}/new.rs"), caller)));
    let expected = restricted().flat_map(|place| names.map(|name| format!("{place}/new.rs: {name}")));
    assert_eq!(hazards(&sources), expected.collect::<Vec<_>>());
}

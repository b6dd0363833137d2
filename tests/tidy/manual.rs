//! The manual holds together: links and paths lead somewhere, and the index has every page.

use std::collections::BTreeSet;

use crate::sources::{files_under, none, other_files, root, rust_files, text};

const INDEX: &str = "docs/README.md";
const INTERNALS: &str = "docs/internals";

/// How long the pages for users may be together, as `wc -w` counts.
const USER_WORDS_MAX: usize = 42_000;

/// The lines of a page outside its fenced and indented code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let (mut fenced, mut indented, mut after_blank) = (false, false, false);
    page.lines().filter(move |line| {
        fenced ^= line.starts_with("```");
        indented = line.starts_with("    ") && (indented || after_blank);
        after_blank = line.is_empty();
        !fenced && !indented
    })
}

/// The relative links of a page, each as a path in the project and an anchor, which may be empty.
fn links(path: &str, page: &str) -> Vec<(String, String)> {
    let outside_code: String = prose(page).collect::<Vec<_>>().join("\n").split('`').step_by(2).collect();
    let targets = outside_code.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
    let resolve = |target: &str| {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        let mut parts: Vec<&str> = path.split('/').collect();
        if !file.is_empty() {
            parts.pop();
        }
        for part in file.split('/').filter(|part| !matches!(*part, "" | ".")) {
            if part == ".." && parts.last().is_some_and(|last| *last != "..") {
                parts.pop();
            } else {
                parts.push(part);
            }
        }
        (parts.join("/"), anchor.to_owned())
    };
    targets.filter(|target| !target.contains(':')).map(resolve).collect()
}

/// The anchors that GitHub gives the headings of a page.
fn anchors(page: &str) -> BTreeSet<String> {
    let headings = prose(page).filter_map(|line| line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' '));
    let kept = |c: &char| c.is_alphanumeric() || matches!(c, '-' | '_');
    headings.map(|heading| heading.to_lowercase().replace(' ', "-").chars().filter(kept).collect()).collect()
}

/// The Markdown files of the project.
fn pages() -> Vec<String> {
    let mut paths = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"].map(str::to_owned).to_vec();
    paths.extend(["docs", "clients", "packaging", "tests", "labs"].into_iter().flat_map(files_under));
    paths.retain(|path| path.ends_with(".md") && !path.contains("/node_modules/"));
    paths
}

/// The pages for users. The protocol and the internals are for developers.
fn user_pages() -> Vec<String> {
    let mut paths = files_under("docs");
    paths.retain(|path| path.ends_with(".md") && !path.starts_with(INTERNALS) && path != "docs/reference/protocol.md");
    assert!(paths.len() > 20, "this test finds only {paths:?}");
    paths
}

#[test]
fn links_are_found_in_prose_only() {
    let page = "## A `b.c`, d\n[x](../e.md#f) [`y`](#g) `[z](h)` [w](https://i)\n\n    [v](j)\n```\n# k [u](l)\n```\n";
    let expected = [("docs/e.md", "f"), ("docs/m/n.md", "g")].map(|(file, anchor)| (file.into(), anchor.into()));
    assert_eq!(links("docs/m/n.md", page), expected);
    assert_eq!(anchors(page), BTreeSet::from(["a-bc-d".to_owned()]));
}

/// A page is moved or a heading is reworded, and a link still has the old one.
#[test]
fn every_link_resolves() {
    let (mut offences, mut seen) = (Vec::new(), 0);
    for path in pages() {
        for (file, anchor) in links(&path, &text(&path)) {
            seen += 1;
            if !root().join(&file).exists() {
                offences.push(format!("{path}: there is no {file}"));
            } else if !anchor.is_empty() && !anchors(&text(&file)).contains(&anchor) {
                offences.push(format!("{path}: {file} has no heading #{anchor}"));
            }
        }
    }
    assert!(seen > 300, "this test finds only {seen} links");
    none(&offences, "broken links");
}

/// A page is moved, and a message, a unit or a comment still has its old path.
#[test]
fn every_page_that_code_names_exists() {
    let rust = rust_files().into_iter().map(|path| (text(&path), path)).map(|(text, path)| (path, text));
    // A release's recordings and patches name the pages of that release; this file invents some.
    let is_current = |path: &str| !path.contains("/releases/") && !path.contains("/compat/") && path != file!();
    let (mut offences, mut seen) = (Vec::new(), 0);
    for (path, text) in rust.chain(other_files()).filter(|(path, _)| is_current(path)) {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/.-".contains(c));
        for page in words.filter_map(|word| word.get(word.find("docs/")?..word.find(".md")? + ".md".len())) {
            seen += 1;
            if !root().join(page).is_file() {
                offences.push(format!("{path}: {page}"));
            }
        }
    }
    assert!(seen > 100, "this test finds only {seen} paths");
    none(&offences, "pages that do not exist");
}

/// A page is written, and readers cannot find it. Decision records have an index of their own.
#[test]
fn every_page_is_in_the_index() {
    let listed: BTreeSet<String> = links(INDEX, &text(INDEX)).into_iter().map(|(file, _)| file).collect();
    let mut pages = files_under("docs");
    pages.retain(|path| path.ends_with(".md") && path != INDEX && !path.contains("/decisions/0"));
    assert!(pages.len() > 20, "this test finds only {pages:?}");
    pages.retain(|path| !listed.contains(path));
    none(&pages, &format!("pages that {INDEX} does not list"));
}

/// Each feature adds a paragraph, until the manual is too long to read.
#[test]
fn the_pages_for_users_stay_short() {
    let words: usize = user_pages().iter().map(|path| text(path).split_whitespace().count()).sum();
    assert!(
        words <= USER_WORDS_MAX,
        "the pages for users have {words} words, more than {USER_WORDS_MAX}: remove what is said twice, or move what \
         only developers need to {INTERNALS}"
    );
}

/// A page for users links to the internals instead of saying what its reader needs.
#[test]
fn only_the_index_links_to_the_internals() {
    let mut offences = Vec::new();
    for path in user_pages() {
        for (file, _) in links(&path, &text(&path)) {
            if path != INDEX && file.starts_with(INTERNALS) {
                offences.push(format!("{path}: {file}"));
            }
        }
    }
    none(&offences, "links from pages for users to the internals");
}

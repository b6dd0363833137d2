//! The manual holds together: links and paths lead somewhere, and the index has every page.

use std::collections::BTreeSet;

use crate::sources::{files_under, none, other_files, root, rust_files, text};

const INDEX: &str = "docs/README.md";
const INTERNALS: &str = "docs/internals";

/// Each page with examples in a library's language, how many it has, and the test that runs them.
const PROGRAMS: [(&str, usize, &str); 10] = [
    ("README.md", 1, "clients/python/tests/test_examples.py"),
    ("clients/js/README.md", 1, "clients/js/test/package.test.ts"),
    ("clients/python/README.md", 1, "clients/python/tests/test_examples.py"),
    ("docs/clients/go.md", 4, "clients/go/module_test.go"),
    ("docs/clients/javascript.md", 4, "clients/js/test/package.test.ts"),
    ("docs/clients/python.md", 11, "clients/python/tests/test_examples.py"),
    // tests/docs/rust_server.rs runs the two for a server.
    ("docs/clients/rust.md", 3, "tests/docs/rust_page.rs"),
    // clients/js/test/package.test.ts runs the three in JavaScript.
    ("docs/clients/services.md", 6, "clients/python/tests/applications/schedulers.py"),
    ("docs/guides/recipes.md", 1, "labs/recipes/master.cfg"),
    ("docs/operating/install.md", 1, "clients/python/tests/test_examples.py"),
];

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

/// Counts the blocks that are marked with a library's language. A line of any other block counts
/// too if it looks like a use of a library.
fn count_programs(page: &str) -> usize {
    let languages = ["python", "py", "pycon", "rust", "rs", "go", "golang", "js", "javascript", "ts", "typescript"];
    let signs = ["import distrilock", "distrilock.lock(", "distrilock_client::", " := ", "await "];
    let mut count = 0;
    let mut open_block = None;
    for line in page.lines() {
        if let Some(mark) = line.trim_start().strip_prefix("```") {
            let language = mark.split([',', ' ']).next().unwrap_or(mark);
            open_block = if open_block.is_some() { None } else { Some(language) };
            if languages.contains(&language) {
                count += 1;
            }
            continue;
        }
        let is_other_code = match open_block {
            Some(language) => !languages.contains(&language),
            None => line.starts_with("    "),
        };
        if is_other_code && signs.iter().any(|sign| line.contains(sign)) {
            count += 1;
        }
    }
    count
}

#[test]
fn programs_are_found_with_and_without_a_mark() {
    assert_eq!(count_programs("```go\na := 1\nb := 2\n```\nawait it\n```sh\nls\n```\n"), 1);
    assert_eq!(count_programs("    a := 1\n\n```\nimport distrilock\n```\n  ```rust,no_run\n  ```\n"), 3);
}

/// Somebody adds an example in Python, Rust, Go or JavaScript, and nothing runs it.
#[test]
fn every_program_is_run_by_a_test() {
    let mut paths = user_pages();
    paths.extend(["", "clients/go/", "clients/js/", "clients/python/"].map(|folder| format!("{folder}README.md")));
    let mut offences = Vec::new();
    for path in paths {
        let found = count_programs(&text(&path));
        let mut tested = 0;
        if let Some((_, count, test)) = PROGRAMS.iter().find(|(page, ..)| *page == path) {
            assert!(root().join(test).is_file(), "there is no {test}");
            tested = *count;
        }
        if found != tested {
            offences.push(format!("{path} has {found} examples, and tests run {tested}"));
        }
    }
    none(&offences, "run each example alone and beside a holder of its lock, and then count it in PROGRAMS");
}

//! What sources look like.

use std::path::Path;

use crate::sources::{none, other_files, root, rust_files, sources, text};

/// Comments wrap here, except for the code and the diagrams in them.
const COMMENT_COLUMNS_MAX: usize = 100;
const CODE_COLUMNS_MAX: usize = 120;

/// A module is a file beside its own directory, or a test of several files is.
#[test]
fn a_folder_has_its_module_inside() {
    let beside = |path: &String| root().join(Path::new(path).with_extension("")).is_dir();
    let offences: Vec<String> = rust_files().into_iter().filter(beside).collect();
    none(&offences, "a module with a folder is its mod.rs (main.rs for a test)");
}

/// A condition is hidden in a combinator (CONTRIBUTING.md, "Plain code").
#[test]
fn a_condition_is_written_as_if() {
    let mut offences = Vec::new();
    for source in sources() {
        for (n, line) in source.code() {
            if [".filter(|_|", ".then(", ".then_some("].iter().any(|idiom| line.contains(idiom)) {
                offences.push(format!("{}:{n}", source.path));
            }
        }
    }
    none(&offences, "write these conditions with `if`");
}

/// A test's name is too short to say what has to hold.
#[test]
fn the_name_of_a_test_is_a_sentence() {
    let mut offences = Vec::new();
    for path in rust_files() {
        let mut is_test = false;
        for line in text(&path).lines().map(str::trim) {
            if line == "#[test]" || line.starts_with("#[tokio::test") {
                is_test = true;
            } else if is_test && let Some((_, signature)) = line.split_once("fn ") {
                is_test = false;
                let name = signature.split('(').next().unwrap_or_default();
                if name.split('_').count() < 3 {
                    offences.push(format!("{path}: {name}"));
                }
            }
        }
    }
    none(&offences, "a test's name says what has to hold, in three words or more");
}

/// A comment is wider than a reader's column.
#[test]
fn comments_wrap_at_100_columns() {
    let mut offences = Vec::new();
    for path in rust_files() {
        let mut in_example = false;
        for (n, line) in (1..).zip(text(&path).lines()) {
            let Some(comment) = line.trim_start().strip_prefix("//") else {
                in_example = false;
                continue;
            };
            let comment = comment.trim_start_matches(['/', '!']).trim();
            in_example ^= comment.starts_with("```");
            // A comment without a space, such as an address, is one word.
            let wraps = comment.contains(' ');
            let columns_max = if in_example { CODE_COLUMNS_MAX } else { COMMENT_COLUMNS_MAX };
            if wraps && line.chars().count() > columns_max {
                offences.push(format!("{path}:{n}"));
            }
        }
    }
    none(&offences, &format!("comments of more than {COMMENT_COLUMNS_MAX} columns"));
}

/// The same in scripts, units and settings.
#[test]
fn comments_of_other_files_wrap() {
    let mut offences = Vec::new();
    let mut comments = 0;
    for (path, text) in other_files() {
        let numbered = (1..).zip(text.lines());
        for (n, line) in numbered.filter(|(_, line)| line.trim_start().starts_with("# ")) {
            comments += 1;
            if line.chars().count() > COMMENT_COLUMNS_MAX {
                offences.push(format!("{path}:{n}"));
            }
        }
    }
    assert!(comments > 200, "this test finds only {comments} lines of comments");
    none(&offences, &format!("comments of more than {COMMENT_COLUMNS_MAX} columns"));
}

/// Something can panic without saying which invariant makes that impossible, or was never finished.
#[test]
fn what_can_panic_says_why_it_does_not() {
    const WORDS_MIN: usize = 3;
    let mut offences = Vec::new();
    for source in sources() {
        for (n, line) in source.code() {
            let unfinished =
                ["todo!", "unimplemented!", ".unwrap()", ".unwrap_err()"].iter().find(|word| line.contains(**word));
            offences.extend(unfinished.map(|word| format!("{}:{n}: {word}", source.path)));
            for (at, call) in line.match_indices(".expect(") {
                let reason = line[at + call.len()..].split('"').nth(1);
                if reason.is_none_or(|reason| reason.split(' ').count() < WORDS_MIN) {
                    offences.push(format!("{}:{n}: an expect without an invariant", source.path));
                }
            }
        }
    }
    none(&offences, "panics");
}

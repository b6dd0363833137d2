//! The tests and labs themselves can fail.

use crate::sources::{files_under, none, rust_files, text};

/// A lab reports a check whose condition is the constant `true`.
#[test]
fn no_check_is_constant() {
    let mut offences = Vec::new();
    for path in rust_files().into_iter().filter(|path| path.starts_with("labs/")) {
        let source = text(&path);
        for (start, _) in source.match_indices(".check(") {
            let call = source[start..].split(";\n").next().unwrap_or_default();
            let words: String = call.split_whitespace().collect();
            if words.contains("\",true,") || words.contains("),true,") || words.contains("what,true,") {
                offences.push(format!("{path}:{}", source[..start].lines().count()));
            }
        }
    }
    none(&offences, "a check has a condition; use `Report::eventually` or `Report::figure`");
}

/// The code has changed, and a mutation that was made by hand no longer applies to it.
#[test]
fn the_mutations_by_hand_apply() {
    let mut lists = files_under("labs/mutations/steps");
    lists.push("labs/mutations/by-hand.toml".to_owned());
    let mut offences = Vec::new();
    for path in lists {
        let list: toml::Table = text(&path).parse().unwrap();
        for mutation in list["mutation"].as_array().unwrap() {
            let field = |name: &str| mutation[name].as_str().unwrap();
            if text(field("file")).matches(field("old")).count() != 1 {
                offences.push(format!("{path}: {}: {}", field("file"), field("name")));
            }
        }
    }
    none(&offences, "update the mutation, whose `old` must stand once in its file");
}

/// A difference to 0.5 or a later release is allowed, and no test shows that the old result was
/// wrong.
#[test]
fn each_allowed_difference_has_its_test() {
    let tests: String = rust_files().iter().filter(|path| path.starts_with("tests/")).map(|path| text(path)).collect();
    let is_test = |name: &str| tests.contains(&format!("fn {name}()"));
    let mut offences = Vec::new();
    let corrected: toml::Table = text("tests/releases/compare/corrected.toml").parse().unwrap();
    for correction in corrected.values().flat_map(|list| list.as_array().unwrap()) {
        if !is_test(correction["test"].as_str().unwrap()) {
            offences.push(format!("corrected.toml: {:?}", correction["test"]));
        }
    }
    // A paragraph of these has its reason after `#`, and then what it allows.
    let earlier = ["39eaa90", "e94881a", "733e07b", "ff3406f", "c904673"];
    let is_earlier = |text: &str| earlier.iter().any(|commit| text.contains(commit));
    let mut files = files_under("tests/releases/libraries");
    files.retain(|path| path.ends_with("-changed.txt") && !is_earlier(path));
    files.push("tests/releases/outcomes/allowed.txt".to_owned());
    for path in files {
        for paragraph in text(&path).split("\n\n") {
            let is_for_later = paragraph.lines().any(|line| !line.starts_with('#') && !is_earlier(line));
            let named = paragraph.lines().find_map(|line| line.strip_prefix("# Test: "));
            if is_for_later && !named.is_some_and(is_test) {
                offences.push(format!("{path}: {paragraph}"));
            }
        }
    }
    none(&offences, "only a wrong result may change; name the test that shows it, as in `# Test: NAME`");
}

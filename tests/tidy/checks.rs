//! The tests and labs themselves can fail.

use crate::sources::{none, rust_files, text};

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
    let list: toml::Table = text("labs/mutations/by-hand.toml").parse().unwrap();
    let mut offences = Vec::new();
    for mutation in list["mutation"].as_array().unwrap() {
        let field = |name: &str| mutation[name].as_str().unwrap();
        if text(field("file")).matches(field("old")).count() != 1 {
            offences.push(format!("{}: {}", field("file"), field("name")));
        }
    }
    none(&offences, "update labs/mutations/by-hand.toml, whose `old` must stand once in its file");
}

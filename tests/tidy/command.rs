//! The directories of `src/cli` point down, as its `mod.rs` says, and verbs do not use each other.

use crate::graph::Graph;
use crate::sources::{none, sources};

/// What stands in `src/cli`, from the bottom.
const FOLDERS: [&str; 7] = ["status", "options", "error", "text", "process", "lock", "verbs"];

/// The number of the directory of one of the command's files, and the file or directory in it.
fn place(path: &str) -> Option<(usize, &str)> {
    let below = path.strip_prefix("src/cli/").filter(|below| *below != "mod.rs")?;
    let mut parts = below.split('/').map(|part| part.trim_end_matches(".rs"));
    let folder = parts.next().expect("there is a first");
    let rung = FOLDERS.iter().position(|known| *known == folder);
    Some((rung.unwrap_or_else(|| panic!("{folder} has no place in FOLDERS")), parts.next().unwrap_or_default()))
}

/// Something below uses what stands above it, or a verb uses another one.
#[test]
fn folders_of_the_command_point_down() {
    let sources = sources();
    let graph = Graph::new(sources.iter().filter(|source| source.root == "src"));
    let (mut offences, mut edges) = (Vec::new(), 0);
    for (from, to) in graph.edges(true) {
        let (Some((user, verb)), Some((used, other))) = (place(from), place(to)) else { continue };
        edges += 1;
        let is_other_verb = FOLDERS[user] == "verbs" && user == used && verb != "mod" && verb != other;
        if user < used || is_other_verb {
            offences.push(format!("{from} uses {to}"));
        }
    }
    assert!(edges > 100, "this test finds only {edges}");
    none(&offences, "the direction of the command's folders");
}

//! The vectors that bind every reader of `client.toml` (clients/conformance/README.md, "Vectors for
//! client.toml").

use std::os::unix::ffi::OsStringExt;

use proptest::proptest;
use serde_json::{Value, json};

use super::*;

const VECTORS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/conformance/client-toml.json");

fn create(path: &Path, content: &Value) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let bytes = if let Some(hex) = content["hex"].as_str() {
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
    } else if let Some(length) = content["pad_to"].as_u64() {
        content["text"]
            .as_str()
            .unwrap()
            .bytes()
            .chain(std::iter::repeat(b'\n'))
            .take(length.try_into().unwrap())
            .collect()
    } else if let Some(target) = content["link"].as_str() {
        return std::os::unix::fs::symlink(target, path).unwrap();
    } else if content["directory"] == true {
        return fs::create_dir(path).unwrap();
    } else {
        content.as_str().unwrap().as_bytes().to_vec()
    };
    fs::write(path, bytes).unwrap();
}

/// What `Server::defaults` and `Builder::defaults` find, in the form of the vectors.
fn found(sources: &Sources<'_>) -> Result<Value, ConfigError> {
    let servers = sources.servers()?.map(|servers| servers.iter().map(Server::to_string).collect::<Vec<_>>());
    let settings = sources.settings()?;
    let token = sources.token(&settings)?.map(|token| token.secret().to_owned());
    let (cert, key) = settings.own.unzip();
    let mut found = json!({"servers": servers, "ca": settings.ca, "cert": cert, "key": key, "token": token});
    found["silence_max"] = json!(settings.silence_max.map(|time| time.as_secs()));
    found.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    Ok(found)
}

/// Every case gives its settings and its warnings, or an error with its words.
#[test]
fn the_vectors_hold() {
    let cases: Vec<Value> = serde_json::from_slice(&fs::read(VECTORS).unwrap()).unwrap();
    assert!(cases.len() > 100);
    let mut failures = Vec::new();
    for case in cases {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let mut case: Value =
            serde_json::from_str(&case.to_string().replace("{root}", root.to_str().unwrap())).unwrap();
        case["env"]["HOME"] = json!(root.join("home"));
        case["files"].as_object().unwrap().iter().for_each(|(path, content)| create(&root.join(path), content));
        let environment = &|name: &str| case["env"][name].as_str().map(OsString::from);
        let of_host = root.join("etc/client.toml");
        let sources = Sources { environment, of_host: &of_host };
        let found = found(&sources).map_err(|error| error.to_string());
        let warnings: Vec<String> = sources.damaged_files().iter().map(DamagedFile::to_string).collect();
        if found.is_ok() && json!(warnings) != *case.get("warnings").unwrap_or(&json!([])) {
            failures.push(format!("{}: {warnings:?}", case["name"]));
        }
        let is_right = match (&found, case["error"].as_array()) {
            (Ok(settings), _) => *settings == case["settings"],
            (Err(message), Some(words)) => words.iter().all(|word| message.contains(word.as_str().unwrap())),
            (Err(_), None) => case["or_error"] == true,
        };
        if !is_right {
            failures.push(format!("{}: {found:?}", case["name"]));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// A variable that is not UTF-8 still comes before the files, which may name another daemon.
#[test]
fn a_garbled_variable_is_not_skipped() {
    let environment = &|name: &str| (name == "DISTRILOCK_SERVER").then(|| OsString::from_vec(b"db1:\xff".to_vec()));
    let servers = Sources { environment, of_host: Path::new("/nonexistent") }.servers();
    assert!(matches!(servers, Err(ConfigError::Servers(_))), "{servers:?}");
}

proptest! {
    /// Whatever a file has, it is read, or a line of it is blamed.
    #[test]
    fn any_text_is_read_or_refused(text in "(server|ca|=|\"|'|\"\"\"|'''|\\\\|#|\\[|\\]|,|\n| |\u{a0}|\u{e4}|a){0,16}") {
        if let Err((line, _)) = Settings::parse(&text, &|path| path.into()) {
            assert!((1..=text.split('\n').count()).contains(&line));
        }
    }
}

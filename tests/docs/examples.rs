//! The programs in examples/, which `cargo test` builds, and that of docs/clients/rust.md. Each
//! does what its first line says.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use distrilock_testing::certificates::{Authority, Valid};
use distrilock_testing::{Daemon, V1};
use serde_json::json;

fn run(example: &str, server: &str) -> Output {
    output(example, Path::new("/nonexistent"), server)
}

/// Runs an example of a user with this directory of configurations.
fn output(example: &str, folder: &Path, server: &str) -> Output {
    // Cargo puts the directory of the examples beside the programs.
    let program = Path::new(env!("CARGO_BIN_EXE_distrilock")).with_file_name("examples").join(example);
    let output = Command::new(&program).env("XDG_CONFIG_HOME", folder).env("DISTRILOCK_SERVER", server).output();
    output.unwrap_or_else(|error| panic!("{}: {error}: build it with cargo build --examples", program.display()))
}

fn text_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

/// The first program does the job; the second one says which session is doing it.
#[test]
fn nightly_runs_once_and_names_the_holder() {
    let daemon = Daemon::start();
    let output = run("nightly", &daemon.tcp());
    assert!(output.status.success() && text_of(&output) == "done\n", "{}", text_of(&output));
    let mut other = V1::connect(&daemon.tcp());
    other.request(json!({"op":"hello","name":"the other one"}));
    other.acquire("nightly");
    let output = run("nightly", &format!("ws://{}", daemon.ws()));
    assert!(output.status.success() && text_of(&output).contains("held by the other one"), "{}", text_of(&output));
}

/// `client.toml` names a daemon that serves only clients with a certificate, and the certificate: a
/// program needs nothing else.
#[test]
fn a_file_says_how_to_connect() {
    let authority = Authority::new();
    let host = authority.issue("host", &["localhost"], Valid::Now);
    let own = authority.issue("own", &["nightly"], Valid::Now);
    let text = |path: &Path| path.to_str().expect("a path of ours").to_owned();
    let setup = Daemon::setup().tls("127.0.0.1:0").flag("--tls-client-ca", &text(&authority.file()));
    let daemon = setup.flag("--tls-cert", &text(&host.certificate)).flag("--tls-key", &text(&host.key)).start();
    let server = daemon.addresses("tls").swap_remove(0).replace("127.0.0.1", "tls://localhost");
    let home = tempfile::tempdir().expect("a folder");
    fs::create_dir(home.path().join("distrilock")).expect("it is ours");
    let lines = [
        ("server", server),
        ("ca", text(&authority.file())),
        ("cert", text(&own.certificate)),
        ("key", text(&own.key)),
    ];
    let lines = lines.map(|(name, value)| format!("{name} = \"{value}\"\n"));
    fs::write(home.path().join("distrilock/client.toml"), lines.concat()).expect("it is ours");
    let output = output("nightly", home.path(), "");
    assert!(output.status.success() && text_of(&output) == "done\n", "{}", text_of(&output));
}

/// All pieces are processed, and the lock is free afterwards; without a daemon, the error says what
/// to do.
#[test]
fn blocking_does_its_work_and_frees_the_lock() {
    let mut daemon = Daemon::start();
    let output = run("blocking", &daemon.tcp());
    assert!(output.status.success(), "{}", text_of(&output));
    assert_eq!(text_of(&output).matches("sure of the lock").count(), 10);
    assert_eq!(V1::connect(&daemon.tcp()).request(json!({"op":"peek","lock":"pieces"}))["locked"], false);
    let address = daemon.tcp();
    daemon.kill();
    let output = run("blocking", &address);
    assert!(!output.status.success() && text_of(&output).contains("systemctl start"), "{}", text_of(&output));
}

/// Somebody begins a program with the dependencies and the code of docs/clients/rust.md, which
/// compile. The client is that of this tree, and no crate is downloaded.
#[test]
#[ignore = "compiles the client's dependencies again: labs/run readme"]
fn the_program_of_the_manual() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("docs/clients/rust.md")).expect("there is a manual");
    let block = |language: &str| {
        let (_, after) = page.split_once(&format!("```{language}\n")).expect("the page has such a block");
        after.split("```").next().expect("a split has a first part")
    };
    let dependencies = block("toml");
    let address =
        dependencies.split("{ ").nth(1).and_then(|rest| rest.split(" }").next()).expect("the client is first");
    assert!(address.starts_with("git = "), "{dependencies}");
    let client = format!("path = {:?}", root.join("crates/distrilock-client"));
    let package = "[package]\nname = \"program\"\nedition = \"2024\"\n";

    let project = tempfile::tempdir().expect("a folder");
    let write = |name: &str, text: &str| fs::write(project.path().join(name), text).expect("it is ours");
    write("Cargo.toml", &format!("{package}\n{}", dependencies.replacen(address, &client, 1)));
    fs::create_dir(project.path().join("src")).expect("it is ours");
    write("src/main.rs", block("rust"));
    fs::copy(root.join("Cargo.lock"), project.path().join("Cargo.lock")).expect("it is ours");
    let check = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["check", "--offline", "--quiet", "--target-dir", concat!(env!("CARGO_TARGET_TMPDIR"), "/manual")])
        .current_dir(project.path())
        .output()
        .expect("cargo runs this test");
    assert!(check.status.success(), "{}", text_of(&check));
}

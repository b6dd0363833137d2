//! Plays the steps of library.sh.

use std::error::Error;
use std::process::Command;
use std::time::Duration;

use distrilock_client::blocking::{Client, Held};
use distrilock_client::{Replace, Server};

fn play(client: &Client, held: &mut Vec<Held>, words: &[&str]) -> Result<String, Box<dyn Error>> {
    let latest = held.last().ok_or("no lock");
    Ok(match words {
        ["lock", names, option @ ..] => {
            let request = client.locks(names.split(','));
            let request = match option {
                ["try"] => request,
                ["limit"] => request.wait_at_most(Duration::from_millis(50)),
                ["long"] => request.wait_at_most(Duration::from_secs(50)),
                ["shared"] => request.wait().shared(),
                ["slots"] => request.wait().slots(3),
                ["take"] => request.wait().slots(3).take(2),
                ["fence"] => request.wait().fence(),
                ["priority"] => request.wait().priority(5),
                ["waiting"] => request.wait().replace(Replace::Waiting),
                ["all"] => request.wait().replace(Replace::All),
                _ => request.wait(),
            };
            let lock = request.acquire()?;
            let shown = format!("held {:?}{}", lock.slots(), lock.fence().map_or("", |_| " with a fence"));
            held.push(lock);
            shown
        }
        ["list"] => client.list()?.len().to_string(),
        ["lost"] => return Err(latest?.lost().into()),
        ["stamp"] => {
            let age = latest?.last_run()?;
            latest?.record_run(Duration::ZERO, None)?;
            age.is_some().to_string()
        }
        ["verify"] => latest?.verify().map(|()| "ok".into())?,
        _ => held.pop().ok_or("no lock")?.release().map(|()| "ok".into())?,
    })
}

/// The name of an error's variant.
fn variant(error: &dyn Error) -> String {
    format!("{error:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}

fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::connect(&Server::parse_list(&std::env::var("DISTRILOCK_SERVER")?)?);
    let mut held = Vec::new();
    for step in std::env::args().skip(1) {
        match (&client, step.strip_prefix("sh ")) {
            (_, Some(script)) => assert!(Command::new("bash").args(["-c", script]).status()?.success()),
            (Err(error), None) => println!("{}", variant(error)),
            (Ok(client), None) => {
                let played = play(client, &mut held, &Vec::from_iter(step.split(' ')));
                println!("{}", played.unwrap_or_else(|error| variant(&*error)));
            }
        }
    }
    Ok(())
}

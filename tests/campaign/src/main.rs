//! The campaign: three daemons, jobs that need time to stop, and random faults. A witness records
//! when work begins and ends, and the history is judged afterwards. README.md explains more.
//!
//! | module | what it does |
//! |---|---|
//! | `lanes` | plays jobs and faults side by side until the time is over |
//! | `faults` | what can go wrong, each with a holder to whom it happens and a rival who waits |
//! | `lab`, `daemon`, `manager`, `proxy`, `clients`, `scratch`, `processes` | what they act on |
//! | `order`, `combination`, `forms`, `work` | what a job is to do; the jobs in Rust |
//! | `witness` | what has happened |
//! | `judge`, `report` | whether that keeps the promise |

mod clients;
mod clock;
mod combination;
mod daemon;
mod faults;
mod forms;
mod judge;
mod lab;
mod lanes;
mod manager;
mod options;
mod order;
mod pools;
mod processes;
mod proxy;
mod report;
mod scratch;
mod witness;
mod work;

use std::env;
use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

use crate::lab::Lab;
use crate::options::Options;

fn main() -> ExitCode {
    let words: Vec<String> = env::args().skip(1).collect();
    let holds = match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [work::AS_JOB, order] => work::as_job(order),
        [work::AS_PROGRAM] => work::as_program().map(|()| true),
        _ => campaign(Options::parse()),
    };
    match holds {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("campaign: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn campaign(options: Options) -> Result<bool> {
    // The threads that serve jobs are never joined: one that hangs must not keep the report back.
    let lab: &'static Lab = Box::leak(Box::new(Lab::new(options)?));
    report::opening(lab);
    if let Err(error) = lanes::play(lab) {
        lab.witness.complain(&format!("{error:#}"));
    }
    // Unless it is a release, a program goes on after one of its threads has panicked.
    lab.scratch.panics().iter().for_each(|panic| lab.witness.complain(panic));
    let mut history = lab.witness.history();
    forms::read_warnings(lab, &mut history);
    lab.end();
    let verdict = judge::judge(&history, lab.options.bounds());
    report::closing(lab, &history, &verdict)?;
    let holds = verdict.failures.is_empty();
    lab.scratch.clear(!holds || lab.options.keep)?;
    Ok(holds)
}

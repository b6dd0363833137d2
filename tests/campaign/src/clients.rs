//! Carries out jobs. Each `run` is a process of its own. A program with a library takes one order
//! after another, as a service would, so that its exit frees nothing that the library has kept.

use std::env;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Mutex;

use anyhow::{Context, Result, bail, ensure};
use signal_hook::consts::{SIGKILL, SIGTERM};

use crate::clock::now;
use crate::combination::{self, Combination};
use crate::faults::Fault;
use crate::forms;
use crate::lab::Lab;
use crate::order::{Client, Plan};
use crate::processes::reap_lock_holders;
use crate::witness::{Job, Outcome, Refusal, locked};
use crate::work::{AS_JOB, AS_PROGRAM};

/// The file of a client in the directory that tests/campaign/run fills.
pub(crate) fn program(client: Client, folder: Option<&Path>) -> Option<PathBuf> {
    let name = match client {
        Client::Run | Client::Rust => return env::current_exe().ok(),
        Client::Python => "program.py",
        Client::Go => "program-go",
        Client::Js => "program.mjs",
    };
    folder?.join(name).canonicalize().ok()
}

struct Program {
    client: Client,
    host: Option<usize>,
    process: Child,
    output: BufReader<ChildStdout>,
}

#[derive(Default)]
pub(crate) struct Clients {
    idle: Mutex<Vec<Program>>,
}

impl Clients {
    /// Returns when the job has ended.
    pub(crate) fn carry_out(&self, lab: &Lab, job: &Job) -> Result<()> {
        let plan = job.record().plan.clone();
        if plan.client == Client::Run {
            return run(lab, &plan, job);
        }
        let mut program = self.take(lab, &plan)?;
        job.record().pid = Some(program.process.id());
        let input = program.process.stdin.as_mut().context("a program has a pipe")?;
        writeln!(input, "{}", serde_json::to_string(&plan.order)?)?;
        listen(lab, &mut program.output, job)?;
        let mut record = job.record();
        if record.fault.is_some_and(|(_, fault)| fault == Fault::KillHolder) {
            record.ended.get_or_insert((now(), Outcome::Failed));
            drop(record);
            program.process.wait()?;
        } else if record.ended.is_some() {
            locked(&self.idle).push(program);
            ensure!(!plan.order.leads || record.outcome() == Some(Outcome::Ok), "lead has given up: {}", record.error);
        } else {
            bail!("its program has ended by itself: {}", program.process.wait()?);
        }
        Ok(())
    }

    fn take(&self, lab: &Lab, plan: &Plan) -> Result<Program> {
        let (client, host) = (plan.client, lab.host_of(plan));
        let mut idle = locked(&self.idle);
        if let Some(at) = idle.iter().position(|program| (program.client, program.host) == (client, host)) {
            return Ok(idle.swap_remove(at));
        }
        drop(idle);
        let file = program(client, lab.options.libraries.as_deref()).context("its program is gone")?;
        let mut command = match client {
            Client::Python => lab.command(host, ["python3".as_ref(), file.as_os_str()]),
            Client::Js => lab.command(host, ["node".as_ref(), file.as_os_str()]),
            Client::Go => lab.command(host, [file.as_os_str()]),
            Client::Run | Client::Rust => lab.command(host, [file.as_os_str(), AS_PROGRAM.as_ref()]),
        };
        let (process, output) = spawn(command.stdin(Stdio::piped()).stderr(lab.scratch.log("clients")?))?;
        Ok(Program { client, host, process, output })
    }
}

fn spawn(command: &mut Command) -> Result<(Child, BufReader<ChildStdout>)> {
    command.stdout(Stdio::piped()).process_group(0);
    let mut process = command.spawn().with_context(|| format!("{}", command.get_program().display()))?;
    let output = process.stdout.take().context("a job has a pipe")?;
    Ok((process, BufReader::new(output)))
}

/// Reads until the job reports its outcome, or until its last process has ended.
fn listen(lab: &Lab, output: &mut impl BufRead, job: &Job) -> Result<()> {
    let mut line = String::new();
    // A killed process may leave half a line.
    while job.record().ended.is_none() && output.read_line(&mut line)? > 0 && line.ends_with('\n') {
        if line.starts_with("again ") {
            lab.witness.next_term(job);
        } else {
            job.record().hear(line.trim_end())?;
        }
        line.clear();
    }
    Ok(())
}

/// The words that come before the work.
fn locking(lab: &Lab, plan: &Plan) -> Command {
    let program = lab.options.programs.join("distrilock");
    if plan.combination == Combination::Script {
        return forms::script(lab, plan, program.as_os_str());
    }
    let mut command = lab.distrilock(lab.host_of(plan));
    combination::add_words(&mut command, plan, program.as_os_str());
    if plan.in_script {
        command.args(["sh", "-c", r#""$@"; exit"#, "script"]);
    }
    command
}

fn run(lab: &Lab, plan: &Plan, job: &Job) -> Result<()> {
    let order = &plan.order;
    let is_script = plan.combination == Combination::Script;
    let joins = matches!(plan.combination, Combination::Join(_));
    // `forms::read_warnings` needs a log for each joiner.
    let log = if joins { &order.note } else { "clients" };
    let mut command = locking(lab, plan);
    command.stderr(lab.scratch.log(log)?);
    command.arg(env::current_exe()?).args([AS_JOB, &serde_json::to_string(order)?]);
    job.record().asked = Some(now());
    let (mut process, mut output) = spawn(&mut command)?;
    job.record().pid = Some(process.id());
    listen(lab, &mut output, job)?;
    // Once it is reaped, its id may be another's.
    job.record().pid = None;
    let status = process.wait()?;
    if is_script {
        reap_lock_holders();
    }
    let mut record = job.record();
    // The statuses are those of docs/reference/distrilock.md.
    record.refusal = match status.code() {
        // Only runs that take both names of a pair can be in a cycle.
        Some(65) if plan.group().starts_with("pair") && order.names.len() > 1 => Some(Refusal::Deadlock),
        Some(79) => Some(Refusal::Replaced),
        _ => None,
    };
    let outcome = match status.code() {
        _ if record.refusal.is_some() && record.steps.is_empty() => Outcome::Refused,
        Some(0) => Outcome::Ok,
        Some(1 | 71) if record.steps.is_empty() => Outcome::Refused,
        Some(1) if order.fails => Outcome::Failed,
        None if is_script && matches!(status.signal(), Some(SIGTERM | SIGKILL)) => Outcome::Failed,
        Some(68 | 71 | 74 | 76 | 79) => Outcome::Failed,
        _ if record.fault.is_some_and(|(_, fault)| fault.signals_the_holder()) => Outcome::Failed,
        _ => bail!("run has ended with {status}"),
    };
    (record.ended, record.error) = (Some((now(), outcome)), status.to_string());
    Ok(())
}

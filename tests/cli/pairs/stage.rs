//! Brings a situation about with real daemons and processes, and checks what a run does in it.

use anyhow::{Context, Result, ensure};
use distrilock_testing::{DISTRILOCK, V1, to_start};
use serde_json::{Value, json};

use super::model::{Outcome, Situation};
use super::options::{Mode, Run, flag};
use super::process::{BRIEF, Process, STAYING, WORKS};
use super::site::{ELSEWHERE, MEMBERS, PAUSED, Site};

/// The daemons and names of one case.
pub(super) struct Stage<'a> {
    /// Of the run that is tested, of the holder, and of a waiter. They may be the same.
    servers: [&'a str; 3],
    /// The first name, the second, the resource, and the pool with members.
    names: [String; 4],
}

/// Who is in the way, until it is told to go.
enum Holder {
    Nobody,
    Stranger(V1, String),
    Run(Process),
}

impl<'a> Stage<'a> {
    pub(super) fn new(site: &'a Site, run: &Run, situation: Situation<'_>) -> Self {
        let outer = match situation {
            Situation::Inside(outer) => outer,
            _ => run,
        };
        let is_elsewhere = matches!(situation, Situation::OnAnotherHost);
        let case = site.next_case(run.uses_a_pool() || outer.uses_a_pool() || is_elsewhere);
        let first = if [run.mode, outer.mode].contains(&Mode::Pool) { "seats" } else { "first" };
        let mut names = [first, "second", "resource", "rigs"].map(|name| format!("{name}-{case}"));
        match situation {
            Situation::Paused => names[0].insert_str(0, PAUSED),
            Situation::OnAnotherHost => names[0] = format!("{ELSEWHERE}{case}"),
            _ => {}
        }
        Self { servers: site.servers(), names }
    }

    fn words(&self, run: &Run, server: &str, command: &[&str]) -> Vec<String> {
        let [first, second, resource, rigs] = &self.names;
        // `--nonblock` gives a daemon only 2 seconds otherwise, which a busy machine may need. With
        // `--once-per`, the run also waits for this long.
        let limit = if run.once && run.nonblock { "--connect-timeout=15s" } else { "--connect-timeout=1m" };
        let start = ["run", "--server", server, limit].map(String::from);
        let options = run.words.iter().filter(|word| !["NAMES", "POOL", "MORE"].contains(word));
        let options = options.map(|word| word.replace("RESOURCE", resource).replace("RIGS", rigs));
        // Before the names, `--pool` would take their place. Of several, each precedes its options.
        let has_more = run.words.contains(&"MORE");
        let late: &[&str] = match has_more || run.mode == Mode::Pool {
            true => &["--pool", "--take", "--where", "--member", "--except"],
            false => &["--pool"],
        };
        let (mut pool, options): (Vec<_>, Vec<_>) = options.partition(|word| late.contains(&flag(word)));
        if has_more {
            pool.extend([format!("--pool={rigs}"), "--where=board=a".into(), format!("--pool=licence-for-{rigs}")]);
        }
        let names = match run.mode {
            Mode::Pool => format!("--pool={first}"),
            _ if run.two_names => format!("{first},{second}"),
            _ => first.clone(),
        };
        let command = ["--"].iter().chain(command).map(ToString::to_string);
        start.into_iter().chain(options).chain([names]).chain(pool).chain(command).collect()
    }

    fn start(&self, run: &Run) -> Result<Process> {
        Process::start(&self.words(run, self.servers[0], &BRIEF))
    }

    /// The run is refused, and the message names an option.
    pub(super) fn check_usage_error(&self, run: &Run) -> Result<()> {
        let mut process = self.start(run)?;
        let (status, said) = (process.status()?, &process.output);
        ensure!(status == 64 && said.contains(" -") && !said.contains(WORKS), "status {status}, {said:?}");
        Ok(())
    }

    pub(super) fn check(&self, run: &Run, situation: Situation<'_>, expected: Outcome) -> Result<()> {
        let [first, _, resource, rigs] = &self.names;
        let holder = match situation {
            Situation::AfterItself => self.after(run)?,
            Situation::AfterAFailedStart => self.after_failed_start(run)?,
            Situation::AfterANewerBuild => self.after(&Run { words: vec!["--sequence=9"], ..Run::default() })?,
            Situation::StrangerHasTheName => self.stranger(first, json!({}))?,
            Situation::StrangerHasTheResource => {
                self.stranger(resource, json!({"slots": 2, "take": 2, "replace": "all"}))?
            }
            Situation::StrangerHasTheMembers => {
                self.stranger(rigs, json!({"mode": "pool", "take": MEMBERS, "replace": "all"}))?
            }
            Situation::Paused | Situation::OnAnotherHost => Holder::Nobody,
            Situation::BesideItself => {
                let process = Process::start(&self.words(run, self.servers[1], &STAYING))?;
                Holder::Run(process.holding().context("the first run")?)
            }
            Situation::Inside(outer) => return self.check_nested(outer, run, expected),
        };
        let mut process = self.start(run)?;
        match (expected, holder) {
            (Outcome::Waits | Outcome::Joins, holder) => {
                let mut onlooker = V1::connect(self.servers[0]);
                process.until("it waits", |_| self.has_a_waiter(&mut onlooker))?;
                ensure!(!process.output.contains(WORKS), "it works beside the holder");
                holder.goes_unharmed()?;
                ends_as(&mut process, expected)
            }
            (Outcome::WaitsForResume, _) => {
                let mut onlooker = V1::connect(self.servers[0]);
                process.until("it waits", |_| self.has_a_waiter(&mut onlooker))?;
                ensure!(!process.output.contains(WORKS), "it works during the pause");
                Ok(())
            }
            (Outcome::Replaces, Holder::Run(mut holder)) => {
                ends_as(&mut holder, Outcome::IsRefused(79)).context("the first run")?;
                ends_as(&mut process, expected)
            }
            (_, holder) => ends_as(&mut process, expected).and(holder.goes_unharmed()),
        }
    }

    fn check_nested(&self, outer: &Run, inner: &Run, expected: Outcome) -> Result<()> {
        let program = to_start(DISTRILOCK);
        let program = program.to_str().expect("paths are text");
        let mut words = self.words(outer, self.servers[1], &[&STAYING[..], &[program]].concat());
        words.extend(self.words(inner, self.servers[0], &BRIEF));
        let mut process = Process::start(&words)?.holding().context("the outer run")?;
        let mut waiter = V1::connect(self.servers[2]);
        waiter.send(&json!({"op": "acquire", "lock": self.names[0], "wait_ms": null, "priority": 100}));
        waiter.ping();
        process.go_on()?;
        // The outer run ends with the status of the inner one.
        ends_as(&mut process, expected)?;
        let reply = waiter.try_receive().context("the stranger waits for ever")?;
        ensure!(reply["ok"] == true, "the stranger's wait has ended with {reply}");
        Ok(())
    }

    fn after(&self, run: &Run) -> Result<Holder> {
        let mut process = Process::start(&self.words(run, self.servers[1], &BRIEF))?;
        ends_as(&mut process, Outcome::Runs).context("the first run")?;
        // With `--no-fork`, the daemon releases the names only after the process has ended.
        let mut next = V1::connect(self.servers[1]);
        for name in &self.names {
            let reply = next.request(json!({"op": "acquire", "lock": name, "wait_ms": null}));
            ensure!(reply["ok"] == true, "{reply}");
            next.release(name);
        }
        Ok(Holder::Nobody)
    }

    fn after_failed_start(&self, run: &Run) -> Result<Holder> {
        let mut process = Process::start(&self.words(run, self.servers[1], &["/no/such/program"]))?;
        ends_as(&mut process, Outcome::IsRefused(69)).context("the first run")?;
        Ok(Holder::Nobody)
    }

    fn stranger(&self, name: &str, mut request: Value) -> Result<Holder> {
        (request["op"], request["lock"], request["wait_ms"]) = ("acquire".into(), name.into(), Value::Null);
        let mut stranger = V1::connect(self.servers[1]);
        let reply = stranger.request(request);
        ensure!(reply["ok"] == true, "{reply}");
        Ok(Holder::Stranger(stranger, name.into()))
    }

    fn has_a_waiter(&self, onlooker: &mut V1) -> bool {
        self.names
            .iter()
            .any(|name| onlooker.request(json!({"op": "peek", "lock": name}))["waiters"].as_u64() > Some(0))
    }
}

impl Holder {
    fn goes_unharmed(self) -> Result<()> {
        match self {
            Self::Nobody => {}
            Self::Stranger(mut stranger, name) => {
                // A notice of its end would come before the reply.
                stranger.send(&json!({"op": "release", "lock": name}));
                let next = stranger.try_receive()?;
                ensure!(next["ok"] == true, "the stranger has got {next}");
            }
            Self::Run(mut process) => {
                process.go_on()?;
                let status = process.status()?;
                ensure!(status == 0, "the first run has ended with {status}, {:?}", process.output);
            }
        }
        Ok(())
    }
}

fn ends_as(process: &mut Process, expected: Outcome) -> Result<()> {
    let (status, said) = (process.status()?, &process.output);
    let held = said.lines().find_map(|line| line.strip_prefix(WORKS));
    let is_right = match expected {
        Outcome::Runs | Outcome::Waits | Outcome::Replaces => (status, held) == (0, Some("1")),
        Outcome::WaitsForResume => false,
        Outcome::RunsWithoutTheLock => (status, held) == (0, Some("0")),
        Outcome::Joins => (status, held) == (0, None),
        Outcome::Leaves(its) => (status, held) == (its, None),
        Outcome::IsRefused(its) => (status, held) == (its, None) && said.contains("distrilock: "),
    };
    ensure!(is_right, "status {status}, {said:?}");
    Ok(())
}

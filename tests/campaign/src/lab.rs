//! The daemons and clients of a campaign, and how jobs are made up and started.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::path::PathBuf;
use std::process::{self, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use fastrand::Rng;
use nix::sys::prctl::set_child_subreaper;
use nix::sys::resource::{Resource, setrlimit};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::clients::{Clients, program};
use crate::clock::{MS, Micros, SECOND, now};
use crate::combination::Combination;
use crate::daemon::Daemon;
use crate::forms::Form;
use crate::options::{Options, word};
use crate::order::{Client, OWN, Order, Plan, Route, SLOTS, STOP_TIME};
use crate::pools::POOLS;
use crate::processes::{children, kill_tree};
use crate::proxy::Proxy;
use crate::scratch::Scratch;
use crate::witness::{Job, Outcome, Record, Witness};

/// The daemons that get faults. The first is started by hand, and the others by a manager. One of a
/// previous release comes after them.
pub(crate) const DAEMONS: usize = 3;

/// How jobs use a name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Usage {
    /// Exclusively, one of two names or both.
    Pair,
    /// Shared or exclusively.
    ReadWrite,
    Slots,
    /// With `replace`.
    Newest,
    /// Exclusively, and through only one daemon.
    Own,
    /// A slot or a member of a pool, under `run`.
    Pool,
    /// Exclusively, and by jobs of one form.
    Form(Form),
}

/// The usages that every client and every daemon has.
pub(crate) const USAGES: [Usage; 5] = [Usage::Pair, Usage::ReadWrite, Usage::Slots, Usage::Newest, Usage::Own];

pub(crate) struct Lab {
    pub(crate) options: Options,
    pub(crate) scratch: Scratch,
    pub(crate) witness: Witness,
    pub(crate) daemons: Vec<Daemon>,
    /// Those that are chosen, and there.
    pub(crate) kinds: Vec<Client>,
    /// Set by a signal, or by an error after which the campaign cannot go on.
    pub(crate) is_over: Arc<AtomicBool>,
    clients: Clients,
}

impl Lab {
    pub(crate) fn new(options: Options) -> Result<Self> {
        let is_there = |client: &Client| program(*client, options.libraries.as_deref()).is_some();
        if let Some(missing) = options.clients.iter().find(|client| !is_there(client)) {
            bail!("the program for {} is not built", word(missing));
        }
        let chosen = if options.clients.is_empty() { Client::value_variants() } else { &options.clients };
        let kinds = chosen.iter().copied().filter(is_there).collect();
        let folders = [&options.programs; DAEMONS].into_iter().chain(&options.previous);
        let find = |path: PathBuf| path.canonicalize().with_context(|| path.display().to_string());
        let programs = folders.map(|folder| find(folder.join("distrilockd"))).collect::<Result<Vec<_>>>()?;
        find(options.programs.join("distrilock"))?;
        // SIGABRT is one of the faults.
        setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
        // Keepers, and jobs without their `run`, stay our descendants.
        set_child_subreaper(true)?;
        let is_over = Arc::default();
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, Arc::clone(&is_over))?;
        }
        let (scratch, witness, clients) = (Scratch::new()?, Witness::new(), Clients::default());
        let mut lab = Self { options, scratch, witness, daemons: Vec::new(), kinds, is_over, clients };
        for (number, program) in programs.into_iter().enumerate() {
            let mut words = lab.entering(Some(number % DAEMONS));
            words.extend([program.into(), "-d".into(), lab.directory().into()]);
            words.extend(["--dead-after".into(), lab.options.dead_after.to_string().into()]);
            let is_managed = (1..DAEMONS).contains(&number);
            lab.daemons.push(Daemon::new(number, words, &lab.scratch, lab.is_local(), is_managed)?);
        }
        Ok(lab)
    }

    pub(crate) fn is_local(&self) -> bool {
        self.options.hosts.is_empty()
    }

    pub(crate) fn directory(&self) -> PathBuf {
        if self.is_local() { self.scratch.path("locks") } else { "/mnt".into() }
    }

    /// The words before a command that runs on a host of the NFS lab.
    fn entering(&self, host: Option<usize>) -> Vec<OsString> {
        let pid = host.and_then(|host| self.options.hosts.get(host));
        pid.into_iter().flat_map(|pid| ["nsenter", "-t", &pid.to_string(), "-n", "-u", "-m"].map(Into::into)).collect()
    }

    /// A job runs on the host of its daemon, unless it has to reach a proxy.
    pub(crate) fn host_of(&self, plan: &Plan) -> Option<usize> {
        (!self.is_local() && plan.route != Route::Proxy).then_some(plan.daemon % DAEMONS)
    }

    pub(crate) fn command<const N: usize>(&self, host: Option<usize>, words: [&OsStr; N]) -> Command {
        let words: Vec<OsString> = self.entering(host).into_iter().chain(words.map(Into::into)).collect();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdin(Stdio::null());
        command
    }

    pub(crate) fn distrilock(&self, host: Option<usize>) -> Command {
        self.command(host, [self.options.programs.join("distrilock").as_os_str()])
    }

    /// Long enough for a waiter to see that a lock stays closed past its bound.
    pub(crate) fn long_wait(&self) -> Micros {
        3 * self.options.bounds().delay + self.options.patience + 3 * self.options.lease.unwrap_or(0)
    }

    /// A direct route that every daemon has.
    pub(crate) fn direct(&self, random: &mut Rng) -> Route {
        if random.bool() && self.is_local() { Route::Tcp } else { Route::Unix }
    }

    /// A short job on a name of a set. `run` is as likely as two libraries.
    pub(crate) fn plan(&self, random: &mut Rng, usage: Usage, set: u64, daemon: usize) -> Plan {
        let runs = self.kinds.iter().filter(|client| **client == Client::Run);
        let clients: Vec<Client> = self.kinds.iter().chain(runs).copied().collect();
        let (names, one_of_three) =
            (|names: &[&str]| names.iter().map(ToString::to_string).collect(), random.usize(..3));
        let [left, right] = ["left", "right"].map(|name| format!("pair-{set}.{name}"));
        let order = Order {
            names: match usage {
                Usage::Pair => names([&[&*left][..], &[&*right], &[&*left, &*right]][one_of_three]),
                Usage::ReadWrite => names(&[&format!("rw-{set}")]),
                Usage::Slots => names(&[&format!("pool-{set}")]),
                Usage::Newest => names(&[&format!("newest-{set}")]),
                Usage::Pool => names(&[POOLS[usize::from(set % 2 == 1)]]),
                Usage::Own => names(&[&format!("{OWN}-{set}-{daemon}")]),
                Usage::Form(form) => names(&[&format!("{}-{set}", word(&form))]),
            },
            shared: usage == Usage::ReadWrite && one_of_three > 0,
            slots: if matches!(usage, Usage::Slots | Usage::Pool) { SLOTS } else { 0 },
            replace: if usage == Usage::Newest { ["waiting", "all", "all"][one_of_three] } else { "" }.into(),
            fence: random.bool(),
            priority: if random.u8(..4) == 0 { random.i8(-5..=5) } else { 0 },
            wait_ms: self.long_wait() / MS,
            work_ms: random.u64(100..500),
            needs_ms: random.u64(600..=1000),
            stop_ms: STOP_TIME / MS,
            ..Order::default()
        };
        let direct = self.direct(random);
        let route = if random.u8(..3) == 0 && daemon < DAEMONS { Route::Proxy } else { direct };
        let (client, combination) = match usage {
            Usage::Pool => (Client::Run, Combination::Pool),
            _ => (clients[random.usize(..clients.len())], Combination::None),
        };
        let mut plan = Plan { client, daemon, route, in_script: random.bool(), combination, order };
        if let Usage::Form(form) = usage {
            form.apply(self, random, &mut plan);
        }
        plan
    }

    pub(crate) fn start(&'static self, plan: Plan) -> Result<Started> {
        let daemon = &self.daemons[plan.daemon];
        let proxy = (plan.route == Route::Proxy).then(|| Proxy::start(daemon)).transpose()?;
        let tcp = proxy.as_ref().map(|proxy| proxy.address).or(daemon.tcp.filter(|_| plan.route == Route::Tcp));
        let job = self.witness.new_job(plan);
        let mut record = job.record();
        let id = record.id;
        let order = &mut record.plan.order;
        order.server = tcp.map_or(daemon.unix_server(), |address| format!("tcp://{address}"));
        (order.note, order.until) = (format!("job-{id}"), self.scratch.path(&format!("until/{id}")));
        drop(record);
        let served = job.clone();
        thread::spawn(move || {
            if let Err(error) = self.clients.carry_out(self, &served) {
                self.witness.complain(&format!("job {id}: {error:#}"));
                served.record().ended = Some((now(), Outcome::Failed));
            }
        });
        Ok(Started { job, proxy })
    }

    /// Waits for the end of a job, and ends its proxy.
    pub(crate) fn finish(&self, started: Started) -> Result<()> {
        let Started { job, proxy } = started;
        let Record { id, plan: Plan { order, .. }, .. } = job.record().clone();
        // Nested runs wait twice.
        let has_ended = job.wait((2 * order.wait_ms + order.work_ms) * MS + self.long_wait() + 60 * SECOND, |_| false);
        drop(proxy);
        ensure!(has_ended, "job {id} does not end");
        Ok(())
    }

    /// Kills every process that the campaign has started.
    pub(crate) fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
        children(process::id()).into_iter().for_each(kill_tree);
    }
}

pub(crate) struct Started {
    pub(crate) job: Job,
    pub(crate) proxy: Option<Proxy>,
}

impl Started {
    /// Lets the job finish its work, unless it is stopping already.
    pub(crate) fn call_off(&self) -> Result<()> {
        File::create(&self.job.record().plan.order.until)?;
        Ok(())
    }
}

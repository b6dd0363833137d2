//! Jobs that take their lock in another form than a plain `run` or acquire. Each form has names of
//! its own, since the judge knows less about when these jobs have a lock.

use std::ffi::OsStr;
use std::fs;
use std::process::Command;

use clap::ValueEnum;
use fastrand::Rng;

use crate::clock::{MS, Micros, SECOND, now};
use crate::combination::Combination;
use crate::lab::{DAEMONS, Lab};
use crate::order::{Client, KILL_AFTER, Plan};
use crate::witness::History;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Form {
    /// A script with lock --fd, whose working step lacks the descriptor
    Script,
    /// run with --once-for and --join
    Join,
    /// lead, in Rust or Python
    Lead,
}

impl Form {
    /// The campaign's clients that have this form.
    fn clients(self, lab: &Lab) -> Vec<Client> {
        let able: &[Client] = if self == Self::Lead { &[Client::Rust, Client::Python] } else { &[Client::Run] };
        lab.kinds.iter().copied().filter(|client| able.contains(client)).collect()
    }

    /// Turns the plan of a plain, exclusive job into one of this form.
    pub(crate) fn apply(self, lab: &Lab, random: &mut Rng, plan: &mut Plan) {
        plan.client = random.choice(self.clients(lab)).expect("`choose` has found a client");
        match self {
            Self::Script => {
                plan.combination = Combination::Script;
                plan.order.fence = false;
            }
            Self::Join => {
                // Some hosts still have the previous key, or the one before it.
                plan.combination = Combination::Join((now() / KEY_TIME).saturating_sub(random.u64(..3)));
                plan.order.fails = random.u8(..3) == 0;
                // A previous release may know no keys.
                plan.daemon %= DAEMONS;
            }
            Self::Lead => {
                plan.combination = Combination::Lead;
                plan.order.leads = true;
            }
        }
    }
}

/// How often there is a new key. No run waits for so long that its job has 100 newer ones.
const KEY_TIME: Micros = 8 * SECOND;

/// A form that `fits` for one in so many jobs, or for all with `--form`.
pub(crate) fn choose(lab: &Lab, random: &mut Rng, one_in: u8, fits: impl Fn(Form) -> bool) -> Option<Form> {
    let forms = match &lab.options.form {
        Some(form) => std::slice::from_ref(form),
        None if random.u8(..one_in) == 0 => Form::value_variants(),
        None => &[],
    };
    let possible = forms.iter().copied().filter(|form| fits(*form) && !form.clients(lab).is_empty());
    random.choice(possible.collect::<Vec<_>>())
}

/// Notes which joiners have warned that their success does not count. That is done at the end of
/// the campaign, since `run` may exit before its guard has written the warning.
pub(crate) fn read_warnings(lab: &Lab, history: &mut History) {
    for run in history.jobs.iter_mut().filter(|run| matches!(run.plan.combination, Combination::Join(_))) {
        let log = fs::read(lab.scratch.path(&format!("{}.log", run.plan.order.note))).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        run.is_unrecorded = log.contains("it is not recorded that the command succeeded");
        run.counts_as_failed = log.contains("this run counts as failed");
    }
}

/// The step is forked before the first `verify`, which fails from a loss on. So it never starts in
/// the instant in which the script is killed, which the promise does not cover.
const SCRIPT: &str = r#"
distrilock=$1 server=$2 note=$3 kill_after=$4 wait=$5 priority=$6 name=$7
shift 7
exec 9</dev/null
"$distrilock" lock --fd 9 --server "$server" --note "$note" --kill-after "$kill_after" \
    --wait "$wait" --priority="$priority" "$name" || exit
("$distrilock" verify --fd 9 && exec "$@" 9>&-) || exit 74
"$distrilock" verify --fd 9
exit
"#;

/// The words of a script up to its step. `program` is `distrilock`.
pub(crate) fn script(lab: &Lab, plan: &Plan, program: &OsStr) -> Command {
    let order = &plan.order;
    // Without a trap, the shell dies at a loss, and nothing that has the descriptor is left.
    let trap = if plan.in_script { "trap 'exit 74' TERM" } else { "" };
    let mut command = lab.command(lab.host_of(plan), ["sh".as_ref()]);
    command.args(["-c", &format!("{trap}{SCRIPT}"), "script"]).arg(program).args([&order.server, &order.note]);
    command.args([KILL_AFTER / MS, order.wait_ms].map(|time_ms| format!("{time_ms}ms")));
    command.args([&order.priority.to_string(), &order.names[0]]);
    command
}

//! What a run prints: its events if asked, its counts, and the command that repeats a failure.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

use kernel::thread::{self, SECOND, now_us};
use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, SubscriberExt};

#[derive(Default)]
struct Trace {
    is_printed: bool,
    digest: DefaultHasher,
    counts: BTreeMap<String, u64>,
}

thread_local!(static TRACE: RefCell<Trace> = RefCell::default());

/// From now on a panic, of a check or of a daemon, ends the process and prints this command.
pub(crate) fn start(is_printed: bool, command: String) {
    TRACE.with_borrow_mut(|trace| trace.is_printed = is_printed);
    std::panic::set_hook(Box::new(move |panic| {
        eprintln!("at {} s, {}\n  to repeat it: {command}", seconds(now_us()), panic.to_string().replace('\n', " "));
        std::process::exit(1);
    }));
    // The daemons log in any case: to log may read a clock, and so change the run.
    let subscriber = tracing_subscriber::registry().with(DaemonLog { is_printed });
    tracing::subscriber::set_global_default(subscriber).expect("a process runs one seed");
}

pub(crate) fn seconds(us: u64) -> String {
    format!("{}.{:06}", us / SECOND, us % SECOND)
}

pub(crate) fn event(who: &str, what: &str, text: &str) {
    TRACE.with_borrow_mut(|trace| {
        (now_us(), text).hash(&mut trace.digest);
        if trace.is_printed {
            println!("{:>11} {who} {what} {}", seconds(now_us()), text.trim_end());
        }
    });
}

/// Counts something that happened, or that was checked.
pub(crate) fn count(what: &str) {
    TRACE.with_borrow_mut(|trace| *trace.counts.entry(what.to_owned()).or_default() += 1);
}

pub(crate) fn print_summary() {
    TRACE.with_borrow(|trace| {
        trace.counts.iter().for_each(|(what, count)| println!("{what}: {count}"));
        println!("simulated seconds: {}\ndigest {:016x}", now_us() / SECOND, trace.digest.finish());
    });
}

struct DaemonLog {
    is_printed: bool,
}

impl<S: Subscriber> Layer<S> for DaemonLog {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if !self.is_printed {
            return;
        }
        let who = format!("{}[{}]/{}", kernel::host::current().name, thread::pid().0, thread::name());
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() == "message" {
                println!("{:>11} {who} {} {value:?}", seconds(now_us()), event.metadata().level());
            }
        });
    }
}

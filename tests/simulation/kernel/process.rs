//! Processes: they own descriptors, get signals, and can be stopped and killed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::rc::Rc;
use std::task::Waker;

use crate::descriptor::Table;
use crate::host::HostId;
use crate::thread::{self, NEVER, WaitQueue};

const FIRST_PID: u32 = 100;

/// A process id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pid(pub u32);

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// By itself.
    Status(u8),
    /// By a signal.
    Killed,
}

/// A main function, which returns the exit status.
pub type Program = fn() -> u8;

struct Process {
    host: HostId,
    program: Program,
    arguments: Vec<OsString>,
    descriptors: RefCell<Rc<Table>>,
    signals: RefCell<BTreeSet<i32>>,
    stopped_until_us: Cell<u64>,
    exit: Cell<Option<Exit>>,
    changed: WaitQueue,
}

thread_local! {
    static PROCESSES: RefCell<Vec<&'static Process>> = RefCell::default();
}

/// Starts a program.
pub fn spawn(host: HostId, program: Program, arguments: Vec<OsString>) -> Pid {
    create(host, program, arguments, Rc::default()).start(program)
}

/// Starts a process that shares the caller's descriptors, like clone(2) with CLONE_FILES.
pub fn clone_files(main: impl FnOnce() -> u8 + Send + 'static) -> Pid {
    let parent = thread::pid();
    create(parent.host(), parent.program(), Vec::new(), parent.descriptors()).start(main)
}

/// The live processes of a host.
pub fn on(host: HostId) -> Vec<Pid> {
    let all = (FIRST_PID..).map(Pid).take(PROCESSES.with_borrow(Vec::len));
    all.filter(|pid| pid.host() == host && pid.exit().is_none()).collect()
}

fn create(host: HostId, program: Program, arguments: Vec<OsString>, descriptors: Rc<Table>) -> Pid {
    let (signals, stopped_until_us, exit, changed) = Default::default();
    let descriptors = RefCell::new(descriptors);
    let process = Process { host, program, arguments, descriptors, signals, stopped_until_us, exit, changed };
    PROCESSES.with_borrow_mut(|all| {
        all.push(Box::leak(Box::new(process)));
        Pid(FIRST_PID + u32::try_from(all.len() - 1).expect("memory runs out first"))
    })
}

impl Pid {
    fn process(self) -> &'static Process {
        PROCESSES.with_borrow(|all| all[(self.0 - FIRST_PID) as usize])
    }

    fn start(self, main: impl FnOnce() -> u8 + Send + 'static) -> Self {
        thread::spawn(self, "main", move || self.end(Exit::Status(main())));
        self
    }

    fn end(self, exit: Exit) {
        let process = self.process();
        process.exit.set(self.exit().or(Some(exit)));
        self.stop_until(NEVER);
        process.descriptors.take();
        process.changed.wake_all();
    }

    /// Where it runs.
    pub fn host(self) -> HostId {
        self.process().host
    }

    /// What it runs.
    pub fn program(self) -> Program {
        self.process().program
    }

    /// Its command line.
    pub fn arguments(self) -> Vec<OsString> {
        self.process().arguments.clone()
    }

    /// Its descriptors. A thread that kept them while it waits would keep them open after a kill.
    pub fn descriptors(self) -> Rc<Table> {
        self.process().descriptors.borrow().clone()
    }

    /// SIGKILL: no thread runs again, and no destructor.
    pub fn kill(self) {
        self.end(Exit::Killed);
    }

    /// SIGSTOP now, and SIGCONT then.
    pub fn stop_until(self, until_us: u64) {
        self.process().stopped_until_us.set(until_us.max(self.stopped_until_us()));
    }

    pub(crate) fn stopped_until_us(self) -> u64 {
        self.process().stopped_until_us.get()
    }

    /// Sends a signal that the process handles.
    pub fn signal(self, number: i32) {
        self.process().signals.borrow_mut().insert(number);
        self.process().changed.wake_all();
    }

    /// Takes this signal if it is pending. The next signal wakes the waker.
    pub fn take_signal(self, number: i32, waker: &Waker) -> bool {
        self.process().changed.register(waker);
        self.process().signals.borrow_mut().remove(&number)
    }

    /// How it ended, if it has.
    pub fn exit(self) -> Option<Exit> {
        self.process().exit.get()
    }

    /// Waits for its end.
    pub fn wait(self) -> Exit {
        self.process().changed.wait(|| self.exit())
    }
}

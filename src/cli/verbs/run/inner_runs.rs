//! Tells a nested `distrilock` command about the run around it, if something like `env -i` has
//! cleared the variables that would say so. The guard listens on a local socket, and sends those
//! variables to any process of its job that connects. `cleared_environment` is the side that asks.

use std::io::Write;
use std::time::Duration;

use nix::unistd::{Pid, Uid};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::base::spawn;
use crate::base::timeout_scale::stretched;
use crate::cli::lock::cleared_environment::{ANSWER_TIME_MAX, socket_name};
use crate::cli::lock::environment::LockEnvironment;
use crate::cli::process::local_socket;
use crate::cli::process::process_list::ProcessHandle;

/// The pause after a failed accept, for example when descriptors run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(super) enum WaitsFor {
    AllDescendants,
    /// `-o`: only CMD. Its descendants get an answer too, since CMD may be waiting for them.
    Command(Pid),
}

/// Starts to answer, until this process ends. If that fails, an inner run without the variables
/// does not know that it is nested, and waits for the lock like any other.
pub(super) fn answer(environment: &LockEnvironment, waits_for: WaitsFor) {
    let Some(guard) = ProcessHandle::this() else { return };
    let Ok(listener) = local_socket::listen(&socket_name(guard)) else { return };
    let answer = serde_json::to_vec(&environment.for_inner_runs()).expect("texts are JSON");
    spawn::task(answer_all(listener, answer, guard, waits_for));
}

async fn answer_all(listener: UnixListener, answer: Vec<u8>, guard: ProcessHandle, waits_for: WaitsFor) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY).await;
            continue;
        };
        if !is_of_job(&stream, guard, waits_for) {
            continue;
        }
        let Ok(mut stream) = stream.into_std() else { continue };
        let answer = answer.clone();
        // A long answer may not fit into the socket, and this thread has a lock to watch.
        let write = move || {
            stream.set_nonblocking(false)?;
            stream.set_write_timeout(Some(stretched(ANSWER_TIME_MAX)))?;
            stream.write_all(&answer)
        };
        let _ = spawn_blocking(write).await;
    }
}

/// Whether the process that asks is one that the run waits for. The answer has the job's key, with
/// which a request may pass the queue.
fn is_of_job(stream: &UnixStream, guard: ProcessHandle, waits_for: WaitsFor) -> bool {
    let Ok(peer) = stream.peer_cred() else { return false };
    let Some(pid) = peer.pid().map(Pid::from_raw) else { return false };
    let Some(asker) = ProcessHandle::from_pid(pid) else {
        // /proc may hide other users' processes, so descent cannot be checked. Root and our own
        // user could read the key from /proc anyway.
        let uid = Uid::from_raw(peer.uid());
        return uid.is_root() || uid == Uid::effective();
    };
    match waits_for {
        WaitsFor::AllDescendants => asker.ancestors().any(|above| above == guard),
        WaitsFor::Command(command) => pid == command || asker.ancestors().any(|above| above.pid() == Some(command)),
    }
}

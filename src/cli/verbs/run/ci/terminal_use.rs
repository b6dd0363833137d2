//! Decides whether CMD may write to the step's terminal directly. A runner closes its terminal when
//! the step has ended, and every write then fails with EIO. A person's terminal stays open, and
//! pagers and editors read keys from the terminal that they write to. So a line that a person types
//! at a shell's prompt keeps the terminal itself.

use nix::unistd::getpgrp;

use crate::cli::process::inner::TerminalUse;
use crate::cli::process::process_list::ProcessHandle;
use crate::cli::text::warnings::is_ci_job;
use crate::cli::verbs::run::terminal::Terminal;

pub(super) fn of_this_step() -> TerminalUse {
    if !is_ci_job() && was_typed_at_a_prompt() { TerminalUse::Direct } else { TerminalUse::Relayed }
}

/// Whether a shell with job control has started our process group and given it the terminal.
fn was_typed_at_a_prompt() -> bool {
    if !Terminal::open().is_some_and(|terminal| terminal.belongs_to(getpgrp())) {
        return false;
    }
    let Some(leader) = ProcessHandle::this().and_then(ProcessHandle::group_leader) else { return false };
    let Some(parent) = leader.ancestors().next() else { return false };
    // sudo(8) does the same with a terminal of its own, which it closes when its command ends. Only
    // the name tells them apart, so under a shell such as `nu` the output is relayed.
    let is_shell = parent.name().ends_with("sh");
    is_shell && parent.shares_session_with(leader)
}

//! Wall clocks that differ between hosts, and that step. Only the end of a timed pause may depend
//! on them (docs/concepts/safety.md, "The promise").

use std::cell::Cell;

use kernel::host;
use kernel::random::{one_in, pick, within};
use kernel::thread::{MS, SECOND, now_us, sleep};
use serde_json::json;

use crate::client::Client;
use crate::cluster::Node;
use crate::members::MEMBERS;
use crate::operator::apply;
use crate::plan::{Action, plan};
use crate::settings::{self, Key};
use crate::trace;

/// A timed pause ends this long after the simulation has begun. No seed lasts so long.
pub(crate) const PAUSES_END_US: u64 = 10 * 3600 * SECOND;

/// Within this time a daemon looks at its clock again.
const POLL_US: u64 = 3 * SECOND;

thread_local!(static HAS_DIRECTORY_CLOCK_STEPPED: Cell<bool> = const { Cell::new(false) });

/// Whether the clock that stamps files has ever been wrong.
pub(crate) fn has_directory_clock_stepped() -> bool {
    HAS_DIRECTORY_CLOCK_STEPPED.get()
}

/// Up to ten minutes, in either direction.
fn any_error_us() -> i64 {
    let size_us = within(0..pick(&[100 * MS, 5 * SECOND, 600 * SECOND])).cast_signed();
    if one_in(2) { size_us } else { -size_us }
}

pub(crate) fn set_at_start(node: Node) {
    if plan().is_nfs && plan().actions.contains(&Action::SkewClock) {
        node.0.get().clock_error_us.set(any_error_us());
    }
}

/// Steps a clock, and leaves it so. The daemons of a local directory have one clock, which also
/// stamps the files.
pub(crate) fn skew() {
    let error_us = any_error_us();
    if plan().is_nfs {
        let node = Node::any();
        if !settings::may_be(Key::ClockAhead(node), 1, now_us()) {
            trace::event(node.name(), "FAULT", &format!("its clock is {error_us} us ahead"));
            node.0.get().clock_error_us.set(error_us);
        }
    } else {
        trace::event("the machine", "FAULT", &format!("its clock is {error_us} us ahead"));
        HAS_DIRECTORY_CLOCK_STEPPED.set(true);
        host::set_common_clock_error(error_us);
    }
}

/// While a name is paused, one host's clock is past the end of every timed pause for a while. Its
/// daemon may write the settings meanwhile.
pub(crate) fn pass_the_end_of_pauses(name: &'static str) {
    let node = Node::any();
    if settings::may_be(Key::ClockAhead(node), 1, now_us()) {
        return;
    }
    let pause = pick(&[Key::Paused(name), Key::Reserved(name, "alice"), Key::MemberPaused(MEMBERS[0].0)]);
    settings::record(Key::ClockAhead(node), 1);
    apply(pause, 1);
    trace::event(node.name(), "FAULT", "its clock is hours ahead");
    let usual_error_us = node.0.get().clock_error_us.replace(2 * PAUSES_END_US.cast_signed());
    let mut client = Client::connect("operator", node);
    if one_in(2) {
        // The clock is corrected in time, however long the reply takes.
        let change = json!({"do": "set", "name": "unused", "size": within(1..1000)});
        client.send(json!({"op": "configure", "changes": [change]}));
    }
    sleep(within(0..4 * SECOND));
    node.0.get().clock_error_us.set(usual_error_us);
    trace::event(node.name(), "FAULT", "its clock is right again");
    let corrected_us = now_us();
    while now_us() < node.caught_up_us(corrected_us + POLL_US) {
        sleep(SECOND);
    }
    settings::record(Key::ClockAhead(node), 0);
    sleep(within(0..6 * SECOND));
    apply(pause, 0);
}

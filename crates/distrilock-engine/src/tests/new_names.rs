//! The fast path for new names, with inputs that the model does not have.

use super::*;
use crate::time::Moment;

/// A pause, a drain or a peek arrives while the file is being created. The fast path grants
/// nothing, and the file is unlocked again.
#[test]
fn an_input_during_the_try_prevents_the_grant() {
    for input in [Input::Admission(name("n"), Admission::Closed), Input::Drain, Input::Peek(asked(2))] {
        let (mut n, mut open) = (Scenario::without_linger(), Some(FILE));
        assert_eq!(n.engine.begin_new(&name("n")), Some(FileOp::Try(Exclusive)));
        assert_eq!(n.engine.begin_new(&name("n")), None);
        assert_eq!(n.input(input), []);
        assert_eq!((n.engine.grant_new(&name("n"), SessionId(1), Moment::BOOT, &mut open), open), (None, Some(FILE)));
        assert_eq!(n.done(Outcome::Locked), [file(FileOp::Retire)]);
    }
}

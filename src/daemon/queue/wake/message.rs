//! [`WakeUp`]: what daemons say to each other, and what follows from it. Anyone who can write the
//! lock directory can send anything, so lines are parsed with care and admitted at a bounded rate.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;

use tokio::net::UnixStream;

use super::rate_limit::RateLimit;
use crate::daemon::locks::{Locks, Source};
use crate::daemon::queue::peer_state::PeerState;
use distrilock_engine::Input;
use distrilock_protocol::name::NAME_BYTES_MAX;

/// The longest line, with its end: releases up to 0.3 send `want` and a name.
const LINE_BYTES_MAX: usize = "want \n".len() + NAME_BYTES_MAX;

/// A message from one daemon to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WakeUp {
    /// The sender has released the name with this key, and the receiver may be next.
    Freed(u64),
    /// The sender's page in the queue file has changed, so the receiver should read the file.
    Look,
}

impl WakeUp {
    /// As it is sent over a Unix socket.
    pub(crate) fn line(self) -> String {
        match self {
            Self::Freed(key) => format!("wake {key:016x}\n"),
            Self::Look => "look\n".to_owned(),
        }
    }

    /// Returns `None` for a line of another release, or nonsense.
    fn parse(line: &[u8]) -> Option<Self> {
        if line == b"look" {
            return Some(Self::Look);
        }
        let key = str::from_utf8(line.strip_prefix(b"wake ")?).ok()?;
        u64::from_str_radix(key, 16).ok().map(Self::Freed)
    }
}

/// Acts on the wake-ups of one read or datagram. [`WakeUp::Freed`] causes a try if sessions here
/// wait for that key, but only one try for each key, however often it is repeated. Any other
/// wake-up causes a reading of the queue file, even a `Freed` for a key that nobody waits for here.
/// `medium` names the sender in the log.
pub(super) fn hear(locks: &Arc<Locks>, state: &PeerState, wake_ups: &[WakeUp], medium: &str) {
    let mut tried = HashSet::new();
    for wake_up in wake_ups {
        if let WakeUp::Freed(key) = wake_up
            && let Some(queue_name) = state.queue.name_of(*key)
        {
            // The queue of a pool's member has a generated name, so the log shows the pool's.
            let name = locks.lock_of_queue(queue_name.clone());
            tracing::trace!(LOCK = %name, "{medium} says that {name} is free");
            let is_first = tried.insert(*key);
            if is_first {
                locks.submit(&queue_name, Input::Hint(queue_name.clone()), Source::Daemon);
            }
        } else {
            tracing::trace!("{medium} says {wake_up:?}");
            state.queue.refresh();
        }
    }
}

/// Reads the lines of a connection until it ends. The wake-ups of each read go to `hear` together,
/// and every other line, such as a message of `holder`, goes to `hear_other`. Lines that exceed the
/// `rate` wait in the kernel's buffer. It is an error if a read leaves `LINE_BYTES_MAX` bytes or
/// more without a line's end.
pub(super) async fn read(
    stream: &UnixStream,
    rate: &RateLimit,
    mut hear: impl FnMut(&[WakeUp]),
    mut hear_other: impl FnMut(&[u8]),
) -> io::Result<()> {
    // How many more lines may be handled before the rate limit is asked again.
    let mut allowance = 0;
    let mut buffer = [0; 8 * LINE_BYTES_MAX];
    let mut filled = 0;
    loop {
        stream.readable().await?;
        match stream.try_read(&mut buffer[filled..]) {
            Ok(0) => return Ok(()),
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Err(error) => return Err(error),
        }
        let mut start = 0;
        let mut wake_ups = Vec::new();
        while let Some(length) = buffer[start..filled].iter().position(|byte| *byte == b'\n') {
            if allowance == 0 {
                allowance = rate.admit().await;
            }
            allowance -= 1;
            let line = &buffer[start..start + length];
            match WakeUp::parse(line) {
                Some(wake_up) => wake_ups.push(wake_up),
                None => hear_other(line),
            }
            start += length + 1;
        }
        hear(&wake_ups);
        // An incomplete line waits at the front of the buffer for its end.
        buffer.copy_within(start..filled, 0);
        filled -= start;
        // No daemon sends so long a line.
        if filled >= LINE_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::limits::{MESSAGES_PER_PERIOD_MAX, MESSAGES_PERIOD_MS};

    /// Reads bytes as a daemon that gets them at once. Returns the messages, and whether the sender
    /// was cut off.
    fn heard(bytes: &[u8]) -> (Vec<WakeUp>, bool) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (ours, theirs) = UnixStream::pair().unwrap();
            let mut messages = Vec::new();
            let send = async {
                let mut rest = bytes;
                while !rest.is_empty() && theirs.writable().await.is_ok() {
                    match theirs.try_write(rest) {
                        Ok(count) => rest = &rest[count..],
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                        Err(_) => break,
                    }
                }
                drop(theirs);
            };
            let receive = async {
                let ended = read(&ours, &RateLimit::default(), |some| messages.extend_from_slice(some), |_| {}).await;
                drop(ours);
                ended
            };
            let (ended, ()) = tokio::join!(receive, send);
            let cut_off = ended.is_err_and(|error| error.kind() == io::ErrorKind::InvalidData);
            (messages, cut_off)
        })
    }

    /// What is written is read, in its order, even if it fills the buffer many times over.
    #[test]
    fn messages_arrive_in_order() {
        let messages: Vec<_> = (0..200).chain([u64::MAX]).map(WakeUp::Freed).chain([WakeUp::Look]).collect();
        let lines: String = messages.iter().map(|message| message.line()).collect();
        assert_eq!(heard(lines.as_bytes()), (messages, false));
    }

    /// A flood is admitted period by period: the asserted time is the least that this can take.
    #[test]
    fn a_flood_is_slowed_down() {
        let started = std::time::Instant::now();
        let lines = "look\n".repeat(4 * MESSAGES_PER_PERIOD_MAX as usize);
        assert_eq!(heard(lines.as_bytes()).0.len(), 4 * MESSAGES_PER_PERIOD_MAX as usize);
        assert!(started.elapsed() >= Duration::from_millis(2 * MESSAGES_PERIOD_MS), "{:?}", started.elapsed());
    }

    /// The rate is that of all daemons together: two floods take as long as one of twice the
    /// length, and a daemon that says little does not wait for their end.
    #[test]
    fn floods_share_the_rate() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let rate = RateLimit::default();
            let flood = || "look\n".repeat(3 * MESSAGES_PER_PERIOD_MAX as usize);
            let ended = std::cell::RefCell::new(Vec::new());
            let say = async |who: &'static str, lines: String| {
                let (ours, theirs) = UnixStream::pair().unwrap();
                let send = async {
                    theirs.writable().await.unwrap();
                    assert_eq!(theirs.try_write(lines.as_bytes()).unwrap(), lines.len());
                    drop(theirs);
                };
                let (read, ()) = tokio::join!(read(&ours, &rate, |_| {}, |_| {}), send);
                read.unwrap();
                ended.borrow_mut().push(who);
            };
            let started = std::time::Instant::now();
            tokio::join!(say("flood", flood()), say("flood", flood()), say("quiet", "look\n".into()));
            assert!(started.elapsed() >= Duration::from_millis(4 * MESSAGES_PERIOD_MS), "{:?}", started.elapsed());
            assert_eq!(*ended.borrow(), ["quiet", "flood", "flood"]);
        });
    }

    /// Lines that are no messages are skipped; the sender of one that is too long is cut off.
    #[test]
    fn nonsense_is_no_message() {
        let want = format!("want {}\n", "x".repeat(NAME_BYTES_MAX));
        let lines =
            [want.as_bytes(), b"\nwake\nwake \nwake x\nWAKE 1\nwake 1\r\nlater 1\n\0\xff\nwake 1f\nwake 2"].concat();
        assert_eq!(heard(&lines), (vec![WakeUp::Freed(31)], false));
        assert_eq!(heard(&[b'x'; LINE_BYTES_MAX - 1]), (vec![], false));
        assert_eq!(heard(&[b'x'; 1 << 20]), (vec![], true));
    }
}

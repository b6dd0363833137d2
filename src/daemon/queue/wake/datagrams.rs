//! Wake-ups between hosts, by UDP. A datagram has the nonce of the daemon that it is for, which
//! only those know who can read the lock directory or the traffic, and may have the key (a hash) of
//! a name that was released. The receiver has published that nonce, with its address, in the lock
//! directory. A datagram only makes it try the lock, and is never answered.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::message::{WakeUp, hear};
use crate::base::spawn;
use crate::daemon::locks::Locks;
use crate::daemon::queue::peer_state::PeerState;

/// The pause after each datagram: a flood stays in the kernel, which drops it.
const PAUSE: Duration = Duration::from_micros(500);

/// Wakes the daemon that has this address and this nonce.
pub(crate) fn send(socket: &UdpSocket, address: SocketAddr, nonce: u64, wake_up: WakeUp) {
    let key = if let WakeUp::Freed(key) = wake_up { Some(key) } else { None };
    let datagram: Vec<u8> = [nonce].into_iter().chain(key).flat_map(u64::to_be_bytes).collect();
    if let Err(error) = socket.send_to(&datagram, address) {
        tracing::debug!("cannot wake the daemon at {address}: {error}");
    }
}

/// Takes wake-ups, in a thread of its own.
pub(crate) fn listen(locks: Arc<Locks>, state: Arc<PeerState>, socket: Arc<UdpSocket>) -> io::Result<()> {
    socket.set_nonblocking(false)?;
    socket.set_write_timeout(Some(PAUSE))?;
    let run = move || loop {
        let mut datagram = [0; 16];
        if let Ok(count) = socket.recv(&mut datagram)
            && let Some(rest) = datagram[..count].strip_prefix(&state.nonce.0.to_be_bytes())
        {
            let wake_up = rest.try_into().map_or(WakeUp::Look, |key| WakeUp::Freed(u64::from_be_bytes(key)));
            hear(&locks, &state, &[wake_up], "a datagram");
        }
        thread::sleep(PAUSE);
    };
    spawn::thread("wake-ups", run).map(drop)
}

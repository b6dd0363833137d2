//! [`Socket`]: a connection as hyper reads and writes it.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use hyper::rt::{Read, ReadBufCursor, Write};

use crate::daemon::server::stream::Stream;

/// A connection that hyper serves for a while. `serve_at` closes it, or takes it back.
#[derive(Debug)]
pub(super) struct Socket(pub(super) Arc<Stream>);

impl Read for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, mut into: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        // The size is a choice: most requests fit, and a longer one takes several reads. It keeps
        // small what hyper reads beyond an upgrade request, which `serve_at` has to copy.
        let mut bytes = [0; 1024];
        let room = into.remaining().min(bytes.len());
        loop {
            ready!(self.0.poll_readable(cx))?;
            match self.0.try_read(&mut bytes[..room]) {
                Ok(count) => {
                    into.put_slice(&bytes[..count]);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }
}

impl Write for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.0.poll_writable(cx))?;
            match self.0.write_some(bytes) {
                // `write_some` returns 0 if the socket is full, so wait for it again.
                Ok(0) if !bytes.is_empty() => {}
                written => return Poll::Ready(written),
            }
        }
    }

    /// Does nothing: even with TLS, bytes count as written only once the socket has taken them.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Does nothing, because `serve_at` decides how the connection ends.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

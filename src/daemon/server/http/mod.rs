//! Serves HTTP on the WebSocket port. Each connection makes one request, which either upgrades it
//! to WebSocket or asks for a page. A request passes these steps:
//!
//! ```text
//! head -> host, origin -> path -> rights -> method -> the page -> response -> FIN
//! ```
//!
//! A new page is a variant of `Route`, its path in `ROUTES`, and an arm in each of `Site::may`,
//! `Route::parameters` and `Site::answer`. Pages are for GET and HEAD, and `response` adds the
//! headers that all of them have. They are made on the session threads: what takes long is done in
//! pieces (`write_batch::breathe`), and what may wait for the storage is left to other threads.
//!
//! # Limits
//!
//! - The head of a request has at most 8 KiB, and must arrive within 10 s. The request and its
//!   response together must take at most 20 s.
//! - A connection takes some 10 KiB. A listener has at most 4,096: a new one evicts the oldest,
//!   starting with those that have sent no request.
//! - When descriptors are short, four connections of each listener can ask at a time, and one once
//!   locks have taken the last descriptor (`accept::Spare`). WebSocket then gets 503, and
//!   `distrilock status` has to wait.
//!
//! The figures are those of the `HTTP_*` constants in `crate::limits`.

mod admission;
mod api;
mod format;
mod health;
mod history;
mod jobs;
mod metrics;
mod page;
mod query;
mod response;
mod rights;
mod site;
mod socket;
mod upgrade;

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioTimer;

use super::handshake_slots::{DescriptorPool, HandshakeSlot};
use super::stream::{Stream, farewell};
use crate::access::Identity;
use crate::base::sync::locked;
use crate::limits::{HTTP_HEAD_BYTES_MAX, HTTP_HEAD_SECONDS_MAX, HTTP_SECONDS_MAX};
use format::Format;
use query::Query;
use response::{Refusal, Response, refusal};
use rights::asker;
use site::Route;
pub(super) use site::Site;
use socket::Socket;

/// A connection that speaks WebSocket from now on.
pub(super) struct Upgraded {
    pub(super) stream: Stream,
    /// What the client has sent after its request.
    pub(super) first: Vec<u8>,
    pub(super) who: Arc<Identity>,
}

/// Serves one HTTP request, unless the connection has to give way to newer ones. Returns the
/// connection if that is an upgrade to WebSocket; otherwise the request has been answered, and the
/// connection has ended.
pub(super) async fn serve(site: &Site, stream: Stream, pool: DescriptorPool) -> io::Result<Option<Upgraded>> {
    let slot = match pool {
        DescriptorPool::Usual => site.slots.enter(),
        DescriptorPool::Reserve => site.slots_in_reserve.enter(),
    };
    tokio::select! {
        biased;
        () = slot.lost() => Err(io::Error::other("newer ones needed its place")),
        served = serve_at(&slot, site, stream, pool) => served,
    }
}

async fn serve_at(
    slot: &HandshakeSlot,
    site: &Site,
    stream: Stream,
    pool: DescriptorPool,
) -> io::Result<Option<Upgraded>> {
    let stream = Arc::new(stream);
    // hyper's service can return only a response, so it leaves an accepted upgrade here.
    let accepted: Mutex<Option<(OnUpgrade, Arc<Identity>)>> = Mutex::default();
    // The `async move` block below must take only a reference.
    let accepted_ref = &accepted;
    let peer = stream.identity();
    let service = service_fn(|mut request: Request<Incoming>| {
        slot.has_spoken();
        let who = asker(request.headers(), &peer);
        async move {
            let response = site.answer(&request, Arc::clone(&who), pool).await.unwrap_or_else(refusal);
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                *locked(accepted_ref) = Some((hyper::upgrade::on(&mut request), who));
            }
            Ok::<_, !>(response)
        }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .max_buf_size(HTTP_HEAD_BYTES_MAX)
        .timer(TokioTimer::new())
        .header_read_timeout(Duration::from_secs(HTTP_HEAD_SECONDS_MAX))
        .serve_connection(Socket(Arc::clone(&stream)), service)
        .with_upgrades();
    let served_or_timeout = tokio::time::timeout(Duration::from_secs(HTTP_SECONDS_MAX), connection).await;
    let upgrade = locked(&accepted).take();
    let Some((on_upgrade, who)) = upgrade else {
        // Unless the time is up, wait for the client to close, even after an error of hyper's: an
        // early close could destroy the response (see `stream::last_words`).
        let has_finished_in_time = served_or_timeout.is_ok();
        if has_finished_in_time {
            farewell(&stream, &[]).await;
        }
        return served_or_timeout?.map(|()| None).map_err(io::Error::other);
    };
    // The response has accepted the upgrade: take the socket back from hyper.
    let hyper_connection = on_upgrade.await.map_err(io::Error::other)?;
    let parts = hyper_connection.downcast::<Socket>().map_err(|_| io::Error::other("not the socket that was given"))?;
    // That is hyper's reference to the stream, so only ours is left.
    drop(parts.io);
    let stream = Arc::into_inner(stream).ok_or_else(|| io::Error::other("somebody else has the socket"))?;
    // Copy what hyper has read beyond the request, which is little or nothing. Keeping its buffer
    // instead would take 8 KiB until the session's first message.
    Ok(Some(Upgraded { stream, first: parts.read_buf.to_vec(), who }))
}

impl Site {
    /// Takes a request through the steps in the module's head. `who` is the identity of the
    /// connection, which a token in the request may replace.
    async fn answer(
        &self,
        request: &Request<Incoming>,
        who: Arc<Identity>,
        pool: DescriptorPool,
    ) -> Result<Response, Refusal> {
        self.admission.check(request, who.is_encrypted)?;
        let route = Route::at(request.uri().path())?;
        let who = self.identify(request, route, who)?;
        self.may(request, &who, route)?;
        let methods = if route == Route::WebSocket { "GET" } else { "GET, HEAD" };
        if !methods.split(", ").any(|method| request.method() == method) {
            return Ok(response::not_allowed(request.uri().path(), methods));
        }
        if !request.body().is_end_stream() {
            return Err((StatusCode::BAD_REQUEST, "the request has a body, and nothing here takes one".into()));
        }
        if route == Route::WebSocket {
            let response = upgrade::negotiate(request, &self.shared)?;
            // A session would keep its descriptor, so it cannot have one from the reserve.
            return if pool == DescriptorPool::Usual { Ok(response) } else { Err(health::no_room()) };
        }
        let query = Query::parse(request.uri(), route.parameters())?;
        match route {
            Route::WebSocket => unreachable!("it has been negotiated"),
            Route::StatusPage => Ok(page::page()),
            Route::Metrics => Ok(metrics::page(self, Format::wanted(request.headers()), pool).await),
            Route::Alive => Ok(health::alive(pool)),
            Route::Ready => health::ready(self, &who, pool).await,
            Route::Locks => api::locks(self, &who, &query).await,
            Route::Sessions => api::sessions(self, &query).await,
            Route::Jobs => api::jobs(self, &who, &query).await,
            Route::History => api::history(self, &who, &query),
            Route::Events | Route::Summary => history::page(self, &who, &query, route).await,
            Route::Daemons => Ok(api::daemons(self).await),
            Route::Node => Ok(api::node(self, &who, pool).await),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use tokio::net::UnixStream;

    use super::*;
    use crate::daemon::shared::Shared;
    use crate::limits::HTTP_CONNECTIONS_MAX;

    /// Clients connect without asking anything: the daemon waits for as many as the limit allows,
    /// and closes the oldest connection when the next one comes.
    #[test]
    fn connections_have_a_limit() {
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let site = Site::new(Shared::of_directory(directory.path(), runtime.handle()));
        runtime.block_on(async {
            let (mut clients, mut served) = (Vec::new(), Vec::new());
            for _ in 0..=HTTP_CONNECTIONS_MAX {
                let (client, socket) = UnixStream::pair().unwrap();
                clients.push(client);
                served.push(Box::pin(serve(&site, Stream::Unix(socket), DescriptorPool::Usual)));
            }
            let none = vec![false; served.len()];
            let first: Vec<_> = (0..served.len()).map(|number| number == 0).collect();
            // The first one gives way once it is looked at again.
            for expected in [none, first] {
                let closed = poll_fn(|cx| {
                    let closed = served.iter_mut().map(|one| one.as_mut().poll(cx).is_ready());
                    Poll::Ready(closed.collect::<Vec<_>>())
                });
                assert_eq!(closed.await, expected);
            }
        });
    }
}

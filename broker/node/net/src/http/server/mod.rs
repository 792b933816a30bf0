//! HTTP/1.1 server of the metrics and management ports. It limits clients and passes their requests
//! to a router.
//!
//! A request head must arrive within ten seconds and fit in 16 KiB. A client may idle for ten
//! seconds between two requests, and has to read part of a response within 15 seconds. A port has
//! up to 512 connections. Beyond that, a new connection evicts the one that has been idle longest,
//! so that idle connections cannot block probes.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{ConnectInfo, DefaultBodyLimit, Request};
use axum::response::Response;
use axum::{Router, middleware};
use futures::future::BoxFuture;
use http_body_util::Limited;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;
use tracing::{Instrument, debug, error_span};
use warren_platform::limits::CLOSE_TIMEOUT;
use warren_replication::NodeId;

pub use super::slots::RequestSlot;
use warren_resources::clock::lease::Lease;

use super::slots::{ConnectionSlot, ConnectionSlots, TrackedBody};
use super::timeouts::TimeLimited;
use crate::acceptor::Acceptor;
use crate::client::{Client, ClientSocket};
use crate::limits::{
    HTTP_BODY_TIMEOUT, HTTP_CONNECTIONS, HTTP_HEADER_BYTES, HTTP_HEADER_TIMEOUT, HTTP_SEND_TIMEOUT,
    MEMORY_PER_HTTP_CONNECTION,
};
use crate::tls::ReloadableTls;

/// The client of a request. Handlers extract it as `ConnectInfo<ClientAddress>`.
#[derive(Debug, Clone)]
pub struct ClientAddress {
    /// The client's address and port.
    pub address: SocketAddr,
    /// The follower that forwards this client, or `None` if it is connected directly.
    pub via: Option<NodeId>,
}

/// The server of one port. It runs until [`Self::stop`].
pub struct HttpServer {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl HttpServer {
    /// Starts serving `router`. `tls` is `None` for a plaintext port, and `lease` is `None` for a
    /// port that followers serve too. The process's `memory_limit`, in bytes, determines the number
    /// of connection slots.
    pub fn start(
        acceptor: Acceptor,
        tls: Option<Arc<ReloadableTls>>,
        router: Router,
        lease: Option<Lease>,
        memory_limit: u64,
    ) -> Self {
        let slots = (memory_limit / MEMORY_PER_HTTP_CONNECTION).clamp(32, HTTP_CONNECTIONS as u64);
        Self::with_slots(acceptor, tls, router, lease, slots as usize)
    }

    fn with_slots(
        acceptor: Acceptor,
        tls: Option<Arc<ReloadableTls>>,
        router: Router,
        lease: Option<Lease>,
        slots: usize,
    ) -> Self {
        let stop = CancellationToken::new();
        let port = Port {
            tls,
            router,
            lease,
            slots: Arc::new(ConnectionSlots::new(slots)),
            stop: stop.clone(),
        };
        Self {
            stop,
            task: tokio::spawn(port.serve(acceptor)),
        }
    }

    /// Closes the port, gives running requests one second to finish, and drops the rest.
    pub async fn stop(mut self) {
        self.stop.cancel();
        if timeout(CLOSE_TIMEOUT, &mut self.task).await.is_err() {
            // Aborting the task also aborts the tasks of its connections.
            self.task.abort();
        }
    }
}

/// Limits request bodies to `bytes` bytes and one minute. A handler that reads a longer body
/// responds with status 413. The limit applies to received bytes, not to the announced length.
pub fn limit_bodies(router: Router, bytes: usize) -> Router {
    router
        .layer(middleware::map_request(move |request: Request| {
            let request = request.map(|body| {
                let body = Body::new(TimeLimited::new(body, HTTP_BODY_TIMEOUT));
                Body::new(Limited::new(body, bytes))
            });
            async { request }
        }))
        .layer(DefaultBodyLimit::disable())
}

/// The state that all connections of a port share.
#[derive(Clone)]
struct Port {
    tls: Option<Arc<ReloadableTls>>,
    router: Router,
    lease: Option<Lease>,
    slots: Arc<ConnectionSlots>,
    stop: CancellationToken,
}

impl Port {
    async fn serve(self, mut acceptor: Acceptor) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                client = acceptor.accept() => self.admit(client, &mut connections),
                Some(_) = connections.join_next() => {}
                () = self.stop.cancelled() => break,
            }
        }
        drop(acceptor);
        while connections.join_next().await.is_some() {}
    }

    /// Starts the connection's task if a slot is free.
    fn admit(&self, client: Client, connections: &mut JoinSet<()>) {
        let address = client.peer;
        let Some(slot) = ConnectionSlots::enter(&self.slots) else {
            debug!(peer = %address, "too many HTTP requests at once; closing a new connection");
            return;
        };
        let peer = ClientAddress {
            address,
            via: client.via,
        };
        let span = error_span!("http", peer = %peer.address);
        connections.spawn(
            self.clone()
                .connection(client.stream, peer, slot)
                .instrument(span),
        );
    }

    async fn connection(self, stream: ClientSocket, peer: ClientAddress, slot: ConnectionSlot) {
        let shed = slot.shed();
        let served = async {
            match &self.tls {
                None => self.serve_http(stream, peer, slot).await,
                Some(tls) => match timeout(HTTP_HEADER_TIMEOUT, tls.accept(stream)).await {
                    Ok(Ok(stream)) => self.serve_http(stream, peer, slot).await,
                    Ok(Err(error)) => tls.log_failure(peer.address.ip(), Some(&error)),
                    Err(_) => tls.log_failure(peer.address.ip(), None),
                },
            }
        };
        tokio::select! {
            () = served => {}
            () = shed.cancelled() => debug!("closing an idle HTTP connection: a new connection needs its slot"),
        }
    }

    async fn serve_http<S>(&self, stream: S, peer: ClientAddress, slot: ConnectionSlot)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let router = self.router.clone();
        let slot = Arc::new(slot);
        let service = hyper::service::service_fn(move |request| {
            respond(router.clone(), peer.clone(), Arc::clone(&slot), request)
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(HTTP_HEADER_TIMEOUT)
            .max_buf_size(HTTP_HEADER_BYTES)
            .max_header_size(HTTP_HEADER_BYTES);
        let stream = TimeLimited::new(stream, HTTP_SEND_TIMEOUT).with_lease(self.lease.clone());
        let stream = TokioIo::new(stream);
        let mut connection = std::pin::pin!(http.serve_connection(stream, service));
        let served = tokio::select! {
            served = &mut connection => served,
            () = self.stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = served {
            debug!(%error, "an HTTP connection ended early");
        }
    }
}

/// Marks a response that streams until its client disconnects.
#[derive(Debug, Clone, Copy)]
pub struct EndlessResponse;

/// Responds to one request. The connection is busy until the response is written.
fn respond(
    router: Router,
    peer: ClientAddress,
    slot: Arc<ConnectionSlot>,
    request: hyper::Request<Incoming>,
) -> BoxFuture<'static, Result<Response<TrackedBody<Body>>, std::convert::Infallible>> {
    Box::pin(async move {
        let in_use = ConnectionSlot::begin(Arc::clone(&slot));
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(ConnectInfo(peer));
        request.extensions_mut().insert(RequestSlot(slot));
        let response = router.oneshot(request).await?;
        let is_endless = response.extensions().get::<EndlessResponse>().is_some();
        Ok(response.map(|body| {
            if is_endless {
                TrackedBody::endless(body, in_use)
            } else {
                TrackedBody::new(body, in_use)
            }
        }))
    })
}

#[cfg(test)]
mod tests;

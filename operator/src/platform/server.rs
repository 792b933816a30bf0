//! A small HTTP server for the operator's endpoints.
//!
//! Every pod in the cluster can reach them, so each connection serves one request, and a new connection closes the oldest
//! one if there are too many.

use std::collections::VecDeque;
use std::error::Error;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt;
use tracing::debug;

use super::Shutdown;

/// Limit for concurrent connections.
pub(crate) const CONNECTIONS_MAX: usize = 32;

/// Time limit for a connection. A scrape takes far less.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Limit for the head of a request, in bytes.
const BUFFER_LENGTH_MAX: usize = 8 << 10;

/// Pause after a failed accept, for example without free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves `router` until `shutdown`. `tls` returns the TLS settings for each new connection, or `None` for plain HTTP.
pub(crate) async fn serve(
    listener: TcpListener,
    router: Router,
    tls: impl Fn() -> Option<TlsAcceptor>,
    shutdown: Shutdown,
) {
    let mut connections: VecDeque<JoinHandle<()>> = VecDeque::with_capacity(CONNECTIONS_MAX);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown.clone() => break,
        };
        let Ok((stream, _)) = accepted else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        connections.retain(|connection| !connection.is_finished());
        if connections.len() == CONNECTIONS_MAX {
            connections.pop_front().iter().for_each(JoinHandle::abort);
        }
        let served = serve_connection(stream, tls(), router.clone());
        connections.push_back(tokio::spawn(async {
            match timeout(CONNECTION_TIMEOUT, served).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => debug!(%error, "an HTTP connection failed"),
                Err(_) => debug!("an HTTP request timed out"),
            }
        }));
    }
    connections.iter().for_each(JoinHandle::abort);
}

async fn serve_connection(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    router: Router,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    match tls {
        Some(tls) => serve_request(tls.accept(stream).await?, router).await?,
        None => serve_request(stream, router).await?,
    }
    Ok(())
}

async fn serve_request(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    router: Router,
) -> hyper::Result<()> {
    let service = service_fn(move |request| router.clone().oneshot(request));
    http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(BUFFER_LENGTH_MAX)
        .serve_connection(TokioIo::new(stream), service)
        .await
}

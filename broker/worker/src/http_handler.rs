//! POSTs each message to an HTTP server, and decides what its response means.
//!
//! The status codes follow Knative's data plane contract. The main rule is that only the message's
//! own faults cost it an attempt, and a server that is starting, stopping or overloaded doesn't.
//!
//! Each request has a connection of its own. A server that shuts down gracefully may keep serving
//! open connections, as Node.js does, and would never finish while there is a backlog.

use std::error::Error as _;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::header::{CONNECTION, HOST, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, Method, Request, Uri, response};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use warren_amqp::Failure;
use warren_platform::random::random;

use crate::message::Message;
use crate::{Outcome, cloud_event};

/// Time between two attempts to connect to a server that isn't listening.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Time between two warnings about a server that isn't listening.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// How long to hold a message that the server can't take right now, unless it sends `Retry-After`.
const PAUSE: Duration = Duration::from_secs(1);

/// The longest time to hold a message while waiting for the server. No other worker can take the message in the meantime.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// The time over which to spread the retries of messages that were in flight during a crash.
const STAGGER_MILLIS: u64 = 3_000;

/// The largest message, in bytes, that a server receives with its first read.
const SMALL_MESSAGE_BYTES: usize = 2_048;

/// An HTTP/1.1 server that handles messages.
#[derive(Debug)]
pub struct HttpHandler {
    /// The URL's `host:port`.
    address: String,
    /// The socket address on which the server was last found.
    listening: Mutex<Option<SocketAddr>>,
    host: HeaderValue,
    path: Uri,
    timeout: Duration,
}

/// Why there is no complete response.
#[derive(Debug)]
enum NoResponse {
    /// Nothing is listening.
    Refused,
    /// The server doesn't speak HTTP/1.1.
    NotHttp,
    /// The server closed the connection without having read the whole request.
    Reset,
    /// The server closed the connection after reading the request.
    Closed,
}

impl HttpHandler {
    /// Prepares to POST to `url`, without connecting. A request that exceeds `timeout` is aborted,
    /// and counts as a failed attempt.
    ///
    /// # Errors
    /// Fails unless `url` has the form `http://HOST[:PORT][/PATH]`.
    pub fn new(url: &str, timeout: Option<Duration>) -> Result<Self, String> {
        let invalid =
            || format!("expected plain HTTP, such as http://localhost:8080/jobs, but got '{url}'");
        let url: Uri = url.parse().map_err(|_| invalid())?;
        let (Some("http"), Some(host), Some(path)) =
            (url.scheme_str(), url.host(), url.path_and_query())
        else {
            return Err(invalid());
        };
        let address = format!("{host}:{}", url.port_u16().unwrap_or(80));
        Ok(Self {
            host: address.parse().map_err(|_| invalid())?,
            address,
            listening: Mutex::new(None),
            path: path.as_str().parse().map_err(|_| invalid())?,
            timeout: timeout.unwrap_or(Duration::MAX),
        })
    }

    /// Connects to the server. Resolves its name only if it isn't where it was last time.
    async fn connect(&self) -> io::Result<TcpStream> {
        let listening = *self.listening.lock();
        if let Some(address) = listening
            && let Ok(stream) = TcpStream::connect(address).await
        {
            return Ok(stream);
        }
        let stream = TcpStream::connect(&self.address).await?;
        *self.listening.lock() = stream.peer_addr().ok();
        Ok(stream)
    }

    /// Waits until the server accepts connections.
    pub(crate) async fn wait_until_listening(&self) {
        let address = &self.address;
        let mut warn_at = None;
        while let Err(error) = self.connect().await {
            match warn_at {
                None => info!("waiting for the application to listen on {address}"),
                Some(at) if at > Instant::now() => {
                    sleep(PROBE_INTERVAL).await;
                    continue;
                }
                Some(_) => warn!(
                    "cannot connect to {address}: {error}; check the port, and that the application listens on localhost or all addresses"
                ),
            }
            warn_at = Some(Instant::now() + WARNING_INTERVAL);
        }
    }

    pub(crate) async fn post(
        &self,
        queue: &str,
        message: &Message,
        body: Bytes,
        stop: &CancellationToken,
    ) -> Outcome {
        let is_small = message.properties.len() + body.len() <= SMALL_MESSAGE_BYTES;
        let request = self.send(cloud_event::headers(queue, message), body);
        let Ok(result) = timeout(self.timeout, request).await else {
            return Outcome::Failed(Failure::Timeout);
        };
        let response = match result {
            Ok(response) => response,
            Err(NoResponse::Refused) => return Outcome::Unavailable,
            Err(NoResponse::NotHttp) => {
                error!(
                    "{} does not speak plain HTTP/1.1; check the port",
                    self.address
                );
                return postpone(WARNING_INTERVAL, stop).await;
            }
            // The server never saw this request. A larger one may have crashed it halfway through.
            Err(NoResponse::Reset) if is_small => {
                warn!(
                    "{} reset the connection before reading the request",
                    self.address
                );
                return postpone(PAUSE, stop).await;
            }
            Err(NoResponse::Reset | NoResponse::Closed) => return self.diagnose_exit(stop).await,
        };
        let status = response.status.as_u16();
        match status {
            200..=299 => Outcome::Done,
            429 | 503 => {
                let pause = retry_after(&response.headers, SystemTime::now());
                warn!("the application responded with HTTP {status}; retrying in {pause:?}");
                postpone(pause, stop).await
            }
            // These apply to every message alike.
            401 | 405 => {
                error!(
                    "{} does not accept POST requests (HTTP {status}); check the path",
                    self.path
                );
                postpone(WARNING_INTERVAL, stop).await
            }
            404 | 408 | 409 => Outcome::Failed(Failure::HttpStatus(status)),
            400..=499 => Outcome::Rejected(Failure::HttpStatus(status)),
            _ => Outcome::Failed(Failure::HttpStatus(status)),
        }
    }

    /// Sends the request, and waits for the end of the response in case the server streams it.
    async fn send(&self, headers: HeaderMap, body: Bytes) -> Result<response::Parts, NoResponse> {
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.path.clone();
        *request.headers_mut() = headers;
        let headers = request.headers_mut();
        let _ = headers.try_insert(HOST, self.host.clone());
        let _ = headers.try_insert(CONNECTION, HeaderValue::from_static("close"));

        let stream = self.connect().await.map_err(|_| NoResponse::Refused)?;
        let _ = stream.set_nodelay(true);
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let mut exchange = pin!(async {
            let (response, mut body) = sender.send_request(request).await?.into_parts();
            while let Some(frame) = body.frame().await {
                if frame.is_err() && response.status.is_success() {
                    return Err(NoResponse::Closed);
                }
            }
            Ok(response)
        });
        // The connection does the IO, and passes its errors on to the exchange.
        tokio::select! {
            biased;
            result = &mut exchange => return result,
            _ = connection => {}
        }
        exchange.await
    }

    /// Finds out why the server dropped a request. If the worker is stopped before the server
    /// comes back, the pod was shutting down: Kubernetes only tells a sidecar afterwards. Otherwise
    /// the server crashed.
    async fn diagnose_exit(&self, stop: &CancellationToken) -> Outcome {
        let comes_back = async {
            // An exiting server may close its connections before its listening socket.
            sleep(PAUSE).await;
            let _ = timeout(LONGEST_PAUSE, self.wait_until_listening()).await;
            // Stagger the retries, or the message at fault would take the same others down again.
            sleep(Duration::from_millis(
                u64::from(random() as u16) % STAGGER_MILLIS,
            ))
            .await;
        };
        match stop.run_until_cancelled(comes_back).await {
            Some(()) => Outcome::Failed(Failure::Crash),
            None => Outcome::Postponed,
        }
    }
}

/// Holds a message for `pause`. That keeps the broker from sending another one in its place.
async fn postpone(pause: Duration, stop: &CancellationToken) -> Outcome {
    stop.run_until_cancelled(sleep(pause)).await;
    Outcome::Postponed
}

impl From<hyper::Error> for NoResponse {
    fn from(error: hyper::Error) -> Self {
        if error.is_parse() && !error.is_parse_too_large() {
            Self::NotHttp
        } else if error.is_canceled() || error.source().is_some_and(|it| it.is::<io::Error>()) {
            Self::Reset
        } else {
            Self::Closed
        }
    }
}

/// Returns the pause that `Retry-After` asks for, in seconds or as a date (RFC 9110, section 10.2.3).
fn retry_after(headers: &HeaderMap, now: SystemTime) -> Duration {
    let Some(Ok(text)) = headers.get(RETRY_AFTER).map(|it| it.to_str()) else {
        return PAUSE;
    };
    let pause = if let Ok(seconds) = text.parse() {
        Duration::from_secs(seconds)
    } else if let Ok(date) = httpdate::parse_http_date(text) {
        date.duration_since(now).unwrap_or_default()
    } else {
        PAUSE
    };
    pause.clamp(PAUSE, LONGEST_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_within_limits() {
        let now = httpdate::parse_http_date("Fri, 08 Jan 2027 12:00:00 GMT").unwrap();
        for (text, seconds) in [
            ("7", 7),
            ("0", 1),
            ("86400", 60),
            ("soon", 1),
            ("Fri, 08 Jan 2027 12:00:30 GMT", 30),
            ("Fri, 08 Jan 2027 11:00:00 GMT", 1),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]);
            assert_eq!(retry_after(&headers, now).as_secs(), seconds, "{text}");
        }
    }
}

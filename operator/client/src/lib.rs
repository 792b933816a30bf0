//! A client for the broker's management API.
//!
//! Create a [`BrokerApi`] from an [`Endpoint`], then use its typed methods or [`BrokerApi::call`]. The operator logs in as the
//! default user. Requests go through kube's HTTP client, which already provides TLS, timeouts and streaming.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | [`credentials`], `pacer` | the default user's login; the rate limit for requests |

pub mod credentials;
mod pacer;

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyDataStream, BodyExt, Limited};
use kube::client::Body;
use kube::config::AuthInfo;
use kube::{Client, Config};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_util::codec::{FramedRead, LinesCodec, LinesCodecError};
use tokio_util::io::StreamReader;
use x509_parser::pem::Pem;

use credentials::Credentials;
use pacer::Pacer;
use warren_autoscaler::{Line, QueueSelector};
use warren_contract::drains::{self, Drain, DrainProgress, DrainRequest, SelectedQueues};
use warren_contract::problems::{self, Problem};
use warren_contract::scaling;
use warren_contract::statistics::{Line as EncodedLine, PATH as STATISTICS_PATH, QueueSnapshot};
use warren_contract::topology::{self, TopologyVersion};

/// Port of the broker's management API over TLS.
pub const MANAGEMENT_TLS_PORT: i32 = 15671;

/// Port of the broker's management API without TLS.
pub const MANAGEMENT_PORT: i32 = 15672;

/// Port of the broker's health checks and Prometheus metrics.
pub const METRICS_PORT: i32 = 15692;

/// Time limit for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Time limit for a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum response size in bytes. The broker image is user-supplied, so don't let it exhaust our memory.
const ANSWER_LENGTH_MAX: usize = 1 << 20;

/// Limit for the reason of an error, in bytes.
const REASON_LENGTH_MAX: usize = 512;

/// The broker's limit of queues in one stream of statistics.
const STATISTICS_QUEUES_MAX: usize = 256;

/// Limit for the query of such a stream, in bytes. The broker accepts 16 KiB for the whole head of a request.
const STATISTICS_QUERY_LENGTH_MAX: usize = 12 << 10;

/// Address of a broker's management API, and the credentials for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Host and port.
    pub address: String,
    /// CA certificates that verify the broker, in PEM. `None` disables TLS. An empty text makes
    /// every connection fail.
    pub ca_certificates: Option<String>,
    /// Name to verify in the broker's certificate, if that is not the host in `address`.
    pub server_name: Option<String>,
    /// User for the calls.
    pub credentials: Credentials,
}

impl Endpoint {
    /// Returns the URI of the management API, without the credentials.
    pub fn uri(&self) -> String {
        match self.ca_certificates {
            Some(_) => format!("https://{}", self.address),
            None => format!("http://{}", self.address),
        }
    }
}

/// Error of a call to a broker.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    /// The broker cannot be reached, or rejects the connection.
    #[error("{}", error_chain(.0))]
    Connection(#[source] Box<kube::Error>),
    /// The address or a CA certificate is invalid.
    #[error("invalid broker address or CA certificate: {0}")]
    InvalidEndpoint(String),
    /// The password of a user cannot be hashed for the call.
    #[error("failed to hash a user's password")]
    PasswordHash,
    /// No CA certificate is known.
    #[error(
        "cannot verify the broker's certificate without a CA certificate: add ca.crt to the broker's TLS Secret"
    )]
    NoCa,
    /// A stream of statistics was interrupted.
    #[error("failed to read the broker's response: {0}")]
    Interrupted(#[source] LinesCodecError),
    /// A line of statistics cannot be decoded.
    #[error("this operator release cannot parse the broker's queue statistics: {0}")]
    InvalidLine(#[source] serde_json::Error),
    /// The broker cannot serve the call now, for example because it is stopping or its volume is
    /// full.
    #[error("the broker reports: {0}")]
    Unavailable(String),
    /// No call was sent.
    #[error("no broker pod is ready")]
    NotReady,
    /// The broker did not respond in time.
    #[error("the broker did not respond within {} s", CALL_TIMEOUT.as_secs())]
    Timeout,
    /// The response is malformed or unusable.
    #[error("invalid response from the broker for {path}: {reason}")]
    InvalidAnswer {
        /// Path of the call.
        path: String,
        /// Error of the decoder, or a description.
        reason: String,
    },
}

impl BrokerError {
    fn invalid_endpoint(error: impl fmt::Display) -> Self {
        Self::InvalidEndpoint(error.to_string())
    }

    fn connection(error: kube::Error) -> Self {
        Self::Connection(Box::new(error))
    }

    /// Reports that the response to `path` cannot be used, for `reason`.
    pub fn invalid_answer(path: &str, reason: impl fmt::Display) -> Self {
        Self::InvalidAnswer {
            path: path.to_owned(),
            reason: reason.to_string(),
        }
    }
}

/// Formats an error with all its causes. HTTP clients put the real one, such as a certificate for another name, at the end.
pub fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        // Many errors repeat their source in their own message.
        let message = cause.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        source = cause.source();
    }
    text
}

/// A resource alarm, which blocks the broker's publishers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Alarm {
    /// The broker uses more memory than `memory.high_watermark`.
    Memory,
    /// The volume has too little free space.
    Disk,
}

/// A response from the management API.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    /// HTTP status.
    pub status: StatusCode,
    /// Header `location`. It is empty if it is absent.
    pub location: String,
    /// Body as JSON. It is `null` if it is empty.
    pub body: Value,
}

impl Answer {
    /// Returns whether the failure is transient, as when the broker is overloaded or shutting down.
    pub fn is_temporary_failure(&self) -> bool {
        self.status.is_server_error()
            || [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT].contains(&self.status)
    }

    /// The broker's error message, truncated to 512 bytes.
    pub fn reason(&self) -> String {
        match self.body["reason"].as_str() {
            Some(reason) => reason[..reason.floor_char_boundary(REASON_LENGTH_MAX)].to_owned(),
            None => format!("the broker responded with {}", self.status),
        }
    }
}

/// Client of one broker.
#[derive(Clone)]
pub struct BrokerApi {
    client: Client,
    pacer: Option<Arc<Pacer>>,
}

impl BrokerApi {
    /// Creates a client. It does not connect yet.
    ///
    /// # Errors
    /// The endpoint is invalid.
    pub fn new(endpoint: &Endpoint) -> Result<Self, BrokerError> {
        let uri: Uri = endpoint
            .uri()
            .parse()
            .map_err(BrokerError::invalid_endpoint)?;
        let mut config = Config::new(uri);
        config.connect_timeout = Some(CONNECT_TIMEOUT);
        // The statistics stream is long-lived. Other calls use CALL_TIMEOUT.
        config.read_timeout = None;
        // The callers try again at their own pace.
        config.default_retry = false;
        config.proxy_url = None;
        config.tls_server_name.clone_from(&endpoint.server_name);
        // Always set a list: the operator's image has no system CAs, and loading them would fail even for plain HTTP.
        let certificates = endpoint.ca_certificates.as_deref().map(der);
        config.root_cert = Some(certificates.transpose()?.unwrap_or_default());
        config.auth_info = AuthInfo {
            username: Some(endpoint.credentials.username.clone()),
            password: Some(endpoint.credentials.password.clone().into()),
            ..AuthInfo::default()
        };
        Client::try_from(config)
            .map(Self::with_client)
            .map_err(BrokerError::connection)
    }

    /// Creates a client for the metrics port of `host`. That port has no TLS, so the client sends no password.
    ///
    /// # Errors
    /// The host name is invalid.
    pub fn of_metrics_port(host: &str) -> Result<Self, BrokerError> {
        Self::new(&Endpoint {
            address: format!("{host}:{METRICS_PORT}"),
            server_name: None,
            ca_certificates: None,
            credentials: Credentials {
                username: String::new(),
                password: String::new(),
            },
        })
    }

    /// A client that sends its calls to `client`.
    pub fn with_client(client: Client) -> Self {
        Self {
            client,
            pacer: None,
        }
    }

    /// Limits the calls per second of this client and its clones.
    pub fn paced(mut self, per_second: u32) -> Self {
        self.pacer = Some(Arc::new(Pacer::new(per_second)));
        self
    }

    /// Streams the statistics of `queues` whenever they change.
    ///
    /// # Errors
    /// The broker cannot be reached, or rejects the call. The stream ends after its first error.
    pub async fn statistics(
        &self,
        queues: &[&QueueSelector],
    ) -> Result<BoxStream<'static, Result<Line, BrokerError>>, BrokerError> {
        let request = Request::get(format!("{STATISTICS_PATH}?{}", statistics_query(queues)))
            .body(Body::empty())
            .map_err(BrokerError::invalid_endpoint)?;
        let body = timeout(CALL_TIMEOUT, self.open_statistics(request))
            .await
            .unwrap_or(Err(BrokerError::Timeout))?;
        let bytes = StreamReader::new(BodyDataStream::new(body).map_err(std::io::Error::other));
        let lines = FramedRead::new(bytes, LinesCodec::new_with_max_length(ANSWER_LENGTH_MAX));
        Ok(lines
            .map_err(BrokerError::Interrupted)
            .try_filter_map(|line| std::future::ready(decode_line(&line)))
            .boxed())
    }

    async fn open_statistics(&self, request: Request<Body>) -> Result<Body, BrokerError> {
        let response = self.send(request).await?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        let answer = read_answer(STATISTICS_PATH, response).await?;
        Err(unexpected(STATISTICS_PATH, &answer))
    }

    /// Sends a request with `body` as JSON. HTTP error statuses other than 401 are returned as `Ok`.
    ///
    /// # Errors
    ///
    /// See [`BrokerError`].
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Answer, BrokerError> {
        self.call_within(CALL_TIMEOUT, method, path, body).await
    }

    /// Like [`Self::call`], with another time limit.
    ///
    /// # Errors
    /// See [`BrokerError`].
    pub async fn call_within(
        &self,
        limit: Duration,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Answer, BrokerError> {
        let body = body
            .map(|body| body.to_string().into_bytes())
            .unwrap_or_default();
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", "application/json")
            .body(Body::from(body))
            .map_err(BrokerError::invalid_endpoint)?;
        if let Some(pacer) = &self.pacer {
            pacer.wait().await;
        }
        let answer = async { read_answer(path, self.send(request).await?).await };
        timeout(limit, answer)
            .await
            .unwrap_or(Err(BrokerError::Timeout))
    }

    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, BrokerError> {
        self.client
            .send(request)
            .await
            .map_err(BrokerError::connection)
    }

    /// Version of all declared objects in the broker. Each change of an object changes it.
    ///
    /// # Errors
    /// See [`BrokerError`].
    pub async fn topology_version(&self) -> Result<String, BrokerError> {
        let topology: TopologyVersion = self.get(topology::PATH).await?;
        Ok(topology.version)
    }

    /// Fetches `path` and decodes the response.
    ///
    /// # Errors
    /// See [`BrokerError`].
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, BrokerError> {
        decode(path, self.call(Method::GET, path, None).await?)
    }

    /// Active alarms.
    ///
    /// # Errors
    /// See [`BrokerError`].
    pub async fn alarms(&self) -> Result<BTreeSet<Alarm>, BrokerError> {
        let path = "/api/health/checks/alarms";
        let answer = self.call(Method::GET, path, None).await?;
        match answer.body["alarms"].as_array() {
            _ if answer.status.is_success() => Ok(BTreeSet::new()),
            Some(alarms) => Ok(alarms.iter().filter_map(decode_alarm).collect()),
            None => Err(unexpected(path, &answer)),
        }
    }

    /// Problems of all brokers that a user has to solve.
    ///
    /// # Errors
    /// See [`BrokerError`].
    pub async fn problems(&self) -> Result<Vec<Problem>, BrokerError> {
        self.get(problems::PATH).await
    }

    /// Stops deliveries from `queues` to the consumers of `client`, which is the UID of a pod or an IP address, for
    /// `time`. Returns the number of their unacknowledged messages.
    ///
    /// # Errors
    /// See [`BrokerError`].
    pub async fn drain(
        &self,
        client: &str,
        queues: &[QueueSelector],
        time: Duration,
    ) -> Result<u64, BrokerError> {
        let path = drain_path(client);
        let queues = queues
            .iter()
            .map(|it| SelectedQueues::new(&it.vhost, &it.text, it.is_pattern));
        let body = json!(DrainRequest {
            seconds: time.as_secs(),
            queues: Some(queues.collect())
        });
        let answer = self.call(Method::PUT, &path, Some(&body)).await?;
        Ok(decode::<DrainProgress>(&path, answer)?.unacked)
    }

    /// Pods and IP addresses whose consumers get no deliveries.
    ///
    /// # Errors
    /// See [`BrokerError`].
    pub async fn drains(&self) -> Result<BTreeSet<String>, BrokerError> {
        let drains: Vec<Drain> = self.get(drains::PATH).await?;
        Ok(drains.into_iter().map(|drain| drain.client).collect())
    }

    /// Reports the consumers that the operator scales.
    ///
    /// # Errors
    /// See [`BrokerError`].
    pub async fn report_scaling(&self, report: &scaling::Report) -> Result<(), BrokerError> {
        let path = scaling::PATH;
        let body = json!(report);
        let answer = self.call(Method::PUT, path, Some(&body)).await?;
        if answer.status.is_success() {
            Ok(())
        } else {
            Err(unexpected(path, &answer))
        }
    }

    /// Resumes deliveries to the consumers of `client`.
    ///
    /// # Errors
    /// See [`BrokerError`].
    pub async fn end_drain(&self, client: &str) -> Result<(), BrokerError> {
        let path = drain_path(client);
        let answer = self.call(Method::DELETE, &path, None).await?;
        if answer.status.is_success() || answer.status == StatusCode::NOT_FOUND {
            Ok(())
        } else {
            Err(unexpected(&path, &answer))
        }
    }
}

/// Decodes an alarm. Returns `None` for a resource of a newer release.
fn decode_alarm(alarm: &Value) -> Option<Alarm> {
    match alarm["resource"].as_str()? {
        "memory" => Some(Alarm::Memory),
        "disk" => Some(Alarm::Disk),
        _ => None,
    }
}

fn der(certificates: &str) -> Result<Vec<Vec<u8>>, BrokerError> {
    let der: Vec<_> = Pem::iter_from_buffer(certificates.as_bytes())
        .map(|pem| pem.map(|pem| pem.contents))
        .collect::<Result<_, _>>()
        .map_err(BrokerError::invalid_endpoint)?;
    if der.is_empty() {
        return Err(BrokerError::NoCa);
    }
    Ok(der)
}

fn drain_path(client: &str) -> String {
    format!("{}/{}", drains::PATH, encoded(client))
}

fn decode<T: DeserializeOwned>(path: &str, answer: Answer) -> Result<T, BrokerError> {
    if !answer.status.is_success() {
        return Err(unexpected(path, &answer));
    }
    serde_json::from_value(answer.body).map_err(|error| BrokerError::invalid_answer(path, error))
}

/// The error for an answer that the operator cannot use.
fn unexpected(path: &str, answer: &Answer) -> BrokerError {
    if answer.status.is_success() {
        BrokerError::invalid_answer(path, "a field is missing")
    } else {
        BrokerError::Unavailable(answer.reason())
    }
}

async fn read_answer(path: &str, response: Response<Body>) -> Result<Answer, BrokerError> {
    let (head, body) = response.into_parts();
    let bytes = Limited::new(body, ANSWER_LENGTH_MAX)
        .collect()
        .await
        .map_err(|error| BrokerError::invalid_answer(path, error))?
        .to_bytes();
    if head.status == StatusCode::UNAUTHORIZED {
        return Err(BrokerError::invalid_answer(
            path,
            "the broker rejected the default user's password",
        ));
    }
    let body = if bytes.is_empty() {
        Value::Null
    } else {
        serde_json::from_slice(&bytes).map_err(|error| BrokerError::invalid_answer(path, error))?
    };
    let location = head.headers.get("location");
    Ok(Answer {
        status: head.status,
        location: location
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
            .to_owned(),
        body,
    })
}

/// Decodes a line. Returns `None` for an unknown kind.
fn decode_line(line: &str) -> Result<Option<Line>, BrokerError> {
    let line = serde_json::from_str(line).map_err(BrokerError::InvalidLine)?;
    Ok(match line {
        EncodedLine::Queue {
            vhost,
            name,
            snapshot,
        } => Some(Line::Queue {
            vhost,
            name,
            statistics: match snapshot {
                QueueSnapshot::Present(statistics) => Some(statistics),
                QueueSnapshot::Missing { .. } => None,
            },
        }),
        EncodedLine::Pattern {
            vhost,
            pattern,
            queues,
            truncated,
        } => Some(Line::Pattern {
            selector: QueueSelector::parse(&vhost, &pattern),
            queues,
            is_truncated: truncated,
        }),
        EncodedLine::Alive { .. } => Some(Line::Alive),
        EncodedLine::Unknown => None,
    })
}

/// Returns whether the broker accepts these queues in one call of [`BrokerApi::statistics`].
pub fn fits_one_stream(queues: &[&QueueSelector]) -> bool {
    queues.len() <= STATISTICS_QUEUES_MAX
        && statistics_query(queues).len() <= STATISTICS_QUERY_LENGTH_MAX
}

fn statistics_query(queues: &[&QueueSelector]) -> String {
    let parameters: Vec<String> = queues
        .iter()
        .map(|selector| {
            let parameter = if selector.is_pattern {
                "pattern"
            } else {
                "queue"
            };
            let queue = format!("{}/{}", encoded(&selector.vhost), encoded(&selector.text));
            format!("{parameter}={}", encoded(&queue))
        })
        .collect();
    parameters.join("&")
}

/// Percent-encodes all bytes except RFC 3986's unreserved characters.
pub fn encoded(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt;
    use tokio_util::codec::LinesCodecError;
    use warren_autoscaler::{Peer, Statistics};

    #[test]
    fn a_long_reason_is_cut_at_a_character() {
        let body = json!({"reason": format!("x{}", "ü".repeat(REASON_LENGTH_MAX))});
        let answer = Answer {
            status: StatusCode::BAD_REQUEST,
            location: String::new(),
            body,
        };
        assert_eq!(answer.reason().len(), REASON_LENGTH_MAX - 1);
    }

    #[test]
    fn reserved_characters_are_percent_encoded() {
        assert_eq!(encoded("/"), "%2F");
        assert_eq!(encoded("a:b@c-_.~"), "a%3Ab%40c-_.~");
        assert_eq!(encoded("ü"), "%C3%BC");
    }

    #[test]
    fn lines_are_read_as_the_broker_writes_them() {
        let queue = r#"{"kind":"queue","vhost":"/","name":"q","at_ms":7,"since_ms":5,"ready":1,"unacked":2,"published":3,
            "delivered":4,"redelivered":0,"oldest_redeliveries":0,"completed":1,"unacked_message_ms":9,"single_active_consumer":false,"stream":false,
            "paused":false,"no_ack_consumers":0,"immediate_first_settlements":0,"later_first_settlements":0,"consumer_timeouts":0,
            "peers":[{"client":"10.0.0.7","consumers":1,"prefetch":20,"unacked":2}]}"#;
        let peer = Peer {
            client: "10.0.0.7".into(),
            consumers: 1,
            prefetch: 20,
            unacked: 2,
        };
        let statistics = Statistics {
            at_ms: 7,
            since_ms: 5,
            ready: 1,
            unacked: 2,
            published: 3,
            delivered: 4,
            completed: 1,
            unacked_message_ms: 9,
            peers: vec![peer],
            ..Statistics::default()
        };
        let vhost = "/".to_owned();
        let name = "q".to_owned();
        let expected = Line::Queue {
            vhost: vhost.clone(),
            name: name.clone(),
            statistics: Some(statistics),
        };
        assert_eq!(decode_line(queue).unwrap(), Some(expected));
        let gone = r#"{"kind":"queue","vhost":"/","name":"q","at_ms":7,"since_ms":5}"#;
        assert_eq!(
            decode_line(gone).unwrap(),
            Some(Line::Queue {
                vhost,
                name,
                statistics: None
            })
        );
        assert_eq!(
            decode_line(r#"{"kind":"alive","at_ms":8}"#).unwrap(),
            Some(Line::Alive)
        );
        assert_eq!(
            decode_line(r#"{"kind":"weather","at_ms":8}"#).unwrap(),
            None
        );
        assert!(decode_line("{").is_err());
    }

    #[tokio::test]
    async fn a_line_without_end_breaks_the_statistics_off() {
        let endless = || async {
            axum::body::Body::from_stream(futures::stream::repeat_with(|| {
                Ok::<_, std::io::Error>(vec![b' '; 65_536])
            }))
        };
        let router =
            axum::Router::new().route("/api/warren/statistics", axum::routing::get(endless));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tokio::spawn(async move { axum::serve(listener, router).await });
        let credentials = Credentials {
            username: "u".into(),
            password: "p".into(),
        };
        let broker = BrokerApi::new(&Endpoint {
            address,
            server_name: None,
            ca_certificates: None,
            credentials,
        })
        .unwrap();
        let queue = QueueSelector::name("/", "q");
        let mut lines = broker.statistics(&[&queue]).await.unwrap();
        let broken = lines.next().await.unwrap().unwrap_err();
        assert!(
            matches!(
                broken,
                BrokerError::Interrupted(LinesCodecError::MaxLineLengthExceeded)
            ),
            "{broken}"
        );
        server.abort();
    }

    #[tokio::test]
    async fn connection_error_names_its_root_cause() {
        // A socket that is bound without listening keeps its port, and refuses connections.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let broker = BrokerApi::new(&Endpoint {
            address: socket.local_addr().unwrap().to_string(),
            server_name: None,
            ca_certificates: None,
            credentials: Credentials::generate().unwrap(),
        });
        let error = broker.unwrap().alarms().await.unwrap_err().to_string();
        assert!(error.contains("Connection refused"), "{error}");
    }

    #[test]
    fn an_invalid_endpoint_is_reported() {
        let credentials = Credentials {
            username: "u".into(),
            password: "p".into(),
        };
        let endpoint = Endpoint {
            address: "a b".into(),
            server_name: None,
            ca_certificates: None,
            credentials,
        };
        assert!(
            BrokerApi::new(&endpoint)
                .is_err_and(|error| matches!(error, BrokerError::InvalidEndpoint(_)))
        );
    }
}

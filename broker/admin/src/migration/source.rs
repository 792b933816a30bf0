//! The management API of the source.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::http::header::AUTHORIZATION;
use axum::http::{Request, StatusCode, Uri};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use serde::de::{DeserializeOwned, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use warren_node::alarms::memory_shares::MemoryReservation;
use warren_node::alarms::{Alarms, MemoryLevel};
use warren_platform::https_client::{HttpsClient, HttpsError, PlainHttp};

use super::settings::Settings;
use crate::amqp_client::PRODUCT;
use crate::limits::{DEFINITIONS_BYTES, MIGRATION_ENTRY_BYTES, MIGRATION_RESPONSE_SHARE};
use crate::shovel::CONSUMER_TAG;

/// Time for one request. RabbitMQ needs long for the list of many queues.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Memory for a response, as a multiple of its length: the received parts, their concatenation, and the copies of its names.
const RESPONSE_COPIES: u64 = 6;

/// The management API of the source.
pub(crate) struct Source {
    client: HttpsClient,
    alarms: Arc<Alarms>,
    address: String,
    authorization: String,
}

/// A queue of the source.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct SourceQueue {
    pub(super) vhost: String,
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) kind: String,
    /// Ready and unacknowledged messages. For a stream, all messages in it. `None`: the source has not counted them yet.
    pub(super) messages: Option<u64>,
    /// True if a client consumes the queue. Moves do not count.
    #[serde(skip)]
    pub(super) is_consumed: bool,
    pub(super) exclusive: bool,
    /// The source deletes the queue with its messages when its last consumer ends, so that it cannot have a move.
    pub(super) auto_delete: bool,
}

#[derive(Deserialize)]
struct Consumer {
    consumer_tag: String,
    queue: SourceQueue,
}

/// A port of the source.
#[derive(Deserialize)]
struct Listener {
    protocol: String,
    port: u16,
}

#[derive(Deserialize)]
struct Overview {
    #[serde(default)]
    listeners: Vec<Listener>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ClientConnection {
    client_properties: Option<ClientProperties>,
}

/// The one property of a client that a migration needs. Clients choose the others, and a tree of them could use all memory.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ClientProperties {
    #[serde(rename = "product", deserialize_with = "is_own_product")]
    is_own: bool,
}

/// Returns whether a value of any type is [`PRODUCT`].
fn is_own_product<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    from.deserialize_any(IsOwnProduct)
}

struct IsOwnProduct;

impl<'de> Visitor<'de> for IsOwnProduct {
    type Value = bool;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("any value")
    }

    fn visit_str<E>(self, product: &str) -> Result<bool, E> {
        Ok(product == PRODUCT)
    }

    fn visit_unit<E>(self) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_bool<E>(self, _: bool) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_i64<E>(self, _: i64) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_u64<E>(self, _: u64) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_f64<E>(self, _: f64) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<bool, A::Error> {
        IgnoredAny.visit_seq(elements).map(|_| false)
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<bool, A::Error> {
        IgnoredAny.visit_map(entries).map(|_| false)
    }
}

impl ClientConnection {
    /// Returns whether the connection belongs to a move.
    fn is_own(&self) -> bool {
        let properties = self.client_properties.as_ref();
        properties.is_some_and(|properties| properties.is_own)
    }
}

impl SourceQueue {
    pub(super) fn is_stream(&self) -> bool {
        self.kind == "stream"
    }

    /// Returns the virtual host and the name.
    pub(super) fn key(&self) -> (String, String) {
        (self.vhost.clone(), self.name.clone())
    }
}

impl Source {
    pub(crate) fn new(settings: &Settings, alarms: &Arc<Alarms>) -> Self {
        let login = format!("{}:{}", settings.username, settings.password);
        Self {
            client: HttpsClient {
                authorities: settings.authorities(),
                plain_http: PlainHttp::Allowed,
                timeout: TIMEOUT,
                // Each request has its own limit.
                max_response_bytes: 0,
            },
            alarms: Arc::clone(alarms),
            address: settings.management_uri.trim_end_matches('/').to_owned(),
            authorization: format!("Basic {}", BASE64_STANDARD.encode(login)),
        }
    }

    /// Returns the definitions of all virtual hosts.
    pub(crate) async fn definitions(&self) -> Result<Bytes, String> {
        self.get("/api/definitions").await
    }

    /// Returns the queues that can move. Clients declare exclusive queues and those with generated names again.
    pub(super) async fn queues(&self) -> Result<Vec<SourceQueue>, String> {
        let path = "/api/queues?columns=vhost,name,type,messages,exclusive,auto_delete";
        let mut queues: Vec<SourceQueue> = self.list(path).await?;
        queues.retain(|queue| !queue.exclusive && !queue.name.starts_with("amq."));
        let consumers: Vec<Consumer> = self
            .list("/api/consumers?columns=consumer_tag,queue")
            .await?;
        let of_applications = consumers
            .iter()
            .filter(|it| it.consumer_tag != CONSUMER_TAG);
        let consumed: BTreeSet<_> = of_applications.map(|it| it.queue.key()).collect();
        for queue in &mut queues {
            queue.is_consumed = consumed.contains(&queue.key());
        }
        Ok(queues)
    }

    /// Returns the number of clients that are connected to the source.
    pub(super) async fn clients(&self) -> Result<usize, String> {
        let path = "/api/connections?columns=client_properties";
        let connections: Vec<ClientConnection> = self.list(path).await?;
        let all = connections.iter();
        Ok(all.filter(|connection| !connection.is_own()).count())
    }

    /// Returns the address of the source's AMQP port. It has TLS exactly if the management API has.
    pub(crate) async fn amqp_uri(&self) -> Result<String, String> {
        let overview: Overview = parse("/api/overview", &self.get("/api/overview").await?)?;
        let uri: Uri = self.address.parse().map_err(|_| "it is not a URL")?;
        let host = uri.host().unwrap_or_default();
        let (protocol, scheme) = match uri.scheme_str() {
            Some("https") => ("amqp/ssl", "amqps"),
            _ => ("amqp", "amqp"),
        };
        let mut listeners = overview.listeners.iter();
        let listener = listeners.find(|listener| listener.protocol == protocol);
        let missing = || format!("it reports no port for {scheme}; name the address in amqp_uri");
        let port = listener.ok_or_else(missing)?.port;
        Ok(format!("{scheme}://{host}:{port}"))
    }

    /// Reserves memory for a response.
    pub(super) fn reserve(&self, bytes: u64) -> Result<MemoryReservation, String> {
        self.alarms.try_reserve_response(bytes).ok_or_else(|| {
            format!(
                "this broker has no {bytes} bytes of memory for its response; consume messages, or increase the memory limit"
            )
        })
    }

    async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, String> {
        let body = self.get(path).await?;
        parse_list(path, &body, self.alarms.memory().limit)
    }

    async fn get(&self, path: &str) -> Result<Bytes, String> {
        let limit = response_limit(self.alarms.memory());
        let _memory = self.reserve(limit * RESPONSE_COPIES)?;
        let client = HttpsClient {
            max_response_bytes: usize::try_from(limit).unwrap_or(usize::MAX),
            ..self.client.clone()
        };
        let request = Request::get("/")
            .header(AUTHORIZATION, &self.authorization)
            .body(Full::default())
            .map_err(|error| error.to_string())?;
        let url = format!("{}{path}", self.address);
        let response = match client.send(&url, request).await {
            Ok(response) => response,
            Err(HttpsError::Body(limit)) => {
                return Err(format!(
                    "its response to {path} is incomplete or longer than {limit} bytes; remove unused objects or \
                     connections there, or give this broker more memory"
                ));
            }
            Err(error) => return Err(error.to_string()),
        };
        match response.status() {
            status if status.is_success() => Ok(response.into_body()),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Err("it refuses the user; name one with the tag administrator".to_owned())
            }
            status => Err(format!("it responds to {path} with status {status}")),
        }
    }
}

/// Returns the maximum length of a response in bytes. Half of the free memory stays for other work.
fn response_limit(level: MemoryLevel) -> u64 {
    DEFINITIONS_BYTES
        .min(level.limit / MIGRATION_RESPONSE_SHARE)
        .min(level.room() / 2 / RESPONSE_COPIES)
}

fn parse<T: DeserializeOwned>(path: &str, body: &[u8]) -> Result<T, String> {
    serde_json::from_slice(body)
        .map_err(|error| format!("the response to {path} is not RabbitMQ's: {error}"))
}

/// Parses a list, if a broker with `memory_limit` bytes has memory for its entries.
fn parse_list<T: DeserializeOwned>(
    path: &str,
    body: &[u8],
    memory_limit: u64,
) -> Result<Vec<T>, String> {
    // Ignored entries need no memory.
    let count = parse::<Vec<IgnoredAny>>(path, body)?.len() as u64;
    let limit = memory_limit / MIGRATION_ENTRY_BYTES;
    if count > limit {
        return Err(format!(
            "its response to {path} has {count} entries, and this broker has memory for {limit}; increase the memory limit"
        ));
    }
    parse(path, body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_product_of_a_client_is_kept() {
        let body = br#"[
            {"client_properties": {"nested": [{"product": "x"}], "product": "Warren"}},
            {"client_properties": {"product": {"a": ["Warren"]}}},
            {"client_properties": {"product": 1.5}},
            {"client_properties": []},
            {"client_properties": null},
            {}
        ]"#;
        let connections: Vec<ClientConnection> =
            parse_list("/", body, 1 << 20).expect("it is valid");
        let own: Vec<bool> = connections.iter().map(ClientConnection::is_own).collect();
        assert_eq!(own, [true, false, false, false, false, false]);
        assert_eq!(size_of::<ClientConnection>(), 1);
    }

    #[test]
    fn response_is_limited_by_the_memory_of_the_broker() {
        let mebibytes = |used: u64, limit: u64| {
            let level = MemoryLevel {
                resident: used << 20,
                used: used << 20,
                in_use: used << 20,
                backlog_reserve: 0,
                watermark: 0,
                limit: limit << 20,
            };
            response_limit(level) >> 20
        };
        assert_eq!(mebibytes(20, 8_192), 64);
        assert_eq!(mebibytes(20, 256), 16);
        assert_eq!(mebibytes(200, 256), 2);
    }

    #[test]
    fn list_with_too_many_entries_for_the_memory_is_refused() {
        let queues = |limit| parse_list::<SourceQueue>("/api/queues", b"[{},{},{}]", limit);
        assert!(queues(3 * MIGRATION_ENTRY_BYTES).is_ok());
        let error = queues(2 * MIGRATION_ENTRY_BYTES).expect_err("one too many");
        assert!(error.contains("/api/queues has 3 entries"), "{error}");
    }
}

//! The management API of the source.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::header::AUTHORIZATION;
use axum::http::{Request, StatusCode, Uri};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;

use super::settings::Settings;
use crate::limits::DEFINITIONS_BYTES;
use crate::network::https_client::{HttpsClient, PlainHttp};
use crate::shovel::CONSUMER_TAG;

/// Time for one request. RabbitMQ needs long for the list of many queues.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The management API of the source.
pub(crate) struct Source {
    client: HttpsClient,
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
    client_properties: Json,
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
    pub(crate) fn new(settings: &Settings) -> Self {
        let login = format!("{}:{}", settings.username, settings.password);
        Self {
            client: HttpsClient {
                authorities: settings.authorities(),
                plain_http: PlainHttp::Allowed,
                timeout: TIMEOUT,
                max_response_bytes: usize::try_from(DEFINITIONS_BYTES).unwrap_or(usize::MAX),
            },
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
        let mut queues: Vec<SourceQueue> = self.read(path).await?;
        queues.retain(|queue| !queue.exclusive && !queue.name.starts_with("amq."));
        let consumers: Vec<Consumer> = self
            .read("/api/consumers?columns=consumer_tag,queue")
            .await?;
        let of_programs = consumers
            .iter()
            .filter(|it| it.consumer_tag != CONSUMER_TAG);
        let consumed: BTreeSet<_> = of_programs.map(|it| it.queue.key()).collect();
        for queue in &mut queues {
            queue.is_consumed = consumed.contains(&queue.key());
        }
        Ok(queues)
    }

    /// Returns the number of clients that are connected to the source.
    pub(super) async fn clients(&self) -> Result<usize, String> {
        let path = "/api/connections?columns=client_properties";
        let connections: Vec<ClientConnection> = self.read(path).await?;
        let is_own = |connection: &ClientConnection| {
            connection.client_properties["product"] == crate::amqp_client::PRODUCT
        };
        let all = connections.iter();
        Ok(all.filter(|connection| !is_own(connection)).count())
    }

    /// Returns the address of the source's AMQP port. It has TLS exactly if the management API has.
    pub(crate) async fn amqp_uri(&self) -> Result<String, String> {
        let overview: Overview = self.read("/api/overview").await?;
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

    async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<T, String> {
        let body = self.get(path).await?;
        serde_json::from_slice(&body)
            .map_err(|error| format!("the response to {path} is not RabbitMQ's: {error}"))
    }

    async fn get(&self, path: &str) -> Result<Bytes, String> {
        let request = Request::get("/")
            .header(AUTHORIZATION, &self.authorization)
            .body(Full::default())
            .map_err(|error| error.to_string())?;
        let response = self
            .client
            .send(&format!("{}{path}", self.address), request)
            .await
            .map_err(|error| error.to_string())?;
        match response.status() {
            status if status.is_success() => Ok(response.into_body()),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Err("it refuses the user; name one with the tag administrator".to_owned())
            }
            status => Err(format!("it responds to {path} with status {status}")),
        }
    }
}

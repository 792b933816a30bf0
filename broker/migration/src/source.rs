//! A client for the source's management API.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use axum::http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use axum::http::{Method, Request, StatusCode, Uri};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value as Json;
use warren_amqp_client::PRODUCT;
use warren_budget::{Budget, Charge, Class};
use warren_definitions::limits::DEFINITIONS_BYTES;
use warren_platform::https_client::{HttpsClient, HttpsError, PlainHttp};
use warren_resources::alarms::Alarms;
use warren_topology::QueueRecord;
use warren_transfer::shovel::Server;

use crate::address::SourceAddress;
use crate::limits::{MIGRATION_ENTRY_BYTES, MIGRATION_RESPONSE_SHARE};
use crate::state::{Permissions, State};

/// Request timeout. RabbitMQ is slow to list many queues.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Memory for a response, as a multiple of its length: the received parts, their concatenation, and the copies of its names.
const RESPONSE_COPIES: u64 = 6;

/// Maximum length of the response to a change, in bytes.
const CHANGE_RESPONSE_BYTES: u64 = 64 << 10;

/// Pause before a request is repeated after a rate limit or an internal error.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Prefix of the queues in which Warren keeps the messages of delayed exchanges.
pub(crate) const DELAYED_PREFIX: &str = "amq.delayed.";

/// RabbitMQ's states of a queue that does not work.
const FAILED_STATES: [&str; 7] = [
    "down",
    "stopped",
    "crashed",
    "recovering",
    "minority",
    "noproc",
    "timeout",
];

/// The reason that clients receive when a migration closes their connections.
pub(crate) const CLOSE_REASON: &str = "the virtual host is moving to another broker";

/// The management API of the source.
pub(crate) struct Source {
    client: HttpsClient,
    alarms: Arc<Alarms>,
    address: SourceAddress,
    username: String,
    password: String,
}

/// An error response.
#[derive(Debug, thiserror::Error)]
#[error("the source answered {request} with status {status}{reason}")]
struct Refusal {
    request: String,
    status: StatusCode,
    reason: String,
}

/// A queue of the source.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SourceQueue {
    pub(crate) vhost: String,
    pub(crate) name: String,
    #[serde(rename = "type")]
    pub(crate) kind: String,
    /// All messages, including unacknowledged ones. It can be five seconds old. `None`: the source has not counted them yet.
    pub(crate) messages: Option<u64>,
    pub(crate) messages_unacknowledged: Option<u64>,
    pub(crate) auto_delete: bool,
    pub(crate) exclusive: Option<bool>,
    /// Such as `running` or `down`. `None`: the source does not report it.
    pub(crate) state: Option<String>,
}

impl SourceQueue {
    /// Describes a queue without its messages.
    pub(crate) fn of(queue: &QueueRecord) -> Self {
        Self {
            vhost: queue.vhost.to_string(),
            name: queue.name.to_string(),
            kind: queue.queue_type().to_owned(),
            auto_delete: queue.auto_delete,
            ..Self::default()
        }
    }

    /// Returns the state if the queue cannot be counted. Over AMQP, RabbitMQ reports 0 messages for such a queue, or does not answer.
    pub(crate) fn failed_state(&self) -> Option<&str> {
        self.state
            .as_deref()
            .filter(|state| FAILED_STATES.contains(state))
    }
}

/// A connection to the source.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct SourceConnection {
    pub(crate) name: String,
    pub(crate) vhost: String,
    pub(crate) user: String,
    /// Such as `AMQP 0-9-1`. Empty if the source does not report it.
    pub(crate) protocol: String,
    /// Whether the connection has TLS. `None`: the source does not report it.
    pub(crate) ssl: Option<bool>,
}

impl SourceConnection {
    /// Returns whether the source has opened the connection itself, for a shovel or a federation link.
    pub(crate) fn is_internal(&self) -> bool {
        self.name.starts_with('<') || self.name.contains("-> internal-")
    }
}

/// The product and the ports of the source.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Overview {
    pub(crate) product_name: String,
    pub(crate) product_version: String,
    rabbitmq_version: String,
    /// The setting of that name, if the source is a Warren.
    pub(crate) rabbitmq_compatibility: Option<String>,
    /// The node that has answered.
    node: String,
    listeners: Vec<Listener>,
}

impl Overview {
    pub(crate) fn is_warren(&self) -> bool {
        self.product_name == PRODUCT
    }

    /// Returns whether the source is, or behaves like, this RabbitMQ version or a later one.
    pub(crate) fn is_at_least(&self, version: [u32; 3]) -> bool {
        let parts = self.rabbitmq_version.split(['.', '+', '-']);
        parts.map_while(|it| it.parse::<u32>().ok()).ge(version)
    }
}

#[derive(Deserialize)]
struct Listener {
    #[serde(default)]
    node: String,
    protocol: String,
    port: u16,
}

impl Source {
    pub(crate) fn new(
        address: &SourceAddress,
        username: &str,
        password: &str,
        alarms: &Arc<Alarms>,
    ) -> Self {
        Self {
            client: HttpsClient {
                authorities: address.authorities(),
                plain_http: PlainHttp::Allowed,
                timeout: TIMEOUT,
                // Each request sets its own limit.
                max_response_bytes: 0,
            },
            alarms: Arc::clone(alarms),
            address: address.clone(),
            username: username.to_owned(),
            password: password.to_owned(),
        }
    }

    /// Returns a client that logs in as the migration's temporary user.
    pub(crate) fn of_migration(state: &State, alarms: &Arc<Alarms>) -> Self {
        Self::new(&state.address, &state.user(), &state.password, alarms)
    }

    /// Returns the settings for an AMQP connection with the same credentials.
    pub(crate) fn amqp_server(&self, uri: &str) -> Result<Server> {
        self.address
            .amqp_server(uri, &self.username, &self.password)
    }

    /// Checks that the address doesn't lead to this broker, which `instance` identifies.
    pub(crate) async fn check_is_other_broker(&self, instance: u128) -> Result<()> {
        let path = format!("/api/warren/migration?caller={instance:x}");
        match self.get(&path).await {
            Err(error) if has_status(&error, StatusCode::CONFLICT) => bail!(
                "{} leads to this broker. Use an address of the source that the cutover doesn't change",
                self.address.management_uri
            ),
            // RabbitMQ doesn't have this endpoint. A server error, though, can come from a proxy in front of a dead source.
            Err(error) => match error.downcast_ref::<Refusal>() {
                Some(refusal) if !refusal.status.is_server_error() => Ok(()),
                _ => Err(error),
            },
            Ok(_) => Ok(()),
        }
    }

    /// Returns whether the source has a memory or disk alarm.
    pub(crate) async fn has_alarm(&self) -> Result<bool> {
        match self.get("/api/health/checks/alarms").await {
            Ok(_) => Ok(false),
            Err(error) if has_status(&error, StatusCode::SERVICE_UNAVAILABLE) => Ok(true),
            // Early releases of RabbitMQ 3.8 lack this check.
            Err(error) if has_status(&error, StatusCode::NOT_FOUND) => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn overview(&self) -> Result<Overview> {
        self.object("/api/overview").await
    }

    /// Returns the permissions of all users.
    pub(crate) async fn permissions(&self) -> Result<Vec<Permissions>> {
        self.list("/api/permissions").await
    }

    /// Returns the names of all virtual hosts.
    pub(crate) async fn vhosts(&self) -> Result<BTreeSet<String>> {
        /// RabbitMQ lists a virtual host without a name while deleting it.
        #[derive(Deserialize)]
        struct Vhost {
            name: Option<String>,
        }
        let listed: Vec<Vhost> = self
            .list("/api/vhosts?disable_stats=true&columns=name")
            .await?;
        Ok(listed.into_iter().filter_map(|it| it.name).collect())
    }

    /// Returns the names of the shovels in the configuration file, or none if the shovel management plugin is disabled.
    pub(crate) async fn static_shovels(&self) -> Result<Vec<String>> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Shovel {
            name: String,
            r#type: String,
        }
        let shovels: Vec<Shovel> = match self.list("/api/shovels").await {
            Err(error) if error.is::<Refusal>() => Vec::new(),
            result => result?,
        };
        let configured = shovels.into_iter().filter(|it| it.r#type == "static");
        Ok(configured.map(|it| it.name).collect())
    }

    /// Returns all queues except exclusive ones, which end with their connections.
    ///
    /// Counting wakes every classic queue, and RabbitMQ 4 writes a queue's dead letters to disk only once it is idle. A crash
    /// would lose them, so don't poll this while messages can't move.
    pub(crate) async fn queues(&self) -> Result<Vec<SourceQueue>> {
        let path = "/api/queues?disable_stats=true&enable_queue_totals=true&columns=vhost,name,type,state,messages,messages_unacknowledged,exclusive,auto_delete";
        let mut queues: Vec<SourceQueue> = self.list(path).await?;
        // RabbitMQ omits the queues that do not answer the count, for example while their node starts.
        let path = "/api/queues?disable_stats=true&columns=vhost,name,type,exclusive,auto_delete";
        let mut silent: Vec<SourceQueue> = self.list(path).await?;
        let counted: BTreeSet<_> = queues.iter().map(|it| (&it.vhost, &it.name)).collect();
        silent.retain(|it| !counted.contains(&(&it.vhost, &it.name)));
        queues.extend(silent.into_iter().map(|queue| SourceQueue {
            state: Some("down".to_owned()),
            ..queue
        }));
        queues.retain(|queue| queue.exclusive != Some(true));
        Ok(queues)
    }

    /// Returns whether the name of a queue begins with `prefix`. It wakes no queue.
    pub(crate) async fn has_queue_with_prefix(&self, prefix: &str) -> Result<bool> {
        let path = "/api/queues?disable_stats=true&columns=name";
        let queues: Vec<SourceQueue> = self.list(path).await?;
        Ok(queues.iter().any(|it| it.name.starts_with(prefix)))
    }

    /// Returns the source's AMQP endpoint. Unless the user has named one, it uses TLS exactly if the management API does.
    pub(crate) fn amqp_uri(&self, overview: &Overview) -> Result<String> {
        if let Some(uri) = &self.address.amqp_uri {
            return Ok(uri.clone());
        }
        let uri: Uri = self.address.management_uri.parse()?;
        let host = uri.host().unwrap_or_default();
        let (protocol, scheme) = match uri.scheme_str() {
            Some("https") => ("amqp/ssl", "amqps"),
            _ => ("amqp", "amqp"),
        };
        let listener = overview
            .listeners
            .iter()
            .filter(|listener| listener.protocol == protocol)
            // Other nodes can have other ports.
            .min_by_key(|listener| listener.node != overview.node)
            .with_context(|| {
                format!("the source reports no port for {scheme}. Set its AMQP URI")
            })?;
        Ok(format!("{scheme}://{host}:{}", listener.port))
    }

    /// Reserves memory for a response.
    pub(crate) fn reserve(&self, bytes: u64) -> Result<Charge> {
        self.alarms.budget.try_charge(Class::Tasks, bytes).with_context(|| {
            format!(
                "this broker cannot spare {bytes} bytes of memory for the source's response. Consume messages, or raise the memory limit"
            )
        })
    }

    async fn object<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        parse(path, &self.get(path).await?)
    }

    pub(crate) async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>> {
        let body = self.get(path).await?;
        parse_list(path, &body, self.alarms.memory().limit)
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Bytes> {
        let limit = response_limit(&self.alarms.budget);
        let _memory = self.reserve(limit * RESPONSE_COPIES)?;
        self.request(Method::GET, path, Bytes::new(), limit).await
    }

    pub(crate) async fn put(&self, path: &str, body: &Json) -> Result<()> {
        let body = body.to_string().into();
        self.request(Method::PUT, path, body, CHANGE_RESPONSE_BYTES)
            .await
            .map(drop)
    }

    /// Deletes an object, and returns whether it existed.
    pub(crate) async fn delete(&self, path: &str) -> Result<bool> {
        match self
            .request(Method::DELETE, path, Bytes::new(), CHANGE_RESPONSE_BYTES)
            .await
        {
            Ok(_) => Ok(true),
            Err(error) if has_status(&error, StatusCode::NOT_FOUND) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn request(&self, method: Method, path: &str, body: Bytes, limit: u64) -> Result<Bytes> {
        match self.request_once(&method, path, body.clone(), limit).await {
            // RabbitMQ 3 can fail to list its connections while one of them closes.
            Err(error)
                if has_status(&error, StatusCode::TOO_MANY_REQUESTS)
                    || has_status(&error, StatusCode::INTERNAL_SERVER_ERROR) =>
            {
                tokio::time::sleep(RETRY_PAUSE).await;
                self.request_once(&method, path, body, limit).await
            }
            result => result,
        }
    }

    async fn request_once(
        &self,
        method: &Method,
        path: &str,
        body: Bytes,
        limit: u64,
    ) -> Result<Bytes> {
        let client = HttpsClient {
            max_response_bytes: usize::try_from(limit).unwrap_or(usize::MAX),
            ..self.client.clone()
        };
        let credentials = BASE64_STANDARD.encode(format!("{}:{}", self.username, self.password));
        let request = Request::builder()
            .method(method)
            .header(AUTHORIZATION, format!("Basic {credentials}"))
            // RabbitMQ refuses to change a limit for a client that accepts only JSON.
            .header(ACCEPT, "*/*")
            .header(CONTENT_TYPE, "application/json")
            .header("x-reason", CLOSE_REASON)
            .body(Full::new(body))?;
        let url = format!(
            "{}{path}",
            self.address.management_uri.trim_end_matches('/')
        );
        let path = path.split_once('?').map_or(path, |(path, _)| path);
        let response = match client.send(&url, request).await {
            Ok(response) => response,
            Err(HttpsError::Body(limit)) => bail!(
                "the source's response to {path} is incomplete or longer than {limit} bytes. Remove unused objects or \
                 connections there, or give this broker more memory"
            ),
            Err(error) => bail!("cannot reach the source's management API: {error}"),
        };
        let status = response.status();
        if status.is_success() {
            return Ok(response.into_body());
        }
        Err(anyhow!(Refusal {
            request: format!("{method} {path}"),
            status,
            reason: refusal_reason(status, response.body()),
        }))
    }
}

/// Returns the explanation that follows the status in a [`Refusal`].
fn refusal_reason(status: StatusCode, body: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Body {
        reason: String,
    }
    if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        return ". Check the password, and that the user has the administrator tag".to_owned();
    }
    match serde_json::from_slice::<Body>(body) {
        Ok(body) => format!(": {:.300}", body.reason.replace(char::is_control, " ")),
        Err(_) => String::new(),
    }
}

/// Returns whether the source has refused a request with this status.
pub(crate) fn has_status(error: &anyhow::Error, status: StatusCode) -> bool {
    error
        .downcast_ref::<Refusal>()
        .is_some_and(|refusal| refusal.status == status)
}

/// Returns the path of an object, such as `/api/permissions/%2F/guest`.
pub(crate) fn path(list: &str, names: &[&str]) -> String {
    let mut path = format!("/api/{list}");
    for name in names {
        path.push('/');
        path.extend(utf8_percent_encode(name, NON_ALPHANUMERIC));
    }
    path
}

/// Returns the maximum length of a response in bytes. Half of the free memory stays for other work.
fn response_limit(budget: &Budget) -> u64 {
    DEFINITIONS_BYTES
        .min(budget.level().limit / MIGRATION_RESPONSE_SHARE)
        .min(budget.usage(Class::Tasks).free / 2 / RESPONSE_COPIES)
}

pub(crate) fn parse<T: DeserializeOwned>(path: &str, body: &[u8]) -> Result<T> {
    serde_json::from_slice(body)
        .map_err(|error| anyhow!("the response to {path} isn't in RabbitMQ's format: {error}"))
}

/// Parses a list, if a broker with `memory_limit` bytes has memory for its entries.
fn parse_list<T: DeserializeOwned>(path: &str, body: &[u8], memory_limit: u64) -> Result<Vec<T>> {
    // Ignored entries need no memory.
    let count = parse::<Vec<IgnoredAny>>(path, body)?.len() as u64;
    let limit = memory_limit / MIGRATION_ENTRY_BYTES;
    if count > limit {
        return Err(anyhow!(
            "the source's response to {path} has {count} entries, but this broker has memory for only {limit}. Raise the memory limit"
        ));
    }
    parse(path, body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_is_limited_by_the_memory_of_the_broker() {
        let mebibytes = |used: u64, limit: u64| {
            let budget = Budget::default();
            budget.set_level(warren_budget::MemoryLevel {
                resident: used << 20,
                in_use: used << 20,
                ..warren_budget::MemoryLevel::empty(limit << 20)
            });
            response_limit(&budget) >> 20
        };
        assert_eq!(mebibytes(20, 8_192), 64);
        assert_eq!(mebibytes(20, 256), 16);
        assert_eq!(mebibytes(193, 256), 2);
    }

    #[test]
    fn list_with_too_many_entries_for_the_memory_is_refused() {
        let queues = |limit| parse_list::<SourceQueue>("/api/queues", b"[{},{},{}]", limit);
        assert!(queues(3 * MIGRATION_ENTRY_BYTES).is_ok());
        let error = queues(2 * MIGRATION_ENTRY_BYTES).expect_err("one too many");
        assert!(
            error.to_string().contains("/api/queues has 3 entries"),
            "{error}"
        );
    }
}

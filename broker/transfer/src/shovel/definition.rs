//! Parses shovel definitions, which are values of RabbitMQ's `shovel` runtime parameter.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value as Json};
use warren_json::arguments::table;
use warren_json::fields;
use warren_json::size::rendered_bytes;
use warren_platform::https_client::Authorities;

use super::uri::BrokerUri;
use crate::json_properties::JsonProperties;
use crate::limits::SHOVEL_SETTINGS_BYTES;

/// Default prefetch count, as in RabbitMQ.
const PREFETCH: u16 = 1_000;

/// Default reconnect delay in seconds, as in RabbitMQ.
const RECONNECT_DELAY: f64 = 5.0;

/// Lower bound on the reconnect delay, so that a failing shovel can't spin or flood the logs.
const RECONNECT_DELAY_MIN: Duration = Duration::from_secs(1);

/// The settings of a shovel.
#[derive(Debug, Clone)]
pub struct Definition {
    pub(super) source: Source,
    pub(super) destination: Destination,
    pub(super) ack_mode: AckMode,
    /// How long to wait before reconnecting, or `None` to never reconnect.
    pub(super) reconnect_delay: Option<Duration>,
}

/// Where a shovel consumes from.
#[derive(Debug, Clone)]
pub(super) struct Source {
    /// Alternative addresses of one broker.
    pub(super) uris: Vec<BrokerUri>,
    pub(super) place: Place,
    /// Consumer arguments, as an encoded field table.
    pub(super) consumer_arguments: Bytes,
    pub(super) prefetch: u16,
    pub(super) delete_after: DeleteAfter,
}

/// Where a shovel publishes to.
#[derive(Debug, Clone)]
pub(super) struct Destination {
    /// Alternative addresses of one broker.
    pub(super) uris: Vec<BrokerUri>,
    pub(super) place: Place,
    /// Property overrides for every message.
    pub(super) properties: JsonProperties,
    pub(super) adds_forward_headers: bool,
    pub(super) adds_timestamp: bool,
    /// Whether consumers should see each message's original exchange and routing key.
    pub(super) keeps_addresses: bool,
}

/// A queue or an exchange of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Place {
    Queue {
        name: String,
        /// Queue arguments, as an encoded field table.
        arguments: Bytes,
        /// The shovel must not declare the queue.
        is_predeclared: bool,
    },
    /// A `None` field means to reuse each message's own exchange or routing key.
    Exchange {
        name: Option<String>,
        key: Option<String>,
    },
}

/// When to acknowledge a message at the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum AckMode {
    /// After the destination has confirmed it.
    #[default]
    OnConfirm,
    /// After it was sent to the destination.
    OnPublish,
    /// Never: the source forgets it on delivery.
    NoAck,
}

/// When a shovel deletes itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeleteAfter {
    Never,
    /// After moving as many messages as the queue held when the shovel started.
    QueueLength,
    /// After this number of messages.
    Messages(u64),
}

/// The parameter's JSON form. The aliases without `src-` or `dest-` predate RabbitMQ 3.7.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Parameter {
    #[serde(default)]
    ack_mode: AckMode,
    reconnect_delay: Option<f64>,
    src_protocol: Option<String>,
    src_uri: Uris,
    src_queue: Option<String>,
    #[serde(default, deserialize_with = "fields::arguments")]
    src_queue_args: BTreeMap<String, Json>,
    src_exchange: Option<String>,
    src_exchange_key: Option<String>,
    #[serde(default, deserialize_with = "fields::arguments")]
    src_consumer_args: BTreeMap<String, Json>,
    #[serde(alias = "prefetch-count")]
    src_prefetch_count: Option<u16>,
    #[serde(alias = "delete-after")]
    src_delete_after: Option<Json>,
    #[serde(default)]
    src_predeclared: bool,
    dest_protocol: Option<String>,
    dest_uri: Uris,
    dest_queue: Option<String>,
    #[serde(default, deserialize_with = "fields::arguments")]
    dest_queue_args: BTreeMap<String, Json>,
    dest_exchange: Option<String>,
    dest_exchange_key: Option<String>,
    #[serde(default, alias = "add-forward-headers")]
    dest_add_forward_headers: bool,
    #[serde(default, alias = "add-timestamp-header")]
    dest_add_timestamp_header: bool,
    #[serde(
        default,
        alias = "publish-properties",
        deserialize_with = "known_properties"
    )]
    dest_publish_properties: JsonProperties,
    #[serde(default)]
    dest_predeclared: bool,
    // The remaining settings are Warren extensions.
    #[serde(default)]
    dest_keep_addresses: bool,
    /// Inline PEM CA certificates for `src-uri`, as an alternative to `cacertfile`.
    src_ca_certificates: Option<String>,
    /// Inline PEM CA certificates for `dest-uri`.
    dest_ca_certificates: Option<String>,
}

/// Deserializes properties, rejecting unknown names as RabbitMQ does for shovels. Accepts `[]` as an empty object.
fn known_properties<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<JsonProperties, D::Error> {
    let properties = Json::deserialize(deserializer)?;
    let mut names = properties.as_object().into_iter().flat_map(Map::keys);
    match names.find(|name| !JsonProperties::NAMES.contains(&name.as_str())) {
        Some(name) => Err(D::Error::custom(format!("unknown property '{name}'"))),
        None => JsonProperties::deserialize(properties).map_err(D::Error::custom),
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Uris {
    One(String),
    Several(Vec<String>),
}

impl Definition {
    /// Parses and validates the parameter's value.
    ///
    /// # Errors
    /// Fails if a field is unknown, missing or invalid, or conflicts with another.
    pub fn read(value: Map<String, Json>) -> Result<Self, String> {
        // A running shovel keeps some settings as JSON values, so bound their size.
        let bytes: u64 = value.values().map(rendered_bytes).sum();
        if bytes > SHOVEL_SETTINGS_BYTES {
            return Err(format!(
                "the settings need {bytes} bytes of memory, and the limit is {SHOVEL_SETTINGS_BYTES}; \
                 use fewer or less nested arguments and headers"
            ));
        }
        let parameter: Parameter = fields::read(value)?;
        check_protocol("src-protocol", parameter.src_protocol.as_deref())?;
        check_protocol("dest-protocol", parameter.dest_protocol.as_deref())?;
        let delay = parameter.reconnect_delay.unwrap_or(RECONNECT_DELAY);
        let reconnect_delay = Duration::try_from_secs_f64(delay)
            .map_err(|_| format!("reconnect-delay: {delay} is not a number of seconds"))?;
        Ok(Self {
            ack_mode: parameter.ack_mode,
            reconnect_delay: Some(reconnect_delay)
                .filter(|delay| !delay.is_zero())
                .map(|delay| delay.max(RECONNECT_DELAY_MIN)),
            source: parameter.source()?,
            destination: parameter.destination()?,
        })
    }

    /// Returns the local virtual hosts this shovel may publish to.
    pub fn local_destinations(&self) -> impl Iterator<Item = &str> {
        self.destination
            .uris
            .iter()
            .filter(|uri| uri.server.is_none())
            .map(|uri| uri.vhost.as_str())
    }

    /// Returns whether the shovel connects to another broker.
    pub fn leaves_broker(&self) -> bool {
        let mut uris = self.source.uris.iter().chain(&self.destination.uris);
        uris.any(|uri| uri.server.is_some())
    }
}

impl Parameter {
    fn source(&self) -> Result<Source, String> {
        let place = match (&self.src_queue, &self.src_exchange) {
            (Some(name), None) => Place::Queue {
                name: name.clone(),
                arguments: table(&self.src_queue_args)?,
                is_predeclared: self.src_predeclared,
            },
            (None, Some(name)) => Place::Exchange {
                name: Some(name.clone()),
                key: Some(self.src_exchange_key.clone().unwrap_or_default()),
            },
            (Some(_), Some(_)) => {
                return Err("Cannot specify 'src-exchange' and 'src-queue'".to_owned());
            }
            (None, None) => return Err("Must specify 'src-exchange' or 'src-queue'".to_owned()),
        };
        let delete_after = delete_after(self.src_delete_after.as_ref())?;
        if self.ack_mode == AckMode::NoAck && matches!(delete_after, DeleteAfter::Messages(_)) {
            return Err("Cannot specify 'no-ack' and numerical 'delete-after'".to_owned());
        }
        Ok(Source {
            uris: self
                .src_uri
                .parse("src-uri", self.src_ca_certificates.as_deref())?,
            place,
            consumer_arguments: table(&self.src_consumer_args)?,
            prefetch: self.src_prefetch_count.unwrap_or(PREFETCH),
            delete_after,
        })
    }

    fn destination(self) -> Result<Destination, String> {
        self.dest_publish_properties.check()?;
        let place = match (self.dest_queue, self.dest_exchange) {
            (Some(name), None) => Place::Queue {
                name,
                arguments: table(&self.dest_queue_args)?,
                is_predeclared: self.dest_predeclared,
            },
            (None, name) => Place::Exchange {
                name,
                key: self.dest_exchange_key,
            },
            (Some(_), Some(_)) => {
                return Err("Cannot specify 'dest-exchange' and 'dest-queue'".to_owned());
            }
        };
        if self.dest_keep_addresses && !matches!(place, Place::Queue { .. }) {
            return Err("dest-keep-addresses needs a dest-queue".to_owned());
        }
        Ok(Destination {
            uris: self
                .dest_uri
                .parse("dest-uri", self.dest_ca_certificates.as_deref())?,
            place,
            properties: self.dest_publish_properties,
            adds_forward_headers: self.dest_add_forward_headers,
            adds_timestamp: self.dest_add_timestamp_header,
            keeps_addresses: self.dest_keep_addresses,
        })
    }
}

impl Uris {
    fn parse(&self, field: &str, ca: Option<&str>) -> Result<Vec<BrokerUri>, String> {
        let uris = match self {
            Self::One(uri) => std::slice::from_ref(uri),
            Self::Several(uris) => uris,
        };
        if uris.is_empty() {
            return Err(format!("{field}: the list is empty"));
        }
        let ca = ca.map(|text| Authorities::Text(text.into()));
        let parsed = uris.iter().map(|uri| {
            let mut uri = BrokerUri::parse(uri)?;
            let tls = uri.server.as_mut().and_then(|server| server.tls.as_mut());
            if let (Some(tls), Some(ca)) = (tls, &ca) {
                tls.authorities = ca.clone();
            }
            Ok(uri)
        });
        parsed
            .collect::<Result<_, _>>()
            .map_err(|error: String| format!("{field}: {error}"))
    }
}

fn check_protocol(field: &str, protocol: Option<&str>) -> Result<(), String> {
    match protocol {
        // RabbitMQ 4.2 uses `local` for queues on the same broker.
        None | Some("amqp091" | "local") => Ok(()),
        Some(other) => Err(format!(
            "{field}: '{other:.16}' is not supported; use amqp091, which every RabbitMQ broker supports"
        )),
    }
}

fn delete_after(value: Option<&Json>) -> Result<DeleteAfter, String> {
    match value {
        None => Ok(DeleteAfter::Never),
        Some(Json::String(text)) if text == "never" => Ok(DeleteAfter::Never),
        Some(Json::String(text)) if text == "queue-length" => Ok(DeleteAfter::QueueLength),
        Some(other) => other.as_u64().map(DeleteAfter::Messages).ok_or_else(|| {
            format!("src-delete-after should be a number greater than or equal to 0, \"never\" or \"queue-length\", actually was {other}")
        }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(changes: Json) -> Result<Definition, String> {
        let mut value = json!({
            "src-uri": "amqp://", "src-queue": "one", "dest-uri": "amqp://", "dest-queue": "two"
        });
        let fields = value.as_object_mut().expect("an object");
        fields.extend(changes.as_object().expect("an object").clone());
        Definition::read(std::mem::take(fields))
    }

    #[test]
    fn defaults_are_those_of_rabbitmq() {
        let definition = read(json!({})).expect("it is valid");
        assert_eq!(definition.ack_mode, AckMode::OnConfirm);
        assert_eq!(definition.reconnect_delay, Some(Duration::from_secs(5)));
        assert_eq!(definition.source.prefetch, 1_000);
        assert_eq!(definition.source.delete_after, DeleteAfter::Never);
        assert!(!definition.leaves_broker());
    }

    #[test]
    fn settings_with_a_large_tree_are_refused() {
        let headers = json!({"nested": vec![json!({"": 0}); 1_000]});
        let error = read(json!({"dest-publish-properties": {"headers": headers}})).err();
        assert!(error.expect("it is refused").contains("bytes of memory"));
    }

    #[test]
    fn names_of_older_versions_have_an_effect() {
        let definition = read(json!({
            "prefetch-count": 7, "delete-after": 3, "add-forward-headers": true, "reconnect-delay": 0,
            "dest-uri": ["amqp://a", "amqp://b"]
        }));
        let definition = definition.expect("it is valid");
        assert_eq!(definition.source.prefetch, 7);
        assert_eq!(definition.source.delete_after, DeleteAfter::Messages(3));
        assert!(definition.destination.adds_forward_headers);
        assert_eq!(definition.reconnect_delay, None);
        assert!(definition.leaves_broker());
    }

    #[test]
    fn each_error_names_its_field() {
        for (changes, expected) in [
            (
                json!({"src-queue": null}),
                "Must specify 'src-exchange' or 'src-queue'",
            ),
            (
                json!({"src-exchange": "x"}),
                "Cannot specify 'src-exchange' and 'src-queue'",
            ),
            (
                json!({"dest-exchange": "x"}),
                "Cannot specify 'dest-exchange' and 'dest-queue'",
            ),
            (json!({"src-uri": null}), "missing field `src-uri`"),
            (json!({"dest-uri": "x"}), "dest-uri: expected amqp://"),
            (json!({"dest-uri": []}), "dest-uri: the list is empty"),
            (json!({"badger": true}), "unknown field `badger`"),
            (
                json!({"ack-mode": "whenever"}),
                "ack-mode: unknown variant `whenever`",
            ),
            (
                json!({"src-delete-after": "x"}),
                "\"never\" or \"queue-length\"",
            ),
            (
                json!({"src-delete-after": 1, "ack-mode": "no-ack"}),
                "'no-ack'",
            ),
            (json!({"src-protocol": "amqp10"}), "use amqp091"),
            (json!({"reconnect-delay": -1}), "reconnect-delay: -1"),
            (
                json!({"dest-publish-properties": {"app_id": "x".repeat(256)}}),
                "app_id is longer",
            ),
            (
                json!({"dest-queue": null, "dest-keep-addresses": true}),
                "needs a dest-queue",
            ),
        ] {
            let error = read(changes.clone()).expect_err("it is invalid");
            assert!(error.contains(expected), "{changes}: {error}");
        }
    }
}

//! Bindings.
//!
//! A path identifies a binding by source, destination and properties key. The key is the percent-encoded routing key,
//! followed by `~` and a digest if the binding has arguments. With neither, it is just `~`. RabbitMQ uses the same
//! format with a different digest.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use sha2::{Digest, Sha256};
use warren_json::tables::of_table;
use warren_json::{arguments, fields};
use warren_topology::{Action, Bind, BindingRecord, Destination, ExchangeKind, Topology, Vhost};

use super::{exchanges, queues};
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, delete, get, post};

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/bindings",
        Access::Management,
        ResponseSize::Topology,
        "List the bindings visible to the caller.",
        Sync(list),
    ),
    get(
        "/api/bindings/{vhost}",
        Access::Management,
        ResponseSize::Topology,
        "List the bindings in a virtual host.",
        Sync(list_of_vhost),
    ),
    get(
        "/api/bindings/{vhost}/e/{source}/q/{queue}",
        Access::Management,
        ResponseSize::Object,
        BETWEEN,
        Sync(between),
    ),
    post(
        "/api/bindings/{vhost}/e/{source}/q/{queue}",
        Access::Management,
        BIND,
        Async(|request| Box::pin(bind(request))),
    ),
    get(
        "/api/bindings/{vhost}/e/{source}/q/{queue}/{properties}",
        Access::Management,
        ResponseSize::Topology,
        "Get a binding.",
        Sync(one),
    ),
    delete(
        "/api/bindings/{vhost}/e/{source}/q/{queue}/{properties}",
        Access::Management,
        "Delete a binding.",
        Async(|request| Box::pin(unbind(request))),
    ),
    get(
        "/api/bindings/{vhost}/e/{source}/e/{destination}",
        Access::Management,
        ResponseSize::Object,
        BETWEEN,
        Sync(between),
    ),
    post(
        "/api/bindings/{vhost}/e/{source}/e/{destination}",
        Access::Management,
        BIND,
        Async(|request| Box::pin(bind(request))),
    ),
    get(
        "/api/bindings/{vhost}/e/{source}/e/{destination}/{properties}",
        Access::Management,
        ResponseSize::Topology,
        "Get a binding.",
        Sync(one),
    ),
    delete(
        "/api/bindings/{vhost}/e/{source}/e/{destination}/{properties}",
        Access::Management,
        "Delete a binding.",
        Async(|request| Box::pin(unbind(request))),
    ),
    get(
        "/api/queues/{vhost}/{queue}/bindings",
        Access::Management,
        ResponseSize::Topology,
        "List a queue's bindings.",
        Sync(of_queue),
    ),
    get(
        "/api/exchanges/{vhost}/{exchange}/bindings/source",
        Access::Management,
        ResponseSize::Topology,
        "List the bindings whose source is this exchange.",
        Sync(from_exchange),
    ),
    get(
        "/api/exchanges/{vhost}/{exchange}/bindings/destination",
        Access::Management,
        ResponseSize::Topology,
        "List the bindings whose destination is this exchange.",
        Sync(to_exchange),
    ),
];

const BETWEEN: &str = "List the bindings between a source and a destination.";
const BIND: &str =
    "Create a binding. The `location` response header ends with the binding's properties key.";

/// Percent-encoding set for properties keys.
const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// A binding with its destination resolved to a name.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BindingView {
    pub(super) source: String,
    pub(super) destination: String,
    pub(super) to_queue: bool,
    pub(super) routing_key: String,
    pub(super) arguments: Bytes,
}

impl BindingView {
    /// Returns `None` if the destination is deleted or is a delayed exchange's internal queue.
    fn of(record: &BindingRecord, topology: &Topology) -> Option<Self> {
        let (destination, to_queue) = match &record.destination {
            Destination::Queue(id) => (topology.queue_by_id(*id)?.name.to_string(), true),
            Destination::Exchange(name) => (name.to_string(), false),
        };
        let source = record.source.to_string();
        let routing_key = record.routing_key.to_string();
        Some(Self {
            source,
            destination,
            to_queue,
            routing_key,
            arguments: record.arguments.clone(),
        })
    }

    /// The binding of a queue to the default exchange.
    fn implicit(queue: &str) -> Self {
        let source = String::new();
        let destination = queue.to_owned();
        let routing_key = queue.to_owned();
        Self {
            source,
            destination,
            to_queue: true,
            routing_key,
            arguments: Bytes::new(),
        }
    }

    fn order(&self) -> (&str, &str, &str, &[u8]) {
        (
            &self.source,
            &self.destination,
            &self.routing_key,
            &self.arguments,
        )
    }

    pub(super) fn properties_key(&self) -> String {
        properties_key(&self.routing_key, &self.arguments)
    }

    pub(super) fn destination_type(&self) -> &'static str {
        if self.to_queue { "queue" } else { "exchange" }
    }

    pub(super) fn to_json(&self, vhost: &Vhost) -> Json {
        json!({
            "source": self.source,
            "vhost": &**vhost.name(),
            "destination": self.destination,
            "destination_type": self.destination_type(),
            "routing_key": self.routing_key,
            "arguments": of_table(&self.arguments),
            "properties_key": self.properties_key(),
        })
    }
}

fn properties_key(routing_key: &str, arguments: &[u8]) -> String {
    let key = utf8_percent_encode(routing_key, PLAIN);
    match (routing_key.is_empty(), arguments.is_empty()) {
        (true, true) => String::from("~"),
        (false, true) => key.to_string(),
        _ => format!(
            "{key}~{}",
            BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(arguments)[..6])
        ),
    }
}

/// Returns the declared bindings of a virtual host, sorted.
pub(super) fn explicit(vhost: &Vhost, topology: &Topology) -> Vec<BindingView> {
    explicit_where(vhost, topology, |_| true)
}

/// Like [`explicit`], keeping only the selected bindings.
pub(super) fn explicit_where(
    vhost: &Vhost,
    topology: &Topology,
    is_selected: impl Fn(&BindingView) -> bool,
) -> Vec<BindingView> {
    let mut bindings: Vec<_> = vhost
        .bindings()
        .filter_map(|record| BindingView::of(&record, topology))
        .filter(is_selected)
        .collect();
    bindings.sort_unstable_by(|one, other| one.order().cmp(&other.order()));
    bindings
}

fn all(vhost: &Vhost, topology: &Topology) -> Vec<BindingView> {
    let implicit = queues::records(vhost)
        .into_iter()
        .map(|queue| BindingView::implicit(&queue.name));
    implicit.chain(explicit(vhost, topology)).collect()
}

fn to_json_list(
    vhost: &Vhost,
    request: &ApiRequest,
    is_asked: impl Fn(&BindingView) -> bool,
) -> Result<Vec<Json>, ApiError> {
    let all = all(vhost, &request.topology);
    let asked = all.iter().filter(|shown| is_asked(shown));
    request
        .memory
        .collect(asked.map(|shown| shown.to_json(vhost)))
}

fn list(request: &ApiRequest) -> ApiResult {
    let mut bindings = Vec::new();
    for vhost in request.vhosts() {
        bindings.append(&mut to_json_list(vhost, request, |_| true)?);
    }
    request.sorted(bindings)
}

fn list_of_vhost(request: &ApiRequest) -> ApiResult {
    request.sorted(to_json_list(request.vhost()?, request, |_| true)?)
}

/// The operator calls this for each of its bindings, so memory use must not grow with the size of the topology.
fn between(request: &ApiRequest) -> ApiResult {
    let vhost = request.vhost()?;
    let implicit = queues::records(vhost)
        .into_iter()
        .map(|queue| BindingView::implicit(&queue.name));
    let explicit = vhost
        .bindings()
        .filter_map(|record| BindingView::of(&record, &request.topology));
    let mut found: Vec<_> = implicit
        .chain(explicit)
        .filter(|shown| is_between(request, shown))
        .collect();
    found.sort_unstable_by(|one, other| one.order().cmp(&other.order()));
    request.sorted(
        request
            .memory
            .collect(found.iter().map(|shown| shown.to_json(vhost)))?,
    )
}

/// Returns whether the binding matches the source and destination in the path.
fn is_between(request: &ApiRequest, shown: &BindingView) -> bool {
    let ends = BindingEnds::of(request);
    shown.source == ends.source
        && shown.destination == ends.destination
        && shown.to_queue == ends.to_queue
}

/// The source and destination in the path.
struct BindingEnds<'c> {
    source: &'c str,
    destination: &'c str,
    to_queue: bool,
}

impl<'c> BindingEnds<'c> {
    fn of(request: &'c ApiRequest) -> Self {
        let to_queue = request.path.iter().any(|(name, _)| name == "queue");
        let destination = if to_queue {
            request.parameter("queue")
        } else {
            request.exchange_name("destination")
        };
        Self {
            source: request.exchange_name("source"),
            destination,
            to_queue,
        }
    }
}

fn one(request: &ApiRequest) -> ApiResult {
    let vhost = request.vhost()?;
    Ok(ApiResponse::Json(found(request)?.to_json(vhost)))
}

/// Returns the binding that the path names.
fn found(request: &ApiRequest) -> Result<BindingView, ApiError> {
    let key = request.parameter("properties");
    let mut all: Vec<_> = all(request.vhost()?, &request.topology)
        .into_iter()
        .filter(|shown| is_between(request, shown))
        .collect();
    let exact = all.iter().position(|shown| shown.properties_key() == key);
    // Some clients percent-decode the key before sending it, so fall back to that form.
    let place = exact.or_else(|| all.iter().position(|shown| decoded_key(shown) == key));
    place
        .map(|place| all.swap_remove(place))
        .ok_or_else(ApiError::not_found)
}

fn decoded_key(shown: &BindingView) -> String {
    match shown.arguments.is_empty() {
        true if !shown.routing_key.is_empty() => shown.routing_key.clone(),
        _ => shown.properties_key(),
    }
}

#[derive(Deserialize)]
struct Body {
    #[serde(default)]
    routing_key: String,
    #[serde(default, deserialize_with = "fields::arguments")]
    arguments: BTreeMap<String, Json>,
}

async fn bind(request: ApiRequest) -> ApiResult {
    let Body {
        routing_key,
        arguments,
    } = request.json()?;
    let vhost = request.target_vhost()?;
    let ends = BindingEnds::of(&request);
    if request.query.flag("strict")
        && vhost
            .exchange(ends.source)
            .is_some_and(|it| it.kind == ExchangeKind::Headers)
        && let Some(key) = ignored_argument(&arguments)
    {
        return Err(ApiError::bad_request(format!(
            "argument {key} would have no effect; check its spelling, or set x-match to all-with-x or any-with-x to \
             match on this header"
        )));
    }
    let arguments = arguments::table(&arguments).map_err(ApiError::bad_request)?;
    // The topology sorts arguments the same way, so this is the key the stored binding will have.
    let key = properties_key(&routing_key, &arguments);
    let bind = Bind {
        source: ends.source.to_owned(),
        destination: ends.destination.to_owned(),
        routing_key,
        arguments,
    };
    let action = if ends.to_queue {
        Action::BindQueue(bind)
    } else {
        Action::BindExchange(bind)
    };
    let to = if ends.to_queue {
        ends.destination
    } else {
        exchanges::named(ends.destination)
    };
    let place = format!(
        "{}/{}",
        utf8_percent_encode(to, PLAIN),
        utf8_percent_encode(&key, KEY)
    );
    request.change(vhost.name(), action).await?;
    Ok(ApiResponse::CreatedAt(place))
}

/// Finds an `x-` argument that a headers exchange would silently ignore.
fn ignored_argument(arguments: &BTreeMap<String, Json>) -> Option<&String> {
    let mode = arguments.get("x-match").and_then(Json::as_str);
    if matches!(mode, Some("all-with-x" | "any-with-x")) {
        return None;
    }
    arguments
        .keys()
        .find(|key| key.starts_with("x-") && *key != "x-match")
}

/// Percent-encoding set for a properties key inside a URL path.
const KEY: &AsciiSet = &PLAIN.remove(b'~');

async fn unbind(request: ApiRequest) -> ApiResult {
    let shown = found(&request)?;
    let bind = Bind {
        source: shown.source,
        destination: shown.destination,
        routing_key: shown.routing_key,
        arguments: shown.arguments,
    };
    let action = if shown.to_queue {
        Action::UnbindQueue(bind)
    } else {
        Action::UnbindExchange(bind)
    };
    request.change(request.parameter("vhost"), action).await?;
    Ok(ApiResponse::Done)
}

/// Returns an empty list for a missing queue or exchange, as RabbitMQ does. rabbitmqadmin depends on this.
fn of_queue(request: &ApiRequest) -> ApiResult {
    request.sorted(to_json_list(request.vhost()?, request, |shown| {
        shown.to_queue && shown.destination == request.parameter("queue")
    })?)
}

fn from_exchange(request: &ApiRequest) -> ApiResult {
    let exchange = request.exchange_name("exchange");
    request.sorted(to_json_list(request.vhost()?, request, |shown| {
        shown.source == exchange
    })?)
}

fn to_exchange(request: &ApiRequest) -> ApiResult {
    let exchange = request.exchange_name("exchange");
    request.sorted(to_json_list(request.vhost()?, request, |shown| {
        !shown.to_queue && shown.destination == exchange
    })?)
}

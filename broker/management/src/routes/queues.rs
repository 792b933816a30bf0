//! Queues.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures::stream;
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};
use warren_contract::node;
use warren_engine::statistics::ConsumerReport;
use warren_json::tables::{of_table, of_value};
use warren_json::{arguments, fields};
use warren_model::ConnectionId;
use warren_platform::blocking;
use warren_queue::{DeleteConditions, QueueFilter};
use warren_session::{MetadataAnswer, MetadataRequest};
use warren_topology::{
    Action, Administration, Policy, QueueDeclaration, QueueRecord, Vhost, is_queue_argument,
};

use super::warren::diagnosed_queues;
use crate::limits::LIST_PART;
use crate::listing::{Columns, Listing};
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Async;
use crate::route_types::{Access, ResponseSize, Route, delete, get, put};
use crate::statistics_json;

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/queues",
        Access::Management,
        ResponseSize::Queues,
        "List the queues visible to the caller.",
        Async(|request| Box::pin(list(request))),
    ),
    get(
        "/api/queues/detailed",
        Access::Management,
        ResponseSize::Queues,
        "Same as `/api/queues`.",
        Async(|request| Box::pin(list(request))),
    ),
    get(
        "/api/queues/{vhost}",
        Access::Management,
        ResponseSize::Queues,
        "List the queues in a virtual host.",
        Async(|request| Box::pin(list_of_vhost(request))),
    ),
    get(
        "/api/queues/{vhost}/{queue}",
        Access::Management,
        ResponseSize::Object,
        "Get a queue. While its type or arguments are being changed, `replaces` names the queue that holds the older \
         messages.",
        Async(|request| Box::pin(one(request))),
    ),
    put(
        "/api/queues/{vhost}/{queue}",
        Access::Management,
        "Declare a queue.",
        Async(|request| Box::pin(declare(request))),
    ),
    delete(
        "/api/queues/{vhost}/{queue}",
        Access::Management,
        "Delete a queue. `if-empty=true` fails if it has ready or delayed messages or undeliverable dead letters, or \
         if it is a quorum queue with unacknowledged messages. `if-unused=true` fails if it has consumers. \
         `if-no-messages=true` fails if it has any messages, including unacknowledged ones.",
        Async(|request| Box::pin(remove(request))),
    ),
    put(
        "/api/queues/{vhost}/{queue}/pause",
        Access::Policymaker,
        "Pause deliveries from a queue. It still accepts publishes.",
        Async(|request| Box::pin(pause(request, true))),
    ),
    put(
        "/api/queues/{vhost}/{queue}/resume",
        Access::Policymaker,
        "Resume deliveries from a queue.",
        Async(|request| Box::pin(pause(request, false))),
    ),
];

async fn list(request: ApiRequest) -> ApiResult {
    let shown = request.vhosts().flat_map(sorted).map(Arc::clone).collect();
    page(request, shown).await
}

async fn list_of_vhost(request: ApiRequest) -> ApiResult {
    let shown = sorted(request.vhost()?)
        .into_iter()
        .map(Arc::clone)
        .collect();
    page(request, shown).await
}

/// Responds with the requested page, or streams the whole list.
///
/// Sorting and filtering work on small outlines, so that only the queues actually returned are converted to full JSON.
async fn page(request: ApiRequest, records: Vec<Arc<QueueRecord>>) -> ApiResult {
    let keys = match Listing::of(&request.query)?.sorts_by() {
        None => None,
        Some(key) => Some(sorted_by(&request, &records, key).await?),
    };
    // Sort on the blocking pool: a node can have 100,000 queues.
    let permit = request.permit.clone();
    let sorted = blocking::run_with_permit(permit, move || {
        let outlines = keys.unwrap_or_else(|| {
            records
                .iter()
                .map(|record| json!({"name": &*record.name}))
                .collect()
        });
        let answer = request.paginated(with_places(outlines));
        (request, records, answer)
    });
    let (request, records, answer) = sorted.await.map_err(|_| ApiError::defect())?;
    let ApiResponse::Json(mut answer) = answer? else {
        return Err(ApiError::not_found());
    };
    let items = match &mut answer {
        Json::Object(page) => page.get_mut("items").map(Json::take),
        list => {
            return Ok(ApiResponse::Stream(streamed(
                request,
                in_order(&list.take(), &records),
            )));
        }
    };
    if let Some(items) = items {
        answer["items"] = to_json_list(&request, &in_order(&items, &records))
            .await?
            .into();
    }
    Ok(ApiResponse::Json(answer))
}

/// The outline field that holds the queue's index.
const PLACE: &str = " place";

/// Tags each outline with its index.
fn with_places(mut outlines: Vec<Json>) -> Vec<Json> {
    for (place, outline) in outlines.iter_mut().enumerate() {
        outline[PLACE] = place.into();
    }
    outlines
}

/// Returns the queues in the order of their outlines.
fn in_order(outlines: &Json, records: &[Arc<QueueRecord>]) -> Vec<Arc<QueueRecord>> {
    let places = outlines
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|item| item[PLACE].as_u64());
    places
        .filter_map(|place| records.get(usize::try_from(place).ok()?).map(Arc::clone))
        .collect()
}

/// Returns an outline of each queue: just its name and the sort field.
async fn sorted_by(
    request: &ApiRequest,
    records: &[Arc<QueueRecord>],
    key: &str,
) -> Result<Vec<Json>, ApiError> {
    let only = Columns::of_names(&["name", key]);
    let mut outlines = Vec::with_capacity(records.len());
    for part in records.chunks(LIST_PART) {
        let charged = request.memory.charged();
        let objects = to_json_list(request, part).await?;
        request.memory.refund_to(charged);
        let of_part = objects.into_iter().map(|object| only.of(&object));
        outlines.append(&mut request.memory.collect(of_part)?);
        tokio::task::yield_now().await;
    }
    Ok(outlines)
}

/// Streams the list in chunks as the client reads. The response is cut short if memory runs out.
fn streamed(request: ApiRequest, records: Vec<Arc<QueueRecord>>) -> Body {
    let parts = stream::try_unfold(
        (request, records, 0),
        |(request, records, sent)| async move {
            if sent > records.len() {
                return Ok::<_, ApiError>(None);
            }
            let part = &records[sent..records.len().min(sent + LIST_PART)];
            let mut text = String::from(if sent == 0 { "[" } else { "" });
            let charged = request.memory.charged();
            for (index, object) in to_json_list(&request, part).await?.into_iter().enumerate() {
                let shown = match &request.columns {
                    Some(columns) => columns.of(&object),
                    None => object,
                };
                text.push_str(if sent + index == 0 { "" } else { "," });
                text.push_str(&shown.to_string());
            }
            request.memory.refund_to(charged);
            let is_last = sent + part.len() == records.len();
            text.push_str(if is_last { "]" } else { "" });
            let next = if is_last {
                records.len() + 1
            } else {
                sent + part.len()
            };
            Ok(Some((Bytes::from(text), (request, records, next))))
        },
    );
    Body::from_stream(parts)
}

/// Converts queues to JSON, including live statistics.
async fn to_json_list(
    request: &ApiRequest,
    records: &[Arc<QueueRecord>],
) -> Result<Vec<Json>, ApiError> {
    let statistics = &request.handles.statistics;
    let is_static = request.query.flag("disable_stats");
    let is_total = request.query.flag("enable_queue_totals");
    let ids = records.iter().map(|record| record.id).collect();
    let filter = QueueFilter {
        queues: Some(ids),
        head_timestamps: !is_static,
        ..QueueFilter::default()
    };
    let reports = if is_static && !is_total {
        Vec::new()
    } else {
        statistics.queues(&request.topology, &filter).await
    };
    let (reports, rates): (HashMap<_, _>, _) = (
        reports
            .into_iter()
            .map(|report| (report.record.id, report))
            .collect(),
        statistics.rates(),
    );
    let shown = records.iter().filter_map(|record| {
        let mut object = to_json(request, request.topology.vhost(&record.vhost)?, record);
        match reports.get(&record.id) {
            Some(report) if is_static => {
                let messages = report.statistics.messages;
                let totals = [
                    ("messages", messages.total()),
                    ("messages_ready", messages.ready),
                    ("messages_unacknowledged", messages.unacked),
                ];
                object.extend(totals.map(|(name, count)| (name.to_owned(), count.into())));
            }
            Some(report) => statistics_json::put_queue(&mut object, report, &rates),
            None => {}
        }
        // RabbitMQ's lists never contain null, and the Python `rabbitmqadmin` crashes on one.
        object.retain(|_, value| !value.is_null());
        Some(Json::Object(object))
    });
    request.memory.collect(shown)
}

/// Returns the consumers of the queues that the filter selects.
pub(super) async fn consumers(request: &ApiRequest, filter: QueueFilter) -> Vec<ConsumerReport> {
    let statistics = &request.handles.statistics;
    let queues = statistics
        .queues(
            &request.topology,
            &QueueFilter {
                consumers: true,
                ..filter
            },
        )
        .await;
    statistics.consumers(&queues).await
}

/// Returns a virtual host's queues sorted by name, including the internal queues of delayed exchanges.
fn sorted(vhost: &Vhost) -> Vec<&Arc<QueueRecord>> {
    let mut records: Vec<_> = vhost.queues().collect();
    records.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    records
}

/// Returns the queues that clients have declared in a virtual host, sorted by name.
pub(super) fn records(vhost: &Vhost) -> Vec<&Arc<QueueRecord>> {
    let mut records = sorted(vhost);
    records.retain(|queue| queue.delayed_exchange().is_none());
    records
}

/// Returns the queue in the path.
pub(super) fn named(request: &ApiRequest) -> Result<&Arc<QueueRecord>, ApiError> {
    let queue = request.vhost()?.queue(request.parameter("queue"));
    queue.ok_or_else(ApiError::not_found)
}

async fn one(request: ApiRequest) -> ApiResult {
    let vhost = request.vhost()?;
    let record = named(&request)?;
    let mut out = to_json(&request, vhost, record);
    if let Some(old) = vhost.replaced_queue(&record.name) {
        out.insert("replaces".to_owned(), (*old.name).into());
    }
    statistics_json::put_limits(&mut out, &request.topology.settings(record));
    let statistics = &request.handles.statistics;
    let filter = QueueFilter {
        queues: Some([record.id].into()),
        consumers: true,
        head_timestamps: true,
        ..QueueFilter::default()
    };
    let reports = statistics.queues(&request.topology, &filter).await;
    let Some(report) = reports.first() else {
        return Ok(ApiResponse::Json(Json::Object(out)));
    };
    statistics_json::put_queue(&mut out, report, &statistics.rates());
    // This scans all queues, so only do it when the diagnosis needs it: for a backlog with no consumers.
    let mut collectors = BTreeSet::new();
    if report.statistics.consumer_count == 0 && report.statistics.messages.ready > 0 {
        collectors = request.topology.dead_letter_collectors(vhost);
    }
    let facts = diagnosed_queues::facts(&request, report, &statistics.rates(), &collectors);
    out.insert("diagnosis".to_owned(), json!(facts.diagnosis()));
    for (name, key) in [
        (
            "exclusive_consumer_tag",
            report.statistics.exclusive_consumer,
        ),
        (
            "single_active_consumer_tag",
            report.statistics.single_active,
        ),
    ] {
        let tag = match key {
            Some(key) => statistics.consumer_tag(key).await,
            None => None,
        };
        out.insert(name.to_owned(), tag.as_deref().into());
    }
    let consumers = statistics.consumers(&reports).await;
    let details = request
        .memory
        .collect(consumers.iter().map(statistics_json::consumer))?;
    out.insert("consumer_details".to_owned(), details.into());
    Ok(ApiResponse::Json(Json::Object(out)))
}

/// Converts a queue's settings to JSON.
pub(super) fn to_json(
    request: &ApiRequest,
    vhost: &Vhost,
    record: &QueueRecord,
) -> Map<String, Json> {
    let state = if request.topology.is_paused(record.id) {
        "paused"
    } else {
        "running"
    };
    let mut arguments = of_table(&record.arguments);
    let kind = record.queue_type();
    // RabbitMQ always shows the queue type among the arguments, even if it wasn't declared.
    arguments["x-queue-type"] = kind.into();
    // RabbitMQ reports this for quorum queues, and NServiceBus depends on it.
    let delivery_limit = (kind == "quorum").then(|| {
        let limit = request.topology.settings(record).delivery_limit;
        limit.map_or_else(|| Json::from("unlimited"), Json::from)
    });
    let policies = vhost.policy_of_queue(record);
    let effective = policies
        .values()
        .into_iter()
        .map(|(key, value)| (key.to_owned(), of_value(value)));
    let mut object = Map::from_iter(
        [
            ("arguments", arguments),
            ("auto_delete", record.auto_delete.into()),
            ("durable", record.durable.into()),
            ("exclusive", record.exclusive_owner.is_some().into()),
            ("internal", record.delayed_exchange().is_some().into()),
            ("name", (*record.name).into()),
            ("node", node::name().into()),
            ("state", state.into()),
            ("type", kind.into()),
            ("vhost", (*record.vhost).into()),
            ("policy", policy_name(policies.policy.as_deref()).into()),
            (
                "operator_policy",
                policy_name(policies.operator.as_deref()).into(),
            ),
            (
                "effective_policy_definition",
                Json::Object(effective.collect()),
            ),
        ]
        .map(|(name, value)| (name.to_owned(), value)),
    );
    object.extend(delivery_limit.map(|limit| ("delivery_limit".to_owned(), limit)));
    if let Some(exchange) = record.delayed_exchange() {
        object.insert("delayed_exchange".to_owned(), exchange.into());
    }
    object
}

/// The body of a declaration. The defaults are RabbitMQ's.
#[derive(Deserialize)]
struct Declared {
    #[serde(default, deserialize_with = "fields::flag")]
    durable: bool,
    #[serde(default, deserialize_with = "fields::flag")]
    auto_delete: bool,
    #[serde(default, deserialize_with = "fields::arguments")]
    arguments: BTreeMap<String, Json>,
    node: Option<String>,
}

/// Returns whether `key` is an unknown `x-` argument, or a known argument without its `x-`.
fn is_unknown_argument(key: &str) -> bool {
    (key.starts_with("x-") && !is_queue_argument(key)) || is_queue_argument(&format!("x-{key}"))
}

/// Rejects arguments that the queue would silently ignore, such as misspelled ones.
pub(crate) fn refuse_unknown_arguments<'a>(
    mut keys: impl Iterator<Item = &'a String>,
) -> Result<(), ApiError> {
    match keys.find(|key| is_unknown_argument(key)) {
        Some(key) => Err(ApiError::bad_request(format!(
            "argument {key} is unknown and would have no effect; see docs/reference/queue-arguments.md for the supported arguments"
        ))),
        None => Ok(()),
    }
}

async fn declare(request: ApiRequest) -> ApiResult {
    let Declared {
        durable,
        auto_delete,
        arguments,
        node,
    } = request.json()?;
    if let Some(other) = node.filter(|node| *node != node::name()) {
        return Err(ApiError::bad_request(format!(
            "Node {other} is not a cluster member"
        )));
    }
    let name = request.parameter("queue").to_owned();
    let vhost = request.target_vhost()?;
    let known = vhost.queue(&name);
    if name.is_empty() {
        return Err(ApiError::bad_request("the queue name must not be empty"));
    }
    if request.query.flag("strict") {
        refuse_unknown_arguments(arguments.keys())?;
    }
    let arguments = arguments::table(&arguments).map_err(ApiError::bad_request)?;
    let generated_name = String::new();
    let declaration = QueueDeclaration {
        name,
        generated_name,
        passive: false,
        durable,
        exclusive: false,
        auto_delete,
        arguments,
    };
    let is_new = known.is_none();
    request
        .declare(vhost.name(), Action::DeclareQueue(declaration))
        .await?;
    if let Some(queue) = known {
        request.handles.amqp.record_queue_use(queue).await;
    }
    Ok(ApiResponse::put(is_new))
}

async fn remove(request: ApiRequest) -> ApiResult {
    let queue = named(&request)?;
    let deletion = MetadataRequest::DeleteQueue {
        connection: ConnectionId::NODE,
        identity: request.caller.identity.clone(),
        vhost: Arc::clone(&queue.vhost),
        name: queue.name.to_string(),
        conditions: DeleteConditions {
            unused: request.query.flag("if-unused"),
            empty: request.query.flag("if-empty"),
            no_messages: request.query.flag("if-no-messages"),
            ..DeleteConditions::default()
        },
    };
    match request.metadata(deletion).await? {
        MetadataAnswer::Deleted(_) | MetadataAnswer::Outcome(_) => Ok(ApiResponse::Done),
    }
}

async fn pause(request: ApiRequest, paused: bool) -> ApiResult {
    let queue = named(&request)?;
    let name = queue.name.to_string();
    request
        .administer(&queue.vhost, Administration::PauseQueue { name, paused })
        .await?;
    Ok(ApiResponse::Done)
}

fn policy_name(policy: Option<&Policy>) -> Option<&str> {
    policy.map(|policy| &*policy.name)
}

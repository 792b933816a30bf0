//! Exchanges.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Map, Value as Json};
use warren_json::tables::of_table;
use warren_json::{arguments, fields};
use warren_topology::{Action, EXCHANGE_ARGUMENTS, ExchangeDeclaration, ExchangeRecord, Vhost};

use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, delete, get, put};
use crate::statistics_json::MessageStats;

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/exchanges",
        Access::Management,
        ResponseSize::Topology,
        "List the exchanges visible to the caller.",
        Sync(list),
    ),
    get(
        "/api/exchanges/{vhost}",
        Access::Management,
        ResponseSize::Topology,
        "List the exchanges in a virtual host.",
        Sync(list_of_vhost),
    ),
    get(
        "/api/exchanges/{vhost}/{exchange}",
        Access::Management,
        ResponseSize::Object,
        "Get an exchange.",
        Sync(one),
    ),
    put(
        "/api/exchanges/{vhost}/{exchange}",
        Access::Management,
        "Declare an exchange.",
        Async(|request| Box::pin(declare(request))),
    ),
    delete(
        "/api/exchanges/{vhost}/{exchange}",
        Access::Management,
        "Delete an exchange. With `if-unused=true`, fails if the exchange has bindings.",
        Async(|request| Box::pin(remove(request))),
    ),
];

fn list(request: &ApiRequest) -> ApiResult {
    let all = request.vhosts().flat_map(records);
    request.paginated(to_json_list(request, all)?)
}

fn list_of_vhost(request: &ApiRequest) -> ApiResult {
    request.paginated(to_json_list(request, records(request.vhost()?))?)
}

/// Returns the exchanges of a virtual host, sorted by name.
fn records(vhost: &Vhost) -> impl Iterator<Item = (&Vhost, &Arc<ExchangeRecord>)> {
    let mut records: Vec<_> = vhost.exchanges().collect();
    records.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    records.into_iter().map(move |record| (vhost, record))
}

fn to_json_list<'a>(
    request: &ApiRequest,
    records: impl Iterator<Item = (&'a Vhost, &'a Arc<ExchangeRecord>)>,
) -> Result<Vec<Json>, ApiError> {
    let reports = request.handles.statistics.exchanges();
    let rates = request.handles.statistics.rates();
    let has_statistics = !request.query.flag("disable_stats");
    request.memory.collect(records.map(|(vhost, record)| {
        let mut object = to_json(vhost, record);
        let name = (Arc::clone(&record.vhost), Arc::clone(&record.name));
        if has_statistics && let Some(report) = reports.get(&name) {
            MessageStats::of_exchange(report).put_into(&mut object, &rates);
        }
        Json::Object(object)
    }))
}

fn one(request: &ApiRequest) -> ApiResult {
    let name = request.exchange_name("exchange");
    let named = records(request.vhost()?).filter(|(_, record)| *record.name == *name);
    let object = to_json_list(request, named)?.pop();
    object
        .map(ApiResponse::Json)
        .ok_or_else(ApiError::not_found)
}

fn to_json(vhost: &Vhost, record: &ExchangeRecord) -> Map<String, Json> {
    let mut object = Map::from_iter([
        ("arguments".to_owned(), of_table(&record.arguments)),
        ("auto_delete".to_owned(), record.auto_delete.into()),
        ("durable".to_owned(), record.durable.into()),
        ("internal".to_owned(), record.internal.into()),
        ("name".to_owned(), (*record.name).into()),
        ("type".to_owned(), record.type_name().into()),
        ("vhost".to_owned(), (*record.vhost).into()),
    ]);
    if let Some(policy) = vhost.policy_of_exchange(&record.name).policy {
        object.insert("policy".to_owned(), (*policy.name).into());
    }
    object
}

/// The body of a declaration. The defaults are RabbitMQ's.
#[derive(Deserialize)]
struct Body {
    #[serde(rename = "type", default = "direct")]
    kind: String,
    #[serde(default, deserialize_with = "fields::flag")]
    durable: bool,
    #[serde(default, deserialize_with = "fields::flag")]
    auto_delete: bool,
    #[serde(default, deserialize_with = "fields::flag")]
    internal: bool,
    #[serde(default, deserialize_with = "fields::arguments")]
    arguments: BTreeMap<String, Json>,
}

fn direct() -> String {
    String::from("direct")
}

async fn declare(request: ApiRequest) -> ApiResult {
    let Body {
        kind,
        durable,
        auto_delete,
        internal,
        arguments,
    } = request.json()?;
    let name = request.exchange_name("exchange").to_owned();
    let vhost = request.target_vhost()?;
    let is_new = vhost.exchange(&name).is_none();
    if request.query.flag("strict") {
        check_effect(&arguments, &name, vhost)?;
    }
    let arguments = arguments::table(&arguments).map_err(ApiError::bad_request)?;
    let declaration = ExchangeDeclaration {
        name,
        kind,
        passive: false,
        durable,
        auto_delete,
        internal,
        arguments,
    };
    request
        .declare(vhost.name(), Action::DeclareExchange(declaration))
        .await?;
    Ok(ApiResponse::put(is_new))
}

/// For `strict=true`: rejects arguments that would have no effect. RabbitMQ accepts these silently.
fn check_effect(
    arguments: &BTreeMap<String, Json>,
    name: &str,
    vhost: &Vhost,
) -> Result<(), ApiError> {
    if let Some(key) = arguments
        .keys()
        .find(|key| !EXCHANGE_ARGUMENTS.contains(&key.as_str()))
    {
        return Err(ApiError::bad_request(format!(
            "argument {key} is unknown and would have no effect; valid exchange arguments are {}",
            EXCHANGE_ARGUMENTS.join(", ")
        )));
    }
    let Some(existing) = vhost.exchange(name) else {
        return Ok(());
    };
    // The usual equivalence check covers all arguments but these.
    let current = of_table(&existing.arguments);
    for key in ["hash-header", "hash-property"] {
        if arguments.get(key) != current.get(key) {
            return Err(ApiError::bad_request(format!(
                "inequivalent arg '{key}' for exchange '{name}': the current value is {}",
                current[key]
            )));
        }
    }
    Ok(())
}

async fn remove(request: ApiRequest) -> ApiResult {
    let vhost = request.vhost()?;
    let name = request.exchange_name("exchange").to_owned();
    if vhost.exchange(&name).is_none() {
        return Err(ApiError::not_found());
    }
    let if_unused = request.query.flag("if-unused");
    request
        .change(vhost.name(), Action::DeleteExchange { name, if_unused })
        .await?;
    Ok(ApiResponse::Done)
}

/// Returns an exchange's name as it appears in paths.
pub(super) fn named(name: &str) -> &str {
    if name.is_empty() { "amq.default" } else { name }
}

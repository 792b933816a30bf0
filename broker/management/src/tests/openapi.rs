//! Generates `docs/reference/openapi.json`, and checks real responses against it.
//!
//! The route table supplies paths, summaries and access rules, and [`operation`] adds each route's types from
//! `warren-contract`. They are kept out of the route table so that the broker binary contains no schemas.

use std::sync::LazyLock;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use warren_contract::declared::DeclaredObject;
use warren_contract::queues::{self, Page};
use warren_contract::{
    backup, drains, history, members, messages, migration, node, problems, queue_restore, scaling,
    session, statistics, topology,
};

use super::*;
use crate::route_types::Route;

const PREFIX: &str = "/api/warren/";

const JSON: &str = "application/json";

/// Query parameters with their JSON types.
type Parameters = &'static [(&'static str, &'static str)];

const SORTING: Parameters = &[("sort", "string"), ("sort_reverse", "boolean")];
const PAGING: Parameters = &[
    ("page", "integer"),
    ("page_size", "integer"),
    ("name", "string"),
    ("use_regex", "boolean"),
];

/// Returns the types of a route. Add a line here for each new route under `/api/warren`.
fn operation(route: &Route) -> Operation {
    use Method::{Delete, Get, Post, Put};
    match (route.method, &route.path[PREFIX.len()..]) {
        (Get, "backup") => returns::<backup::BackupOverview>(),
        (Put | Delete, "backup/demotion") => no_content(),
        (Post, "backup/full-backup") => returns::<backup::FullBackupRequested>(),
        (Get, "backup/queue-restore") => returns::<queue_restore::Report>(),
        (Post, "backup/queue-restore") => {
            returns::<queue_restore::Report>().takes::<queue_restore::Selection>()
        }
        (Get, "bindings/{vhost}") => returns::<Page<queues::Binding>>().query(PAGING).query(&[
            ("source", "string"),
            ("destination", "string"),
            ("destination_type", "string"),
        ]),
        (Get, "declared") => returns::<Vec<DeclaredObject>>().query(&[
            ("kind", "string"),
            ("vhost", "string"),
            ("name", "string"),
        ]),
        (Get, "migration") => returns::<Option<migration::Status>>(),
        (Put, "migration") => {
            returns::<Option<migration::Status>>().takes::<migration::StepRequest>()
        }
        (Post, "migration/plan") => {
            returns::<migration::Plan>().takes::<migration::SourceSettings>()
        }
        (Put, "migration/source") => {
            returns::<migration::Status>().takes::<migration::SourceSettings>()
        }
        (Get, "drains") => returns::<Vec<drains::Drain>>().query(SORTING),
        (Put, "drains/{client}") => {
            returns::<drains::DrainProgress>().takes::<drains::DrainRequest>()
        }
        (Delete, "drains/{client}") => no_content(),
        (Put, "transfer-leadership") => no_content(),
        (Get, "history") => returns::<history::NodeHistory>().query(&[("since", "integer")]),
        (Get, "members") => returns::<Vec<members::Member>>(),
        (Put, "members-limit") => no_content().takes::<members::MembersLimit>(),
        (Delete, "members/{node}") => no_content(),
        (Get, "memory") => returns::<warren_contract::memory::MemoryReport>(),
        (Get, "node") => returns::<node::ContactedNode>(),
        (Get, "problems") => returns::<Vec<problems::Problem>>(),
        (Put, "problems/join-refused") => no_content(),
        (Get, "queues") => returns::<queues::QueuePage>()
            .query(PAGING)
            .query(SORTING)
            .query(&[
                ("vhost", "string"),
                ("type", "string"),
                ("dead_letters", "boolean"),
            ]),
        (Get, "queues/{vhost}/{queue}/history") => returns::<history::QueueHistory>(),
        (Get, "queues/{vhost}/{queue}/messages") => returns::<Vec<messages::PeekedMessage>>()
            .query(&[
                ("count", "integer"),
                ("skip", "integer"),
                ("ids", "string"),
                ("truncate", "integer"),
                ("typed_headers", "boolean"),
            ]),
        (Get, "queues/{vhost}/{queue}/search") => returns::<messages::SearchStep>().query(&[
            ("text", "string"),
            ("header", "array"),
            ("reason", "string"),
            ("source", "string"),
            ("since", "integer"),
            ("until", "integer"),
            ("cursor", "string"),
            ("limit", "integer"),
        ]),
        (Get, "queues/{vhost}/{queue}/tail") => {
            returns_as::<messages::TailLine>("application/x-ndjson")
                .query(&[("truncate", "integer")])
        }
        (Post, "queues/{vhost}/{queue}/discard") => {
            returns::<messages::Discarded>().takes::<messages::DiscardRequest>()
        }
        (Get, "queues/{vhost}/{queue}/drop-rules") => returns::<queues::DropRules>(),
        (Post, "queues/{vhost}/{queue}/move") => {
            returns::<messages::Moved>().takes::<messages::MoveRequest>()
        }
        (Post, "queues/{vhost}/{queue}/replace") => {
            returns::<queues::Replaced>().takes::<queues::ReplaceRequest>()
        }
        (Post, "queues/{vhost}/{queue}/replay") => {
            returns::<messages::Replayed>().takes::<messages::ReplayRequest>()
        }
        (Get, "scaling") => returns::<Vec<scaling::ExplainedConsumer>>().query(SORTING),
        (Put, "scaling") => no_content().takes::<scaling::Report>(),
        (Post, "session") => returns::<session::Session>(),
        (Delete, "session") => no_content(),
        (Post, "session/code") => returns::<session::LoginCode>(),
        (Get, "statistics") => returns_as::<statistics::Line>("application/x-ndjson")
            .query(&[("queue", "array"), ("pattern", "array")]),
        (Get, "topology") => returns::<topology::TopologyVersion>(),
        (Get, "vhosts/{vhost}/metrics") => returns_as::<String>("text/plain"),
        (method, _) => panic!(
            "{} {} has no types: define them in warren-contract, and list them in {}",
            method.name(),
            route.path,
            file!()
        ),
    }
}

type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// What a route takes and returns.
#[derive(Default)]
struct Operation {
    query: Vec<(&'static str, &'static str)>,
    request: Option<SchemaFn>,
    /// The media type and schema of a 200 response. `None` means 204.
    response: Option<(&'static str, SchemaFn)>,
}

fn no_content() -> Operation {
    Operation::default()
}

fn returns<T: JsonSchema>() -> Operation {
    returns_as::<T>(JSON)
}

fn returns_as<T: JsonSchema>(media_type: &'static str) -> Operation {
    Operation {
        response: Some((media_type, SchemaGenerator::subschema_for::<T>)),
        ..Operation::default()
    }
}

impl Operation {
    fn takes<T: JsonSchema>(mut self) -> Self {
        self.request = Some(SchemaGenerator::subschema_for::<T>);
        self
    }

    fn query(mut self, parameters: Parameters) -> Self {
        self.query.extend(parameters);
        self
    }
}

/// The body of every error response.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "only its schema is used")]
struct Error {
    /// A short name, such as `bad_request`.
    error: String,
    /// What went wrong.
    reason: String,
}

fn typed_routes() -> impl Iterator<Item = &'static Route> {
    routes::all().filter(|route| route.path.starts_with(PREFIX))
}

static DOCUMENT: LazyLock<Json> = LazyLock::new(|| {
    let mut responses = SchemaSettings::draft2020_12()
        .for_serialize()
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .into_generator();
    let mut paths = json!({});
    for route in typed_routes() {
        paths[route.path][route.method.name().to_lowercase()] = describe(route, &mut responses);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Warren API",
            "version": "v1",
            "description": "Warren's extensions to RabbitMQ's management API. Clients should ignore fields and enum values that they don't know. With RabbitMQ's `columns` parameter, a response has only the fields that it names.",
        },
        "paths": paths,
        "security": [{"password": []}, {"token": []}],
        "components": {
            "schemas": responses.take_definitions(true),
            "securitySchemes": {
                "password": {"type": "http", "scheme": "basic"},
                "token": {"type": "http", "scheme": "bearer"},
            },
        },
    })
});

/// Returns a route's OpenAPI operation, and adds the types of its responses to `responses`.
fn describe(route: &Route, responses: &mut SchemaGenerator) -> Json {
    let Operation {
        query,
        request,
        response,
    } = operation(route);
    let mut parameters = Vec::new();
    for segment in route.path.split('/').filter(|it| it.starts_with('{')) {
        let name = segment.trim_matches(['{', '}']);
        parameters.push(
            json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}}),
        );
    }
    for (name, kind) in query {
        parameters.push(json!({"name": name, "in": "query", "schema": {"type": kind}}));
    }
    let error = responses.subschema_for::<Error>();
    let words = route.path[PREFIX.len()..].split(|it: char| !it.is_alphanumeric());
    let words: Vec<_> = words.filter(|it| !it.is_empty()).collect();
    let mut described = json!({
        "operationId": format!("{}_{}", route.method.name().to_lowercase(), words.join("_")),
        "description": route.summary,
        "x-access": format!("{:?}", route.access).to_lowercase(),
        "parameters": parameters,
        "responses": {"default": {"description": "An error.", "content": {JSON: {"schema": error}}}},
    });
    if let Some((media_type, schema)) = response {
        described["responses"]["200"] = json!({"description": "Success.", "content": {media_type: {"schema": schema(responses)}}});
    } else {
        described["responses"]["204"] = json!({"description": "Success."});
    }
    if let Some(schema) = request {
        // Request schemas are inlined, because a type with defaults has another schema in a request than in a response.
        let mut requests = SchemaSettings::draft2020_12()
            .with(|settings| settings.inline_subschemas = true)
            .into_generator();
        described["requestBody"] =
            json!({"required": true, "content": {JSON: {"schema": schema(&mut requests)}}});
    }
    described
}

/// Checks `value` against one of the document's schemas. The error has the JSON pointer `at` of the first mismatch.
///
/// This covers the keywords that schemars emits for our types, and panics on any other. The jsonschema crate would add 30
/// dependencies, and a serde_json feature that makes tested binaries parse numbers differently from shipped ones.
fn validate(schema: &Json, value: &Json, at: &str) -> Result<(), String> {
    for (keyword, rule) in schema.as_object().into_iter().flatten() {
        let list = rule
            .as_array()
            .map_or_else(|| std::slice::from_ref(rule), Vec::as_slice);
        let fields = value.as_object().into_iter().flatten();
        let holds = match keyword.as_str() {
            "description" | "default" | "format" => true,
            "type" => list.iter().any(|name| has_type(value, name)),
            "const" => value == rule,
            "enum" => list.contains(value),
            "minimum" => value.as_f64().is_none_or(|it| Some(it) >= rule.as_f64()),
            "required" => {
                !value.is_object()
                    || list
                        .iter()
                        .all(|name| name.as_str().and_then(|it| value.get(it)).is_some())
            }
            "oneOf" | "anyOf" => list.iter().any(|it| validate(it, value, at).is_ok()),
            "uniqueItems" => {
                let items = value.as_array().map_or(&[][..], Vec::as_slice);
                (0..items.len()).all(|index| !items[..index].contains(&items[index]))
            }
            "$ref" => {
                let target = rule.as_str().and_then(|it| DOCUMENT.pointer(&it[1..]));
                validate(target.expect("a schema in the document"), value, at)?;
                true
            }
            "items" => {
                for (index, item) in value.as_array().into_iter().flatten().enumerate() {
                    validate(rule, item, &format!("{at}/{index}"))?;
                }
                true
            }
            "properties" => {
                for (name, field) in fields {
                    validate(&rule[name], field, &format!("{at}/{name}"))?;
                }
                true
            }
            "additionalProperties" => {
                for (name, field) in fields.filter(|(name, _)| schema["properties"][name].is_null())
                {
                    validate(rule, field, &format!("{at}/{name}"))?;
                }
                true
            }
            other => panic!("the validator doesn't know the keyword {other}"),
        };
        if !holds {
            return Err(format!("at '{at}': expected {keyword} {rule}"));
        }
    }
    if *schema == false {
        return Err(format!("at '{at}': unexpected field"));
    }
    Ok(())
}

fn has_type(value: &Json, name: &Json) -> bool {
    match value {
        Json::Null => name == "null",
        Json::Bool(_) => name == "boolean",
        Json::Number(number) => name == "number" || name == "integer" && !number.is_f64(),
        Json::String(_) => name == "string",
        Json::Array(_) => name == "array",
        Json::Object(_) => name == "object",
    }
}

fn documented(route: &Route) -> &'static Json {
    &DOCUMENT["paths"][route.path][route.method.name().to_lowercase()]["responses"]
}

/// Panics if a response from `/api/warren` contradicts the document. `body` is null if it wasn't JSON.
pub(super) fn check_response(method: &str, path: &str, status: StatusCode, body: &Json) {
    let matches = |route: &&Route| {
        let mut segments = route.path.split('/').zip(path.split('/'));
        route.method.name() == method
            && route.path.split('/').count() == path.split('/').count()
            && segments.all(|(wanted, actual)| wanted == actual || wanted.starts_with('{'))
    };
    let Some(route) = typed_routes().find(matches) else {
        return;
    };
    let key = if status.is_success() {
        status.as_str()
    } else {
        "default"
    };
    let response = &documented(route)[key];
    assert!(
        response.is_object(),
        "{method} {path}: status {status} is not in openapi.json"
    );
    if body.is_null() && response["content"][JSON].is_null() {
        return;
    }
    let content = response["content"]
        .as_object()
        .and_then(|it| it.values().next());
    if let Err(error) = validate(&content.expect("a documented body")["schema"], body, "") {
        panic!("{method} {path} contradicts openapi.json {error}\n{body}");
    }
}

/// Fails for a route without types. Writes the document if `WARREN_UPDATE` is set.
#[test]
fn document_is_up_to_date() {
    const FILE: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/openapi.json"
    );
    let text = format!("{:#}\n", *DOCUMENT);
    for rust in ["[`", "`None`"] {
        assert!(
            !text.contains(rust),
            "descriptions are for users, so reword the doc comment with {rust}"
        );
    }
    if std::env::var_os("WARREN_UPDATE").is_some() {
        return std::fs::write(FILE, text).expect("written");
    }
    assert!(
        std::fs::read_to_string(FILE).is_ok_and(|stored| stored == text),
        "docs/reference/openapi.json is out of date: run WARREN_UPDATE=1 cargo test -p warren-management"
    );
}

#[test]
#[should_panic(expected = "contradicts openapi.json at '/0/since'")]
fn response_of_another_shape_is_detected() {
    let problem =
        json!({"kind": "volume_full", "message": "", "since": "noon", "lacks_messages": true});
    check_response("GET", problems::PATH, StatusCode::OK, &json!([problem]));
}

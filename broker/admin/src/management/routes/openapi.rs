//! `/api/openapi.json`: an OpenAPI document of all routes. `docs/management.md` lists the differences from RabbitMQ's
//! bodies and responses.

use serde_json::{Map, Value as Json, json};

use crate::management::request::ApiRequest;
use crate::management::response::{ApiResponse, ApiResult};
use crate::management::route_types::Handler::Sync;
use crate::management::route_types::{Access, Method, ResponseSize, Route, get};

pub(super) const ROUTES: &[Route] = &[get(
    "/api/openapi.json",
    Access::Login,
    ResponseSize::List,
    "This document.",
    Sync(document),
)];

fn document(_call: &ApiRequest) -> ApiResult {
    Ok(ApiResponse::Json(json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Warren's management API",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The part of RabbitMQ's management API that Warren has.",
        },
        "security": [{"basic": []}, {"bearer": []}],
        "components": {
            "securitySchemes": {
                "basic": {"type": "http", "scheme": "basic"},
                "bearer": {"type": "http", "scheme": "bearer"},
            },
            "schemas": {
                "Failure": {
                    "type": "object",
                    "properties": {"error": {"type": "string"}, "reason": {"type": "string"}},
                    "required": ["error", "reason"],
                },
            },
        },
        "paths": paths(),
    })))
}

fn paths() -> Json {
    let mut paths = Map::new();
    for route in super::all() {
        let path = paths.entry(route.path).or_insert_with(|| json!({}));
        path[route.method.name().to_ascii_lowercase()] = operation(route);
    }
    Json::Object(paths)
}

fn operation(route: &Route) -> Json {
    let parameters: Json = parameters(route.path)
        .map(|name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}}))
        .collect();
    let failure = json!({
        "description": "It failed.",
        "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Failure"}}},
    });
    let mut operation = json!({
        "summary": route.summary,
        "description": needed(route.access),
        "parameters": parameters,
        "responses": {"2XX": {"description": "It succeeded."}, "default": failure},
    });
    if matches!(route.method, Method::Put | Method::Post) {
        operation["requestBody"] =
            json!({"content": {"application/json": {"schema": {"type": "object"}}}});
    }
    operation
}

/// Returns the names in braces.
fn parameters(path: &str) -> impl Iterator<Item = &str> {
    path.split('/')
        .filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'))
}

fn needed(access: Access) -> String {
    match access.tags() {
        [] => String::from("For all authenticated users."),
        [tag] => format!("For users with the tag {tag}."),
        tags => format!("For users with one of the tags {}.", tags.join(", ")),
    }
}

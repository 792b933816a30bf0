//! Tests of the API on a real node, through its router.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::ConnectInfo;
use axum::http::{HeaderMap, Request, StatusCode};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value as Json, json};
use tower::ServiceExt;
use warren_backup::parameters::Parameters;
use warren_config::{Config, ListenersConfig, ManagementConfig, Sources};
use warren_definitions::read_definitions;
use warren_net::http::server::ClientAddress;
use warren_node::lifecycle::{Node, Startup};
use warren_server::Admission;

use crate::Admin;
use crate::route_types::Method;
use crate::routes;

mod bounds;
mod dead_letters;
mod declared;
mod definitions;
mod diagnosed_queues;
mod documents;
mod drains;
mod messages;
mod node_user;
mod objects;
mod openapi;
mod pause;
mod peek;
mod rights;
mod scaling;
mod selected_messages;
mod sessions;
mod shapes;
mod shovels;
mod statistics;
mod ui;

/// Only a node that hangs takes this long.
const HANG: Duration = Duration::from_secs(120);

/// A node and the router of its API.
struct World {
    node: Node,
    admin: Admin,
    router: Router,
    directory: tempfile::TempDir,
}

/// A response of the API.
#[derive(Debug)]
struct Answered {
    status: StatusCode,
    headers: HeaderMap,
    body: Json,
}

impl Answered {
    fn reason(&self) -> &str {
        self.body["reason"].as_str().unwrap_or_default()
    }
}

impl World {
    async fn start() -> Self {
        Self::start_with_rate(0).await
    }

    async fn start_with_rate(requests_per_second: u32) -> Self {
        Self::start_with(requests_per_second, |_| Config::default()).await
    }

    /// Starts a node with settings from `config`, which can write files into a directory.
    async fn start_with(requests_per_second: u32, config: impl FnOnce(&Path) -> Config) -> Self {
        let directory = tempfile::tempdir().expect("a directory for the data");
        let free: SocketAddr = (Ipv4Addr::LOCALHOST, 0).into();
        let listeners = ListenersConfig {
            amqp: vec![free],
            metrics: Some(free),
            management: Some(free),
            ..ListenersConfig::default()
        };
        let config = Config {
            data_dir: directory.path().to_path_buf(),
            listeners,
            ..config(directory.path())
        };
        let mut startup = Startup::prepare(Sources::default(), config.clone()).expect("free ports");
        let definitions = read_definitions(&config, false, &startup.metrics().problems)
            .expect("valid definitions");
        let recovered = startup.recover().await.expect("an empty log");
        let mut node = startup.start_tasks(recovered).await.expect("it starts");
        let parameters = Arc::new(Parameters::new(node.handles()));
        let admin = Admin::new(node.handles(), parameters, None);
        admin.create_configured(definitions, &config).await;
        admin.start_moves(&node);
        node.serve(&admin.router(&config.management), Admission::Open);
        let router = admin.router(&ManagementConfig {
            requests_per_second,
            ..ManagementConfig::default()
        });
        Self {
            node,
            admin,
            router,
            directory,
        }
    }

    /// Sends a request as the node's own user.
    async fn ask(&self, method: Method, path: &str, body: Json) -> Answered {
        self.ask_as(("guest", "guest"), method, path, body).await
    }

    async fn get(&self, path: &str) -> Json {
        let answered = self.ask(Method::Get, path, Json::Null).await;
        assert_eq!(answered.status, StatusCode::OK, "{path}: {answered:?}");
        answered.body
    }

    async fn put(&self, path: &str, body: Json) -> StatusCode {
        self.ask(Method::Put, path, body).await.status
    }

    async fn post(&self, path: &str, body: Json) -> Answered {
        self.ask(Method::Post, path, body).await
    }

    /// Publishes a text to a queue.
    async fn publish(&self, queue: &str, payload: &str) {
        let body = json!({"routing_key": queue, "payload": payload, "payload_encoding": "string", "properties": {}});
        let answer = self.post("/exchanges/%2F/amq.default/publish", body).await;
        assert_eq!(answer.body, json!({"routed": true}));
    }

    async fn delete(&self, path: &str) -> StatusCode {
        self.ask(Method::Delete, path, Json::Null).await.status
    }

    async fn ask_as(
        &self,
        login: (&str, &str),
        method: Method,
        path: &str,
        body: Json,
    ) -> Answered {
        self.answered(self.request(login, method, path, body)).await
    }

    fn request(
        &self,
        (user, password): (&str, &str),
        method: Method,
        path: &str,
        body: Json,
    ) -> Request<Body> {
        let credentials = BASE64_STANDARD.encode(format!("{user}:{password}"));
        let body = if body.is_null() {
            Body::empty()
        } else {
            Body::from(body.to_string())
        };
        let request = Request::builder()
            .method(method.name())
            .uri(format!("/api{path}"))
            .header("authorization", format!("Basic {credentials}"));
        from_here(request.body(body).expect("a request"))
    }

    /// Sends a prepared request.
    async fn send(&self, request: Request<Body>) -> Answered {
        self.answered(from_here(request)).await
    }

    /// Sends a request, and checks the response against the OpenAPI document.
    async fn answered(&self, request: Request<Body>) -> Answered {
        let method = request.method().clone();
        let uri = request.uri().clone();
        let response = self
            .router
            .clone()
            .oneshot(request)
            .await
            .expect("it cannot fail");
        let status = response.status();
        let headers = response.headers().clone();
        let body = to_bytes(response.into_body(), usize::MAX)
            .await
            .expect("a body");
        let body = serde_json::from_slice(&body).unwrap_or_default();
        // `columns` strips fields from the response.
        if !uri.query().is_some_and(|query| query.contains("columns=")) {
            openapi::check_response(method.as_str(), uri.path(), status, &body);
        }
        Answered {
            status,
            headers,
            body,
        }
    }

    /// Creates a user with the password `secret`, these tags, and permissions in `/` for names that begin with `m`.
    async fn add_user(&self, name: &str, tags: &str) {
        let made = self
            .put(
                &format!("/users/{name}"),
                json!({"password": "secret", "tags": tags}),
            )
            .await;
        assert_eq!(made, StatusCode::CREATED);
        let rights = json!({"configure": "^m", "write": "^m", "read": "^m"});
        assert_eq!(
            self.put(&format!("/permissions/%2F/{name}"), rights).await,
            StatusCode::CREATED
        );
    }

    async fn stop(self) {
        self.node.stop(async { true }).await;
    }
}

/// Adds the address of a client on this host.
fn from_here(mut request: Request<Body>) -> Request<Body> {
    let peer = ClientAddress {
        address: (Ipv4Addr::LOCALHOST, 50_000).into(),
        via: None,
    };
    request.extensions_mut().insert(ConnectInfo(peer));
    request
}

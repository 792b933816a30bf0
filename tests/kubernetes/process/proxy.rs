//! A proxy for the API server. It forwards requests with the rights of an administrator, records them,
//! and fails on demand.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use kube::Client;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// Larger than any request of the operator.
const REQUEST_LENGTH_MAX: usize = 1 << 20;

/// One request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) query: String,
    /// True if the request asks for metadata only.
    pub(crate) is_for_metadata: bool,
}

impl Call {
    /// Returns whether the request can change an object.
    pub(crate) fn is_write(&self) -> bool {
        self.method != Method::GET
    }

    /// Returns whether the request is a watch.
    pub(crate) fn is_watch(&self) -> bool {
        self.query.contains("watch=true")
    }

    /// Returns whether the request reads or renews a Lease.
    pub(crate) fn is_about_a_lease(&self) -> bool {
        self.path.contains("/leases")
    }

    /// Returns whether the request reads a collection: the path ends with a kind and not with a
    /// name.
    pub(crate) fn is_list(&self) -> bool {
        let mut words = self.path.trim_start_matches('/').split('/');
        let skipped = if words.next() == Some("api") { 1 } else { 2 };
        let rest: Vec<&str> = words.skip(skipped).collect();
        let in_collection = match rest.as_slice() {
            ["namespaces", _, kind] => !kind.is_empty(),
            [_] => true,
            _ => false,
        };
        self.method == Method::GET && in_collection && !self.is_watch()
    }
}

/// Treatment of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
    /// The proxy sends this answer and does not forward the request.
    Refuse(StatusCode),
    /// The proxy forwards the request, and replaces the answer by this one.
    Lie(StatusCode),
    /// The proxy forwards the request and never answers.
    Silence,
    /// The proxy forwards the request after this delay.
    Delay(Duration),
}

type Rule = Box<dyn FnMut(&Call) -> Option<Harm> + Send>;

struct Shared {
    upstream: Client,
    calls: Mutex<Vec<Call>>,
    rule: Mutex<Option<Rule>>,
}

/// A proxy that runs until it is dropped.
pub(crate) struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
    task: JoinHandle<Result<(), std::io::Error>>,
}

impl Proxy {
    pub(crate) async fn start(upstream: Client) -> Self {
        let shared = Arc::new(Shared {
            upstream,
            calls: Mutex::default(),
            rule: Mutex::default(),
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let router = Router::new().fallback(pass_on).with_state(shared.clone());
        let task = tokio::spawn(axum::serve(listener, router).into_future());
        Self {
            address,
            shared,
            task,
        }
    }

    /// A kubeconfig for the proxy.
    pub(crate) fn kubeconfig(&self) -> String {
        json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "proxy", "cluster": {"server": format!("http://{}", self.address)}}],
            "users": [{"name": "nobody", "user": {}}],
            "contexts": [{"name": "proxy", "context": {"cluster": "proxy", "user": "nobody"}}],
            "current-context": "proxy",
        })
        .to_string()
    }

    /// Applies `rule` to all following requests.
    pub(crate) fn harm(&self, rule: impl FnMut(&Call) -> Option<Harm> + Send + 'static) {
        *lock(&self.shared.rule) = Some(Box::new(rule));
    }

    /// Forwards all following requests.
    pub(crate) fn heal(&self) {
        *lock(&self.shared.rule) = None;
    }

    /// Requests since the last call.
    pub(crate) fn take_calls(&self) -> Vec<Call> {
        std::mem::take(&mut *lock(&self.shared.calls))
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn pass_on(
    State(shared): State<Arc<Shared>>,
    request: Request,
) -> Result<Response, Infallible> {
    let accepted = request.headers().get(header::ACCEPT);
    let call = Call {
        method: request.method().clone(),
        path: request.uri().path().to_owned(),
        query: request.uri().query().unwrap_or_default().to_owned(),
        is_for_metadata: accepted.is_some_and(|accepted| {
            String::from_utf8_lossy(accepted.as_bytes()).contains("PartialObjectMetadata")
        }),
    };
    let harm = lock(&shared.rule).as_mut().and_then(|rule| rule(&call));
    lock(&shared.calls).push(call);
    match harm {
        Some(Harm::Refuse(code)) => return Ok(failure(code)),
        Some(Harm::Delay(delay)) => tokio::time::sleep(delay).await,
        _ => {}
    }
    let answer = send(&shared.upstream, request).await;
    match harm {
        Some(Harm::Lie(code)) => Ok(failure(code)),
        Some(Harm::Silence) => std::future::pending().await,
        _ => Ok(answer),
    }
}

async fn send(upstream: &Client, request: Request) -> Response {
    let (mut parts, body) = request.into_parts();
    // The client sends its own headers of this kind.
    [header::HOST, header::CONNECTION, header::CONTENT_LENGTH]
        .iter()
        .for_each(|name| drop(parts.headers.remove(name)));
    let body = to_bytes(body, REQUEST_LENGTH_MAX).await.unwrap();
    let request = http::Request::from_parts(parts, kube::client::Body::from(body));
    match upstream.send(request).await {
        Ok(answer) => answer.map(Body::new),
        Err(error) => (StatusCode::BAD_GATEWAY, error.to_string()).into_response(),
    }
}

/// An error in the format of the API server.
fn failure(code: StatusCode) -> Response {
    let reason = match code {
        StatusCode::CONFLICT => "Conflict",
        StatusCode::GONE => "Expired",
        StatusCode::TOO_MANY_REQUESTS => "TooManyRequests",
        _ => "InternalError",
    };
    let status = json!({
        "apiVersion": "v1", "kind": "Status", "status": "Failure", "code": code.as_u16(), "reason": reason, "message": "told to",
    });
    (
        code,
        [(header::CONTENT_TYPE, "application/json")],
        status.to_string(),
    )
        .into_response()
}

//! The admission webhook that adds the sidecar to labelled pods.
//!
//! The chart uses it only on clusters without mutating admission policies. Every operator pod serves it, whether it leads or
//! not. [`sidecar`] changes the pod, and `certificate` keeps the API server's trust in this process.

mod certificate;
pub mod sidecar;

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use base64::prelude::{BASE64_STANDARD, Engine};
use kube::Client;
use serde::Deserialize;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::platform::{Shutdown, server};
use certificate::Rotation;
use sidecar::{Pod, Sidecar};

/// Limit for a request, in bytes. Every pod in the cluster can send one.
const BODY_LENGTH_MAX: usize = 1 << 20;

/// The webhook of one operator pod.
pub(crate) struct Webhook {
    pub(crate) client: Client,
    pub(crate) listener: TcpListener,
    /// Name of the MutatingWebhookConfiguration.
    pub(crate) configuration: String,
    /// Name of this pod, which marks its certificates.
    pub(crate) identity: String,
    pub(crate) sidecar: Sidecar,
}

impl Webhook {
    /// Serves until `shutdown`. Calls `on_ready` once the API server trusts this pod's certificate.
    pub(crate) async fn run(self, on_ready: impl FnOnce(), shutdown: Shutdown) {
        let (sender, mut acceptor) = watch::channel(None);
        let rotation = Rotation::new(self.identity).run(self.client, &self.configuration, sender);
        let router = Router::new()
            .route("/inject", post(inject))
            .layer(DefaultBodyLimit::max(BODY_LENGTH_MAX))
            .with_state(Arc::new(self.sidecar));
        let serve = async {
            // `rotation` keeps the sender.
            let _ = acceptor.changed().await;
            on_ready();
            let tls = || acceptor.borrow().clone();
            server::serve(self.listener, router, tls, shutdown.clone()).await;
        };
        tokio::select! {
            () = rotation => {}
            () = serve => {}
            () = shutdown.clone() => {}
        }
    }
}

#[derive(Deserialize)]
struct AdmissionReview {
    request: AdmissionRequest,
}

#[derive(Deserialize)]
struct AdmissionRequest {
    uid: String,
    namespace: String,
    object: Pod,
}

async fn inject(State(sidecar): State<Arc<Sidecar>>, body: Bytes) -> Response {
    match review(&sidecar, &body) {
        Ok(review) => ([(header::CONTENT_TYPE, "application/json")], review).into_response(),
        Err(error) => (StatusCode::BAD_REQUEST, error.to_string()).into_response(),
    }
}

/// Answers an AdmissionReview with the patch that adds the sidecar.
fn review(sidecar: &Sidecar, body: &[u8]) -> serde_json::Result<String> {
    let AdmissionReview { request } = serde_json::from_slice(body)?;
    let patch = json!(sidecar.patch(&request.object, &request.namespace));
    let response = json!({
        "uid": request.uid,
        "allowed": true,
        "patchType": "JSONPatch",
        "patch": BASE64_STANDARD.encode(patch.to_string()),
    });
    let review = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
    Ok(review.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_requests_are_errors() {
        let metadata = json!({"labels": {"warrenmq.dev/connect": "orders"}});
        let is_answered = |spec| {
            let pod = json!({"metadata": metadata, "spec": spec});
            let body = json!({"request": {"uid": "1", "namespace": "shop", "object": pod}});
            review(&Sidecar::default(), body.to_string().as_bytes()).is_ok()
        };
        assert!(is_answered(json!({"fieldOfANewerKubernetes": 7})));
        assert!(!is_answered(json!(7)));
        assert!(!is_answered(json!({"initContainers": [7]})));
    }
}

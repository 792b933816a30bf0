//! The admission webhook that adds the sidecar to labelled pods.
//!
//! The chart uses it only on clusters without mutating admission policies. Every operator pod serves it, whether it leads or
//! not. [`sidecar`] changes the pod, and `certificate` keeps the API server's trust in this process.

mod certificate;
pub mod sidecar;

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use kube::Client;
use kube::core::DynamicObject;
use kube::core::admission::{AdmissionRequest, AdmissionResponse, AdmissionReview};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::platform::{Shutdown, server};
use certificate::Rotation;
use sidecar::Sidecar;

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

async fn inject(State(sidecar): State<Arc<Sidecar>>, body: Bytes) -> Response {
    match review(&sidecar, &body) {
        Ok(review) => ([(header::CONTENT_TYPE, "application/json")], review).into_response(),
        Err(error) => (StatusCode::BAD_REQUEST, format!("{error:#}")).into_response(),
    }
}

/// Answers an AdmissionReview with the patch that adds the sidecar.
fn review(sidecar: &Sidecar, body: &[u8]) -> anyhow::Result<Vec<u8>> {
    // An untyped pod keeps the fields of Kubernetes versions that are newer than this operator.
    let review: AdmissionReview<DynamicObject> = serde_json::from_slice(body)?;
    let request: AdmissionRequest<DynamicObject> = review.try_into()?;
    let pod = json!(request.object);
    let namespace = request.namespace.as_deref().unwrap_or_default();
    let patch = json_patch::diff(&pod, &sidecar.inject(&pod, namespace));
    let response = AdmissionResponse::from(&request).with_patch(patch)?;
    Ok(serde_json::to_vec(&response.into_review())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_requests_are_errors_or_change_nothing() {
        let sidecar = Sidecar::default();
        assert!(review(&sidecar, b"{}").is_err());
        let metadata = json!({"labels": {"warrenmq.dev/connect": "orders"}});
        for spec in [json!(7), json!({"initContainers": [7], "volumes": "none"})] {
            sidecar.inject(&json!({"metadata": metadata, "spec": spec}), "shop");
        }
        assert_eq!(sidecar.inject(&json!(null), "shop"), json!(null));
    }
}

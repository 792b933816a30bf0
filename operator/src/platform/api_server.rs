//! Timeouts and error handling for API server requests.

use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

use k8s_openapi::NamespaceResourceScope;
use kube::Resource;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Timeout for requests that will be retried. The client would otherwise wait forever.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A namespaced Kubernetes type that the operator can read, watch and write.
pub trait KubernetesObject:
    Resource<DynamicType = (), Scope = NamespaceResourceScope>
    + Clone
    + Debug
    + Serialize
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
}

impl<K> KubernetesObject for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + Serialize
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

/// Waits for the response to `request`, but not longer than `limit`.
///
/// # Errors
/// The errors of the request, or [`kube::Error::Service`] after the limit.
pub(crate) async fn with_timeout<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, kube::Error> {
    match tokio::time::timeout(limit, request).await {
        Ok(response) => response,
        Err(_) => {
            let message = format!("the API server did not respond within {limit:?}");
            Err(kube::Error::Service(message.into()))
        }
    }
}

/// Returns whether the API server rejected the request. A retry fails too until a user changes the
/// cluster.
pub(crate) fn is_rejection(error: &kube::Error) -> bool {
    // Temporary: an expired token, a timeout, a concurrent write, overload.
    const TEMPORARY: [u16; 4] = [401, 408, 409, 429];
    matches!(error, kube::Error::Api(status) if (400..500).contains(&status.code) && !TEMPORARY.contains(&status.code))
}

/// The message for users in an error of the Kubernetes client.
pub(crate) fn error_message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        other => warren_client::error_chain(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::core::Status;

    fn is_rejected(code: u16) -> bool {
        is_rejection(&kube::Error::Api(
            Status::failure("no", "No").with_code(code).boxed(),
        ))
    }

    #[test]
    fn temporary_errors_are_not_rejections() {
        assert!([400, 403, 404, 422].into_iter().all(is_rejected));
        assert!(![401, 408, 409, 429, 500, 503].into_iter().any(is_rejected));
        assert!(!is_rejection(&kube::Error::Service("no connection".into())));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_without_a_response_fails_after_the_limit() {
        let error = with_timeout(REQUEST_TIMEOUT, std::future::pending::<Result<(), _>>())
            .await
            .unwrap_err();
        assert!(
            error
                .to_string()
                .contains("the API server did not respond within 10s"),
            "{error}"
        );
        assert!(!is_rejection(&error));
    }

    #[test]
    fn an_error_message_is_the_message_of_the_api_server() {
        let status = Status::failure(
            "services \"hello\" is forbidden: exceeded quota",
            "Forbidden",
        )
        .with_code(403);
        assert_eq!(
            error_message(&kube::Error::Api(status.boxed())),
            "services \"hello\" is forbidden: exceeded quota"
        );
    }
}

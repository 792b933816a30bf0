//! Reads request bodies within a shared memory budget.

use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::http::StatusCode;
use bytes::Bytes;
use http_body_util::BodyExt;
use tokio::time::timeout;
use warren_definitions::limits::{DEFINITIONS_BYTES, DEFINITIONS_MEMORY};
use warren_resources::alarms::Alarms;
use warren_resources::throttling::permits::{KeyedPermit, KeyedPermits};

use crate::limits::{
    BODIES_AT_ONCE, BODY_BYTES, BODY_TIMEOUT, DEFINITIONS_AT_ONCE, SMALL_BODY_BYTES,
};
use crate::response::{ApiError, acquire_permit};
use crate::route_types::{Method, Route};

/// Limits how many request bodies are in memory at once.
///
/// A client can start a body and never finish it, so the permit is taken before reading the first byte. Small bodies
/// are exempt.
pub(crate) struct RequestBodies {
    /// Bodies of up to [`BODY_BYTES`].
    usual: KeyedPermits<Arc<str>>,
    /// Larger bodies, which are only allowed for definitions.
    definitions: KeyedPermits<Arc<str>>,
}

impl RequestBodies {
    pub(crate) fn new() -> Self {
        Self {
            usual: KeyedPermits::new(BODIES_AT_ONCE, BODIES_AT_ONCE / 2),
            definitions: KeyedPermits::new(DEFINITIONS_AT_ONCE, DEFINITIONS_AT_ONCE),
        }
    }

    /// Reads a request body. Hold the returned permit for as long as the body is in use.
    ///
    /// The size of a definitions document is further limited by the free memory.
    ///
    /// # Errors
    /// - 503: too many other bodies are in memory
    /// - 408: the body did not arrive in time
    /// - 413: it is larger than the route allows
    pub(crate) async fn read(
        &self,
        route: &Route,
        user: &Arc<str>,
        body: Body,
        alarms: &Alarms,
    ) -> Result<(Bytes, Option<KeyedPermit>), ApiError> {
        if matches!(route.method, Method::Get | Method::Delete) {
            return Ok((Bytes::new(), None));
        }
        let announced = body.size_hint().upper().unwrap_or(u64::MAX);
        let permit = self.acquire(user, announced.min(route.body_limit)).await?;
        // Shrink the limit to what free memory can import, but never below the ordinary body limit.
        let fitting = (alarms.free_memory() / DEFINITIONS_MEMORY).max(BODY_BYTES);
        let limit = usize::try_from(route.body_limit.min(fitting)).unwrap_or(usize::MAX);
        let bytes = timeout(BODY_TIMEOUT, collect(body, limit))
            .await
            .map_err(|_| {
                let reason = format!(
                    "the body did not arrive within {} seconds",
                    BODY_TIMEOUT.as_secs()
                );
                ApiError::new(StatusCode::REQUEST_TIMEOUT, "timeout", reason)
            })?
            .map_err(|_| ApiError::bad_request("the request body is incomplete"))?
            .ok_or_else(|| too_large(limit, fitting < route.body_limit))?;
        Ok((bytes, permit))
    }

    /// Waits for a permit to hold a body of up to `size` bytes.
    async fn acquire(&self, user: &Arc<str>, size: u64) -> Result<Option<KeyedPermit>, ApiError> {
        if size <= SMALL_BODY_BYTES {
            return Ok(None);
        }
        let permits = if size <= BODY_BYTES {
            &self.usual
        } else {
            &self.definitions
        };
        acquire_permit(permits, user, "request bodies")
            .await
            .map(Some)
    }
}

/// Reads a body, or returns `None` if it exceeds `limit`.
///
/// An oversized body is still drained, because many clients don't read the response until they have sent the whole
/// request.
async fn collect(mut body: Body, limit: usize) -> Result<Option<Bytes>, axum::Error> {
    let discarded = usize::try_from(DEFINITIONS_BYTES).unwrap_or(usize::MAX);
    let mut bytes = Vec::new();
    let mut size = 0;
    while size <= limit.max(discarded)
        && let Some(frame) = body.frame().await
    {
        let data = frame?.into_data().unwrap_or_default();
        size += data.len();
        if size <= limit {
            bytes.extend_from_slice(&data);
        } else {
            bytes = Vec::new();
        }
    }
    if size > limit {
        return Ok(None);
    }
    Ok(Some(bytes.into()))
}

/// Builds the 413 response. `is_memory_low` means that `limit` was lowered for lack of free memory.
fn too_large(limit: usize, is_memory_low: bool) -> ApiError {
    let mut reason = format!("the body is larger than {limit} bytes");
    if is_memory_low {
        reason += ", the most that this node's free memory allows; import the definitions in several parts, or \
                   increase the memory limit";
    }
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "payload_too_large", reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bodies_beyond_the_limit_are_refused() {
        for (limit, expected) in [(3_000, Some(3_000)), (2_999, None)] {
            let body = collect(Body::from(vec![b'x'; 3_000]), limit).await;
            assert_eq!(body.expect("complete").map(|body| body.len()), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn large_bodies_of_a_user_are_limited_and_small_ones_are_not() {
        let bodies = RequestBodies::new();
        let [bob, eve] = ["bob", "eve"].map(Arc::<str>::from);
        let mut held = Vec::new();
        for _ in 0..BODIES_AT_ONCE / 2 {
            held.push(bodies.acquire(&bob, BODY_BYTES).await.expect("a permit"));
        }
        let refused = bodies.acquire(&bob, BODY_BYTES).await.err();
        assert_eq!(
            refused.map(|error| error.status),
            Some(StatusCode::SERVICE_UNAVAILABLE)
        );
        assert!(bodies.acquire(&bob, SMALL_BODY_BYTES).await.is_ok());
        assert!(bodies.acquire(&eve, BODY_BYTES).await.is_ok());
        held.clear();
        assert!(bodies.acquire(&bob, BODY_BYTES).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn definitions_wait_for_each_other() {
        let bodies = RequestBodies::new();
        let [bob, eve] = ["bob", "eve"].map(Arc::<str>::from);
        let held = bodies.acquire(&bob, u64::MAX).await;
        assert!(bodies.acquire(&eve, u64::MAX).await.is_err());
        drop(held);
        assert!(bodies.acquire(&eve, u64::MAX).await.is_ok());
    }
}

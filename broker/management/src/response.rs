//! Responses of the management API.

use std::io;
use std::sync::Arc;

use axum::Extension;
use axum::body::{Body, BodyDataStream};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use hyper::body::Body as _;
use serde_json::{Value as Json, json};
use tokio::time::timeout;
use warren_amqp::ReplyCode;
use warren_amqp_client::ClientError;
use warren_definitions::DefinitionsError;
use warren_engine::mailbox::inbox::ShardStopped;
use warren_model::Exception;
use warren_net::http::server::EndlessResponse;
use warren_resources::throttling::permits::{KeyedPermit, KeyedPermits};

use crate::limits::REQUEST_QUEUE_TIMEOUT;

/// RabbitMQ's error for a missing permission.
pub(crate) const NOT_AUTHORISED: &str = "not_authorised";

/// The result of a handler.
pub(crate) type ApiResult = Result<ApiResponse, ApiError>;

/// A successful response.
#[derive(Debug)]
pub(crate) enum ApiResponse {
    /// 200 with a JSON body.
    Json(Json),
    /// 200 with a streamed JSON body.
    Stream(Body),
    /// 200 with an endless stream of JSON lines.
    Lines(Body),
    /// 200 with streamed metrics in the Prometheus text format.
    Metrics(Body),
    /// 201: the object is new.
    Created,
    /// 201 with the location of the new object, relative to the request's path.
    CreatedAt(String),
    /// 204: the object existed already.
    Done,
    /// 503 with a JSON body: a health check has failed.
    Unhealthy(Json),
}

impl ApiResponse {
    /// 201 for a new object, otherwise 204.
    pub(crate) fn put(is_new: bool) -> Self {
        if is_new { Self::Created } else { Self::Done }
    }
}

/// An error response with its status and RabbitMQ's name for the error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{status} {error}: {reason}")]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) error: &'static str,
    pub(crate) reason: String,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, error: &'static str, reason: impl Into<String>) -> Self {
        Self {
            status,
            error,
            reason: reason.into(),
        }
    }

    /// 400
    pub(crate) fn bad_request(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", reason)
    }

    /// 404 for the object in the path.
    pub(crate) fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "Object Not Found", "Not Found")
    }

    /// 404 for an object that the request refers to, other than the one in the path.
    pub(crate) fn missing(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", reason)
    }

    /// 401 for a user without permission.
    pub(crate) fn not_authorised(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, NOT_AUTHORISED, reason)
    }

    /// 401 for missing or wrong credentials.
    pub(crate) fn not_authenticated() -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "not_authorized", "Not_Authorized")
    }

    /// 500 for a bug in the broker.
    pub(crate) fn defect() -> Self {
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "internal_error",
            "a defect",
        )
    }

    /// 503 for a timeout.
    pub(crate) fn timeout(reason: &str) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "timeout", reason)
    }

    /// 503 during shutdown.
    pub(crate) fn stopping() -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "unavailable",
            "the node is stopping; try again",
        )
    }
}

/// Maps AMQP reply codes to the HTTP statuses that RabbitMQ uses.
impl From<Exception> for ApiError {
    fn from(exception: Exception) -> Self {
        let (Exception::Channel { code, text } | Exception::Connection { code, text }) = exception;
        match code {
            ReplyCode::NotFound => Self::missing(text),
            ReplyCode::AccessRefused | ReplyCode::NotAllowed => Self::not_authorised(text),
            ReplyCode::ResourceError | ReplyCode::ConnectionForced => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", text)
            }
            ReplyCode::InternalError => {
                Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal_error", text)
            }
            _ => Self::bad_request(text),
        }
    }
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Closed { code, text } => Exception::channel(code, text).into(),
            ClientError::Nacked | ClientError::Returned => Self::bad_request(error.to_string()),
            ClientError::Lost => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "unavailable",
                "the broker closed this request's AMQP connection, possibly because it is shutting down or low on \
                 memory; see the broker's logs",
            ),
            ClientError::Malformed | ClientError::Tls(_) => Self::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "internal_error",
                "the broker returned an invalid AMQP response",
            ),
        }
    }
}

impl From<ShardStopped> for ApiError {
    fn from(_: ShardStopped) -> Self {
        Self::stopping()
    }
}

impl From<DefinitionsError> for ApiError {
    fn from(problem: DefinitionsError) -> Self {
        Self::bad_request(problem.to_string())
    }
}

impl IntoResponse for ApiResponse {
    fn into_response(self) -> Response {
        match self {
            Self::Json(body) => with_json(StatusCode::OK, &body),
            Self::Stream(body) => (
                StatusCode::OK,
                [
                    (CONTENT_TYPE, "application/json"),
                    (CACHE_CONTROL, "no-cache"),
                ],
                body,
            )
                .into_response(),
            Self::Metrics(body) => (warren_node::metrics_server::TEXT, body).into_response(),
            Self::Lines(body) => {
                let headers = [
                    (CONTENT_TYPE, "application/x-ndjson"),
                    (CACHE_CONTROL, "no-cache"),
                ];
                (StatusCode::OK, headers, Extension(EndlessResponse), body).into_response()
            }
            Self::Unhealthy(body) => with_json(StatusCode::SERVICE_UNAVAILABLE, &body),
            Self::Created => StatusCode::CREATED.into_response(),
            Self::CreatedAt(place) => (StatusCode::CREATED, [(LOCATION, place)]).into_response(),
            Self::Done => StatusCode::NO_CONTENT.into_response(),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = with_json(
            self.status,
            &json!({"error": self.error, "reason": self.reason}),
        );
        let header = match (self.status, self.error) {
            // This header makes browsers prompt for credentials. Nagios plugins only send a password for this exact
            // realm.
            (StatusCode::UNAUTHORIZED, "not_authorized") => Some((
                WWW_AUTHENTICATE,
                HeaderValue::from_static("Basic realm=\"RabbitMQ Management\""),
            )),
            (StatusCode::TOO_MANY_REQUESTS, _) => {
                Some((RETRY_AFTER, HeaderValue::from_static("1")))
            }
            _ => None,
        };
        response.headers_mut().extend(header);
        response
    }
}

/// Waits up to [`REQUEST_QUEUE_TIMEOUT`] for a permit to hold a large request or response, then fails with 503. `what`
/// is a plural noun for the error message, such as `responses`.
pub(crate) async fn acquire_permit(
    permits: &KeyedPermits<Arc<str>>,
    user: &Arc<str>,
    what: &str,
) -> Result<KeyedPermit, ApiError> {
    timeout(REQUEST_QUEUE_TIMEOUT, permits.acquire(Arc::clone(user)))
        .await
        .map_err(|_| {
            let reason = format!("too many large {what} are in progress; try again");
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "busy", reason)
        })
}

/// Holds the permit of a large response until the client has read it. Short responses need no permit.
pub(crate) fn hold_permit(response: Response, permit: Option<Arc<KeyedPermit>>) -> Response {
    let size = response.body().size_hint().exact();
    let is_long = size.is_none_or(|bytes| bytes > RESPONSE_CHUNK as u64);
    if !is_long {
        return response;
    }
    let Some(permit) = permit else {
        return response;
    };
    response.map(|body| {
        let body = HeldBody {
            chunks: body.into_data_stream(),
            rest: Bytes::new(),
            _permit: permit,
        };
        Body::from_stream(stream::unfold(body, async |mut body| {
            let chunk = body.next_chunk().await?;
            Some((chunk, body))
        }))
    })
}

/// A response body handed to the server in small chunks, so that the permit is held until the client has read it.
struct HeldBody {
    chunks: BodyDataStream,
    /// The unsent part of the last chunk.
    rest: Bytes,
    _permit: Arc<KeyedPermit>,
}

impl HeldBody {
    async fn next_chunk(&mut self) -> Option<Result<Bytes, axum::Error>> {
        if self.rest.is_empty() {
            match self.chunks.next().await? {
                Ok(chunk) => self.rest = chunk,
                Err(error) => return Some(Err(error)),
            }
        }
        let len = self.rest.len().min(RESPONSE_CHUNK);
        Some(Ok(self.rest.split_to(len)))
    }
}

/// The maximum size of a chunk in bytes.
const RESPONSE_CHUNK: usize = 64 << 10;

fn with_json(status: StatusCode, body: &Json) -> Response {
    let headers = [
        (CONTENT_TYPE, "application/json"),
        (CACHE_CONTROL, "no-cache"),
        (HeaderName::from_static("x-content-type-options"), "nosniff"),
    ];
    (status, headers, Body::from(text_of(body))).into_response()
}

/// Serializes JSON into an exactly sized buffer. Measuring first avoids the doubled memory of a growing buffer.
fn text_of(json: &Json) -> Vec<u8> {
    const INFALLIBLE: &str = "serializing a JSON value to memory cannot fail";
    let mut length = Length(0);
    serde_json::to_writer(&mut length, json).expect(INFALLIBLE);
    let mut text = Vec::with_capacity(length.0);
    serde_json::to_writer(&mut text, json).expect(INFALLIBLE);
    text
}

/// Counts written bytes.
struct Length(usize);

impl io::Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn request_without_a_permit_is_refused_after_a_while() {
        let permits = KeyedPermits::new(2, 1);
        let user = Arc::from("a");
        let _permit = acquire_permit(&permits, &user, "responses")
            .await
            .expect("a permit");
        let refused = acquire_permit(&permits, &user, "responses")
            .await
            .expect_err("none");
        assert_eq!(
            (refused.status, refused.error),
            (StatusCode::SERVICE_UNAVAILABLE, "busy")
        );
    }
}

//! Types for describing routes.
//!
//! The router, the table in `docs/reference/management-api.md` and the access control test are all generated from the route tables.

use std::pin::Pin;
use std::time::Duration;

use axum::routing::MethodFilter;

pub(crate) use crate::caller::Access;
use crate::limits::{BODY_BYTES, HANDLER_TIMEOUT};
use crate::request::ApiRequest;
use crate::response::ApiResult;

/// The future of an asynchronous handler.
pub(crate) type HandlerFuture = Pin<Box<dyn Future<Output = ApiResult> + Send>>;

/// One method of one path.
#[derive(Debug)]
pub(crate) struct Route {
    /// The path, with names of parameters in braces.
    pub(crate) path: &'static str,
    pub(crate) method: Method,
    pub(crate) access: Access,
    /// A sentence for `docs/reference/management-api.md`.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test writes that page"))]
    pub(crate) summary: &'static str,
    pub(crate) handler: Handler,
    pub(crate) response_size: ResponseSize,
    /// Handler timeout, after which the response is 503.
    pub(crate) timeout: Duration,
    /// Maximum request body size in bytes, beyond which the response is 413.
    pub(crate) body_limit: u64,
}

/// The function that handles a request.
#[derive(Debug)]
pub(crate) enum Handler {
    /// A function that needs only the request.
    Sync(fn(&ApiRequest) -> ApiResult),
    /// A function that waits for other tasks.
    Async(fn(ApiRequest) -> HandlerFuture),
}

/// How large a response can get. Concurrent large responses are limited, both in total and per tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseSize {
    /// A constant size. Such responses are not limited.
    Fixed,
    /// One object, such as a queue with its consumers.
    Object,
    /// All objects, or the messages of a queue.
    List,
    /// A list of queues, streamed as the client reads.
    Queues,
    /// A list of exchanges or bindings, or all definitions.
    Topology,
    /// A list of connections, channels or consumers.
    Clients,
    /// An endless stream of messages.
    Tail,
}

/// An HTTP method. `HEAD` is served as `GET` without the body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Method {
    Get,
    Put,
    Post,
    Delete,
}

impl Method {
    /// Returns the method as it is written in a request.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Put => "PUT",
            Self::Post => "POST",
            Self::Delete => "DELETE",
        }
    }

    pub(crate) const fn filter(self) -> MethodFilter {
        match self {
            Self::Get => MethodFilter::GET,
            Self::Put => MethodFilter::PUT,
            Self::Post => MethodFilter::POST,
            Self::Delete => MethodFilter::DELETE,
        }
    }
}

impl Route {
    const fn new(
        method: Method,
        path: &'static str,
        access: Access,
        summary: &'static str,
        handler: Handler,
    ) -> Self {
        Self {
            path,
            method,
            access,
            summary,
            handler,
            response_size: ResponseSize::Fixed,
            timeout: HANDLER_TIMEOUT,
            body_limit: BODY_BYTES,
        }
    }

    pub(crate) const fn with_response_size(mut self, response_size: ResponseSize) -> Self {
        self.response_size = response_size;
        self
    }

    pub(crate) const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    pub(crate) const fn with_body_limit(mut self, bytes: u64) -> Self {
        self.body_limit = bytes;
        self
    }
}

/// Creates a `GET` route. The response size is a required parameter so that it can't be forgotten.
pub(crate) const fn get(
    path: &'static str,
    access: Access,
    response_size: ResponseSize,
    summary: &'static str,
    handler: Handler,
) -> Route {
    Route::new(Method::Get, path, access, summary, handler).with_response_size(response_size)
}

/// Creates a route for `PUT`.
pub(crate) const fn put(
    path: &'static str,
    access: Access,
    summary: &'static str,
    handler: Handler,
) -> Route {
    Route::new(Method::Put, path, access, summary, handler)
}

/// Creates a route for `POST`.
pub(crate) const fn post(
    path: &'static str,
    access: Access,
    summary: &'static str,
    handler: Handler,
) -> Route {
    Route::new(Method::Post, path, access, summary, handler)
}

/// Creates a route for `DELETE`.
pub(crate) const fn delete(
    path: &'static str,
    access: Access,
    summary: &'static str,
    handler: Handler,
) -> Route {
    Route::new(Method::Delete, path, access, summary, handler)
}

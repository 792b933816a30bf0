//! Routes of the management API.
//!
//! The router, the table in `docs/management.md` and the test of access rights are all made from
//! the tables of routes.

use std::pin::Pin;
use std::time::Duration;

use axum::routing::MethodFilter;

use super::request::ApiRequest;
use super::response::ApiResult;
use crate::limits::{BODY_BYTES, HANDLER_TIMEOUT};

/// The future of an asynchronous handler.
pub(super) type HandlerFuture = Pin<Box<dyn Future<Output = ApiResult> + Send>>;

/// One method of one path.
#[derive(Debug)]
pub(super) struct Route {
    /// The path, with names of parameters in braces.
    pub(super) path: &'static str,
    pub(super) method: Method,
    pub(super) access: Access,
    /// A sentence for `docs/management.md`.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test writes that page"))]
    pub(super) summary: &'static str,
    pub(super) handler: Handler,
    pub(super) response_size: ResponseSize,
    /// Time limit of the handler. Beyond it, the response is 503.
    pub(super) timeout: Duration,
    /// The maximum size of the request body in bytes. A larger one is refused with 413.
    pub(super) body_limit: u64,
}

/// The function that handles a request.
#[derive(Debug)]
pub(super) enum Handler {
    /// A function that needs only the request.
    Sync(fn(&ApiRequest) -> ApiResult),
    /// A function that waits for other tasks.
    Async(fn(ApiRequest) -> HandlerFuture),
}

/// The size of a response. The node limits concurrent large responses, in total and for each user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseSize {
    /// A constant size. Such responses are not limited.
    Fixed,
    /// One object, such as a queue with its consumers.
    Object,
    /// All objects, or the messages of a queue.
    List,
    /// A list of queues, which is converted to JSON while the client reads.
    Queues,
    /// A list of exchanges or bindings, or all definitions.
    Topology,
    /// A list of connections, channels or consumers.
    Clients,
}

/// An HTTP method. `HEAD` is served as `GET` without the body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Method {
    Get,
    Put,
    Post,
    Delete,
}

impl Method {
    /// Returns the method as it is written in a request.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Put => "PUT",
            Self::Post => "POST",
            Self::Delete => "DELETE",
        }
    }

    pub(super) const fn filter(self) -> MethodFilter {
        match self {
            Self::Get => MethodFilter::GET,
            Self::Put => MethodFilter::PUT,
            Self::Post => MethodFilter::POST,
            Self::Delete => MethodFilter::DELETE,
        }
    }
}

/// The user tag that a route requires, as in RabbitMQ.
///
/// A path with `{vhost}` also requires that the caller may see the virtual host. To others the response is 404.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// Any authenticated user.
    Login,
    /// One of the tags `management`, `policymaker`, `monitoring` and `administrator`.
    Management,
    /// The tag `policymaker` or `administrator`.
    Policymaker,
    /// The tag `monitoring` or `administrator`.
    Monitoring,
    /// The tag `administrator`.
    Administrator,
}

impl Access {
    /// Returns the tags of which a user needs one. [`Self::Login`] needs none.
    pub(super) const fn tags(self) -> &'static [&'static str] {
        match self {
            Self::Login => &[],
            Self::Management => &["management", "policymaker", "monitoring", "administrator"],
            Self::Policymaker => &["policymaker", "administrator"],
            Self::Monitoring => &["monitoring", "administrator"],
            Self::Administrator => &["administrator"],
        }
    }

    /// Returns RabbitMQ's text for a user without these tags.
    pub(super) const fn refusal(self) -> &'static str {
        match self {
            Self::Login | Self::Management => "Not management user",
            Self::Policymaker => "User not authorised to access object",
            Self::Monitoring => "Not monitor user",
            Self::Administrator => "Not administrator user",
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

    pub(super) const fn with_response_size(mut self, response_size: ResponseSize) -> Self {
        self.response_size = response_size;
        self
    }

    pub(super) const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    pub(super) const fn with_body_limit(mut self, bytes: u64) -> Self {
        self.body_limit = bytes;
        self
    }
}

/// Creates a route for `GET`. The size of its response is a parameter, because it is easily forgotten.
pub(super) const fn get(
    path: &'static str,
    access: Access,
    response_size: ResponseSize,
    summary: &'static str,
    handler: Handler,
) -> Route {
    Route::new(Method::Get, path, access, summary, handler).with_response_size(response_size)
}

/// Creates a route for `PUT`.
pub(super) const fn put(
    path: &'static str,
    access: Access,
    summary: &'static str,
    handler: Handler,
) -> Route {
    Route::new(Method::Put, path, access, summary, handler)
}

/// Creates a route for `POST`.
pub(super) const fn post(
    path: &'static str,
    access: Access,
    summary: &'static str,
    handler: Handler,
) -> Route {
    Route::new(Method::Post, path, access, summary, handler)
}

/// Creates a route for `DELETE`.
pub(super) const fn delete(
    path: &'static str,
    access: Access,
    summary: &'static str,
    handler: Handler,
) -> Route {
    Route::new(Method::Delete, path, access, summary, handler)
}

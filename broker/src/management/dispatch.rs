//! The way of a request from the router to its handler.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{ConnectInfo, FromRequestParts, RawPathParams};
use axum::http::header::ORIGIN;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::caller::Caller;
use super::listing::Columns;
use super::request::{ApiRequest, Query};
use super::request_body::RequestBodies;
use super::response::{
    ApiError, ApiResponse, ApiResult, NOT_AUTHORISED, acquire_permit, hold_permit,
};
use super::route::{Access, Handler, Method, ResponseSize, Route};
use crate::blocking;
use crate::limits::{
    ANSWERS_AT_ONCE, FIGURES_AT_ONCE, INTERNAL_CLIENTS, OBJECTS_AT_ONCE, REQUEST_QUEUE_TIMEOUT,
    REQUEST_RATES, RESPONSE_MEMORY_INTERVAL,
};
use crate::node::Shared;
use crate::observability::audit_log;
use crate::overload::alarms::memory_shares::MemoryReservation;
use crate::overload::permits::KeyedPermits;
use crate::overload::rate_limiter::{KeyedRateLimiter, Rate};
use crate::sync::Mutex;

/// Serves requests within the limits that all of them share.
pub(super) struct Dispatcher {
    shared: Arc<Shared>,
    request_rates: Option<RequestRates>,
    /// Limits requests that use an AMQP client inside the broker.
    amqp_clients: Arc<Semaphore>,
    /// Limits readers of queue figures.
    figure_readers: Arc<Semaphore>,
    /// Limit large responses: see [`ResponseSize`].
    lists: KeyedPermits<Arc<str>>,
    objects: KeyedPermits<Arc<str>>,
    bodies: RequestBodies,
}

/// Limits the requests a second of each user.
struct RequestRates {
    per_second: u32,
    limiter: Mutex<KeyedRateLimiter<Arc<str>>>,
}

/// The parameters of the path with their values.
type PathParameters = Vec<(String, String)>;

/// A request of an authenticated user, before its body has been read.
struct ReceivedRequest {
    headers: HeaderMap,
    query: Query,
    path: PathParameters,
    body: Body,
    caller: Caller,
    peer: SocketAddr,
}

impl Dispatcher {
    /// `requests_per_second`: the limit of each user; 0 is no limit.
    pub(super) fn new(shared: Arc<Shared>, requests_per_second: u32) -> Self {
        Self {
            shared,
            request_rates: RequestRates::new(requests_per_second),
            amqp_clients: Arc::new(Semaphore::new(INTERNAL_CLIENTS)),
            figure_readers: Arc::new(Semaphore::new(FIGURES_AT_ONCE)),
            // One user gets at most half of the permits, so that others do not wait for it.
            lists: KeyedPermits::new(ANSWERS_AT_ONCE, ANSWERS_AT_ONCE / 2),
            objects: KeyedPermits::new(OBJECTS_AT_ONCE, OBJECTS_AT_ONCE / 2),
            bodies: RequestBodies::new(),
        }
    }

    /// Responds to a request.
    pub(super) async fn serve(&self, route: &'static Route, request: Request<Body>) -> Response {
        match self.authenticate(request).await {
            Ok(request) => self.authorize(route, request).await,
            Err(error) => error.into_response(),
        }
    }

    async fn authenticate(&self, request: Request<Body>) -> Result<ReceivedRequest, ApiError> {
        let (mut parts, body) = request.into_parts();
        refuse_cross_site(&parts.headers)?;
        let peer = parts
            .extensions
            .get::<ConnectInfo<crate::network::http::server::ClientAddress>>()
            .map(|ConnectInfo(peer)| peer.address)
            .ok_or_else(ApiError::not_authenticated)?;
        let caller = Caller::authenticate(&parts.headers, peer.ip(), &self.shared).await?;
        if let Some(rates) = &self.request_rates {
            rates.count(caller.identity.name(), Instant::now())?;
        }
        Ok(ReceivedRequest {
            path: path_parameters(&mut parts).await?,
            query: Query::parse(parts.uri.query().unwrap_or_default()),
            headers: parts.headers,
            body,
            caller,
            peer,
        })
    }

    /// Handles the request of an authenticated user, and writes to the audit log if that user lacks a right.
    async fn authorize(&self, route: &'static Route, request: ReceivedRequest) -> Response {
        let user = Arc::clone(request.caller.identity.name());
        let path = request.path.clone();
        match self.handle(route, request).await {
            Ok(response) => response,
            Err(error) => {
                if error.error == NOT_AUTHORISED
                    && self.shared.authentication.should_log_denial(&user)
                {
                    log_denial(&user, route, &path, &error);
                }
                error.into_response()
            }
        }
    }

    async fn handle(
        &self,
        route: &'static Route,
        request: ReceivedRequest,
    ) -> Result<Response, ApiError> {
        request.caller.check_access(route.access)?;
        super::backup::check_demotion(route, &self.shared)?;
        let columns = request
            .query
            .get("columns")
            .map(Columns::parse)
            .transpose()?;
        let user = request.caller.identity.name();
        let (body, _body_permit) = self
            .bodies
            .read(route, user, request.body, &self.shared.alarms)
            .await?;
        let mut request = ApiRequest {
            shared: Arc::clone(&self.shared),
            columns: columns.map(Arc::new),
            reason: header(&request.headers, "x-reason"),
            content_type: header(&request.headers, "content-type").unwrap_or_default(),
            body,
            // The snapshot is taken when the whole request has arrived.
            topology: self.shared.topology.load_full(),
            caller: request.caller,
            path: request.path,
            query: request.query,
            peer: request.peer,
            amqp_clients: Arc::clone(&self.amqp_clients),
            figure_readers: Arc::clone(&self.figure_readers),
            permit: None,
            _memory: None,
        };
        check_vhost(route, &request)?;
        let permits = match route.response_size {
            ResponseSize::Fixed => None,
            ResponseSize::Object => Some(&self.objects),
            _ => Some(&self.lists),
        };
        if let Some(permits) = permits {
            let user = request.caller.identity.name();
            let permit = acquire_permit(permits, user, "responses").await?;
            request.permit = Some(Arc::new(permit));
        }
        let permit = request.permit.clone();
        let memory = self.reserve_memory(route.response_size).await?;
        request._memory = memory.clone();
        let response = timeout(route.timeout, run_handler(route, request))
            .await
            .map_err(|_| {
                ApiError::timeout(
                    "the request timed out; check whether a resource alarm is in effect",
                )
            })?;
        let response = response?.into_response();
        // From here on, the alarms measure the memory of the response.
        drop(memory);
        Ok(hold_permit(response, permit))
    }

    /// Reserves memory to create a response. Refuses the request with 503 after [`REQUEST_QUEUE_TIMEOUT`].
    async fn reserve_memory(
        &self,
        size: ResponseSize,
    ) -> Result<Option<Arc<MemoryReservation>>, ApiError> {
        let alarms = &self.shared.alarms;
        let topology = self.shared.topology.load().memory_bytes();
        // The JSON of an object is larger than the object.
        let bytes = match size {
            ResponseSize::Fixed | ResponseSize::Object | ResponseSize::List => return Ok(None),
            ResponseSize::Queues => topology,
            ResponseSize::Topology => 2 * topology,
            ResponseSize::Clients => 4 * alarms.client_bytes(),
        };
        let end = Instant::now() + REQUEST_QUEUE_TIMEOUT;
        while Instant::now() < end {
            if let Some(memory) = alarms.try_reserve_response(bytes) {
                return Ok(Some(Arc::new(memory)));
            }
            sleep(RESPONSE_MEMORY_INTERVAL).await;
        }
        let reason = format!(
            "the node has no {bytes} bytes of memory for this list; ask for a smaller one or increase the memory limit"
        );
        Err(ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "unavailable",
            reason,
        ))
    }
}

impl RequestRates {
    fn new(per_second: u32) -> Option<Self> {
        let rate = Rate::new(per_second, per_second);
        (per_second > 0).then(|| Self {
            per_second,
            limiter: Mutex::new(KeyedRateLimiter::new(rate, REQUEST_RATES)),
        })
    }

    /// Counts a request of a user, or refuses it with 429.
    fn count(&self, user: &Arc<str>, now: Instant) -> Result<(), ApiError> {
        if self.limiter.lock().admit(Arc::clone(user), now) {
            return Ok(());
        }
        let reason = format!(
            "user '{user}' has made more than {} requests a second; wait, or raise management.requests_per_second",
            self.per_second
        );
        Err(ApiError::new(
            StatusCode::TOO_MANY_REQUESTS,
            "too_many_requests",
            reason,
        ))
    }
}

/// Returns a header, if it is there and is text.
fn header(headers: &HeaderMap, name: &str) -> Option<String> {
    headers.get(name)?.to_str().ok().map(str::to_owned)
}

async fn path_parameters(parts: &mut Parts) -> Result<PathParameters, ApiError> {
    let path = RawPathParams::from_request_parts(parts, &()).await;
    let path = path.map_err(|_| ApiError::bad_request("the path is not UTF-8"))?;
    Ok(path
        .iter()
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect())
}

fn log_denial(user: &str, route: &Route, path: &PathParameters, error: &ApiError) {
    let mut vhost = "";
    let mut others = Vec::new();
    for (parameter, value) in path {
        if parameter == "vhost" {
            vhost = value;
        } else {
            others.push(value.as_str());
        }
    }
    let words: Vec<_> = route
        .path
        .split('/')
        .filter(|word| !word.starts_with('{'))
        .collect();
    let action = format!("{} {}", route.method.name(), words.join("/"));
    let object = audit_log::Object {
        vhost,
        name: &others.join(" "),
    };
    audit_log::refused(user, &action, object, &error.reason);
}

/// Refuses a request for a virtual host that the caller may not see, as if it did not exist.
fn check_vhost(route: &Route, request: &ApiRequest) -> Result<(), ApiError> {
    let is_read = route.method == Method::Get;
    let is_checked = is_read || matches!(route.access, Access::Management | Access::Policymaker);
    if !is_checked || !route.path.contains("{vhost}") {
        return Ok(());
    }
    request.vhost().map(drop).map_err(|_| {
        if is_read {
            ApiError::not_found()
        } else {
            request.vhost_not_found()
        }
    })
}

/// Runs the handler, and reduces its response to the columns that the request names.
pub(super) async fn run_handler(route: &'static Route, request: ApiRequest) -> ApiResult {
    let columns = request.columns.clone();
    let response = match route.handler {
        Handler::Async(handle) => handle(request).await,
        // A large response takes a while to make, and this thread serves other requests too.
        Handler::Sync(handle) => match request.permit.clone() {
            Some(permit) => blocking::run_with_permit(permit, move || handle(&request))
                .await
                .map_err(|_| ApiError::defect())?,
            None => handle(&request),
        },
    };
    Ok(match (response?, columns) {
        (ApiResponse::Json(body), Some(columns)) => ApiResponse::Json(columns.of_answer(body)),
        (response, _) => response,
    })
}

/// Refuses requests of another site's page, except links to this API.
///
/// A browser adds the passwords that it remembers to such requests. It names the site in `Origin`, or describes the
/// request in `Sec-Fetch-Site`, for example if the page loads an image.
fn refuse_cross_site(headers: &HeaderMap) -> Result<(), ApiError> {
    let value = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let is_own_origin = !headers.contains_key(ORIGIN) || {
        let site = value("origin").and_then(|origin| origin.split_once("://"));
        site.is_some_and(|(_, site)| Some(site) == value("host"))
    };
    let is_own_fetch = matches!(value("sec-fetch-site"), None | Some("same-origin" | "none"));
    if is_own_origin && (is_own_fetch || value("sec-fetch-mode") == Some("navigate")) {
        return Ok(());
    }
    let reason = "the request comes from a page of another site, which may not use this API";
    Err(ApiError::new(StatusCode::FORBIDDEN, "forbidden", reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_makes_as_many_requests_a_second_as_the_limit() {
        let rates = RequestRates::new(100).expect("a limit");
        let (user, now) = (Arc::from("bob"), Instant::now());
        assert!((0..100).all(|_| rates.count(&user, now).is_ok()));
        let refused = rates.count(&user, now).expect_err("one more");
        assert_eq!(refused.status, StatusCode::TOO_MANY_REQUESTS);
        assert!(rates.count(&Arc::from("eve"), now).is_ok());
        assert!(RequestRates::new(0).is_none(), "0 is no limit");
    }
}

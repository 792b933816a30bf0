//! Takes a request from the router to its handler: authentication, authorization, limits and timeouts.

use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::extract::{ConnectInfo, FromRequestParts, RawPathParams};
use axum::http::header::{CONTENT_TYPE, ORIGIN};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use warren_config::ManagementConfig;
use warren_json::size::parsed_bytes;
use warren_net::http::server::ClientAddress;
use warren_platform::blocking;
use warren_resources::throttling::permits::KeyedPermits;
use warren_resources::throttling::rate_limiter::{KeyedRateLimiter, Rate};
use warren_telemetry::audit_log;

use crate::caller::Caller;
use crate::handles::ApiHandles;
use crate::limits::{
    ANSWERS_AT_ONCE, BODY_BYTES, INTERNAL_CLIENTS, OBJECTS_AT_ONCE, REQUEST_RATES,
    RESPONSE_OWN_BYTES, STATISTICS_AT_ONCE,
};
use crate::listing::Columns;
use crate::memory::RequestMemory;
use crate::query::Query;
use crate::request::ApiRequest;
use crate::request_body::RequestBodies;
use crate::response::{
    ApiError, ApiResponse, ApiResult, NOT_AUTHORISED, acquire_permit, hold_permit,
};
use crate::route_types::{Access, Handler, Method, ResponseSize, Route};

/// Runs handlers, enforcing the limits shared by all requests.
pub(crate) struct Dispatcher {
    handles: Arc<ApiHandles>,
    config: ManagementConfig,
    request_rates: Option<RequestRates>,
    /// Limits concurrent in-process AMQP clients.
    amqp_clients: Arc<KeyedPermits<Arc<str>>>,
    /// Limits readers of queue statistics.
    statistics_readers: Arc<Semaphore>,
    responses: ResponsePermits,
    /// A separate pool, so that slow readers can't stop an administrator or the operator from revoking their access.
    responses_of_administrators: ResponsePermits,
    bodies: RequestBodies,
}

/// Limits concurrent large responses; see [`ResponseSize`].
struct ResponsePermits {
    lists: KeyedPermits<Arc<str>>,
    objects: KeyedPermits<Arc<str>>,
    tails: KeyedPermits<Arc<str>>,
}

impl ResponsePermits {
    fn new() -> Self {
        Self {
            lists: KeyedPermits::new(ANSWERS_AT_ONCE, ANSWERS_AT_ONCE / 2),
            objects: KeyedPermits::new(OBJECTS_AT_ONCE, OBJECTS_AT_ONCE / 2),
            tails: KeyedPermits::new(OBJECTS_AT_ONCE, OBJECTS_AT_ONCE / 2),
        }
    }

    fn of_size(&self, size: ResponseSize) -> Option<&KeyedPermits<Arc<str>>> {
        match size {
            ResponseSize::Fixed => None,
            ResponseSize::Object => Some(&self.objects),
            ResponseSize::Tail => Some(&self.tails),
            _ => Some(&self.lists),
        }
    }
}

/// Rate-limits requests per [tenant](Caller::tenant).
struct RequestRates {
    per_second: u32,
    limiter: Mutex<KeyedRateLimiter<Arc<str>>>,
}

/// Path parameters as `(name, value)` pairs.
type PathParameters = Vec<(String, String)>;

/// An authenticated request whose body hasn't been read yet.
struct ReceivedRequest {
    headers: HeaderMap,
    query: Query,
    path: PathParameters,
    body: Body,
    caller: Caller,
    client: ClientAddress,
}

impl Dispatcher {
    pub(crate) fn new(handles: Arc<ApiHandles>, config: &ManagementConfig) -> Self {
        Self {
            handles,
            config: config.clone(),
            request_rates: RequestRates::new(config.requests_per_second),
            statistics_readers: Arc::new(Semaphore::new(STATISTICS_AT_ONCE)),
            // Cap each tenant at half the permits so that it can't starve the others.
            amqp_clients: Arc::new(KeyedPermits::new(INTERNAL_CLIENTS, INTERNAL_CLIENTS / 2)),
            responses: ResponsePermits::new(),
            responses_of_administrators: ResponsePermits::new(),
            bodies: RequestBodies::new(),
        }
    }

    /// Responds to a request.
    pub(crate) async fn serve(&self, route: &'static Route, request: Request<Body>) -> Response {
        match self.authenticate(request).await {
            Ok(request) => self.authorize(route, request).await,
            Err(error) => error.into_response(),
        }
    }

    async fn authenticate(&self, request: Request<Body>) -> Result<ReceivedRequest, ApiError> {
        let (mut parts, body) = request.into_parts();
        if !self.is_allowed_by_cors(&parts) {
            refuse_cross_site(&parts.headers)?;
        }
        let client = parts
            .extensions
            .get::<ConnectInfo<ClientAddress>>()
            .map(|ConnectInfo(client)| client.clone())
            .ok_or_else(ApiError::not_authenticated)?;
        let slot = parts.extensions.get();
        let caller =
            Caller::authenticate(&parts.headers, client.address.ip(), slot, &self.handles).await?;
        if let Some(rates) = &self.request_rates {
            rates.count(&caller.tenant(), Instant::now())?;
        }
        Ok(ReceivedRequest {
            path: path_parameters(&mut parts).await?,
            query: Query::parse(parts.uri.query().unwrap_or_default()),
            headers: parts.headers,
            body,
            caller,
            client,
        })
    }

    /// Returns whether `management.cors_origins` admits a request.
    fn is_allowed_by_cors(&self, request: &Parts) -> bool {
        let Some(origin) = request.headers.get(ORIGIN) else {
            return false;
        };
        // Browsers submit forms without a preflight and attach cached credentials, so with `*` only JSON may be posted.
        let content_type = request.headers.get(CONTENT_TYPE);
        let is_json = content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/json"));
        if self.config.allows_all_origins() && request.method == axum::http::Method::POST {
            return is_json;
        }
        self.config.allows_origin(origin.as_bytes())
    }

    /// Handles an authenticated request, recording authorization failures in the audit log.
    async fn authorize(&self, route: &'static Route, request: ReceivedRequest) -> Response {
        let user = Arc::clone(request.caller.identity.name());
        let path = request.path.clone();
        match self.handle(route, request).await {
            Ok(response) => response,
            Err(error) => {
                if error.error == NOT_AUTHORISED
                    && self.handles.authentication.should_log_denial(&user)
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
        super::routes::warren::backup::check_demotion(route, &self.handles)?;
        let columns = request
            .query
            .get("columns")
            .map(Columns::parse)
            .transpose()?;
        let tenant = request.caller.tenant();
        let (body, _body_permit) = self
            .bodies
            .read(route, &tenant, request.body, &self.handles.alarms)
            .await?;
        let memory = Arc::new(RequestMemory::new(&self.handles.alarms));
        let mut request = ApiRequest {
            handles: Arc::clone(&self.handles),
            columns: columns.map(Arc::new),
            reason: header(&request.headers, "x-reason"),
            content_type: header(&request.headers, "content-type").unwrap_or_default(),
            body,
            // Take the snapshot only now that the whole request has arrived.
            topology: self.handles.topology.load_full(),
            caller: request.caller,
            path: request.path,
            query: request.query,
            peer: request.client.address,
            via: request.client.via,
            amqp_clients: Arc::clone(&self.amqp_clients),
            statistics_readers: Arc::clone(&self.statistics_readers),
            permit: None,
            memory: Arc::clone(&memory),
        };
        check_vhost(route, &request)?;
        let responses = if request.caller.is_administrator() {
            &self.responses_of_administrators
        } else {
            &self.responses
        };
        if let Some(permits) = responses.of_size(route.response_size) {
            let permit = acquire_permit(permits, &tenant, "responses").await?;
            request.permit = Some(Arc::new(permit));
            memory.allow(RESPONSE_OWN_BYTES);
        }
        let permit = request.permit.clone();
        charge_body(route, &request).await?;
        self.reserve_list(route.response_size, &memory).await?;
        let response = timeout(route.timeout, run_handler(route, request))
            .await
            .map_err(|_| {
                ApiError::timeout(
                    "the request timed out, but may still take effect; check the node for resource alarms and health issues",
                )
            })?;
        let response = response?.into_response();
        if response.body().size_hint().lower() > RESPONSE_OWN_BYTES {
            memory.release_after_measurement();
        }
        Ok(hold_permit(response, permit))
    }

    /// Waits until there is memory for a typical list of this kind. The handler charges the real objects later, but
    /// can't wait.
    async fn reserve_list(
        &self,
        size: ResponseSize,
        memory: &RequestMemory,
    ) -> Result<(), ApiError> {
        let topology = self.handles.topology.load().memory_bytes();
        // An object's JSON is larger than the object itself.
        let bytes = match size {
            ResponseSize::Fixed
            | ResponseSize::Object
            | ResponseSize::List
            | ResponseSize::Tail => return Ok(()),
            ResponseSize::Queues => topology,
            ResponseSize::Topology => 2 * topology,
            ResponseSize::Clients => 4 * self.handles.connections.object_bytes(),
        };
        let before = memory.charged();
        memory.charge(bytes).await?;
        memory.refund_to(before);
        Ok(())
    }
}

/// Charges the memory needed to parse the body, before the handler does so.
async fn charge_body(route: &Route, request: &ApiRequest) -> Result<(), ApiError> {
    let mut bytes = parsed_bytes(&request.body);
    // Definitions are exempt from the per-request budget: only administrators send them, one at a time.
    if route.body_limit <= BODY_BYTES {
        // Handlers decode the values and then re-encode them for AMQP.
        bytes += 2 * request.body.len() as u64;
        request.memory.check_share(bytes)?;
    }
    request.memory.charge(bytes).await
}

impl RequestRates {
    fn new(per_second: u32) -> Option<Self> {
        if per_second == 0 {
            return None;
        }
        let rate = Rate::new(per_second, per_second);
        Some(Self {
            per_second,
            limiter: Mutex::new(KeyedRateLimiter::new(rate, REQUEST_RATES)),
        })
    }

    /// Counts a request, failing with 429 if the user is over the limit.
    fn count(&self, user: &Arc<str>, now: Instant) -> Result<(), ApiError> {
        if self.limiter.lock().admit(Arc::clone(user), now) {
            return Ok(());
        }
        let reason = format!(
            "user '{user}' exceeded the rate limit of {} requests per second; retry later or raise \
             management.requests_per_second",
            self.per_second
        );
        Err(ApiError::new(
            StatusCode::TOO_MANY_REQUESTS,
            "too_many_requests",
            reason,
        ))
    }
}

/// Returns a header's value if it is present and valid ASCII.
fn header(headers: &HeaderMap, name: &str) -> Option<String> {
    headers.get(name)?.to_str().ok().map(str::to_owned)
}

async fn path_parameters(parts: &mut Parts) -> Result<PathParameters, ApiError> {
    let path = RawPathParams::from_request_parts(parts, &())
        .await
        .map_err(|_| ApiError::bad_request("the path is not UTF-8"))?;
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

/// Treats a virtual host that the caller may not see as nonexistent.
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

/// Runs the handler and applies the `columns` filter to its response.
pub(crate) async fn run_handler(route: &'static Route, request: ApiRequest) -> ApiResult {
    let columns = request.columns.clone();
    let response = match route.handler {
        Handler::Async(handle) => handle(request).await,
        // Build large responses on the blocking pool, so that they don't stall other requests.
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

/// Rejects cross-site requests other than plain navigation (CSRF protection).
///
/// Browsers attach cached credentials to such requests. We recognize them by `Origin`, or by `Sec-Fetch-Site` when
/// there is no origin, as for an image load.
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
    let reason = "cross-site request rejected; add the origin to management.cors_origins and send application/json";
    Err(ApiError::new(StatusCode::FORBIDDEN, "forbidden", reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_makes_as_many_requests_a_second_as_the_limit() {
        let rates = RequestRates::new(100).expect("a limit");
        let user = Arc::from("bob");
        let now = Instant::now();
        assert!((0..100).all(|_| rates.count(&user, now).is_ok()));
        let refused = rates.count(&user, now).expect_err("one more");
        assert_eq!(refused.status, StatusCode::TOO_MANY_REQUESTS);
        assert!(rates.count(&Arc::from("eve"), now).is_ok());
        assert!(RequestRates::new(0).is_none(), "0 is no limit");
    }
}

//! Authenticates API requests and decides what the caller may see.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, StatusCode};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use tokio::time::Instant;
use warren_auth::{Authenticated, Credentials, GUEST, LoginError};
use warren_model::Secret;
use warren_net::http::host;
use warren_net::http::server::RequestSlot;
use warren_session::Login;
use warren_telemetry::metrics::LoginProtocol;
use warren_topology::{Identity, Topology};

use crate::handles::ApiHandles;
use crate::response::ApiError;
use crate::sessions::{SessionId, Sessions};

/// Header carrying a random ID for each change a session makes, used to detect replays.
const REQUEST_ID: &str = "warren-request-id";

/// An authenticated user.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) identity: Identity,
    /// The user's tags at the time of the request.
    pub(crate) tags: Vec<Arc<str>>,
    /// When the credentials expire, if ever.
    pub(crate) expires: Option<SystemTime>,
    pub(crate) proof: Proof,
}

/// What the `Authorization` header contained.
#[derive(Debug, Clone)]
pub(crate) enum Proof {
    /// A password or access token, kept as the raw header value.
    Credentials(Secret),
    /// A session token.
    Session(SessionId),
    /// A login code, which this request has used up. Holds the credentials that the code was issued for.
    LoginCode(Secret),
}

impl Caller {
    /// Authenticates a request. Fails with 401, or with 503 if a session's credentials can't be verified right now.
    pub(crate) async fn authenticate(
        headers: &HeaderMap,
        peer: IpAddr,
        slot: Option<&RequestSlot>,
        handles: &ApiHandles,
    ) -> Result<Self, ApiError> {
        let (credentials, proof) = read_authorization(headers, &handles.sessions)
            .ok_or_else(ApiError::not_authenticated)?;
        refuse_repetition(headers, &proof, &handles.sessions)?;
        if is_known_to_everybody(&credentials) && !host::is_local(headers) {
            let reason = "the default guest password is only accepted via localhost, an IP address or a local \
                          network name, because any website could use it; set a different password";
            return Err(ApiError::new(StatusCode::FORBIDDEN, "forbidden", reason));
        }
        let authentication = &handles.authentication;
        let login = authentication.authenticate(&credentials, LoginProtocol::Http, peer);
        let authenticated = match slot {
            // Forged tokens can each wait on the issuer's keys, so let the server evict this request. Passwords are
            // already throttled.
            Some(slot) if authentication.has_token(&credentials) => {
                slot.replaceable_during(login).await
            }
            _ => login.await,
        };
        match (&proof, &authenticated) {
            // End the session, or it would come back to life if the old password were restored.
            (Proof::Session(id), Err(LoginError::Credentials)) => handles.sessions.close(*id),
            // Don't return 401 for a transient failure: the UI would discard its token.
            (Proof::Session(_), Err(error)) if error.is_unchecked() => {
                return Err(ApiError::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "unavailable",
                    "the session's credentials can't be verified right now; see the broker's logs",
                ));
            }
            _ => {}
        }
        // The reason is logged but must not be revealed to the client.
        let Authenticated {
            identity, expires, ..
        } = authenticated.map_err(|_| ApiError::not_authenticated())?;
        let tags = handles.topology.load().tags(&identity);
        Ok(Self {
            identity,
            tags,
            expires,
            proof,
        })
    }

    /// Checks that the user has one of the tags the route requires.
    pub(crate) fn check_access(&self, access: Access) -> Result<(), ApiError> {
        let tags = access.tags();
        if tags.is_empty() || tags.iter().any(|tag| self.has_tag(tag)) {
            return Ok(());
        }
        // RabbitMQ checks for management access first, which determines the error text.
        let managers = Access::Management;
        let is_manager = managers.tags().iter().any(|tag| self.has_tag(tag));
        Err(ApiError::not_authorised(
            if is_manager { access } else { managers }.refusal(),
        ))
    }

    /// Returns the key that limits are accounted to. All ServiceAccounts in a namespace share one, since a tenant can
    /// create any number of them.
    pub(crate) fn tenant(&self) -> Arc<str> {
        tenant_of(self.identity.name())
    }

    pub(crate) fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| **own == *tag)
    }

    /// Returns whether the caller has the tag `administrator`.
    pub(crate) fn is_administrator(&self) -> bool {
        self.has_tag("administrator")
    }

    /// Returns whether the caller may see the node and all connections.
    pub(crate) fn is_monitor(&self) -> bool {
        self.has_tag("monitoring") || self.is_administrator()
    }

    /// Returns whether the caller may see a virtual host's objects, which requires permissions there or the
    /// `administrator` tag.
    pub(crate) fn sees(&self, topology: &Topology, vhost: &str) -> bool {
        self.is_administrator() || topology.may_access_vhost(&self.identity, vhost)
    }
}

/// Returns the request's credentials, or those behind its session token or login code.
fn read_authorization(headers: &HeaderMap, sessions: &Sessions) -> Option<(Credentials, Proof)> {
    let value = headers.get(AUTHORIZATION)?.as_bytes();
    if let Some(code) = value.strip_prefix(b"Code ") {
        let authorization = sessions.redeem_code(code, Instant::now())?;
        return Some((
            credentials(authorization.expose())?,
            Proof::LoginCode(authorization),
        ));
    }
    let Some(token) = value.strip_prefix(b"Session ") else {
        return Some((credentials(value)?, Proof::Credentials(value.into())));
    };
    let (id, authorization) = sessions.resume(token, Instant::now())?;
    Some((credentials(authorization.expose())?, Proof::Session(id)))
}

/// Rejects a request whose ID has been seen before.
///
/// Browsers silently retry even a `POST` when a reused connection closes without a response, which would discard, move
/// or publish messages twice.
fn refuse_repetition(
    headers: &HeaderMap,
    proof: &Proof,
    sessions: &Sessions,
) -> Result<(), ApiError> {
    let Some(value) = headers.get(REQUEST_ID) else {
        return Ok(());
    };
    let request = value.to_str().ok().and_then(|text| text.parse().ok());
    let (Proof::Session(session), Some(request)) = (proof, request) else {
        return Err(ApiError::bad_request(format!(
            "the {REQUEST_ID} header requires a session and must be an unsigned 64-bit integer"
        )));
    };
    if sessions.record_request(*session, request) {
        return Ok(());
    }
    Err(ApiError::new(
        StatusCode::CONFLICT,
        "repeated",
        "duplicate request: the broker has already received it",
    ))
}

/// Parses a `Basic` (RFC 7617) or `Bearer` (RFC 6750) authorization header.
fn credentials(value: &[u8]) -> Option<Credentials> {
    let (scheme, shown) = std::str::from_utf8(value).ok()?.split_once(' ')?;
    match scheme.to_ascii_lowercase().as_str() {
        "basic" => basic(shown).map(Credentials::Password),
        "bearer" => Some(Credentials::Bearer(Secret::from(shown.trim().as_bytes()))),
        _ => None,
    }
}

/// Returns whether these are the default `guest`/`guest` credentials.
fn is_known_to_everybody(credentials: &Credentials) -> bool {
    match credentials {
        Credentials::Password(login) => {
            login.user == GUEST && login.password.expose() == GUEST.as_bytes()
        }
        _ => false,
    }
}

fn basic(shown: &str) -> Option<Login> {
    let octets = Secret::from(BASE64_STANDARD.decode(shown.trim()).ok()?);
    let colon = octets.expose().iter().position(|octet| *octet == b':')?;
    let user = &octets.expose()[..colon];
    let password = &octets.expose()[colon + 1..];
    Some(Login {
        user: std::str::from_utf8(user).ok()?.to_owned(),
        password: Secret::from(password),
    })
}

fn tenant_of(user: &Arc<str>) -> Arc<str> {
    match user.rsplit_once(':') {
        Some((namespace, _)) if user.starts_with("system:serviceaccount:") => namespace.into(),
        _ => Arc::clone(user),
    }
}

/// The user tag that a route requires, as in RabbitMQ.
///
/// If the path contains `{vhost}`, the caller must also be able to see that virtual host, or gets a 404.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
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
    /// Returns the tags that grant this access. Empty for [`Self::Login`], which needs none.
    pub(crate) const fn tags(self) -> &'static [&'static str] {
        match self {
            Self::Login => &[],
            Self::Management => &["management", "policymaker", "monitoring", "administrator"],
            Self::Policymaker => &["policymaker", "administrator"],
            Self::Monitoring => &["monitoring", "administrator"],
            Self::Administrator => &["administrator"],
        }
    }

    /// Returns RabbitMQ's error text for a user lacking this access.
    pub(crate) const fn refusal(self) -> &'static str {
        match self {
            Self::Login | Self::Management => "Not management user",
            Self::Policymaker => "User not authorised to access object",
            Self::Monitoring => "Not monitor user",
            Self::Administrator => "Not administrator user",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_accounts_of_a_namespace_are_one_tenant() {
        let tenant = |user: &str| tenant_of(&user.into());
        assert_eq!(
            tenant("system:serviceaccount:shop:a"),
            tenant("system:serviceaccount:shop:b")
        );
        assert_ne!(
            tenant("system:serviceaccount:shop:a"),
            tenant("system:serviceaccount:bank:a")
        );
        assert_ne!(tenant("urn:a"), tenant("urn:b"));
    }
}

//! The caller of the management API, with its permissions to see objects.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, StatusCode};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use tokio::time::Instant;
use warren_core::Secret;
use warren_core::session::Login;
use warren_core::topology::{Identity, Topology};
use warren_node::authentication::{Authenticated, Credentials, GUEST, LoginError};
use warren_node::network::http::host;
use warren_node::network::http::server::RequestSlot;
use warren_node::observability::metrics::LoginProtocol;

use crate::handles::ApiHandles;
use crate::response::ApiError;
use crate::sessions::{SessionId, Sessions};

/// The header with a random number for each change that a session requests.
const REQUEST_ID: &str = "warren-request-id";

/// An authenticated user.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) identity: Identity,
    /// RabbitMQ's tags, at the time of the request.
    pub(crate) tags: Vec<Arc<str>>,
    /// The expiry of the credentials. `None`: they do not expire.
    pub(crate) expires: Option<SystemTime>,
    pub(crate) proof: Proof,
}

/// The content of a request's header `Authorization`.
#[derive(Debug, Clone)]
pub(crate) enum Proof {
    /// The whole value, which has a password or an access token.
    Credentials(Secret),
    /// The token of a session.
    Session(SessionId),
}

impl Caller {
    /// Authenticates the credentials of a request, or returns 401. Returns 503 if those of a session cannot be checked.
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
            let reason = "the password of guest is known to every website, so it is accepted only at localhost, at IP \
                          addresses and at names of the local network; set another password";
            return Err(ApiError::new(StatusCode::FORBIDDEN, "forbidden", reason));
        }
        let authentication = &handles.authentication;
        let login = authentication.authenticate(&credentials, LoginProtocol::Http, peer);
        let authenticated = match slot {
            // Each forged token waits for the issuer's keys. The throttle limits the passwords that wait.
            Some(slot) if authentication.has_token(&credentials) => {
                slot.replaceable_during(login).await
            }
            _ => login.await,
        };
        match (&proof, &authenticated) {
            // Otherwise the session would continue if the user gets the old password back.
            (Proof::Session(id), Err(LoginError::Credentials)) => handles.sessions.close(*id),
            // After a 401, the management UI forgets its token.
            (Proof::Session(_), Err(error)) if error.is_unchecked() => {
                return Err(ApiError::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "unavailable",
                    "the broker cannot check the credentials of this session now; its log has the reason",
                ));
            }
            _ => {}
        }
        // The log has the reason. The response must not reveal it.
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

    /// Refuses a user without a tag that the route requires.
    pub(crate) fn check_access(&self, access: Access) -> Result<(), ApiError> {
        let tags = access.tags();
        if tags.is_empty() || tags.iter().any(|tag| self.has_tag(tag)) {
            return Ok(());
        }
        // RabbitMQ checks this tag first.
        let managers = Access::Management;
        let is_manager = managers.tags().iter().any(|tag| self.has_tag(tag));
        Err(ApiError::not_authorised(
            if is_manager { access } else { managers }.refusal(),
        ))
    }

    /// Returns the key under which the caller shares limits. A team can create any number of ServiceAccounts, so those
    /// of a namespace have one key.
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

    /// Returns whether the caller may see the objects of a virtual host. This takes a permission or the tag
    /// `administrator`.
    pub(crate) fn sees(&self, topology: &Topology, vhost: &str) -> bool {
        self.is_administrator() || topology.may_access_vhost(&self.identity, vhost)
    }
}

/// Returns the credentials of a request or of its session.
fn read_authorization(headers: &HeaderMap, sessions: &Sessions) -> Option<(Credentials, Proof)> {
    let value = headers.get(AUTHORIZATION)?.as_bytes();
    let Some(token) = value.strip_prefix(b"Session ") else {
        return Some((credentials(value)?, Proof::Credentials(value.into())));
    };
    let (id, authorization) = sessions.resume(token, Instant::now())?;
    Some((credentials(authorization.expose())?, Proof::Session(id)))
}

/// Refuses the second request with an id. If a reused connection ends without a response, browsers send the request again,
/// also a `POST`. That would discard, move or publish messages twice.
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
            "the header {REQUEST_ID} needs a session and an unsigned 64-bit number"
        )));
    };
    if sessions.record_request(*session, request) {
        return Ok(());
    }
    Err(ApiError::new(
        StatusCode::CONFLICT,
        "repeated",
        "the broker has received this request before",
    ))
}

/// Parses the value of a header `Authorization`: `Basic` (RFC 7617) or `Bearer` (RFC 6750).
fn credentials(value: &[u8]) -> Option<Credentials> {
    let (scheme, shown) = std::str::from_utf8(value).ok()?.split_once(' ')?;
    match scheme.to_ascii_lowercase().as_str() {
        "basic" => basic(shown).map(Credentials::Password),
        "bearer" => Some(Credentials::Bearer(Secret::from(shown.trim().as_bytes()))),
        _ => None,
    }
}

/// Returns whether these are the credentials of a new RabbitMQ or Warren.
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
/// A path with `{vhost}` also requires that the caller may see the virtual host. To others the response is 404.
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
    /// Returns the tags of which a user needs one. [`Self::Login`] needs none.
    pub(crate) const fn tags(self) -> &'static [&'static str] {
        match self {
            Self::Login => &[],
            Self::Management => &["management", "policymaker", "monitoring", "administrator"],
            Self::Policymaker => &["policymaker", "administrator"],
            Self::Monitoring => &["monitoring", "administrator"],
            Self::Administrator => &["administrator"],
        }
    }

    /// Returns RabbitMQ's text for a user without these tags.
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

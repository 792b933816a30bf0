//! Login, expiry and renewal of credentials.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::discriminant;

use warren_amqp::ReplyCode;
use warren_model::{Exception, Instant, Secret};
use warren_topology::{Identity, Topology};

use crate::client::Waiting;
use crate::limits::RENEWAL_GRACE_MILLIS;
use crate::route_cache::RouteCache;
use crate::{Answer, CancelReason, Client, Login, LoginRequest, SessionOutput, sasl};

/// The result of a successful login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthenticatedUser {
    /// Identity whose permissions apply.
    pub identity: Identity,
    /// Time at which the connection closes unless the client renews its credentials.
    pub expires: Option<Instant>,
}

/// The answer to [`SessionOutput::login`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginResult {
    /// The credentials are valid.
    Accepted(AuthenticatedUser),
    /// The credentials are invalid.
    Refused,
    /// The credentials can't be checked right now, for this reason.
    Unavailable(&'static str),
}

impl Client {
    /// Returns the SASL mechanisms to offer, separated by spaces.
    pub fn mechanisms(&self) -> &'static [u8] {
        let is_certified = self.options.certified_user.is_some();
        sasl::mechanisms(is_certified, self.options.passwords)
    }

    /// Requests a login with a SASL `response`. The answer is [`Answer::Done`], 403 if the credentials are invalid, or
    /// 320 if they can't be checked.
    ///
    /// # Errors
    /// The mechanism wasn't offered, or the response is malformed. The text is meant for the broker's logs.
    pub fn log_in(
        &mut self,
        mechanism: &str,
        response: &[u8],
        out: &mut SessionOutput,
    ) -> Result<(), String> {
        self.mechanism = mechanism.to_string();
        if self.options.passwords.excludes(mechanism) {
            return Err(format!(
                "the client sent a password with the mechanism {mechanism}, which password_mechanisms or tls.login_required excludes"
            ));
        }
        match sasl::read_response(mechanism, response, self.options.certified_user.as_ref()) {
            Some(Some(request)) => {
                out.login = Some(request);
                self.waiting = Some(Waiting::Login);
                Ok(())
            }
            Some(None) => Err(format!("the client's {mechanism} response is malformed")),
            None => Err(format!(
                "the client wants the unknown mechanism '{mechanism}'"
            )),
        }
    }

    /// Requests that `token` replace the current credentials. The answer is [`Answer::Done`] or 530. If the current
    /// credentials never expire, as with a password, any token is accepted, as in RabbitMQ.
    pub fn renew_token(&mut self, token: &[u8], out: &mut SessionOutput) {
        if self.expires.is_none() {
            return out.answer(Ok(Answer::Done));
        }
        out.login = Some(LoginRequest::Password(Login {
            user: self.identity.name().to_string(),
            password: Secret::from(token),
        }));
        self.waiting = Some(Waiting::Renewal);
    }

    pub(crate) fn handle_login_result(
        &mut self,
        result: LoginResult,
        topology: &Topology,
        out: &mut SessionOutput,
    ) {
        let result = match self.waiting.take() {
            Some(Waiting::Login) => self.logged_in(result),
            Some(Waiting::Renewal) => self.renew(result, topology, out),
            other => {
                self.waiting = other;
                return;
            }
        };
        out.answer(result.map(|()| Answer::Done));
    }

    fn logged_in(&mut self, result: LoginResult) -> Result<(), Exception> {
        match result {
            LoginResult::Accepted(AuthenticatedUser { identity, expires }) => {
                self.identity = identity;
                self.expires = expires;
                Ok(())
            }
            LoginResult::Refused => {
                let text = format!(
                    "Login was refused using authentication mechanism {}. For details see the broker logfile.",
                    self.mechanism
                );
                Err(Exception::connection(ReplyCode::AccessRefused, text))
            }
            // Many clients would not retry after a 403.
            LoginResult::Unavailable(reason) => {
                Err(Exception::connection(ReplyCode::ConnectionForced, reason))
            }
        }
    }

    /// Replaces the credentials and checks all permissions again. Consumers without permission are
    /// cancelled, as in RabbitMQ 4.3.
    fn renew(
        &mut self,
        result: LoginResult,
        topology: &Topology,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let LoginResult::Accepted(AuthenticatedUser { identity, expires }) = result else {
            return Err(Exception::connection(
                ReplyCode::NotAllowed,
                "Secret update failed",
            ));
        };
        // A stored user and a token user are distinct, even if they share a name.
        if identity.name() != self.identity.name()
            || discriminant(&identity) != discriminant(&self.identity)
        {
            return Err(Exception::connection(
                ReplyCode::NotAllowed,
                "New secret was refused by one of the backends",
            ));
        }
        topology.check_vhost_access(&identity, &self.vhost)?;
        self.identity = identity;
        self.expires = expires;
        self.routes = RouteCache::new();
        let mut revoked = Vec::new();
        for (serial, consumer) in self.consumers.iter() {
            let queue = topology.queue_by_id(consumer.queue);
            if queue.is_some_and(|queue| !topology.may_consume(&self.identity, queue)) {
                revoked.push(serial);
            }
        }
        for serial in revoked {
            self.revoke(serial, out);
        }
        Ok(())
    }

    fn revoke(&mut self, serial: u32, out: &mut SessionOutput) {
        let Some(consumer) = self.end_consumer(serial, out) else {
            return;
        };
        out.send_to_shard(consumer.shard, consumer.unsubscribe(self.id, serial));
        out.emit(consumer.cancelled(CancelReason::PermissionRevoked));
    }

    /// Returns the reason to close the connection if its user or virtual host is among the deleted ones.
    pub(crate) fn deleted_owner(&self, users: &[Arc<str>], vhosts: &[Arc<str>]) -> Option<String> {
        if !self.is_open() {
            return None;
        }
        if matches!(&self.identity, Identity::User(user) | Identity::Node(user) if users.contains(user))
        {
            Some(format!("user '{}' is deleted", self.identity.name()))
        } else if vhosts.contains(&self.vhost) {
            Some(format!("vhost '{}' is deleted", self.vhost))
        } else {
            None
        }
    }

    /// Returns when credential expiry closes the connection. A pending renewal adds a grace period,
    /// so that a client that renewed in time isn't disconnected while the broker fetches the
    /// issuer's keys.
    pub(super) fn expiry_deadline(&self) -> Option<Instant> {
        let expires = self.expires?;
        match self.waiting {
            Some(Waiting::Renewal) => Some(expires.after_millis(RENEWAL_GRACE_MILLIS)),
            _ => Some(expires),
        }
    }

    /// Returns whether the connection must close because its credentials have expired.
    pub(crate) fn has_expired(&self, now: Instant) -> bool {
        self.is_open() && self.expiry_deadline().is_some_and(|at| now >= at)
    }
}

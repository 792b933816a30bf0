//! Login, expiry and renewal of credentials (`connection.update-secret`).

use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::discriminant;

use warren_amqp::{ReplyCode, ToClient, connection};
use warren_model::{Exception, Instant, Secret};
use warren_topology::{Identity, Topology};

use super::output::{Login, LoginRequest};
use super::route_cache::RouteCache;
use super::{Origin, Session, SessionOutput, State, Waiting};
use crate::limits::RENEWAL_GRACE_MILLIS;

/// The result of a successful login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthenticatedUser {
    /// Identity whose permissions apply.
    pub identity: Identity,
    /// Time at which the connection closes unless the client renews its credentials.
    pub expires: Option<Instant>,
}

impl Session {
    /// Handles the answer to [`SessionOutput::login`]. `user` is `None` if the credentials are
    /// invalid.
    pub fn handle_login_result(
        &mut self,
        login: Option<AuthenticatedUser>,
        topology: &Topology,
        out: &mut SessionOutput,
    ) {
        match self.waiting.take() {
            Some(Waiting::Login) => self.logged_in(login, out),
            Some(Waiting::Secret { origin }) => match self.renew(login, topology, out) {
                Ok(()) => out.send(
                    0,
                    &ToClient::ConnectionUpdateSecretOk(connection::UpdateSecretOk),
                ),
                Err(exception) => self.fail(origin, exception, out),
            },
            other => self.waiting = other,
        }
    }

    /// Handles `connection.update-secret`. If the current credentials never expire, as with a
    /// password, any secret is accepted, as in RabbitMQ.
    pub(super) fn update_secret(
        &mut self,
        origin: Origin,
        update: &connection::UpdateSecret<'_>,
        out: &mut SessionOutput,
    ) {
        if self.expires.is_none() {
            return out.send(
                0,
                &ToClient::ConnectionUpdateSecretOk(connection::UpdateSecretOk),
            );
        }
        let password = Secret::from(update.new_secret);
        out.login = Some(LoginRequest::Password(Login {
            user: self.identity.name().to_string(),
            password,
        }));
        self.waiting = Some(Waiting::Secret { origin });
    }

    /// Replaces the credentials and checks all permissions again. Consumers without permission are
    /// cancelled, as in RabbitMQ 4.3.
    fn renew(
        &mut self,
        login: Option<AuthenticatedUser>,
        topology: &Topology,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let Some(AuthenticatedUser { identity, expires }) = login else {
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

    /// Cancels a consumer, even if its client does not support `basic.cancel`.
    fn revoke(&mut self, serial: u32, out: &mut SessionOutput) {
        let Some(consumer) = self.end_consumer(serial, out) else {
            return;
        };
        out.send_to_shard(consumer.shard, consumer.unsubscribe(self.id, serial));
        self.notify_of_cancel(&consumer, out);
    }

    /// Closes the connection if its user or virtual host was deleted, as in RabbitMQ. Token users
    /// are not affected by the deletion of a user with the same name.
    pub fn close_if_deleted(
        &mut self,
        users: &[Arc<str>],
        vhosts: &[Arc<str>],
        out: &mut SessionOutput,
    ) {
        if !matches!(self.state, State::Running) {
            return;
        }
        let of_user = matches!(&self.identity, Identity::User(user) | Identity::Node(user) if users.contains(user));
        let text = if of_user {
            format!("user '{}' is deleted", self.identity.name())
        } else if vhosts.contains(&self.vhost) {
            format!("vhost '{}' is deleted", self.vhost)
        } else {
            return;
        };
        self.close(Origin::none(0), ReplyCode::ConnectionForced, &text, out);
    }

    /// Returns when credential expiry closes the connection. A pending renewal adds a grace period,
    /// so that a client that renewed in time isn't disconnected while the broker fetches the
    /// issuer's keys.
    pub(super) fn expiry_deadline(&self) -> Option<Instant> {
        let expires = self.expires?;
        match self.waiting {
            Some(Waiting::Secret { .. }) => Some(expires.after_millis(RENEWAL_GRACE_MILLIS)),
            _ => Some(expires),
        }
    }

    /// Closes the connection if its credentials have expired. Call this method after
    /// [`Session::next_deadline`], even on a busy connection.
    pub fn close_if_expired(&mut self, now: Instant, out: &mut SessionOutput) {
        if matches!(self.state, State::Running)
            && self
                .expiry_deadline()
                .is_some_and(|deadline| now >= deadline)
        {
            self.close(
                Origin::none(0),
                ReplyCode::ConnectionForced,
                "credential expired",
                out,
            );
        }
    }
}

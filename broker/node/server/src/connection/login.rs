//! Authenticates a connection, and closes it when its token is revoked.

use std::future::ready;
use std::sync::Arc;

use tokio_util::task::AbortOnDropHandle;
use warren_auth::{Authenticated, Credentials, LoginError, ReviewError, RevocableToken};
use warren_engine::connections::ConnectionCommand;
use warren_net::client_id::{ClientId, PodUid};
use warren_net::client_stream::ClientStream;
use warren_session::{AuthenticatedUser, LoginRequest};
use warren_telemetry::metrics::LoginProtocol;

use super::Connection;

impl<S: ClientStream> Connection<S> {
    fn handle_login_result(&mut self, authenticated: Option<Authenticated>) {
        if authenticated.is_some() {
            self.user = None;
        }
        self.watch = authenticated
            .as_ref()
            .and_then(|login| Some(self.watch(login.revocable.clone()?)));
        if let Some(pod) = authenticated.as_ref().and_then(|login| login.pod.clone()) {
            self.join_pod(pod);
        }
        let login = authenticated.map(
            |Authenticated {
                 identity, expires, ..
             }| AuthenticatedUser {
                identity,
                expires: expires.map(|expires| self.server.machine_time(expires)),
            },
        );
        self.session
            .handle_login_result(login, &self.server.topology.load(), &mut self.output);
    }

    /// Passes the result of an authentication to the session.
    pub(super) fn finish_login(&mut self, result: Result<Authenticated, LoginError>) {
        self.login = None;
        match result {
            Err(LoginError::Review(ReviewError::Unavailable(_))) if !self.session.is_open() => {
                let reason = "the broker cannot verify the token with the Kubernetes API server; see the broker's logs for \
                    the reason";
                self.session
                    .handle_unchecked_login(reason, &mut self.output);
            }
            result => self.handle_login_result(result.ok()),
        }
    }

    /// Assigns the connection to the pod of its first token.
    fn join_pod(&self, pod: PodUid) {
        if self.facts.pod.set(pod.clone()).is_ok() {
            self.server
                .drains
                .joined(self.facts.id, &ClientId::Pod(pod));
        }
    }

    /// Starts a task that closes the connection when the token is revoked.
    fn watch(&self, token: RevocableToken) -> AbortOnDropHandle<()> {
        let server = Arc::clone(&self.server);
        let id = self.facts.id;
        let watch = async move {
            let reason = token.wait_until_revoked().await;
            server
                .connections
                .command(id, ConnectionCommand::Close(reason.to_owned()));
        };
        AbortOnDropHandle::new(tokio::spawn(watch))
    }

    /// Starts the authentication. The connection's handshake deadline still applies.
    pub(super) fn authenticate(&mut self, claim: LoginRequest) {
        let (user, credentials) = match claim {
            LoginRequest::Password(login) => {
                (Box::from(login.user.as_str()), Credentials::Password(login))
            }
            LoginRequest::Certificate(user) => (Box::from(&*user), Credentials::Certificate(user)),
        };
        self.user = Some(user);
        if let Some(caller) = self.facts.inside.clone() {
            self.login = Some(Box::pin(ready(Ok(caller))));
            return;
        }
        let server = self.server.clone();
        let peer = self.facts.peer.ip();
        let renews = self.session.is_open();
        let check = async move {
            match renews {
                true => server.authentication.renew(&credentials, peer).await,
                false => {
                    server
                        .authentication
                        .authenticate(&credentials, LoginProtocol::Amqp, peer)
                        .await
                }
            }
        };
        self.login = Some(Box::pin(check));
    }
}

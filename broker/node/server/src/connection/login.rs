//! Authenticates a connection, and closes it when its token is revoked.

use std::future::ready;
use std::sync::Arc;

use tokio_util::task::AbortOnDropHandle;
use warren_auth::{Authenticated, Credentials, LoginError, ReviewError, RevocableToken};
use warren_engine::connections::ConnectionCommand;
use warren_net::client_id::{ClientId, PodUid};
use warren_net::client_stream::ClientStream;
use warren_session::{AuthenticatedUser, LoginRequest, LoginResult};
use warren_telemetry::metrics::LoginProtocol;

use super::Connection;

impl<S: ClientStream> Connection<S> {
    /// Passes the result of an authentication to the session.
    pub(super) fn finish_login(&mut self, result: Result<Authenticated, LoginError>) {
        self.login = None;
        self.watch = None;
        let result = match result {
            Ok(authenticated) => LoginResult::Accepted(self.accept(authenticated)),
            Err(LoginError::Review(ReviewError::Unavailable(_))) => LoginResult::Unavailable(
                "the broker cannot verify the token with the Kubernetes API server; see the broker's logs for the reason",
            ),
            Err(_) => LoginResult::Refused,
        };
        self.session
            .handle_login_result(result, &self.server.topology.load(), &mut self.output);
    }

    fn accept(&mut self, login: Authenticated) -> AuthenticatedUser {
        self.user = None;
        self.watch = login.revocable.map(|token| self.watch(token));
        if let Some(pod) = login.pod {
            self.join_pod(pod);
        }
        AuthenticatedUser {
            identity: login.identity,
            expires: login.expires.map(|at| self.server.machine_time(at)),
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
        let renews = self.session.client.is_open();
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

//! Authentication of AMQP connections and HTTP requests by password, token or client certificate.

mod hashing;
mod issuer;
mod jwt;
pub mod limits;
pub mod local_access;
mod login_audit;
mod login_throttle;
mod metrics_token;
mod passwords;
mod revocation;
mod secret_files;
mod token_review_client;
mod token_reviews;
mod token_verifiers;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{Span, info};
use warren_config::{AuthenticationConfig, Config, IssuerConfig};
use warren_contract::local_access::LocalAccess;
use warren_model::{ConnectionId, Secret};
use warren_net::client_id::PodUid;
use warren_resources::alarms::Alarms;
use warren_session::Login;
use warren_telemetry::audit_log;
use warren_telemetry::metrics::{LoginProtocol, Metrics};
use warren_topology::{
    Action, Administration, DEFAULT_VHOST, Identity, PasswordHash, Request, Topology,
};

use crate::limits::RENEWAL_RETRY_TIME;
use crate::login_throttle::LoginThrottle;
use issuer::TokenError;
use jwt::{UnverifiedToken, is_jwt};
pub use local_access::is_local_command;
use local_access::{LOCAL_COMMAND, LocalToken};
use login_audit::LoginAudit;
use passwords::{PasswordLogin, Passwords, RehashedPassword};
pub use token_review_client::ReviewError;
use token_reviews::{TokenLogin, TokenReviews};
use token_verifiers::{TokenVerifier, TokenVerifiers};

pub use hashing::password_hash;
pub use metrics_token::{MetricsAccess, MetricsToken};
pub use passwords::{GUEST, check_default_user_files, check_secret_file};
pub use revocation::RevocableToken;

/// Asks the metadata task for a change, without waiting for the answer.
pub type SubmitRequest = Box<dyn Fn(Request) + Send + Sync>;

/// Checks credentials, counts logins and writes them to the audit log.
pub struct Authenticator {
    passwords: Passwords,
    throttle: Arc<LoginThrottle>,
    audit: Arc<LoginAudit>,
    local_token: LocalToken,
    token_verifiers: watch::Sender<Arc<TokenVerifiers>>,
    topology: Arc<ArcSwap<Topology>>,
    submit: SubmitRequest,
    metrics: Metrics,
}

/// The credentials of a login.
#[derive(Debug)]
pub enum Credentials {
    /// A user name and a password: SASL PLAIN and AMQPLAIN, HTTP Basic.
    Password(Login),
    /// A token alone: HTTP Bearer.
    Bearer(Secret),
    /// The user name in a client certificate that TLS has verified: SASL EXTERNAL.
    Certificate(Arc<str>),
}

impl Credentials {
    /// Returns the mechanism name to use in the audit log.
    fn mechanism(&self) -> &'static str {
        match self {
            Self::Password(_) => "password",
            Self::Bearer(_) => "bearer",
            Self::Certificate(_) => "certificate",
        }
    }

    /// Returns the user name that the client claims.
    fn user(&self) -> &str {
        match self {
            Self::Password(login) => &login.user,
            Self::Bearer(_) => "",
            Self::Certificate(user) => user,
        }
    }
}

/// Whether a login is delayed by earlier failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Throttling {
    Applies,
    Exempt,
}

/// A successful login.
#[derive(Debug, Clone)]
pub struct Authenticated {
    /// The user, or the permissions of a token.
    pub identity: Identity,
    /// When the credentials expire, if they do.
    pub expires: Option<SystemTime>,
    /// The token, which may be revoked before it expires.
    pub revocable: Option<RevocableToken>,
    /// The pod that the token belongs to.
    pub pod: Option<PodUid>,
}

impl Authenticated {
    /// A login whose credentials neither expire nor can be revoked.
    fn permanent(identity: Identity) -> Self {
        Self {
            identity,
            expires: None,
            revocable: None,
            pod: None,
        }
    }
}

/// Why a login was refused. The reason is logged and never sent to the client.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// The user is unknown, or the password is wrong.
    #[error("user or password is wrong")]
    Credentials,
    /// This user may log in only from the broker's host.
    #[error(
        "user '{0}' can only log in from this host, because the user is listed in authentication.loopback_users"
    )]
    LoopbackUser(String),
    /// A file with credentials cannot be read.
    #[error("cannot read {path}: {source}")]
    Secret {
        /// Path of the file.
        path: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The login was throttled because of earlier failures.
    #[error(
        "too many recent failed logins for this user or from this address; the credentials were not checked"
    )]
    TooManyFailures,
    /// An OAuth 2 token is invalid.
    #[error("the token was rejected: {0}")]
    Token(#[from] TokenError),
    /// Kubernetes did not accept the token.
    #[error("the ServiceAccount token was rejected: {0}")]
    Review(#[from] ReviewError),
    /// The metrics token is wrong.
    #[error("the token is not the one in metrics.token_file")]
    MetricsToken,
    /// The token matches no configured issuer, or more than one.
    #[error(
        "the token matches none of the configured issuers, or matches more than one of their audiences"
    )]
    NoIssuer,
    /// The user named in the client certificate does not exist.
    #[error("the user named in the certificate does not exist")]
    UnknownCertificate,
    /// The password could not be checked against its hash.
    #[error("failed to check the password: the hashing thread panicked, or the node is stopping")]
    NotCompared,
}

impl LoginError {
    /// Returns whether the credentials were never actually checked, in which case a retry may succeed.
    pub fn is_unchecked(&self) -> bool {
        matches!(
            self,
            Self::Secret { .. }
                | Self::TooManyFailures
                | Self::Review(ReviewError::Unavailable(_))
                | Self::NotCompared
        )
    }
}

impl Authenticator {
    /// Creates the authenticator and starts the tasks that fetch issuer keys and summarize suppressed audit lines.
    pub fn start(
        config: &Config,
        topology: Arc<ArcSwap<Topology>>,
        submit: SubmitRequest,
        metrics: Metrics,
        alarms: Arc<Alarms>,
    ) -> Self {
        let audit = Arc::new(LoginAudit::new());
        tokio::spawn(Arc::clone(&audit).run());
        let verifiers =
            TokenVerifiers::default().with_config(config.authentication.clone(), &metrics);
        Self {
            passwords: Passwords::new(config, alarms),
            local_token: LocalToken::new(config.listeners.management_address().ip()),
            throttle: Arc::new(LoginThrottle::new()),
            audit,
            token_verifiers: watch::Sender::new(Arc::new(verifiers)),
            topology,
            submit,
            metrics,
        }
    }

    /// Applies a new `[authentication]` section. Connections whose tokens it no longer accepts are closed soon.
    pub fn apply_config(&self, config: AuthenticationConfig) {
        self.passwords
            .set_loopback_users(config.loopback_users.clone());
        self.token_verifiers.send_modify(|verifiers| {
            *verifiers = Arc::new(verifiers.with_config(config, &self.metrics));
        });
    }

    /// Authenticates a client. May wait for password hashing, a token issuer or the Kubernetes API server.
    ///
    /// # Errors
    /// Fails if the credentials are rejected. The reason must not be sent to the client.
    pub async fn authenticate(
        &self,
        credentials: &Credentials,
        protocol: LoginProtocol,
        peer: IpAddr,
    ) -> Result<Authenticated, LoginError> {
        let result = match credentials {
            Credentials::Password(login) => self.check_login(login, peer).await,
            Credentials::Bearer(token) if self.local_token.accepts(token.expose(), peer) => Ok(
                Authenticated::permanent(Identity::Node(Arc::from(LOCAL_COMMAND))),
            ),
            Credentials::Bearer(token) => {
                self.check_token(token.expose(), peer, Throttling::Applies)
                    .await
            }
            Credentials::Certificate(user) => self.check_certificate(user, peer),
        };
        self.record(credentials, protocol, peer, &result);
        result
    }

    /// Authenticates new credentials for an open connection (`connection.update-secret`).
    ///
    /// Token renewals are exempt from throttling, because a rejected renewal closes the connection.
    ///
    /// # Errors
    /// Fails if the credentials are rejected.
    pub async fn renew(
        &self,
        credentials: &Credentials,
        peer: IpAddr,
    ) -> Result<Authenticated, LoginError> {
        let token = match credentials {
            Credentials::Password(login) => login.password.expose(),
            Credentials::Bearer(_) | Credentials::Certificate(_) => &[],
        };
        if !self.is_token(token) {
            return self
                .authenticate(credentials, LoginProtocol::Amqp, peer)
                .await;
        }
        let result = self.check_token(token, peer, Throttling::Exempt).await;
        self.record(credentials, LoginProtocol::Amqp, peer, &result);
        result
    }

    /// Counts a login and writes it to the audit log.
    fn record(
        &self,
        credentials: &Credentials,
        protocol: LoginProtocol,
        peer: IpAddr,
        result: &Result<Authenticated, LoginError>,
    ) {
        let counts = self.metrics.logins.of(protocol);
        match result {
            Ok(authenticated) => {
                counts.succeeded.inc();
                let user = authenticated.identity.name();
                let now = Instant::now();
                if self.audit.should_log_login(protocol, user, peer, now) {
                    audit_log::login(user, credentials.mechanism(), None);
                }
            }
            Err(reason) => {
                counts.failed.inc();
                if self.audit.should_log_refusal(reason, peer) {
                    audit_log::login(credentials.user(), credentials.mechanism(), Some(reason));
                }
            }
        }
    }

    /// Writes a rejected metrics request to the audit log.
    pub fn log_refused_scrape(&self, reason: &LoginError, peer: IpAddr) {
        if self.audit.should_log_refusal(reason, peer) {
            audit_log::login("", "metrics-token", Some(reason));
        }
    }

    /// Returns whether to audit-log this denied request individually. If not, it is counted for the next summary.
    pub fn should_log_denial(&self, user: &Arc<str>) -> bool {
        self.audit.should_log_denial(user)
    }

    /// Logs the counts of suppressed audit lines. Called at shutdown.
    pub fn log_suppressed(&self) {
        self.audit.log_suppressed();
    }

    /// Returns the address and token that local commands need for the management API on `port`.
    pub fn local_access(&self, port: u16) -> LocalAccess {
        self.local_token.access(port)
    }

    /// Returns the settings of all token issuers.
    pub fn issuers(&self) -> Vec<IssuerConfig> {
        self.token_verifiers.borrow().issuers().to_vec()
    }

    /// Returns whether the built-in `guest` user exists, which it does until the first user is configured or created.
    pub fn has_built_in_guest(&self) -> bool {
        self.passwords.has_built_in_guest(&self.topology.load())
    }

    /// Returns whether `guest` can log in with its well-known password from other hosts.
    pub fn accepts_guest_from_other_hosts(&self) -> bool {
        self.passwords
            .accepts_guest_from_other_hosts(&self.topology.load())
    }

    /// Returns the name of the node user, which is defined outside the topology. Returns `None` if there is none, or its file has
    /// never been readable.
    pub fn node_user(&self, topology: &Topology) -> Option<String> {
        self.passwords.node_user_name(topology)
    }

    /// Returns whether the configuration defines a node user.
    pub fn configures_node_user(&self) -> bool {
        self.passwords.configures_node_user()
    }

    /// Returns whether `user` is the name of the configured node user, and so unavailable to users in the topology.
    pub fn is_reserved(&self, user: &str) -> bool {
        self.configures_node_user()
            && self
                .node_user(&self.topology.load())
                .is_some_and(|name| name == user)
    }

    /// Hashes a new password. Takes tens of milliseconds, and may queue behind other hashes.
    ///
    /// # Errors
    /// The password cannot be hashed.
    pub async fn hash(&self, password: Secret) -> Result<PasswordHash, LoginError> {
        self.passwords.hash(password).await
    }

    /// Hashes a password for `user`. If it is already their password, returns the current hash so that the update is a no-op.
    ///
    /// # Errors
    /// The password cannot be hashed.
    pub async fn hash_for(&self, user: &str, password: Secret) -> Result<PasswordHash, LoginError> {
        let current = self
            .topology
            .load()
            .user(user)
            .and_then(|user| user.password.clone());
        self.passwords.hash_unless_current(password, current).await
    }

    /// Checks a user name and password. If the password is a token, the user name is ignored, as in RabbitMQ.
    async fn check_login(&self, login: &Login, peer: IpAddr) -> Result<Authenticated, LoginError> {
        let password = login.password.expose();
        if self.is_token(password) {
            return self.check_token(password, peer, Throttling::Applies).await;
        }
        let identity = self.check_password(login, peer).await?;
        Ok(Authenticated::permanent(identity))
    }

    /// Checks a token.
    ///
    /// Signatures can't be guessed, so failures don't throttle OAuth 2 tokens. Instead, requests to the issuer and token reviews
    /// by the Kubernetes API server are rate limited.
    async fn check_token(
        &self,
        encoded: &[u8],
        peer: IpAddr,
        throttling: Throttling,
    ) -> Result<Authenticated, LoginError> {
        let token = UnverifiedToken::parse(encoded).map_err(TokenError::from)?;
        let mut verifiers = self.token_verifiers.subscribe();
        // Only renewals retry: a client can repeat a failed login, but a failed renewal closes its connection.
        let retry_time = match throttling {
            Throttling::Applies => Duration::ZERO,
            Throttling::Exempt => RENEWAL_RETRY_TIME,
        };
        let (verifier, authenticated) = loop {
            let verifier = verifiers
                .borrow_and_update()
                .verifier_for(&token)
                .ok_or(LoginError::NoIssuer)?;
            let authenticated = match &verifier {
                TokenVerifier::Issuer(issuer) => {
                    let authenticated = tokio::select! {
                        result = issuer.authenticate(&token, retry_time) => result?,
                        // Start over, because an issuer from the old configuration may have stopped fetching keys.
                        Ok(()) = verifiers.changed() => continue,
                    };
                    if let Identity::User(name) = &authenticated.identity {
                        self.passwords.check_origin(name, false, peer)?;
                    }
                    authenticated
                }
                TokenVerifier::ApiServer(reviews) => {
                    let login = TokenLogin {
                        encoded,
                        token: &token,
                        peer,
                    };
                    review_token(reviews, login, throttling).await?
                }
            };
            break (verifier, authenticated);
        };
        let revocable = Some(RevocableToken {
            token: Secret::from(encoded),
            identity: authenticated.identity.clone(),
            verifier,
            verifiers,
        });
        Ok(Authenticated {
            revocable,
            ..authenticated
        })
    }

    /// Returns whether these credentials will be treated as a token.
    pub fn has_token(&self, credentials: &Credentials) -> bool {
        match credentials {
            Credentials::Password(login) => self.is_token(login.password.expose()),
            Credentials::Bearer(_) => true,
            Credentials::Certificate(_) => false,
        }
    }

    fn is_token(&self, password: &[u8]) -> bool {
        self.token_verifiers.borrow().accepts_tokens() && is_jwt(password)
    }

    /// Checks the user name from a client certificate. The user must already exist in the topology, so the node user cannot log
    /// in this way.
    fn check_certificate(&self, user: &str, peer: IpAddr) -> Result<Authenticated, LoginError> {
        self.passwords.check_origin(user, false, peer)?;
        let topology = self.topology.load();
        let record = topology.user(user).ok_or(LoginError::UnknownCertificate)?;
        let identity = Identity::User(Arc::clone(&record.name));
        Ok(Authenticated::permanent(identity))
    }

    async fn check_password(&self, login: &Login, peer: IpAddr) -> Result<Identity, LoginError> {
        let topology = self.topology.load_full();
        let PasswordLogin { identity, rehashed } = self
            .passwords
            .check(&topology, login, peer, &self.throttle)
            .await?;
        if let Some(rehashed) = rehashed {
            self.store_hash(&login.user, rehashed);
        }
        Ok(identity)
    }

    /// Asks the metadata task to replace a weak hash. If that fails, the next login tries again.
    fn store_hash(&self, user: &str, rehashed: RehashedPassword) {
        info!(user, "rehashing the password with a stronger algorithm");
        let rehash = Administration::RehashPassword {
            user: user.to_owned(),
            old: rehashed.old,
            new: rehashed.new,
        };
        let request = Request {
            connection: ConnectionId::NODE,
            identity: Identity::Node(Arc::from("authentication")),
            vhost: Arc::from(DEFAULT_VHOST),
            action: Action::Administer(rehash),
        };
        // The node makes this change, so the audit log must not attribute it to the client's connection.
        Span::none().in_scope(|| (self.submit)(request));
    }
}

/// Verifies a ServiceAccount token with the Kubernetes API server.
async fn review_token(
    reviews: &Arc<TokenReviews>,
    login: TokenLogin<'_>,
    throttling: Throttling,
) -> Result<Authenticated, LoginError> {
    let token = login.token;
    let expires = reviews.client.expiry(token)?;
    let name = reviews.login(login, throttling).await?;
    Ok(Authenticated {
        expires: Some(expires),
        // The claims can be trusted now that the API server has verified the token.
        pod: token.unverified_claims().pod(),
        ..Authenticated::permanent(Identity::User(name))
    })
}

#[cfg(test)]
mod tests;

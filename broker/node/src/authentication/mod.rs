//! Authentication of AMQP connections and HTTP requests by password, token or client certificate.

mod hashing;
mod issuer;
mod jwt;
pub(crate) mod local_access;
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
use warren_core::session::{Login, MetadataRequest};
use warren_core::topology::{
    Action, Administration, DEFAULT_VHOST, Identity, PasswordHash, Request, Topology,
};
use warren_core::{ConnectionId, Secret};

use crate::alarms::Alarms;
use crate::authentication::login_throttle::LoginThrottle;
use crate::limits::RENEWAL_RETRY_TIME;
use crate::mailbox::metadata::MetadataHandle;
use crate::network::client_id::PodUid;
use crate::observability::audit_log;
use crate::observability::metrics::{LoginProtocol, Metrics};
use issuer::TokenError;
use jwt::{UnverifiedToken, is_jwt};
pub use local_access::is_local_command;
use local_access::{LOCAL_COMMAND, LocalToken};
use login_audit::LoginAudit;
use passwords::{PasswordLogin, Passwords, RehashedPassword};
pub(crate) use token_review_client::ReviewError;
use token_reviews::{TokenLogin, TokenReviews};
use token_verifiers::{TokenVerifier, TokenVerifiers};

pub use hashing::password_hash;
pub(crate) use metrics_token::{MetricsAccess, MetricsToken};
pub use passwords::{GUEST, check_default_user_files, check_secret_file};
pub(crate) use revocation::RevocableToken;

/// Checks credentials, counts logins and writes them to the audit log.
pub struct Authenticator {
    passwords: Passwords,
    throttle: Arc<LoginThrottle>,
    audit: Arc<LoginAudit>,
    local_token: LocalToken,
    token_verifiers: watch::Sender<Arc<TokenVerifiers>>,
    topology: Arc<ArcSwap<Topology>>,
    metadata: MetadataHandle,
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
    /// Returns the name of the mechanism in the audit log.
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

/// Delay of logins after earlier failures.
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
        /// The file.
        path: String,
        /// The error of the read.
        source: io::Error,
    },
    /// Earlier failures would delay this attempt for too long.
    #[error(
        "too many recent failed logins for this user or from this address; the credentials were not checked"
    )]
    TooManyFailures,
    /// The token of an issuer is invalid.
    #[error("the token was rejected: {0}")]
    Token(#[from] TokenError),
    /// Kubernetes has not accepted the token.
    #[error("the ServiceAccount token was rejected: {0}")]
    Review(#[from] ReviewError),
    /// The token for metrics is wrong.
    #[error("the token is not the one in metrics.token_file")]
    MetricsToken,
    /// The client has sent a token, but no issuer is configured for it, or several are.
    #[error(
        "the token matches none of the configured issuers, or matches more than one of their audiences"
    )]
    NoIssuer,
    /// The client's certificate names no user.
    #[error("the user named in the certificate does not exist")]
    UnknownCertificate,
    /// The password was not compared with its hash.
    #[error("failed to check the password: the hashing thread panicked, or the node is stopping")]
    NotCompared,
}

impl LoginError {
    /// Returns whether the credentials were not checked, so that a later attempt with them can succeed.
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
    /// Starts to fetch the keys of token issuers, and to log the counts of suppressed audit lines.
    pub(crate) fn start(
        config: &Config,
        topology: Arc<ArcSwap<Topology>>,
        metadata: MetadataHandle,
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
            metadata,
            metrics,
        }
    }

    /// Applies a new `[authentication]` section. Connections whose tokens it no longer accepts are closed soon.
    pub(crate) fn apply_config(&self, config: AuthenticationConfig) {
        self.passwords
            .set_loopback_users(config.loopback_users.clone());
        self.token_verifiers.send_modify(|verifiers| {
            *verifiers = Arc::new(verifiers.with_config(config, &self.metrics));
        });
    }

    /// Authenticates a client. This may wait for a password hash, a token issuer or the API server of Kubernetes.
    ///
    /// # Errors
    /// The credentials are refused. The reason must not be sent to the client.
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

    /// Authenticates the newer credentials of an open connection (`connection.update-secret`).
    ///
    /// Failures of others do not delay it, because a connection whose new token is refused is closed.
    ///
    /// # Errors
    /// The credentials are refused.
    pub(crate) async fn renew(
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

    /// Writes a refused request for metrics to the audit log.
    pub(crate) fn log_refused_scrape(&self, reason: &LoginError, peer: IpAddr) {
        if self.audit.should_log_refusal(reason, peer) {
            audit_log::login("", "metrics-token", Some(reason));
        }
    }

    /// Returns whether a denied request of a user gets a line of its own in the audit log; otherwise counts it.
    pub fn should_log_denial(&self, user: &Arc<str>) -> bool {
        self.audit.should_log_denial(user)
    }

    /// Logs the counts of suppressed audit lines, when the node stops.
    pub(crate) fn log_suppressed(&self) {
        self.audit.log_suppressed();
    }

    /// Returns the access of local commands to the management API, which listens on `port`.
    pub(crate) fn local_access(&self, port: u16) -> LocalAccess {
        self.local_token.access(port)
    }

    /// Returns the settings of all token issuers.
    pub fn issuers(&self) -> Vec<IssuerConfig> {
        self.token_verifiers.borrow().issuers().to_vec()
    }

    /// Returns whether the built-in `guest` exists. It does until the first user is configured or created.
    pub fn has_built_in_guest(&self) -> bool {
        self.passwords.has_built_in_guest(&self.topology.load())
    }

    /// Returns whether `guest` can log in with its well-known password from other hosts.
    pub fn accepts_guest_from_other_hosts(&self) -> bool {
        self.passwords
            .accepts_guest_from_other_hosts(&self.topology.load())
    }

    /// Returns the name of the node's own user, which is not in the topology. `None`: its file could never be read.
    pub fn node_user(&self, topology: &Topology) -> Option<String> {
        self.passwords.node_user_name(topology)
    }

    /// Returns whether the configuration names the node's own user.
    pub fn configures_node_user(&self) -> bool {
        self.passwords.configures_node_user()
    }

    /// Returns whether the configured node's own user has this name. Then no user of the topology can have
    /// it.
    pub fn is_reserved(&self, user: &str) -> bool {
        self.configures_node_user()
            && self
                .node_user(&self.topology.load())
                .is_some_and(|name| name == user)
    }

    /// Hashes a new password. It takes tens of milliseconds, and waits for others.
    ///
    /// # Errors
    /// The password cannot be hashed.
    pub async fn hash(&self, password: Secret) -> Result<PasswordHash, LoginError> {
        self.passwords.hash(password).await
    }

    /// Hashes the password of a user. If the user has this password already, the current hash is returned, so that nothing
    /// changes.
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

    /// Checks a user name with a password. If the password is a token, its holder logs in, whatever the user name is (as in
    /// RabbitMQ).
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
    /// Signatures cannot be guessed, so failures do not delay tokens of issuers. The requests to the issuer, and the tokens
    /// that the API server of Kubernetes reviews, are limited instead.
    async fn check_token(
        &self,
        encoded: &[u8],
        peer: IpAddr,
        throttling: Throttling,
    ) -> Result<Authenticated, LoginError> {
        let token = UnverifiedToken::parse(encoded).map_err(TokenError::from)?;
        let mut verifiers = self.token_verifiers.subscribe();
        // A refused login can be repeated, but a refused renewal closes its connection.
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
                        // An issuer of the former configuration may no longer fetch keys.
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

    /// Returns whether these credentials are checked as a token.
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

    /// Checks the user name of a certificate. The user has to exist, because a CA does not create users. The node's own user
    /// cannot log in with a certificate.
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

    /// Asks the metadata task to replace a weak hash. If that fails, the next login asks again.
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
        Span::none().in_scope(|| drop(self.metadata.request(MetadataRequest::Topology(request))));
    }
}

/// Asks the API server of Kubernetes about the token of a ServiceAccount.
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
        // The API server has verified the whole token.
        pod: token.unverified_claims().pod(),
        ..Authenticated::permanent(Identity::User(name))
    })
}

#[cfg(test)]
mod tests;

//! Password authentication for the users in the topology and for the *node user*, which is either defined in the node's
//! configuration or the built-in `guest`.

use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use lru::LruCache;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep, sleep_until};
use warren_budget::{Charge, Class};
use warren_config::{Config, DefaultCredentials, DefaultUserConfig, FirstUser};
use warren_model::Secret;
use warren_platform::blocking;
use warren_platform::random::random;
use warren_platform::wall_clock::wall_clock_ms;
use warren_resources::alarms::Alarms;
use warren_resources::alarms::memory::anonymous_bytes;
use warren_resources::throttling::permits::{KeyedPermit, KeyedPermits};
use warren_resources::throttling::{lru_cache, source_network};
use warren_session::Login;
use warren_topology::{HashingAlgorithm, Identity, PasswordHash, Topology};

use super::LoginError;
use super::hashing::{self, ExpectedPassword, PLAIN_PASSWORDS, constant_time_eq};
use super::secret_files::{SecretFile, SecretFiles, read_secret};
use crate::limits::{
    HASH_BYTES, HASH_MEMORY_INTERVAL, HASH_MEMORY_TIMEOUT, HASHES_AT_ONCE, REFUSED_PASSWORDS,
    VERIFIED_PASSWORDS,
};
use crate::login_throttle::{LoginThrottle, Priority};

/// The built-in node user. It exists as long as none is configured and the topology has never had a user.
pub const GUEST: &str = "guest";

/// Checks passwords for the node user and the users in the topology.
pub(super) struct Passwords {
    configured_user: Option<ConfiguredUser>,
    /// False if RabbitMQ-style settings replace or disable the built-in `guest`.
    starts_with_guest: bool,
    /// Users that can only log in from this host.
    loopback_users: ArcSwap<Vec<String>>,
    /// Limits concurrent password hashing. Each hash takes [`HASH_BYTES`] and one core.
    hashing: KeyedPermits<IpAddr>,
    /// Limits how many [`Priority::Unknown`] logins may hold or queue for a `hashing` permit. The rest wait here, so that they
    /// don't queue ahead of known users.
    unknown: KeyedPermits<IpAddr>,
    alarms: Arc<Alarms>,
    checked: Arc<Mutex<CheckedPasswords>>,
}

/// Where the configured node user's credentials come from.
enum ConfiguredUser {
    /// The files named in `[default_user]`.
    Files {
        files: SecretFiles,
        /// The most recently read name, which stays reserved while the files are unreadable.
        last_name: Mutex<Vec<u8>>,
    },
    /// Environment variables such as `WARREN_DEFAULT_USER`.
    Variables(DefaultCredentials),
}

/// Caches correct and wrong passwords, so that repeated logins need no hashing.
///
/// Entries are keyed digests of the login and the expected hashes. They don't reveal the password, and stop matching once it
/// changes.
struct CheckedPasswords {
    key: [u8; 32],
    correct: LruCache<[u8; 32], ()>,
    wrong: LruCache<[u8; 32], ()>,
    /// User and source address pairs that have logged in successfully.
    known: LruCache<(String, IpAddr), ()>,
}

/// A successful login with a password.
#[derive(Debug)]
pub(super) struct PasswordLogin {
    pub(super) identity: Identity,
    pub(super) rehashed: Option<RehashedPassword>,
}

/// A user's weak hash, and the Argon2id hash that should replace it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RehashedPassword {
    pub(super) old: PasswordHash,
    pub(super) new: PasswordHash,
}

/// The node user's name and passwords. An empty name never matches.
#[derive(Default)]
struct NodeUser {
    name: Vec<u8>,
    passwords: [Vec<u8>; PLAIN_PASSWORDS],
}

/// The passwords that a login may match.
struct ExpectedLogin {
    password: ExpectedPassword,
    /// The login is for the node user.
    is_node_user: bool,
    /// Why the node user's files could not be read.
    unreadable: Option<LoginError>,
}

/// A permit to compute one hash, and the memory reserved for it.
struct HashPermit {
    _memory: Charge,
    _turn: HashTurn,
}

/// The permits held for one hash. The first comes from [`Passwords::unknown`].
type HashTurn = (Option<KeyedPermit>, KeyedPermit);

/// The blocking part of a login.
struct PasswordCheck {
    login: Login,
    peer: IpAddr,
    expected: ExpectedPassword,
    digest: [u8; 32],
    checked: Arc<Mutex<CheckedPasswords>>,
    throttle: Arc<LoginThrottle>,
}

/// The result of a [`PasswordCheck`].
enum CheckedPassword {
    Wrong,
    Correct(Option<RehashedPassword>),
}

impl Passwords {
    pub(super) fn new(config: &Config, alarms: Arc<Alarms>) -> Self {
        let mut key = [0; 32];
        for half in key.as_chunks_mut::<16>().0 {
            *half = random().to_ne_bytes();
        }
        let checked = CheckedPasswords {
            key,
            correct: lru_cache(VERIFIED_PASSWORDS),
            wrong: lru_cache(REFUSED_PASSWORDS),
            known: lru_cache(REFUSED_PASSWORDS),
        };
        Self {
            configured_user: ConfiguredUser::of(config),
            starts_with_guest: config.default_variables.first_user == FirstUser::BuiltIn,
            loopback_users: ArcSwap::from_pointee(config.authentication.loopback_users.clone()),
            hashing: KeyedPermits::new(HASHES_AT_ONCE, HASHES_AT_ONCE),
            unknown: KeyedPermits::new(HASHES_AT_ONCE, HASHES_AT_ONCE),
            alarms,
            checked: Arc::new(Mutex::new(checked)),
        }
    }

    /// Checks a user name and password.
    ///
    /// The node user's files are read on every login, so an updated Kubernetes Secret takes effect immediately.
    pub(super) async fn check(
        &self,
        topology: &Topology,
        login: &Login,
        peer: IpAddr,
        throttle: &Arc<LoginThrottle>,
    ) -> Result<PasswordLogin, LoginError> {
        let expected = self.expected_login(topology, login).await;
        let digest = self.checked.lock().digest(login, &expected.password);
        let is_node_user = expected.is_node_user;
        let rehashed = match self.find_checked(&digest) {
            Some(true) => None,
            Some(false) => return Err(expected.refusal()),
            None => {
                self.compare(expected, digest, login, peer, throttle)
                    .await?
            }
        };
        self.check_origin(&login.user, is_node_user, peer)?;
        let source = (login.user.clone(), source_network(peer));
        self.checked.lock().known.put(source, ());
        let name = Arc::from(login.user.as_str());
        let identity = if is_node_user {
            Identity::Node(name)
        } else {
            Identity::User(name)
        };
        Ok(PasswordLogin { identity, rehashed })
    }

    /// Hashes the password and compares it with the expected one.
    ///
    /// Repeating the same wrong password, as a misconfigured application does, counts as a single failure and so doesn't delay
    /// other clients at that address.
    async fn compare(
        &self,
        expected: ExpectedLogin,
        digest: [u8; 32],
        login: &Login,
        peer: IpAddr,
        throttle: &Arc<LoginThrottle>,
    ) -> Result<Option<RehashedPassword>, LoginError> {
        let priority = self.checked.lock().priority(login, peer);
        let permit = self.acquire_turn(login, peer, priority, throttle).await?;
        // Check the cache again: an identical login may have finished while this one was waiting.
        match self.find_checked(&digest) {
            Some(true) => return Ok(None),
            Some(false) => return Err(expected.refusal()),
            None => {}
        }
        let refusal = expected.unreadable.unwrap_or(LoginError::Credentials);
        let check = PasswordCheck {
            login: login.clone(),
            peer,
            expected: expected.password,
            digest,
            checked: Arc::clone(&self.checked),
            throttle: Arc::clone(throttle),
        };
        let checked = blocking::run_with_permit(permit, || check.run()).await;
        match checked.map_err(|_| LoginError::NotCompared)? {
            CheckedPassword::Correct(rehashed) => Ok(rehashed),
            CheckedPassword::Wrong => {
                if priority == Priority::Known {
                    // Queue as an unknown user would, so that timing doesn't reveal who has logged in from this address.
                    let source = source_network(peer);
                    drop(self.acquire_permits(Priority::Unknown, source).await);
                }
                Err(refusal)
            }
        }
    }

    /// Waits for a hashing permit and for any throttling delay.
    ///
    /// The throttle is consulted after the permit is acquired, so that each login sees the failures of those ahead of it.
    async fn acquire_turn(
        &self,
        login: &Login,
        peer: IpAddr,
        priority: Priority,
        throttle: &LoginThrottle,
    ) -> Result<HashPermit, LoginError> {
        let source = source_network(peer);
        let permit = self.acquire_hash(priority, source).await;
        let now = Instant::now();
        match throttle.reserve_turn(&login.user, peer, priority, now) {
            None => Err(LoginError::TooManyFailures),
            Some(turn) if turn <= now => Ok(permit),
            Some(turn) => {
                drop(permit);
                sleep_until(turn).await;
                Ok(self.acquire_hash(priority, source).await)
            }
        }
    }

    /// Waits for a permit on behalf of an administrator.
    async fn acquire_permit(&self) -> HashPermit {
        let source = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
        self.acquire_hash(Priority::Known, source).await
    }

    /// Waits for a hashing permit and reserves the hash's memory, so that hashing can't get the node OOM-killed.
    async fn acquire_hash(&self, priority: Priority, source: IpAddr) -> HashPermit {
        let turn = self.acquire_permits(priority, source).await;
        let began = Instant::now();
        loop {
            let budget = &self.alarms.budget;
            let memory = budget.try_charge(Class::Essential, HASH_BYTES).or_else(|| {
                if began.elapsed() < HASH_MEMORY_TIMEOUT {
                    return None;
                }
                let anonymous = anonymous_bytes().unwrap_or_default();
                let level = budget.level();
                // It fits if the kernel reclaims the pages that are backed by files.
                let fits = anonymous + level.sockets + HASH_BYTES <= level.full();
                let mut charge = budget.node().charge(Class::Essential, 0);
                budget
                    .try_grow_if(&mut charge, HASH_BYTES, |usage| fits && usage.charged == 0)
                    .then_some(charge)
            });
            if let Some(memory) = memory {
                return HashPermit {
                    _memory: memory,
                    _turn: turn,
                };
            }
            sleep(HASH_MEMORY_INTERVAL).await;
        }
    }

    async fn acquire_permits(&self, priority: Priority, source: IpAddr) -> HashTurn {
        let unknown = match priority {
            Priority::Known => None,
            Priority::Unknown => Some(self.unknown.acquire(source).await),
        };
        (unknown, self.hashing.acquire(source).await)
    }

    /// Hashes a new password.
    pub(super) async fn hash(&self, password: Secret) -> Result<PasswordHash, LoginError> {
        let permit = self.acquire_permit().await;
        blocking::run_with_permit(permit, move || hashing::hash(password.expose()))
            .await
            .map_err(|_| LoginError::NotCompared)
    }

    /// Hashes a password, or returns `current` if the password already matches it.
    pub(super) async fn hash_unless_current(
        &self,
        password: Secret,
        current: Option<PasswordHash>,
    ) -> Result<PasswordHash, LoginError> {
        let permit = self.acquire_permit().await;
        let hash = blocking::run_with_permit(permit, move || match current {
            Some(current) if hashing::matches(&current, password.expose()) => current,
            _ => hashing::hash(password.expose()),
        });
        hash.await.map_err(|_| LoginError::NotCompared)
    }

    /// Returns the cached result for a login, or `None` if it has to be hashed.
    fn find_checked(&self, digest: &[u8; 32]) -> Option<bool> {
        let mut checked = self.checked.lock();
        if checked.correct.get(digest).is_some() {
            return Some(true);
        }
        checked.wrong.get(digest).map(|()| false)
    }

    /// Applies a new `authentication.loopback_users` to future logins.
    pub(super) fn set_loopback_users(&self, users: Vec<String>) {
        self.loopback_users.store(Arc::new(users));
    }

    /// Rejects remote logins by users in `authentication.loopback_users`. A configured node user is exempt, because its password
    /// was chosen for this broker.
    pub(super) fn check_origin(
        &self,
        user: &str,
        is_node_user: bool,
        peer: IpAddr,
    ) -> Result<(), LoginError> {
        let is_configured = is_node_user && self.configured_user.is_some();
        if is_configured || peer.to_canonical().is_loopback() || !self.is_loopback_user(user) {
            return Ok(());
        }
        Err(LoginError::LoopbackUser(user.to_owned()))
    }

    fn is_loopback_user(&self, user: &str) -> bool {
        self.loopback_users.load().iter().any(|name| name == user)
    }

    /// Returns whether the built-in `guest` can log in from other hosts.
    pub(super) fn accepts_guest_from_other_hosts(&self, topology: &Topology) -> bool {
        self.has_built_in_guest(topology) && !self.is_loopback_user(GUEST)
    }

    pub(super) fn has_built_in_guest(&self, topology: &Topology) -> bool {
        self.starts_with_guest && self.configured_user.is_none() && !topology.has_had_users()
    }

    /// Returns the node user's most recently read name. Returns `None` if there is no node user, or its name has never been
    /// readable.
    pub(super) fn node_user_name(&self, topology: &Topology) -> Option<String> {
        match &self.configured_user {
            Some(user) => user.name(),
            None if self.has_built_in_guest(topology) => Some(GUEST.to_owned()),
            None => None,
        }
    }

    /// Returns whether the configuration defines a node user.
    pub(super) fn configures_node_user(&self) -> bool {
        self.configured_user.is_some()
    }

    async fn expected_login(&self, topology: &Topology, login: &Login) -> ExpectedLogin {
        let (node_user, unreadable) = match &self.configured_user {
            Some(user) => user.read().await,
            None if self.has_built_in_guest(topology) => (NodeUser::guest(), None),
            None => (NodeUser::default(), None),
        };
        // `&` doesn't short-circuit, so timing doesn't reveal whether a node user exists.
        let is_node_user = !node_user.name.is_empty()
            & bool::from(constant_time_eq(&node_user.name, login.user.as_bytes()));
        // The node user shadows a topology user with the same name.
        let password = match topology.user(&login.user) {
            _ if is_node_user => ExpectedPassword {
                plain: node_user.passwords,
                ..ExpectedPassword::default()
            },
            None => ExpectedPassword::default(),
            Some(user) => ExpectedPassword {
                hash: user.password.clone(),
                previous: user
                    .previous_at(wall_clock_ms())
                    .map(|previous| previous.hash.clone()),
                ..ExpectedPassword::default()
            },
        };
        ExpectedLogin {
            password,
            is_node_user,
            unreadable,
        }
    }
}

impl ExpectedLogin {
    /// Returns the error to report for a wrong password.
    fn refusal(self) -> LoginError {
        self.unreadable.unwrap_or(LoginError::Credentials)
    }
}

impl PasswordCheck {
    /// Compares the password and records the result, even if the client has disconnected.
    fn run(self) -> CheckedPassword {
        let comparison = self.expected.compare(self.login.password.expose());
        if !comparison.is_match() {
            let now = Instant::now();
            self.throttle
                .record_failure(&self.login.user, self.peer, now);
            self.checked.lock().wrong.put(self.digest, ());
            return CheckedPassword::Wrong;
        }
        self.checked.lock().correct.put(self.digest, ());
        match self.expected.hash {
            Some(old) if comparison.is_hashed && old.algorithm != HashingAlgorithm::Argon2id => {
                CheckedPassword::Correct(Some(RehashedPassword {
                    old,
                    new: comparison.argon2id,
                }))
            }
            _ => CheckedPassword::Correct(None),
        }
    }
}

impl NodeUser {
    fn guest() -> Self {
        Self {
            name: GUEST.into(),
            passwords: [GUEST.into(), Vec::new(), Vec::new()],
        }
    }
}

impl ConfiguredUser {
    fn of(config: &Config) -> Option<Self> {
        let of_files = config.default_user.clone().map(Self::of_files);
        let of_variables = config.default_variables.user.clone().map(Self::Variables);
        of_files.or(of_variables)
    }

    /// The read order ensures that no password is missed if a rotation (next to current, current to previous) happens between
    /// reads. The previous password's expiry is read before the password itself.
    fn of_files(user: DefaultUserConfig) -> Self {
        let name = read_secret(&user.name_file).unwrap_or_default();
        let files = SecretFiles::new([
            SecretFile::Required(user.name_file),
            SecretFile::Optional(user.next_password_file),
            SecretFile::Required(user.password_file),
            SecretFile::Optional(user.previous_password_until_file),
            SecretFile::Optional(user.previous_password_file),
        ]);
        Self::Files {
            files,
            last_name: Mutex::new(name),
        }
    }

    /// Returns the user's name, or `None` if its file has never been readable.
    fn name(&self) -> Option<String> {
        let name = match self {
            Self::Files { last_name, .. } => String::from_utf8(last_name.lock().clone()).ok()?,
            Self::Variables(user) => user.name.clone(),
        };
        Some(name).filter(|name| !name.is_empty())
    }

    /// Returns the current name and passwords. If the files are unreadable, returns the last known name, no passwords and the
    /// error.
    async fn read(&self) -> (NodeUser, Option<LoginError>) {
        let (files, last_name) = match self {
            Self::Files { files, last_name } => (files, last_name),
            Self::Variables(user) => {
                let user = NodeUser {
                    name: user.name.clone().into_bytes(),
                    passwords: [user.password().to_vec(), Vec::new(), Vec::new()],
                };
                return (user, None);
            }
        };
        let mut secrets = match files.read().await {
            Ok(secrets) => secrets.into_iter(),
            Err(error) => {
                let user = NodeUser {
                    name: last_name.lock().clone(),
                    ..NodeUser::default()
                };
                return (user, Some(error));
            }
        };
        let [name, next, password, until, previous] =
            [(); 5].map(|()| secrets.next().unwrap_or_default());
        last_name.lock().clone_from(&name);
        let previous = if is_valid_until(&until, wall_clock_ms()) {
            previous
        } else {
            Vec::new()
        };
        let user = NodeUser {
            name,
            passwords: [password, next, previous],
        };
        (user, None)
    }
}

/// Returns whether a password that expires at `until`, in seconds since the Unix epoch, is still valid. An empty value never
/// expires, and an unparsable one counts as expired.
fn is_valid_until(until: &[u8], now_ms: u64) -> bool {
    if until.is_empty() {
        return true;
    }
    let seconds = std::str::from_utf8(until)
        .ok()
        .and_then(|text| text.parse::<u64>().ok());
    seconds.is_some_and(|seconds| now_ms < seconds.saturating_mul(1_000))
}

impl CheckedPasswords {
    /// Returns a login's priority. Users at an address that they have used before don't queue behind other clients' guesses.
    fn priority(&mut self, login: &Login, peer: IpAddr) -> Priority {
        let source = (login.user.clone(), source_network(peer));
        match self.known.get(&source) {
            Some(()) => Priority::Known,
            None => Priority::Unknown,
        }
    }

    fn digest(&self, login: &Login, expected: &ExpectedPassword) -> [u8; 32] {
        let [hash, previous] = [&expected.hash, &expected.previous].map(|hash| {
            hash.as_ref()
                .map(|hash| hash.bytes.clone())
                .unwrap_or_default()
        });
        let parts = [
            login.user.as_bytes(),
            login.password.expose(),
            &hash,
            &previous,
        ];
        let plain = expected.plain.iter().map(Vec::as_slice);
        let mut digest = Sha256::new().chain_update(self.key);
        for part in parts.into_iter().chain(plain) {
            digest.update(part.len().to_le_bytes());
            digest.update(part);
        }
        digest.finalize().into()
    }
}

/// Returns an error if the name or the password of `[default_user]` cannot be read.
pub fn check_default_user_files(user: &DefaultUserConfig) -> Result<(), LoginError> {
    check_secret_file(&user.name_file).and_then(|()| check_secret_file(&user.password_file))
}

/// Returns an error if a file with a secret cannot be read.
pub fn check_secret_file(path: &Path) -> Result<(), LoginError> {
    read_secret(path).map(drop)
}

#[cfg(test)]
pub(super) mod tests;

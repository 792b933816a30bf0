//! Samples logins and denied requests for the audit log, so that a client retrying in a loop cannot flood it.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use warren_net::limits::LOGGED_FAILURES;
use warren_resources::throttling::log_sampling::LogSampler;
use warren_resources::throttling::{lru_cache, source_network};
use warren_telemetry::audit_log;
use warren_telemetry::metrics::LoginProtocol;

use super::LoginError;
use warren_net::limits::LOG_SAMPLE_INTERVAL;

use crate::limits::{LOGGED_HTTP_USERS, LOGIN_LOG_INTERVAL};

/// Decides which logins and denials get a line of their own in the audit log.
pub(super) struct LoginAudit {
    refused_logins: LogSampler<RefusedLogins>,
    /// Denied HTTP requests, by user.
    denials: LogSampler<Arc<str>>,
    /// When an HTTP login was last logged, keyed by user name hash and source address.
    http_logins: Mutex<LruCache<(u64, IpAddr), Instant>>,
    names: RandomState,
}

/// The key by which failed logins are grouped for sampling.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct RefusedLogins {
    source: IpAddr,
    /// The logins were throttled, so their credentials were never checked.
    is_throttled: bool,
}

impl LoginAudit {
    pub(super) fn new() -> Self {
        Self {
            refused_logins: LogSampler::default(),
            denials: LogSampler::default(),
            http_logins: Mutex::new(lru_cache(LOGGED_HTTP_USERS)),
            names: RandomState::new(),
        }
    }

    /// Returns whether to log a successful login. AMQP logins are always logged. HTTP clients log in on every request, so they
    /// are logged once per [`LOGIN_LOG_INTERVAL`] for each user and source.
    pub(super) fn should_log_login(
        &self,
        protocol: LoginProtocol,
        user: &str,
        peer: IpAddr,
        now: Instant,
    ) -> bool {
        if protocol == LoginProtocol::Amqp {
            return true;
        }
        let key = (self.names.hash_one(user), source_network(peer));
        let mut http_logins = self.http_logins.lock();
        let is_recent = http_logins
            .get(&key)
            .is_some_and(|logged_at| now < *logged_at + LOGIN_LOG_INTERVAL);
        if !is_recent {
            http_logins.put(key, now);
        }
        !is_recent
    }

    /// Returns whether to log a failed login individually. If not, it is counted for the next summary.
    pub(super) fn should_log_refusal(&self, reason: &LoginError, peer: IpAddr) -> bool {
        let is_throttled = matches!(reason, LoginError::TooManyFailures);
        let limit = if is_throttled { 1 } else { LOGGED_FAILURES };
        let logins = RefusedLogins {
            source: source_network(peer),
            is_throttled,
        };
        self.refused_logins.should_log(logins, limit)
    }

    /// Returns whether to log a denied request individually. If not, it is counted for the next summary.
    pub(super) fn should_log_denial(&self, user: &Arc<str>) -> bool {
        self.denials.should_log(Arc::clone(user), LOGGED_FAILURES)
    }

    /// Logs the counts of suppressed lines every [`LOG_SAMPLE_INTERVAL`]. Never returns.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            sleep(LOG_SAMPLE_INTERVAL).await;
            self.log_suppressed();
        }
    }

    /// Logs the counts of suppressed lines.
    pub(super) fn log_suppressed(&self) {
        for logins in self.refused_logins.take_suppressed() {
            let source = logins.cause.map(|cause| cause.source);
            audit_log::logins_refused(source, logins.count);
        }
        for denials in self.denials.take_suppressed() {
            audit_log::denials(denials.cause.as_deref(), denials.count);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::time::Duration;

    use warren_resources::throttling::log_sampling::Suppressed;

    use super::*;

    fn peer(number: usize) -> IpAddr {
        IpAddr::V4(Ipv4Addr::from_bits(u32::try_from(number).expect("few")))
    }

    #[test]
    fn first_refused_logins_of_a_source_are_logged() {
        let audit = LoginAudit::new();
        let logged = (0..1_000)
            .filter(|_| audit.should_log_refusal(&LoginError::Credentials, peer(0)))
            .count();
        assert_eq!(logged, LOGGED_FAILURES as usize);
        assert!(
            audit.should_log_refusal(&LoginError::Credentials, peer(1)),
            "sources are independent"
        );
    }

    #[test]
    fn throttled_logins_are_logged_once() {
        let audit = LoginAudit::new();
        let logged = (0..1_000)
            .filter(|_| audit.should_log_refusal(&LoginError::TooManyFailures, peer(0)))
            .count();
        assert_eq!(logged, 1);
        assert!(
            audit.should_log_refusal(&LoginError::Credentials, peer(0)),
            "other reasons are sampled apart"
        );
        let suppressed = Suppressed {
            cause: Some(RefusedLogins {
                source: peer(0),
                is_throttled: true,
            }),
            count: 999,
        };
        assert_eq!(audit.refused_logins.take_suppressed(), [suppressed]);
    }

    #[test]
    fn first_denied_requests_of_a_user_are_logged() {
        let (audit, [eve, bob]) = (LoginAudit::new(), ["eve", "bob"].map(Arc::from));
        assert_eq!(
            (0..1_000).filter(|_| audit.should_log_denial(&eve)).count(),
            LOGGED_FAILURES as usize
        );
        assert!(audit.should_log_denial(&bob), "users are independent");
        let suppressed = Suppressed {
            cause: Some(eve),
            count: 1_000 - u64::from(LOGGED_FAILURES),
        };
        assert_eq!(audit.denials.take_suppressed(), [suppressed]);
    }

    #[test]
    fn http_logins_are_logged_once_an_interval_and_amqp_logins_each_time() {
        let audit = LoginAudit::new();
        let now = Instant::now();
        let http =
            |user, from, at| audit.should_log_login(LoginProtocol::Http, user, peer(from), at);
        assert!(http("alice", 0, now) && !http("alice", 0, now));
        assert!(http("bob", 0, now) && http("alice", 1, now));
        let later = now + LOGIN_LOG_INTERVAL;
        assert!(!http("alice", 0, later - Duration::from_millis(1)));
        assert!(http("alice", 0, later) && !http("alice", 0, later));
        let amqp = || audit.should_log_login(LoginProtocol::Amqp, "alice", peer(0), now);
        assert!((0..3).all(|_| amqp()));
    }
}

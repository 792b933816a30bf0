//! The bearer token that protects metrics labelled with virtual host, queue and client names.

use std::net::IpAddr;

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderValue};
use tokio::time::{Instant, sleep_until};
use warren_config::MetricsConfig;

use super::LoginError;
use super::hashing::constant_time_eq;
use super::secret_files::{SecretFile, SecretFiles};
use crate::login_throttle::{LoginThrottle, Priority};

/// Checks the token on metrics requests.
pub struct MetricsToken {
    /// `metrics.token_file`, if set.
    file: Option<SecretFiles>,
    throttle: LoginThrottle,
}

/// The metrics that a request may read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricsAccess {
    /// Only metrics without names of virtual hosts, queues and clients.
    Totals,
    /// All metrics, including those labelled with names. Requires the token if one is configured.
    All,
}

impl MetricsToken {
    /// Creates a checker for the token in `metrics.token_file`, without reading the file yet. If that setting is
    /// absent, every request may read all metrics.
    pub fn new(config: &MetricsConfig) -> Self {
        let file = config.token_file.clone().map(SecretFile::Required);
        Self {
            file: file.map(|file| SecretFiles::new([file])),
            throttle: LoginThrottle::new(),
        }
    }

    /// Returns which metrics a request may read. Delays the request if `peer` has sent many wrong tokens.
    ///
    /// # Errors
    /// Fails if the request has the wrong credentials, its source is throttled, or the token file cannot be read.
    pub async fn access(
        &self,
        headers: &HeaderMap,
        peer: IpAddr,
    ) -> Result<MetricsAccess, LoginError> {
        let Some(file) = &self.file else {
            return Ok(MetricsAccess::All);
        };
        let Some(header) = headers.get(AUTHORIZATION) else {
            return Ok(MetricsAccess::Totals);
        };
        // Throttle by token in place of a user name, so that a scraper with an outdated token doesn't delay others at the same
        // address.
        let name = String::from_utf8_lossy(header.as_bytes());
        let turn = self
            .throttle
            .reserve_turn(&name, peer, Priority::Unknown, Instant::now());
        sleep_until(turn.ok_or(LoginError::TooManyFailures)?).await;
        if has_token(header, file).await? {
            return Ok(MetricsAccess::All);
        }
        self.throttle.record_failure(&name, peer, Instant::now());
        Err(LoginError::MetricsToken)
    }
}

async fn has_token(header: &HeaderValue, file: &SecretFiles) -> Result<bool, LoginError> {
    let Some(presented) = header.to_str().ok().and_then(bearer_token) else {
        return Ok(false);
    };
    let token = file.read().await?.concat();
    Ok(constant_time_eq(presented.as_bytes(), &token).into())
}

/// Extracts the token from an `Authorization` header. The result is never empty, so an empty token file matches nothing.
fn bearer_token(header: &str) -> Option<&str> {
    let (scheme, token) = header.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::limits::{FAILURE_PAUSE_MIN, FAILURES_PER_MINUTE_AND_SOURCE};

    #[tokio::test(start_paused = true)]
    async fn guesses_of_one_source_are_delayed() {
        let token = MetricsToken::new(&MetricsConfig {
            token_file: Some("unread".into()),
            ..MetricsConfig::default()
        });
        let began = Instant::now();
        for guess in 0..FAILURES_PER_MINUTE_AND_SOURCE + 5 {
            let headers = HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from(guess))]);
            let access = token.access(&headers, Ipv4Addr::LOCALHOST.into()).await;
            assert!(matches!(access, Err(LoginError::MetricsToken)));
        }
        assert!(began.elapsed() >= FAILURE_PAUSE_MIN);
    }
}

//! The bearer token for metrics with the names of virtual hosts, queues and clients.

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;

use super::LoginError;
use super::hashing::constant_time_eq;
use super::secret_files::{SecretFile, SecretFiles};
use crate::config::MetricsConfig;

/// The file of `metrics.token_file`, if it is set.
pub(crate) struct MetricsToken(Option<SecretFiles>);

/// The metrics that a request may read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MetricsAccess {
    /// Only metrics without names of virtual hosts, queues and clients.
    Totals,
    All,
}

impl MetricsToken {
    pub(crate) fn new(config: &MetricsConfig) -> Self {
        let file = config.token_file.clone().map(SecretFile::Required);
        Self(file.map(|file| SecretFiles::new([file])))
    }

    /// Returns the access of a request with these headers.
    ///
    /// # Errors
    /// The request has other credentials than the token, or the file cannot be read.
    pub(crate) async fn access(&self, headers: &HeaderMap) -> Result<MetricsAccess, LoginError> {
        let Some(file) = &self.0 else {
            return Ok(MetricsAccess::All);
        };
        let Some(header) = headers.get(AUTHORIZATION) else {
            return Ok(MetricsAccess::Totals);
        };
        let presented = header.to_str().ok().and_then(bearer_token);
        let presented = presented.ok_or(LoginError::Credentials)?;
        let token = file.read().await?.concat();
        match bool::from(constant_time_eq(presented.as_bytes(), &token)) {
            true => Ok(MetricsAccess::All),
            false => Err(LoginError::Credentials),
        }
    }
}

/// Returns the token of the header `Authorization`. It is never empty, so an empty file accepts no request.
fn bearer_token(header: &str) -> Option<&str> {
    let (scheme, token) = header.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

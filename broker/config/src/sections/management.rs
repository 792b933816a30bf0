//! `[management]`: the management API.

use serde::{Deserialize, Serialize};

use crate::error::InvalidSettings;

/// Management API settings. To change its address, see `listeners.management`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct ManagementConfig {
    /// Maximum requests per second per user. Excess requests get HTTP 429. 0 disables the limit. Default: 1000, which
    /// is plenty for tools such as Terraform.
    pub requests_per_second: u32,
    /// Path prefix for the API and management UI, such as `/rabbitmq`, for use behind a reverse proxy. Default: empty.
    pub path_prefix: String,
    /// Origins allowed to call the API from a browser (CORS), such as `https://admin.example.com`, or `*` for any.
    /// Default: none.
    pub cors_origins: Vec<String>,
}

impl Default for ManagementConfig {
    fn default() -> Self {
        Self {
            requests_per_second: 1_000,
            path_prefix: String::new(),
            cors_origins: Vec::new(),
        }
    }
}

impl ManagementConfig {
    /// Returns the prefix with a leading slash and no trailing one, or an empty string if there is no prefix.
    pub fn normalized_prefix(&self) -> String {
        match self.path_prefix.trim_matches('/') {
            "" => String::new(),
            path => format!("/{path}"),
        }
    }

    /// Returns whether `cors_origins` contains `*`.
    pub fn allows_all_origins(&self) -> bool {
        self.cors_origins.iter().any(|allowed| allowed == "*")
    }

    /// Returns whether `cors_origins` allows the value of an `Origin` header.
    pub fn allows_origin(&self, origin: &[u8]) -> bool {
        let matches = |allowed: &String| allowed.trim_end_matches('/').as_bytes() == origin;
        self.allows_all_origins() || self.cors_origins.iter().any(matches)
    }

    pub(super) fn check(&self, invalid: &mut InvalidSettings) {
        let prefix = self.normalized_prefix();
        let reason = if !prefix.split('/').skip(1).all(is_path_segment) {
            "must be a path of letters, digits and -._~, such as /rabbitmq"
        } else if prefix == "/api" || prefix == "/page" {
            "the broker uses this path itself; choose another one, such as /rabbitmq"
        } else {
            return;
        };
        let text = format!("is {:?}; {reason}", self.path_prefix);
        invalid.add("management.path_prefix", text);
    }
}

fn is_path_segment(segment: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    !matches!(segment, "" | "." | "..") && segment.bytes().all(is_plain)
}

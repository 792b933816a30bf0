//! Reads the pod's ServiceAccount token and watches for renewals.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde::Deserialize;
use tokio::sync::watch;
use tracing::warn;
use warren_platform::blocking;

/// How often to reread the token file. Kubernetes renews a token long before it expires.
const INTERVAL: Duration = Duration::from_secs(30);

/// A token file that Kubernetes renews periodically, or a fixed password.
#[derive(Debug, Clone)]
pub(crate) struct Token {
    path: Option<Arc<Path>>,
    current: watch::Receiver<Arc<[u8]>>,
}

#[derive(Deserialize)]
struct Claims {
    sub: String,
}

impl Token {
    pub(crate) fn fixed(password: &str) -> Self {
        let (_, current) = watch::channel(password.as_bytes().into());
        Self {
            path: None,
            current,
        }
    }

    /// Reads the file and spawns a task that polls it for renewals.
    pub(crate) fn follow(path: PathBuf) -> Self {
        let path: Arc<Path> = path.into();
        let (sender, current) = watch::channel(read(&path).unwrap_or_default());
        let token = Self {
            path: Some(Arc::clone(&path)),
            current,
        };
        tokio::spawn(async move {
            while !sender.is_closed() {
                tokio::time::sleep(INTERVAL).await;
                let path = Arc::clone(&path);
                let Ok(Ok(token)) = blocking::run(move || read(&path)).await else {
                    warn!("failed to reread the pod's token; continuing with the previous one");
                    continue;
                };
                sender.send_if_modified(|current| {
                    let is_new = **current != *token;
                    *current = token;
                    is_new
                });
            }
        });
        token
    }

    /// Returns the token, or an error that names the file.
    pub(crate) async fn read(&self) -> Result<Arc<[u8]>, String> {
        let Some(path) = &self.path else {
            return Ok(Arc::clone(&self.current.borrow()));
        };
        let file = Arc::clone(path);
        let read = blocking::run(move || read(&file)).await;
        read.map_err(|error| error.to_string())?.map_err(|error| {
            format!(
                "failed to read the pod's token from {}: {error}",
                path.display()
            )
        })
    }

    /// Returns a receiver for renewed tokens.
    pub(crate) fn renewals(&self) -> watch::Receiver<Arc<[u8]>> {
        self.current.clone()
    }

    /// Returns the error text to show when the broker rejects this token.
    pub(crate) fn login_refused(&self, upstream: &str) -> String {
        let mut labels = upstream.split('.');
        let queue = labels.next().unwrap_or(upstream);
        // Only a name such as `queue.namespace.svc` is known to contain the namespace.
        let home = if upstream.contains(".svc") {
            labels.next()
        } else {
            None
        };
        match service_account(&self.current.borrow()) {
            Some((namespace, name)) if home.is_some_and(|home| home != namespace) => format!(
                "MessageQueue {queue} denied access to ServiceAccount {name} in namespace {namespace}; check its QueueAccess, \
                 or restart the pod if the account was deleted"
            ),
            Some((namespace, name)) => format!(
                "MessageQueue {queue} denied access to ServiceAccount {name} in namespace {namespace}; add it to spec.auth.serviceAccounts"
            ),
            None => format!(
                "MessageQueue {queue} denied access to the pod's ServiceAccount; add it to spec.auth.serviceAccounts"
            ),
        }
    }
}

fn read(path: &Path) -> std::io::Result<Arc<[u8]>> {
    Ok(std::fs::read(path)?.trim_ascii_end().into())
}

/// Extracts the ServiceAccount's namespace and name without verifying the token, which is the
/// broker's job.
fn service_account(token: &[u8]) -> Option<(String, String)> {
    let claims = token.split(|byte| *byte == b'.').nth(1)?;
    let claims = BASE64_URL_SAFE_NO_PAD.decode(claims).ok()?;
    let claims: Claims = serde_json::from_slice(&claims).ok()?;
    let account = claims.sub.strip_prefix("system:serviceaccount:")?;
    let (namespace, name) = account.split_once(':')?;
    Some((namespace.to_owned(), name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_account_is_read_from_the_token() {
        let claims =
            BASE64_URL_SAFE_NO_PAD.encode(r#"{"sub":"system:serviceaccount:shop:billing"}"#);
        let token = format!("header.{claims}.signature");
        let account = Some(("shop".to_owned(), "billing".to_owned()));
        assert_eq!(service_account(token.as_bytes()), account);
        for other in ["", "a.b", "a.b.c", "header..signature"] {
            assert_eq!(service_account(other.as_bytes()), None, "{other}");
        }
    }
}

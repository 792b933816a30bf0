//! The default user and its password rotation. Each reconcile calls `renew` to advance the rotation.
//!
//! Rotation never locks clients out. The next password goes to the brokers first, and is published to clients only once the
//! brokers accept it. The previous password then stays valid for `PasswordRequest::overlap`.
//!
//! ```text
//!          generated   accepted by brokers         expired
//! previous ──────────────────┤·······················│        ── published   ·· accepted
//! next     │·················├───────────────────────────────
//! ```

use std::fmt;
use std::time::Duration;

use aws_lc_rs::error::Unspecified;

use warren_client::credentials::{Credentials, NextPassword, generate_password};

/// The default user, as stored in its Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DefaultUser {
    /// Name, and the password that clients use.
    pub credentials: Credentials,
    /// Next password. Only the brokers know it.
    pub next: Option<NextPassword>,
    /// Previous password, until it expires.
    pub previous: Option<PreviousPassword>,
    /// Annotation value that triggered the last rotation.
    pub rotated_for: Option<String>,
    /// Bearer token for Prometheus. Generated the first time `spec.allowedNamespaces` is set.
    pub metrics_token: Option<MetricsToken>,
}

/// The bearer token for metrics with names of queues. It is never logged.
#[derive(Clone, PartialEq, Eq)]
pub struct MetricsToken(pub String);

impl fmt::Debug for MetricsToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MetricsToken")
    }
}

/// A replaced password. It is never logged.
#[derive(Clone, PartialEq, Eq)]
pub struct PreviousPassword {
    /// The password.
    pub password: String,
    /// Expiry, as Unix time.
    pub(crate) until: i64,
}

impl fmt::Debug for PreviousPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PreviousPassword")
            .field("until", &self.until)
            .finish_non_exhaustive()
    }
}

/// Inputs to password rotation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PasswordRequest<'a> {
    /// Value of the rotation annotation. Each new value triggers one rotation.
    pub(crate) rotate: Option<&'a str>,
    /// Credentials from the user's own Secret. They replace generated ones, and `rotate` then has no effect.
    pub(crate) provided: Option<&'a Credentials>,
    /// Next password that the brokers accepted.
    pub(crate) accepted: Option<&'a NextPassword>,
    /// Time for which a replaced password stays valid.
    pub(crate) overlap: Duration,
    /// Current Unix time, in seconds.
    pub(crate) now: i64,
}

/// Advances the password rotation by one step, or generates the user if there is none.
///
/// # Errors
/// The OS random number generator failed.
pub(crate) fn renew(
    stored: Option<DefaultUser>,
    request: &PasswordRequest<'_>,
) -> Result<DefaultUser, Unspecified> {
    let rotated_for = request.rotate.map(str::to_owned);
    let provided = request.provided;
    let has_other_name =
        |user: &DefaultUser| provided.is_some_and(|it| it.username != user.credentials.username);
    let metrics_token = stored.as_ref().and_then(|user| user.metrics_token.clone());
    let Some(mut user) = stored.filter(|user| !has_other_name(user)) else {
        return Ok(DefaultUser {
            credentials: match provided {
                Some(credentials) => credentials.clone(),
                None => Credentials::generate()?,
            },
            next: None,
            previous: None,
            rotated_for,
            metrics_token,
        });
    };
    let overlap = i64::try_from(request.overlap.as_secs()).unwrap_or(i64::MAX);
    let end = request.now.saturating_add(overlap);
    if let Some(previous) = &mut user.previous {
        // Shortening the overlap also applies to a rotation in progress.
        previous.until = previous.until.min(end);
    }
    user.previous
        .take_if(|previous| previous.until <= request.now);
    if let Some(next) = user.next.take_if(|next| request.accepted == Some(next)) {
        let password = std::mem::replace(&mut user.credentials.password, next.0);
        user.previous = (end > request.now).then_some(PreviousPassword {
            password,
            until: end,
        });
        user.rotated_for.clone_from(&rotated_for);
    }
    if let Some(Credentials { password, .. }) = provided {
        let is_new = *password != user.credentials.password;
        user.next = is_new.then(|| NextPassword(password.clone()));
    } else if request.rotate.is_some() && user.rotated_for != rotated_for && !user.is_rotating() {
        user.next = Some(NextPassword(generate_password()?));
    }
    Ok(user)
}

impl DefaultUser {
    /// Generates the token for Prometheus, unless it exists.
    ///
    /// # Errors
    /// The OS random number generator failed.
    pub(crate) fn with_metrics_token(mut self) -> Result<Self, Unspecified> {
        if self.metrics_token.is_none() {
            self.metrics_token = Some(MetricsToken(generate_password()?));
        }
        Ok(self)
    }

    fn is_rotating(&self) -> bool {
        self.next.is_some() || self.previous.is_some()
    }

    /// Time until the previous password expires.
    pub(crate) fn due_in(&self, now: i64) -> Option<Duration> {
        let until = self.previous.as_ref()?.until;
        Some(Duration::from_secs(u64::try_from(until - now).unwrap_or(0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn provided_password_is_published_only_after_the_brokers_accept_it() {
        let step = |stored, username: &str, password: &str, accepted| {
            let provided = Credentials {
                username: username.into(),
                password: password.into(),
            };
            let request = PasswordRequest {
                provided: Some(&provided),
                accepted,
                ..request(Some("ignored"), 0)
            };
            renew(stored, &request).unwrap()
        };
        let first = step(None, "admin", "one", None);
        assert_eq!(step(Some(first.clone()), "admin", "one", None), first);
        let pending = step(Some(first), "admin", "two", None);
        assert_eq!(pending.credentials.password, "one");
        let next = pending.next.clone();
        let done = step(Some(pending), "admin", "two", next.as_ref());
        assert_eq!((&*done.credentials.password, &done.next), ("two", &None));
        assert_eq!(done.previous.as_ref().unwrap().password, "one");
        let done = done.with_metrics_token().unwrap();
        let renamed = step(Some(done.clone()), "root", "three", None);
        assert_eq!(renamed.metrics_token, done.metrics_token);
        let renamed = renamed.credentials;
        assert_eq!((&*renamed.username, &*renamed.password), ("root", "three"));
    }

    fn request(rotate: Option<&str>, now: i64) -> PasswordRequest<'_> {
        PasswordRequest {
            rotate,
            provided: None,
            accepted: None,
            overlap: HOUR,
            now,
        }
    }

    fn made() -> DefaultUser {
        renew(None, &request(None, 0)).unwrap()
    }

    #[test]
    fn a_password_stays_until_a_rotation_is_requested() {
        let made = made();
        assert_eq!(
            renew(Some(made.clone()), &request(None, 1_000_000)).unwrap(),
            made
        );
        let asked = renew(None, &request(Some("monday"), 0)).unwrap();
        assert_eq!(
            renew(Some(asked.clone()), &request(Some("monday"), 5)).unwrap(),
            asked,
            "a new one is new enough"
        );
    }

    #[test]
    fn the_next_password_is_published_when_brokers_accept_it_and_the_previous_one_expires_later() {
        let before = made();
        let generated = renew(Some(before.clone()), &request(Some("monday"), 10)).unwrap();
        assert_eq!(generated.credentials, before.credentials);
        assert_eq!(
            renew(Some(generated.clone()), &request(Some("monday"), 20)).unwrap(),
            generated,
            "brokers do not take it"
        );
        let accepted = PasswordRequest {
            accepted: generated.next.as_ref(),
            ..request(Some("monday"), 30)
        };
        let published = renew(Some(generated.clone()), &accepted).unwrap();
        assert_eq!(
            Some(NextPassword(published.credentials.password.clone())),
            generated.next
        );
        let previous = PreviousPassword {
            password: before.credentials.password,
            until: 3_630,
        };
        assert_eq!(
            (&published.next, &published.previous),
            (&None, &Some(previous))
        );
        assert_eq!(published.due_in(30), Some(HOUR));
        assert_eq!(
            renew(Some(published.clone()), &request(Some("monday"), 3_629)).unwrap(),
            published
        );
        let ended = renew(Some(published.clone()), &request(Some("monday"), 3_630)).unwrap();
        assert_eq!(
            (ended.previous, ended.credentials),
            (None, published.credentials)
        );
    }

    #[test]
    fn a_second_rotation_waits_for_the_first() {
        let generated = renew(Some(made()), &request(Some("one"), 0)).unwrap();
        let accepted = PasswordRequest {
            accepted: generated.next.as_ref(),
            ..request(Some("one"), 0)
        };
        let published = renew(Some(generated.clone()), &accepted).unwrap();
        assert_eq!(
            renew(Some(published.clone()), &request(Some("two"), 3_599)).unwrap(),
            published
        );
        let again = renew(Some(published), &request(Some("two"), 3_600)).unwrap();
        assert!(again.next.is_some() && again.next != generated.next);
    }

    #[test]
    fn a_shorter_overlap_expires_the_previous_password_sooner() {
        let generated = renew(Some(made()), &request(Some("one"), 0)).unwrap();
        let accepted = PasswordRequest {
            accepted: generated.next.as_ref(),
            ..request(Some("one"), 0)
        };
        let published = renew(Some(generated.clone()), &accepted).unwrap();
        let at_once = PasswordRequest {
            overlap: Duration::ZERO,
            ..request(Some("one"), 10)
        };
        assert_eq!(renew(Some(published), &at_once).unwrap().previous, None);
        let without = PasswordRequest {
            overlap: Duration::ZERO,
            ..accepted
        };
        assert_eq!(
            renew(Some(generated.clone()), &without).unwrap().previous,
            None
        );
    }

    #[test]
    fn no_password_is_in_debug_output() {
        let generated = renew(Some(made()), &request(Some("one"), 0)).unwrap();
        let accepted = PasswordRequest {
            accepted: generated.next.as_ref(),
            ..request(Some("one"), 0)
        };
        let published = renew(Some(generated.clone()), &accepted).unwrap();
        let shown = format!("{generated:?} {published:?}");
        assert!(
            !shown.contains(&generated.credentials.password)
                && !shown.contains(&published.credentials.password),
            "{shown}"
        );
    }
}

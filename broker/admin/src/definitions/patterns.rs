//! Checks the patterns of the definitions that a broker loads at its start.
//!
//! RabbitMQ accepts patterns that Warren cannot use, such as those with a backreference, and no caller would notice a skipped
//! entry. A user would keep earlier and wider permissions, and a queue would get another policy.

use std::sync::Arc;

use warren_core::topology::{Action, Administration, Pattern, PatternError};

use super::{Definition, Definitions};

/// A pattern of permissions or of a policy that the broker cannot use.
#[derive(Debug, thiserror::Error)]
#[error("{entry}: the pattern {pattern:?} cannot be used: {reason}")]
pub(crate) struct UnusablePattern {
    entry: Arc<str>,
    pattern: String,
    reason: PatternError,
}

impl Definitions {
    /// Checks the patterns of all permissions and policies.
    pub(crate) fn check_patterns(&self) -> Result<(), UnusablePattern> {
        for definition in &self.list {
            for pattern in definition.patterns() {
                UnusablePattern::check(&definition.entry, pattern)?;
            }
        }
        Ok(())
    }
}

impl Definition {
    fn patterns(&self) -> Vec<&str> {
        let Action::Administer(asked) = &self.request.action else {
            return Vec::new();
        };
        match asked {
            Administration::SetPermissions {
                configure,
                write,
                read,
                ..
            } => vec![configure, write, read],
            Administration::SetTopicPermissions { write, read, .. } => vec![write, read],
            Administration::PutPolicy(policy) => vec![&policy.pattern],
            _ => Vec::new(),
        }
    }
}

impl UnusablePattern {
    /// Checks a pattern of this entry. Permissions and policies have the same syntax.
    pub(crate) fn check(entry: &str, pattern: &str) -> Result<(), Self> {
        match Pattern::of_permission(pattern) {
            Ok(_) => Ok(()),
            Err(reason) => Err(Self {
                entry: entry.into(),
                pattern: pattern.to_owned(),
                reason,
            }),
        }
    }
}

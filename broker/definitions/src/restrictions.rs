//! Validates users, permissions and policies before anything is applied.
//!
//! Unlike other entries, these aren't safe to skip: a user would keep an old password or broader permissions, and a
//! queue could match a different policy that drops its messages.

use std::num::NonZeroU16;
use std::sync::Arc;

use warren_topology::limits::TopologyLimits;
use warren_topology::{Action, Administration, DEFAULT_VHOST, Pattern, Request, Topology};

use crate::{Definition, Definitions, Skipped};

/// An invalid user, permission or policy, which fails the whole import.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0}; fix or remove the entry. Nothing was imported, because skipping it could leave an old password, permission or policy in effect"
)]
pub struct UnusableRestriction(String);

impl Definitions {
    /// Validates all users, permissions and policies. The objects they refer to don't have to exist yet.
    ///
    /// # Errors
    /// Returns the first entry that is invalid or uses an unsupported pattern.
    pub fn check_restrictions(&self) -> Result<(), UnusableRestriction> {
        if let Some(unreadable) = self.skipped.iter().find(|skipped| skipped.is_restriction) {
            return Err(UnusableRestriction::from(unreadable));
        }
        let empty = Topology::new(NonZeroU16::MIN, TopologyLimits::default());
        for definition in &self.list {
            definition.check_restriction(&empty)?;
        }
        Ok(())
    }
}

impl Definition {
    pub(crate) fn check_restriction(&self, empty: &Topology) -> Result<(), UnusableRestriction> {
        let Action::Administer(asked) = &self.request.action else {
            return Ok(());
        };
        let check = |pattern: &String| UnusableRestriction::check_pattern(&self.entry, pattern);
        match asked {
            Administration::SetPermissions {
                configure,
                write,
                read,
                ..
            } => [configure, write, read].into_iter().try_for_each(check),
            Administration::SetTopicPermissions { write, read, .. } => {
                [write, read].into_iter().try_for_each(check)
            }
            Administration::PutPolicy(_) | Administration::PutUser { .. } => {
                let trial = Request {
                    vhost: Arc::from(DEFAULT_VHOST),
                    ..self.request.clone()
                };
                match empty.prepare(&trial) {
                    Ok(_) => Ok(()),
                    Err(refusal) => Err(UnusableRestriction::from(&self.refused(&refusal))),
                }
            }
            _ => Ok(()),
        }
    }
}

impl UnusableRestriction {
    fn new(entry: &str, reason: &str) -> Self {
        // Names are untrusted input: strip control characters to prevent log injection.
        Self(format!("{entry}: {reason}").replace(char::is_control, " "))
    }

    /// Validates a permission pattern. `entry` labels the error.
    pub(crate) fn check_pattern(entry: &str, pattern: &str) -> Result<(), Self> {
        match Pattern::of_permission(pattern) {
            Ok(_) => Ok(()),
            Err(reason) => Err(Self::new(
                entry,
                &format!("the pattern {pattern:?} cannot be used: {reason}"),
            )),
        }
    }
}

impl From<&Skipped> for UnusableRestriction {
    fn from(skipped: &Skipped) -> Self {
        Self::new(&skipped.entry, &skipped.reason)
    }
}

//! Checks the users, permissions and policies of a document before any of its entries is applied.
//!
//! Other entries can be skipped, but these cannot. A user would keep an old password or wider permissions, and a queue would get another
//! policy, which can drop its messages.

use std::num::NonZeroU16;
use std::sync::Arc;

use warren_core::limits::TopologyLimits;
use warren_core::topology::{Action, Administration, DEFAULT_VHOST, Pattern, Request, Topology};

use crate::{Definition, Definitions, Skipped};

/// A user, permissions or a policy that the broker cannot apply.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0}; correct or remove the entry. Without it, an old password, other permissions or another policy would apply, so the broker applies no entry"
)]
pub struct UnusableRestriction(String);

impl Definitions {
    /// Checks all users, permissions and policies. The objects that they refer to need not exist.
    ///
    /// # Errors
    /// The first one that is invalid, or has an unsupported pattern.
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
        // Names come from the document and must not look like another line of the log.
        Self(format!("{entry}: {reason}").replace(char::is_control, " "))
    }

    /// Checks a pattern of the permissions in `entry`.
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

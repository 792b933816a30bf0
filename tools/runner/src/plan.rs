//! Decides which parts run.

use anyhow::{Result, bail};

use crate::need::Need;
use crate::part::{self, Group, Part};

/// The selected parts, in the order of [`part::ALL`].
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The parts that run.
    pub(crate) parts: Vec<&'static Part>,
    pub(crate) skipped: Vec<Skipped>,
}

/// A selected part that this machine cannot run.
#[derive(Debug)]
pub(crate) struct Skipped {
    pub(crate) part: &'static Part,
    /// The needs that are not met.
    pub(crate) missing: Vec<Need>,
    /// True in CI, and if the user asked for the part by its name.
    pub(crate) is_failure: bool,
}

impl Plan {
    /// Selects the parts and groups with these names.
    ///
    /// # Errors
    /// A name is unknown.
    pub(crate) fn new(
        names: &[String],
        is_ci: bool,
        is_met: impl Fn(Need) -> bool,
    ) -> Result<Self> {
        let mut largest_group = None;
        for name in names {
            let group = Group::named(name);
            if group.is_none() && !part::ALL.iter().any(|part| part.name == name) {
                bail!("there is no part or group {name:?}; `make test-list` shows their names");
            }
            largest_group = largest_group.max(group);
        }

        let mut plan = Self::default();
        for part in part::ALL {
            let is_named = names.iter().any(|name| name == part.name);
            let is_in_group = largest_group.is_some_and(|group| part.group <= group);
            if !is_named && !is_in_group {
                continue;
            }
            let mut missing = part.needs.to_vec();
            // The inner loop must work without a network.
            if largest_group == Some(Group::Check) && !is_named {
                for need in &mut missing {
                    if let Need::Tool(package) = need {
                        *need = Need::InstalledTool(package);
                    }
                }
            }
            missing.retain(|need| !is_met(*need));
            if missing.is_empty() {
                plan.parts.push(part);
            } else {
                plan.skipped.push(Skipped {
                    part,
                    missing,
                    is_failure: is_ci || is_named,
                });
            }
        }
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_only_rust(name: &str, is_ci: bool) -> Plan {
        Plan::new(&[name.to_owned()], is_ci, |_| false).unwrap()
    }

    #[test]
    fn machine_with_only_rust_runs_some_parts_and_skips_the_others() {
        let plan = with_only_rust("test", false);
        let running: Vec<_> = plan.parts.iter().map(|part| part.name).collect();
        for name in ["unit", "broker", "cluster", "simulation", "clippy"] {
            assert!(running.contains(&name), "{running:?}");
        }
        assert!(plan.skipped.iter().any(|it| it.part.name == "e2e"));
        assert!(plan.skipped.iter().all(|it| !it.is_failure));
    }

    #[test]
    fn skipped_part_is_a_failure_in_ci() {
        let plan = with_only_rust("test", true);
        assert!(!plan.skipped.is_empty());
        assert!(plan.skipped.iter().all(|it| it.is_failure));
    }

    #[test]
    fn skipped_part_is_a_failure_if_the_user_named_it() {
        let plan = with_only_rust("faults", false);
        assert!(plan.parts.is_empty());
        assert!(matches!(&plan.skipped[..], [skipped] if skipped.is_failure));
    }

    #[test]
    fn check_needs_only_rust_and_skips_the_links_without_their_tool() {
        let plan = with_only_rust("check", false);
        assert!(matches!(&plan.skipped[..], [it] if it.part.name == "links" && !it.is_failure));
    }

    #[test]
    fn test_installs_the_tool_for_the_links_and_check_does_not() {
        let checks_links = |group: &str| {
            let can_install = |need| matches!(need, Need::Tool(_));
            let plan = Plan::new(&[group.to_owned()], false, can_install).unwrap();
            plan.parts.iter().any(|part| part.name == "links")
        };
        assert!(checks_links("test"));
        assert!(!checks_links("check"));
    }

    #[test]
    fn group_all_has_every_part() {
        let plan = Plan::new(&["all".to_owned()], false, |_| true).unwrap();
        assert_eq!(plan.parts.len(), part::ALL.len());
    }

    #[test]
    fn unknown_name_is_rejected() {
        let error = Plan::new(&["unti".to_owned()], false, |_| true).unwrap_err();
        assert!(error.to_string().contains("\"unti\""), "{error}");
    }
}

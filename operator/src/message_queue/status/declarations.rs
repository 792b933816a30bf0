//! The UsersReady and TopologyReady conditions: whether the broker matches `spec.auth` and `spec.topology`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

use super::{Problem, Reason, StatusInput, TOPOLOGY_READY, USERS_READY, described_generation};
use warren_crds::{Auth, ObjectProblem, ObjectReason, Topology};

/// Limit for the problems in `status.topology`.
const PROBLEMS_MAX: usize = 32;

/// Limit for the problems in the message of a condition.
const SUMMARY_MAX: usize = 3;

/// The conditions of all declarations.
pub(super) fn conditions(input: &StatusInput<'_>) -> Vec<Condition> {
    let spec = &input.queue.spec;
    let users = Declarations {
        type_: USERS_READY,
        are_empty: spec.auth == Auth::default(),
        problems: user_problems(input),
    };
    let topology = Declarations {
        type_: TOPOLOGY_READY,
        are_empty: spec.topology == Topology::default(),
        problems: input.declarations.map(|status| status.topology.clone()),
    };
    [users, topology]
        .iter()
        .filter_map(|declarations| declarations.condition(input))
        .collect()
}

/// Declarations that one condition describes.
struct Declarations {
    type_: &'static str,
    /// True if the spec has no declarations.
    are_empty: bool,
    /// Differences in the broker, if they are known.
    problems: Option<Vec<ObjectProblem>>,
}

impl Declarations {
    /// The condition, or `None` without declarations and problems.
    fn condition(&self, input: &StatusInput<'_>) -> Option<Condition> {
        match self.problems.as_deref() {
            Some([]) if self.are_empty => None,
            Some([]) => {
                let message = "the broker matches the declarations";
                Some(input.condition(self.type_, true, Reason::AsDeclared, message))
            }
            Some(problems) => {
                let message = summary(problems.iter().map(describe));
                Some(input.condition(
                    self.type_,
                    false,
                    Reason::Object(problems[0].reason),
                    &message,
                ))
            }
            None if self.are_empty => None,
            None => previous(input, self.type_),
        }
    }
}

/// The previous condition, while the state of the broker is unknown. It is `Unknown` if it
/// described earlier declarations.
fn previous(input: &StatusInput<'_>, type_: &str) -> Option<Condition> {
    let previous = input.previous_condition(type_)?;
    // These two are detected without the broker, so reaching this point means they are resolved.
    if Reason::Object(ObjectReason::IssuerCAMissing).is_in(previous) {
        return None;
    }
    if Reason::Object(ObjectReason::TokenReviewForbidden).is_in(previous)
        && input.token_reviews.is_some()
    {
        return None;
    }
    let generation = described_generation(input.queue);
    if previous.observed_generation == generation {
        return Some(previous.clone());
    }
    Some(Condition {
        type_: type_.into(),
        status: "Unknown".into(),
        reason: Reason::NotChecked.to_string(),
        message: "the declarations changed and have not been checked against the broker yet".into(),
        observed_generation: generation,
        last_transition_time: Time(input.now),
    })
}

/// Returns problems with users, if known. Token problems are detected even while the broker is unreachable.
fn user_problems(input: &StatusInput<'_>) -> Option<Vec<ObjectProblem>> {
    let users = input.declarations.map(|status| status.users.clone());
    let forbidden = match &input.token_reviews {
        Some(Err(reason)) => Some(ObjectProblem {
            object: "ServiceAccounts".into(),
            reason: ObjectReason::TokenReviewForbidden,
            message: format!(
                "the broker cannot use the TokenReview API, so no ServiceAccount can log in: {reason}"
            ),
        }),
        _ => None,
    };
    let mut problems: Vec<_> = input.issuers.iter().cloned().chain(forbidden).collect();
    if problems.is_empty() {
        // Until the TokenReview permission is known, ServiceAccounts may be unable to log in.
        return if input.token_reviews.is_some() {
            users
        } else {
            None
        };
    }
    problems.extend(users.unwrap_or_default());
    Some(problems)
}

/// Differences for `status.topology`. They keep their value while the state of the broker is
/// unknown.
pub(super) fn topology_problems(input: &StatusInput<'_>) -> Vec<ObjectProblem> {
    let known = input.declarations.map(|status| &status.topology);
    let previous = input.queue.status.as_ref().map(|status| &status.topology);
    let problems = known.or(previous).into_iter().flatten();
    problems.take(PROBLEMS_MAX).cloned().collect()
}

/// The first problem among `conditions`.
pub(super) fn problem(conditions: &[Condition]) -> Option<Problem> {
    let condition = conditions
        .iter()
        .find(|condition| condition.status == "False")?;
    let reason = if condition.type_ == USERS_READY {
        Reason::UsersNotReady
    } else {
        Reason::TopologyNotReady
    };
    Some(Problem {
        reason,
        message: condition.message.clone(),
    })
}

fn describe(problem: &ObjectProblem) -> String {
    format!("{}: {}", problem.object, problem.message)
}

/// Message with the first problems and the number of the others.
pub(super) fn summary(problems: impl ExactSizeIterator<Item = String>) -> String {
    let more = problems.len().saturating_sub(SUMMARY_MAX);
    let mut parts: Vec<String> = problems.take(SUMMARY_MAX).collect();
    if more > 0 {
        parts.push(format!("and {more} more"));
    }
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_names_the_first_problems_and_counts_the_others() {
        let problems = ["a", "b", "c", "d", "e"].map(|object| ObjectProblem {
            object: object.into(),
            reason: ObjectReason::Refused,
            message: "no".into(),
        });
        assert_eq!(summary(problems[..1].iter().map(describe)), "a: no");
        assert_eq!(
            summary(problems.iter().map(describe)),
            "a: no; b: no; c: no; and 2 more"
        );
    }
}

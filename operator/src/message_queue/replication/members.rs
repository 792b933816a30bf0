//! Management API calls for cluster membership: list, limit and remove members, and transfer leadership.

use http::{Method, StatusCode};
use serde_json::{Value, json};

use warren_client::{Answer, BrokerApi, BrokerError, encoded};
use warren_contract::members::{
    self, LEADERSHIP_TRANSFER_PATH, LIMIT_PATH, Member, MembersLimit, PATH as MEMBERS_PATH,
};
use warren_contract::problems::Problem as BrokerProblem;
use warren_crds::Role;

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BrokerMember {
    /// Permanent node ID. A broker that loses its volume gets a new one.
    pub(crate) node: String,
    /// Ordinal of the broker's pod. `None` if the leader has not been connected to the broker.
    pub(crate) ordinal: Option<i32>,
    /// Role of the broker.
    pub(crate) role: Role,
    /// True if the broker answers the leader.
    pub(crate) answers: bool,
    /// Problems that the broker reports.
    pub(crate) problems: Vec<BrokerProblem>,
}

/// Lists the cluster's members. Returns `None` for a standalone broker.
///
/// # Errors
/// See [`BrokerError`].
pub(crate) async fn read_members(
    broker: &BrokerApi,
) -> Result<Option<Vec<BrokerMember>>, BrokerError> {
    let answer = broker.call(Method::GET, MEMBERS_PATH, None).await?;
    if answer.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    let members = decode(check(answer)?.body)?;
    Ok(Some(members).filter(|members| !members.is_empty()))
}

/// Removes a member from the cluster.
///
/// # Errors
/// The broker refuses, for example because another change of the members is in progress.
pub(crate) async fn remove_member(
    broker: &BrokerApi,
    member: &BrokerMember,
) -> Result<(), BrokerError> {
    let path = format!("{MEMBERS_PATH}/{}", encoded(&member.node));
    check(broker.call(Method::DELETE, &path, None).await?).map(drop)
}

/// Sets the maximum number of members. A removed broker that is still running rejoins if there is a free slot.
///
/// # Errors
/// The broker refuses, for example because it has just lost its leadership.
pub(crate) async fn limit_members(broker: &BrokerApi, limit: i32) -> Result<(), BrokerError> {
    let body = json!(MembersLimit {
        value: limit.unsigned_abs().into()
    });
    let answer = broker.call(Method::PUT, LIMIT_PATH, Some(&body)).await?;
    check(answer).map(drop)
}

/// Transfers leadership to another broker.
///
/// # Errors
/// No other broker can lead now.
pub(crate) async fn transfer_leadership(broker: &BrokerApi) -> Result<(), BrokerError> {
    check(
        broker
            .call(Method::PUT, LEADERSHIP_TRANSFER_PATH, None)
            .await?,
    )
    .map(drop)
}

fn check(answer: Answer) -> Result<Answer, BrokerError> {
    if answer.status.is_success() {
        Ok(answer)
    } else {
        Err(BrokerError::Unavailable(answer.reason()))
    }
}

fn decode(body: Value) -> Result<Vec<BrokerMember>, BrokerError> {
    let listed: Vec<Member> = serde_json::from_value(body)
        .map_err(|error| BrokerError::invalid_answer(MEMBERS_PATH, error))?;
    let mut members = Vec::new();
    for member in listed {
        let role = match member.role {
            members::Role::Leader => Role::Leader,
            members::Role::Follower => Role::Follower,
            members::Role::Learner => Role::Learner,
            // Without knowing who votes, we can't tell which pod is safe to stop.
            members::Role::Unknown => {
                let reason = "a cluster member reported an unknown role; upgrade the operator";
                return Err(BrokerError::invalid_answer(MEMBERS_PATH, reason));
            }
        };
        members.push(BrokerMember {
            node: member.node,
            ordinal: member.address.as_deref().and_then(ordinal_of),
            role,
            answers: member.answers,
            problems: member.problems,
        });
    }
    Ok(members)
}

/// Returns 2 for `orders-2.orders-nodes.shop.svc:5680`.
fn ordinal_of(address: &str) -> Option<i32> {
    let pod = address.split('.').next()?;
    pod.rsplit_once('-')?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn members_are_decoded() {
        let body = json!([
            {"node": "7", "address": "orders-0.orders-nodes.shop.svc:5680", "role": "leader", "lag": 0, "answers": true},
            {"node": "8", "address": "orders-12.orders-nodes.shop.svc:5680", "role": "learner", "lag": 7, "answers": true},
            {"node": "9", "address": null, "role": "follower", "lag": 7, "answers": false, "problems": [
                {"kind": "volume_full", "message": "the volume is full", "since": 7, "lacks_messages": true},
            ]},
        ]);
        let member = |node: &str, ordinal, role| BrokerMember {
            node: node.to_owned(),
            ordinal,
            role,
            answers: node != "9",
            problems: Vec::new(),
        };
        let full = BrokerProblem {
            node: String::new(),
            kind: "volume_full".to_owned(),
            message: "the volume is full".to_owned(),
            since: 7,
            lacks_messages: true,
        };
        let expected = [
            member("7", Some(0), Role::Leader),
            member("8", Some(12), Role::Learner),
            BrokerMember {
                problems: vec![full],
                ..member("9", None, Role::Follower)
            },
        ];
        assert_eq!(decode(body).unwrap(), expected);
    }
}

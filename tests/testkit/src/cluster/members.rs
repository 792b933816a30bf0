//! Members of a cluster of brokers, as `GET /api/warren/members` reports them.

use serde_json::Value;

/// Returns whether `count` members vote, answer the leader, are proven, and lack at most `lag_max` records.
#[must_use]
pub fn are_complete(members: &Value, count: usize, lag_max: u64) -> bool {
    let members = members.as_array().map_or(&[][..], Vec::as_slice);
    let is_complete = |member: &Value| {
        let has_records = member["lag"].as_u64().is_some_and(|lag| lag <= lag_max);
        let counts = member["role"] != "learner" && member["is_proven"] == true;
        counts && member["answers"] == true && has_records
    };
    members.len() == count && members.iter().all(is_complete)
}

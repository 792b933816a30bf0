//! Rejects combinations of keys, per-key limits and retry settings that can't work, in declarations and policies alike.

use alloc::format;
use alloc::string::String;

use crate::arguments::lookup;

/// A setting that doesn't work with the rest of its table.
pub(crate) struct KeyConflict {
    /// The argument or policy key.
    pub(crate) name: String,
    /// What is wrong and how to fix it, as the rest of a sentence that starts with the name.
    pub(crate) reason: String,
}

/// Checks queue arguments or a policy definition whose values are valid on their own. `prefix` is `x-` for arguments,
/// and empty for a policy.
pub(crate) fn check_keys(table: &[u8], prefix: &str) -> Result<(), KeyConflict> {
    let get = |name: &str| lookup(table, &format!("{prefix}{name}"));
    let conflict = |name: &str, reason: String| {
        Err(KeyConflict {
            name: format!("{prefix}{name}"),
            reason,
        })
    };
    let ordering_key = get("ordering-key");
    let fairness_key = get("fairness-key");

    if let (Some(ordering_key), Some(fairness_key)) = (ordering_key, fairness_key)
        && ordering_key.as_str() != fairness_key.as_str()
    {
        return conflict(
            "fairness-key",
            format!(
                "must equal {prefix}ordering-key, because a queue has only one key: remove one of them"
            ),
        );
    }
    if get("max-unacked-per-key").is_some() {
        if ordering_key.is_some() {
            return conflict(
                "max-unacked-per-key",
                format!(
                    "cannot be combined with {prefix}ordering-key, which always allows one message per key: remove one of them"
                ),
            );
        }
        if fairness_key.is_none() {
            return conflict(
                "max-unacked-per-key",
                format!(
                    "requires {prefix}fairness-key: add it, or use {prefix}max-unacked to limit the whole queue"
                ),
            );
        }
    }
    if get("max-delivery-rate-per-key").is_some() && ordering_key.or(fairness_key).is_none() {
        return conflict(
            "max-delivery-rate-per-key",
            format!(
                "requires {prefix}fairness-key or {prefix}ordering-key: add one, or use {prefix}max-delivery-rate to limit the whole queue"
            ),
        );
    }
    if get("delayed-retry-backoff").is_some() {
        let retry_type = get("delayed-retry-type").and_then(|value| value.as_str());
        if !matches!(retry_type, Some("all" | "failed" | "returned")) {
            return conflict(
                "delayed-retry-backoff",
                format!("requires {prefix}delayed-retry-type: set it to failed, returned or all"),
            );
        }
        let millis = |name: &str| get(name).and_then(|value| value.as_integer());
        let range = millis("delayed-retry-min").zip(millis("delayed-retry-max"));
        if !range.is_some_and(|(min, max)| 1 <= min && min <= max) {
            return conflict(
                "delayed-retry-backoff",
                format!(
                    "requires {prefix}delayed-retry-min and {prefix}delayed-retry-max: set both in milliseconds, with 1 <= min <= max"
                ),
            );
        }
    }
    Ok(())
}

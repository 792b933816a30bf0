//! `kubectl warren explain-scale`: shows the operator's latest scaling decision for each consumer.

use serde_json::Value;
use warren_contract::scaling::Reason;

use crate::output::escape_control_characters;
use crate::table::{CellFormat, Column, table};

/// Describes the consumers in the status of a MessageQueue.
pub(super) fn describe(queue: &Value) -> String {
    let Some(consumers) = queue["status"]["consumers"].as_array() else {
        return "no consumers are autoscaled, because spec.consumers is empty\n".to_owned();
    };
    let columns = [
        Column::new("name"),
        Column::named("current", "currentReplicas"),
        Column::named("desired", "desiredReplicas"),
        Column::new("reason"),
        Column::named("ready", "messagesReady"),
        Column::named("unacked", "messagesUnacked"),
        Column::named("oldest", "oldestMessageAgeSeconds").shown_as(CellFormat::Seconds),
        Column::named("in/s", "arrivalsPerSecond"),
        Column::named("done/s", "completionsPerSecond"),
        Column::named("done/s/pod", "completionsPerSecondPerPod"),
    ];
    let mut text = table(&columns, consumers);
    for consumer in consumers {
        let name = consumer["name"].as_str();
        let reason = consumer["reason"].as_str();
        let message = consumer["message"]
            .as_str()
            .or_else(|| Reason::named(reason?)?.explanation());
        let warnings = consumer["warnings"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|warning| warning["message"].as_str());
        for message in message.into_iter().chain(warnings) {
            let name = name.unwrap_or_default();
            text += &format!("{name}: {}\n", escape_control_characters(message));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_consumer_has_its_statistics_and_a_sentence() {
        let consumers = json!([
            {"name": "mail", "currentReplicas": 2, "desiredReplicas": 5, "reason": "Backlog", "messagesReady": 900},
            {"name": "pdf", "currentReplicas": 1, "desiredReplicas": 1, "reason": "TargetMissing", "message": "create it",
                "warnings": [{"reason": "GracePeriodTooShort", "message": "raise it"}]},
        ]);
        let text = describe(&json!({"status": {"consumers": consumers}}));
        let lines: Vec<_> = text.lines().collect();
        assert!(
            lines[1].starts_with("mail  2        5        Backlog        900"),
            "{text}"
        );
        assert_eq!(
            lines[3],
            "mail: the pods are needed to clear the backlog within drainWithin, or to make up for pods that aren't consuming"
        );
        assert_eq!(lines[4..], ["pdf: create it", "pdf: raise it"]);
        assert!(describe(&json!({})).contains("spec.consumers is empty"));
    }
}

//! RabbitMQ commands that Warren doesn't support, and what to use instead.

use super::exit_code;
use crate::error::CommandError;

/// Commands that share an alternative.
const REPLACEMENTS: &[(&[&str], &str)] = &[
    (
        &["stop_app"],
        "Warren cannot stop serving without exiting; use `rabbitmqctl stop` to stop the process. To form a cluster, see \
         docs/guides/cluster-without-kubernetes.md",
    ),
    (
        &["reset", "force_reset"],
        "stop the node and delete its data directory",
    ),
    (
        &[
            "join_cluster",
            "forget_cluster_node",
            "change_cluster_node_type",
            "rename_cluster_node",
            "update_cluster_nodes",
            "force_boot",
        ],
        "list the cluster's nodes in the configuration, and change membership with `warren cluster`; see docs/reference/cluster.md",
    ),
    (
        &[
            "set_vm_memory_high_watermark",
            "set_disk_free_limit",
            "set_log_level",
        ],
        "change this in the configuration instead; see docs/reference/configuration.md",
    ),
    (
        &["federation_status", "restart_federation_link"],
        "Warren does not support federation; use a shovel to move messages between brokers",
    ),
    (
        &["trace_on", "trace_off"],
        "use OpenTelemetry tracing instead; see docs/guides/apm.md",
    ),
    (
        &["rotate_logs", "log_tail", "log_tail_stream", "log_location"],
        "Warren does not write log files; use `docker logs` or `kubectl logs`",
    ),
    (
        &["eval", "eval_file", "exec", "remote_shell", "observer"],
        "Warren does not run Erlang; `warren help` lists its own commands",
    ),
    (
        &["report", "maybe_stuck", "consume_event_stream"],
        "run `warren doctor` to diagnose the node and its queues",
    ),
    (
        &["list_vhost_limits"],
        "use `rabbitmqadmin list vhost_limits`",
    ),
    (
        &["list_user_limits"],
        "use `rabbitmqadmin list users name limits`",
    ),
    (
        &["quorum_status"],
        "every queue is replicated to all nodes; run `rabbitmqctl cluster_status` to list the nodes",
    ),
    (
        &[
            "sync_queue",
            "cancel_sync_queue",
            "rebalance",
            "grow",
            "shrink",
            "add_member",
            "delete_member",
        ],
        "every queue is replicated to all nodes automatically, so there are no replicas to manage",
    ),
];

/// Returns the error for an unsupported command. `known` lists the supported ones.
pub(super) fn error<'a>(command: &str, known: impl Iterator<Item = &'a str>) -> CommandError {
    let replacement = REPLACEMENTS
        .iter()
        .find(|(names, _)| names.contains(&command));
    if let Some((_, replacement)) = replacement {
        let what = format!("Warren does not have the command '{command}'");
        let reason = "it does not apply to this broker";
        return CommandError::new(&what, exit_code::SOFTWARE, reason, replacement);
    }
    let similar = known
        .map(|name| (strsim::jaro_winkler(command, name), name))
        .max_by(|(one, _), (other, _)| one.total_cmp(other));
    let hint = match similar {
        Some((similarity, name)) if similarity > 0.8 => format!("did you mean '{name}'?"),
        _ => "run `rabbitmqctl help` to list all commands".to_owned(),
    };
    let reason = format!("Command '{command}' not found");
    CommandError::new("invalid arguments", exit_code::USAGE, reason, &hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_a_replacement_or_a_similar_command() {
        let known = || ["list_queues", "status"].into_iter();
        let reset = error("reset", known());
        assert_eq!(reset.code, exit_code::SOFTWARE);
        assert!(reset.to_string().contains("delete its data directory"));
        let mistyped = error("list_queue", known());
        assert_eq!(mistyped.code, exit_code::USAGE);
        assert!(mistyped.to_string().contains("did you mean 'list_queues'?"));
        assert!(
            error("xyz", known())
                .to_string()
                .contains("list all commands")
        );
    }
}

//! Names of objects in the management API that have a meaning for commands.

/// The global parameter that keeps shovels and the migration from running after a restore.
pub const SHOVELS_STOPPED: &str = "warren_shovels_stopped";

/// The global parameter with the origin of a restored cluster.
pub const RESTORED: &str = "warren_restored";

/// The global parameter of a cluster that serves no clients, because a standby takes over.
pub const DEMOTED: &str = "warren_demoted";

/// The global parameter of a cluster whose log differs from its backup. Its nodes may delete the segment that proves it.
pub const BACKUP_DIVERGED: &str = "warren_backup_diverged";

/// The global parameter of a cluster that has dropped corrupt records. The node may restart before its backup reports that.
pub const BACKUP_LOSS: &str = "warren_backup_loss";

/// The global parameter with the times of the last dropped messages of teams. Its prefix hides it from them.
pub const RECENT_DROPS: &str = "warren_recent_drops";

/// Suffix of the queue that holds the messages a shovel's destination has rejected.
const QUARANTINE_SUFFIX: &str = ".quarantine";

/// The limits that a virtual host can have.
pub const VHOST_LIMITS: [&str; 4] = [
    "max-connections",
    "max-queues",
    "max-stored-bytes",
    "max-published-bytes-per-second",
];

/// Returns the name of the temporary shovel with which `warren move` empties a queue.
pub fn move_shovel(queue: &str) -> String {
    format!("move {queue}")
}

/// Returns the name of the quarantine queue for a shovel's source, truncated to 255 bytes.
pub fn quarantine_queue(source: &str) -> String {
    let mut name = source.to_owned();
    while name.len() + QUARANTINE_SUFFIX.len() > usize::from(u8::MAX) {
        name.pop();
    }
    name + QUARANTINE_SUFFIX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_the_topology() {
        assert_eq!(VHOST_LIMITS, warren_topology::VhostLimits::NAMES);
    }
}

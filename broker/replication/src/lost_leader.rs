//! Detects that the leader's process has exited, so that failover needn't wait for the election timeout.

use warren_consensus::{NodeId, ProcessId};

use crate::member::SharedMember;

/// A leader to which this node has lost its connection.
#[derive(Debug, Clone, Copy)]
pub struct LostLeader {
    node: NodeId,
    process: ProcessId,
    term: u64,
}

impl LostLeader {
    /// Starts tracking after the connection to `process` on `node` has closed. Returns `None` unless that node is the leader.
    pub fn new(node: NodeId, process: ProcessId, member: &impl SharedMember) -> Option<Self> {
        let view = member.read(crate::Member::view);
        if view.leader != Some(node) {
            return None;
        }
        Some(Self {
            node,
            process,
            term: view.term,
        })
    }

    /// Reports the result of a reconnection attempt. `found` is the node and process that responded, or `None` if the connection
    /// was refused. Don't report timeouts, because the machine may only be stalled. Returns `None` once the old process is known
    /// to have exited.
    ///
    /// Only a new process on the same node proves that. A refused connection doesn't, because a firewall can refuse connections
    /// to a leader that is still serving clients.
    #[must_use]
    pub fn check(
        self,
        found: Option<(NodeId, ProcessId)>,
        member: &impl SharedMember,
    ) -> Option<Self> {
        match found {
            Some((node, process)) if node == self.node && process != self.process => {
                member.step(|member| member.leader_ended(self.term));
                return None;
            }
            None => member.step(|member| member.leader_disconnected(self.term)),
            Some(_) => {}
        }
        Some(self)
    }
}

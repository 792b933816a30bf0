//! Notices the end of the process that leads the cluster.

use warren_consensus::{NodeId, ProcessId};

use crate::member::SharedMember;

/// The process that led the cluster when its connection to this node ended.
#[derive(Debug, Clone, Copy)]
pub struct LostLeader {
    node: NodeId,
    process: ProcessId,
    term: u64,
}

impl LostLeader {
    /// Notes the end of a connection to `process` of `node`. Returns `None` if the node does not lead.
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

    /// Reports the answer to an attempt to connect. `found`: the node and its process, or `None` for a refusal. Returns `None`
    /// when the lost process has ended. Do not report an attempt without an answer, because the machine may only stall.
    ///
    /// Only a newer process on the same node proves the end. A refused connection does not, because a firewall can refuse
    /// those to a leader that still serves clients.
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

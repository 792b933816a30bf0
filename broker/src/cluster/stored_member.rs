//! A node before it takes part in the consensus.

use std::path::Path;

use tokio::sync::watch;
use tracing::error;
use warren_replication::{MemberFile, MemberFileError, SharedMember};
use warren_storage::{FileDisk, Log, owner_of_log};

use super::consensus::Consensus;
use super::joining::join;
use super::member_file::StoredMemberFile;
use super::ports::ClusterPorts;
use crate::config::ClusterConfig;

/// The member file of a node that does not take part in the consensus yet.
pub(crate) struct StoredMember {
    pub(super) stored: StoredMemberFile,
    pub(super) content: MemberFile,
}

impl StoredMember {
    /// Reads the member file. `founds`: whether a node with an empty data directory creates a cluster. `has_others`: whether
    /// the configuration lists other nodes.
    ///
    /// # Errors
    /// The volume does not accept changes.
    pub(crate) fn open(data_dir: &Path, founds: bool, has_others: bool) -> anyhow::Result<Self> {
        let (stored, content) = match StoredMemberFile::open(data_dir, founds) {
            Err(error) if error.downcast_ref() == Some(&MemberFileError::Damaged) => {
                error!(error = format!("{error:#}"), "replacing the member file");
                replace_damaged_file(data_dir, has_others)?
            }
            opened => opened?,
        };
        Ok(Self { stored, content })
    }

    /// Returns the id of the cluster, which the files of the log contain.
    pub(crate) fn cluster_id(&self) -> u128 {
        self.content.cluster
    }

    /// Waits until the node is a member of a cluster. Returns at once if it already was.
    ///
    /// # Errors
    /// The volume does not accept changes.
    pub(crate) async fn join(
        mut self,
        settings: &watch::Receiver<ClusterConfig>,
        ports: &ClusterPorts,
    ) -> anyhow::Result<Self> {
        if self.content.cluster == 0 {
            self.content = join(settings, ports, self.content).await;
            self.stored.save(&self.content)?;
        }
        Ok(self)
    }

    /// Leads a cluster without other nodes. The log begins a new term, and the caller appends
    /// [its first record](Record::first_of_term).
    ///
    /// This ends the limit of members. Removed nodes cannot join any more, because this node does not listen to others.
    ///
    /// # Errors
    /// The cluster has other voters, or the volume does not accept changes.
    pub(crate) fn lead_alone(mut self, log: &mut Log<FileDisk>) -> anyhow::Result<Consensus> {
        self.content.membership.current.limit = 0;
        let consensus = Consensus::new(self.content, log.terms().clone(), 0);
        consensus.step(|member| member.save_with(|content| self.stored.save(content)))?;
        self.stored.write_second_copy()?;
        let view = *consensus.view().borrow();
        anyhow::ensure!(
            view.leads,
            "this node belongs to a cluster with other nodes; configure them in cluster.nodes"
        );
        log.begin_term(view.term);
        Ok(consensus)
    }
}

/// Permits a node without others to lead alone once more, although its new configuration lists others.
///
/// # Errors
/// The volume does not accept changes.
pub(crate) fn permit_leading_alone(data_dir: &Path) -> anyhow::Result<()> {
    let (stored, mut content) = StoredMemberFile::open(data_dir, false)?;
    content.may_lead_alone = true;
    content.revision += 1;
    stored.save(&content)
}

/// Replaces a member file that has lost the vote of this node.
///
/// Without its vote, the node could elect two leaders. So it gets a new id, and takes the place of the old one. A node
/// without others keeps its log.
fn replace_damaged_file(
    data_dir: &Path,
    has_others: bool,
) -> anyhow::Result<(StoredMemberFile, MemberFile)> {
    let cluster = if has_others {
        None
    } else {
        owner_of_log(&FileDisk::open(data_dir.join("log"))?)?
    };
    StoredMemberFile::replace(data_dir, cluster)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn damaged_member_file_is_replaced() {
        let folder = tempfile::tempdir().expect("created");
        let (node, log) = crate::cluster::LocalNode::alone(folder.path());
        drop(log);
        let cluster = StoredMember::open(folder.path(), true, false)
            .expect("read")
            .cluster_id();
        for has_others in [false, true] {
            fs::write(folder.path().join("members"), [7; 100]).expect("written");
            let member = StoredMember::open(folder.path(), true, has_others).expect("replaced");
            assert_ne!(member.content.node, node.dialer.identity.node);
            let expected = if has_others { 0 } else { cluster };
            assert_eq!(member.cluster_id(), expected);
        }
    }
}

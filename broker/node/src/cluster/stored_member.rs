//! A node before it takes part in the consensus.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tracing::error;
use warren_config::ClusterConfig;
use warren_replication::{MemberFile, MemberFileError, RecordId, SharedMember};
use warren_storage::{
    FileDisk, Log, ReadOnlyDirectory, has_log, last_readable_record, owner_of_log,
};

use super::control::Control;
use super::joining::join;
use super::member_file::{StoredMemberFile, random_id};
use super::ports::ClusterPorts;
use super::recover::{found_with_log, recover_if_requested};
use super::second_cluster::may_bootstrap;
use super::surveyor::Surveyor;
use crate::consensus::Consensus;

/// The error if a node without a section `[cluster]` starts with the data directory of a cluster's member.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("this node belongs to a cluster with other nodes")]
pub struct HasOtherNodes;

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
            Ok((stored, content)) if content.needs_new_id => {
                let content = content.with_new_id(random_id());
                stored.save(&content)?;
                stored.write_second_copy()?;
                (stored, content)
            }
            opened => opened?,
        };
        Ok(Self { stored, content })
    }

    /// Returns the id of the cluster, which the files of the log contain.
    pub(crate) fn cluster_id(&self) -> u128 {
        self.content.cluster
    }

    /// Fails if the only voter has lost its whole log. It would otherwise start empty, and report no loss.
    pub(crate) fn check_log_exists(&self, data_dir: &Path) -> anyhow::Result<()> {
        let content = &self.content;
        // A node creates its log before its first term. A restored one has records before that.
        let had_log = content.term > 0 || content.membership.changed_by != RecordId::default();
        let is_only_voter = content.membership.current.voters == [content.node];
        if !had_log || !is_only_voter || content.pending_copy.is_some() {
            return Ok(());
        }
        let directory = data_dir.join("log");
        let shown = directory.display();
        let exists = match ReadOnlyDirectory::open(&directory).and_then(|files| has_log(&files)) {
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            exists => exists.with_context(|| format!("cannot read {shown}"))?,
        };
        anyhow::ensure!(
            exists,
            "{shown} is missing or empty, but this broker has stored its messages and definitions there. Mount or copy that \
             directory again. To restore a backup or to start without them, empty {}",
            data_dir.display()
        );
        Ok(())
    }

    /// Reads the member file, and waits until the node is a member of a cluster. Returns at once if it already was.
    ///
    /// A recovery that the last process has accepted comes first. The node then answers local commands, and surveys the other
    /// nodes whenever it has no leader.
    ///
    /// # Errors
    /// The volume does not accept changes, or the port for other nodes cannot be opened.
    pub(crate) async fn join(
        data_dir: &Path,
        settings: &watch::Receiver<ClusterConfig>,
        ports: &ClusterPorts,
    ) -> anyhow::Result<Self> {
        let failure = block_in_place(|| recover_if_requested(data_dir)).err();
        let is_founder = settings.borrow().bootstrap && !StoredMemberFile::exists(data_dir);
        let founds = is_founder && may_bootstrap(settings, &ports.problems).await;
        let has_others = settings.borrow().nodes.len() > 1;
        let mut member = Self::open(data_dir, founds, has_others)?;
        member.check_log_exists(data_dir)?;
        let surveyor =
            block_in_place(|| Surveyor::new(settings, ports, &member.content, data_dir))?;
        let surveyor = Arc::new(surveyor);
        tokio::spawn(Arc::clone(&surveyor).watch(Arc::clone(&ports.survey)));
        Control::start(
            data_dir,
            Arc::clone(&surveyor),
            Arc::clone(&ports.recovery),
            failure,
        );
        if let Some(state) = &surveyor.joining {
            let log_dir = data_dir.join("log");
            member.content = join(&surveyor.dialer, state, ports, member.content, &log_dir).await?;
            member.stored.save(&member.content)?;
        }
        Ok(member)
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
        let consensus = Consensus::new(self.content, log.terms().clone(), None, None);
        consensus.step(|member| member.save_with(|content| self.stored.save(content)))?;
        self.stored.write_second_copy()?;
        let view = *consensus.view().borrow();
        if let Some(reason) = view.stopped {
            return Err(reason.into());
        }
        anyhow::ensure!(view.leads, HasOtherNodes);
        log.begin_term(view.term);
        Ok(consensus)
    }
}

/// Permits the only voter to lead once without the other listed nodes. The caller starts the node at once.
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
    if has_others {
        return StoredMemberFile::replace(data_dir, None);
    }
    let log = FileDisk::open(data_dir.join("log"))?;
    let Some(cluster) = owner_of_log(&log)? else {
        return StoredMemberFile::replace(data_dir, None);
    };
    // The members in the log have the old id.
    let last = last_readable_record(&log)?.unwrap_or_default();
    found_with_log(data_dir, cluster, last)?;
    StoredMemberFile::open(data_dir, false)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn missing_log_is_a_loss_after_a_restore_but_not_at_the_first_start() {
        let directory = tempfile::tempdir().expect("created");
        let check = || {
            let member = StoredMember::open(directory.path(), true, false).expect("read");
            member.check_log_exists(directory.path())
        };
        check().expect("the first start");
        check().expect("the first start was interrupted");
        found_with_log(directory.path(), 7, RecordId { term: 1, index: 9 }).expect("written");
        assert!(check().is_err());
    }

    #[test]
    fn damaged_member_file_is_replaced() {
        let directory = tempfile::tempdir().expect("created");
        let (node, log) = crate::cluster::LocalNode::alone(directory.path());
        drop(log);
        let cluster = StoredMember::open(directory.path(), true, false)
            .expect("read")
            .cluster_id();
        for has_others in [false, true] {
            fs::write(directory.path().join("members"), [7; 100]).expect("written");
            let member = StoredMember::open(directory.path(), true, has_others).expect("replaced");
            assert_ne!(member.content.node, node.dialer.identity.node);
            let expected = if has_others { 0 } else { cluster };
            assert_eq!(member.cluster_id(), expected);
        }
    }
}

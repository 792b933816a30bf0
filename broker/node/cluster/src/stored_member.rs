//! The first stage of startup: loads the member file and joins a cluster, before consensus starts.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tracing::error;
use warren_config::ClusterConfig;
use warren_engine::consensus::Consensus;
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

/// Error: the data directory belongs to a multi-node cluster, but the configuration has no `[cluster]` section.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("this node belongs to a cluster with other nodes")]
pub struct HasOtherNodes;

/// The member file of a node that has not started consensus yet.
pub struct StoredMember {
    pub(super) stored: StoredMemberFile,
    pub(super) content: MemberFile,
}

impl StoredMember {
    /// Reads the member file. If `founds` is set, a node with an empty data directory creates a cluster. `has_others` says
    /// whether the configuration lists other nodes.
    ///
    /// # Errors
    /// Fails if the volume is not writable.
    pub fn open(data_dir: &Path, founds: bool, has_others: bool) -> anyhow::Result<Self> {
        let (stored, content) = match StoredMemberFile::open(data_dir, founds) {
            Err(error) if error.downcast_ref() == Some(&MemberFileError::Corrupt) => {
                error!(error = format!("{error:#}"), "replacing the member file");
                replace_corrupt_file(data_dir, has_others)?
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

    /// Returns the cluster id, which is also stored in the log files.
    pub fn cluster_id(&self) -> u128 {
        self.content.cluster
    }

    /// Fails if the only voter has lost its whole log. Otherwise it would start empty without reporting the data loss.
    pub fn check_log_exists(&self, data_dir: &Path) -> anyhow::Result<()> {
        let content = &self.content;
        // A log is created before the first term. A restored log already has records at term 0.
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
            "{shown} is missing or empty, but this broker stored its messages and definitions there. Mount or copy that \
             directory again. To restore a backup or to start without the data, empty {}",
            data_dir.display()
        );
        Ok(())
    }

    /// Reads the member file and, unless this node is already a member, waits until it has joined a cluster.
    ///
    /// Any recovery accepted by the previous process runs first. This also starts the control socket and the task that surveys
    /// the other nodes while there is no leader.
    ///
    /// # Errors
    /// Fails if the volume is not writable or the cluster port cannot be opened.
    pub async fn join(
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

    /// Becomes the leader of a single-node cluster. Starts a new term in the log; the caller must append [its first
    /// record](warren_storage::Record::first_of_term).
    ///
    /// Also clears the member limit. Removed nodes can't rejoin anyway, because this node doesn't listen on the cluster port.
    ///
    /// # Errors
    /// Fails if the cluster has other voters or the volume is not writable.
    pub fn lead_alone(mut self, log: &mut Log<FileDisk>) -> anyhow::Result<Consensus> {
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

/// Allows the only voter to become leader once without waiting for the other configured nodes. The caller must start the node
/// immediately.
///
/// # Errors
/// Fails if the volume is not writable.
pub fn permit_leading_alone(data_dir: &Path) -> anyhow::Result<()> {
    let (stored, mut content) = StoredMemberFile::open(data_dir, false)?;
    content.may_lead_alone = true;
    content.revision += 1;
    stored.save(&content)
}

/// Replaces a corrupt member file.
///
/// A node that has forgotten its vote could vote twice in one term, so it takes a new id and replaces its old self in the
/// cluster. A standalone node keeps its log.
fn replace_corrupt_file(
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
    // The log's membership records still name the old id.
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
    fn corrupt_member_file_is_replaced() {
        let directory = tempfile::tempdir().expect("created");
        let (node, log) = crate::LocalNode::alone(directory.path());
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

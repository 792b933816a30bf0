//! Recovers a cluster from quorum loss, or creates a new cluster from a restored log.

use std::env;
use std::path::Path;

use anyhow::{Context, ensure};
use tracing::{error, warn};
use warren_contract::survey::{Diagnosis, NodeState, Survey};
use warren_platform::wall_clock::wall_clock_ms;
use warren_replication::{MemberFile, RecordId};
use warren_storage::{FileDisk, Log, Options, owner_of_log};

use super::member_file::StoredMemberFile;
use super::{StoredMember, permit_leading_alone};

const INCOMPLETE: &str = "this node's message log is missing or incomplete; recover another node";

/// Environment variable set on the process that is re-executed after [`MustRecover`].
///
/// Unlike a file, it disappears with the process. This prevents a node from recovering long after the request, when the cluster
/// may have a leader again.
pub const RECOVER_VARIABLE: &str = "_WARREN_RECOVER";

/// Error that asks for a restart with [`RECOVER_VARIABLE`] set. Restarting stops every task that uses the log or the member file.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("this node has to restart to recover its cluster")]
pub struct MustRecover;

/// Returns why the running node, whose state is `own`, must not recover. For `force`, see
/// [`Request::Recover`](super::NodeRequest::Recover).
pub(super) fn objection(survey: &Survey, own: Option<&NodeState>, force: bool) -> Option<String> {
    let Some(own) = own else {
        return Some("this node is still opening its message log; try again".to_owned());
    };
    let diagnosis = survey.diagnosis();
    if own.has_leader || diagnosis == Diagnosis::HasLeader {
        return Some("the cluster has a leader, so it needs no recovery".to_owned());
    }
    let Some(rank) = survey.rank(own) else {
        return Some(
            "this node has no complete message log for the current cluster; recover another node"
                .to_owned(),
        );
    };
    if force {
        return None;
    }
    if diagnosis == Diagnosis::MayElect {
        let reason = "the cluster may still elect a leader and keep all messages. Start the nodes that are not responding. \
            If they are lost for good, add --force";
        return Some(reason.to_owned());
    }
    if let Some(silent) = survey.silent_node() {
        return Some(format!(
            "{} is not responding, and may have a newer message log. Start that node or, if it is lost for good, add --force",
            silent.address
        ));
    }
    if let Some(intact) = survey.intact_alternative()
        && intact.state.as_ref().is_some_and(|it| it.node == own.node)
    {
        return None;
    }
    if survey.states().any(|other| survey.rank(other) > Some(rank)) {
        let best = &survey.best_survivor()?.address;
        return Some(format!(
            "{best} has a newer or more complete message log. Recover that node, or add --force"
        ));
    }
    None
}

/// Recovers the cluster if [`RECOVER_VARIABLE`] is set. On failure, returns the reason.
pub(super) fn recover_if_requested(data_dir: &Path) -> Result<(), String> {
    if env::var_os(RECOVER_VARIABLE).is_none() {
        return Ok(());
    }
    let recovered = recover_cluster(data_dir).and_then(|()| permit_leading_alone(data_dir));
    if let Err(error) = recovered {
        let error = format!("{error:#}");
        error!(error, "cannot recover the cluster");
        return Err(error);
    }
    warn!(
        "an administrator has recovered the cluster, so this node is its only member. Recent messages may be missing"
    );
    Ok(())
}

/// Makes the stopped node in `data_dir` the only member of its cluster. This starts a new generation, so nodes from the old one
/// can no longer connect. Works even if the member file is corrupt or missing.
///
/// The node still waits for all configured nodes before it becomes leader. Permission to skip them isn't stored here, because
/// every snapshot of the stopped node's volume would inherit it.
///
/// # Errors
/// Fails if the node is running, its log is missing or incomplete, or the directory is not writable.
pub fn recover_cluster(data_dir: &Path) -> anyhow::Result<()> {
    let directory = data_dir.join("log");
    ensure!(
        directory.exists(),
        "{} contains no message log",
        data_dir.display()
    );
    // Takes the directory lock, so this fails if the node is running.
    let disk = FileDisk::open(directory)?;
    let StoredMember {
        stored,
        mut content,
    } = StoredMember::open(data_dir, false, true)?;
    if content.cluster == 0 {
        // A node that gave up a duplicate id keeps its log until it rejoins, so the log is still complete.
        content.pending_copy = None;
    }
    // Trust the log's cluster id: a recreated member file has none, or one that was bootstrapped by mistake.
    if let Some(owner) = owner_of_log(&disk)?.filter(|owner| *owner != 0) {
        content.cluster = owner;
    }
    ensure!(content.cluster != 0, INCOMPLETE);
    // Holding the log open keeps the node from starting until the member file is written.
    let log = open_whole_log(disk, &content)?;
    let last = log.last();
    content.term = content.term.max(last.term);
    let latest = content
        .generation
        .max(content.later_generation.unwrap_or_default());
    // Use the wall clock, because a recreated member file doesn't know the earlier generations. They were timestamps too, so this
    // one is higher.
    content.recover(wall_clock_ms().max(latest + 1), last);
    stored
        .save(&content)
        .and_then(|()| stored.write_second_copy())
        .context("failed to save the new cluster membership; run this command again")
}

/// Makes the node in `data_dir` the only member of a new cluster, using a log from another cluster that ends at `last`.
pub fn found_with_log(data_dir: &Path, cluster: u128, last: RecordId) -> anyhow::Result<()> {
    let (stored, mut content) = StoredMemberFile::replace(data_dir, Some(cluster))?;
    content.revision += 1;
    // The node may not start right away, and a volume snapshot would inherit the permission.
    content.may_lead_alone = false;
    // Ignore membership records up to `last`, which describe the old cluster.
    content.membership.changed_by = last;
    content.membership.previous = content.membership.current.clone();
    content.membership.previous_changed_by = last;
    stored.save(&content)?;
    stored.write_second_copy()
}

/// Opens the log, skipping corrupt records. Fails if it is an unfinished copy.
fn open_whole_log(disk: FileDisk, content: &MemberFile) -> anyhow::Result<Log<FileDisk>> {
    ensure!(content.pending_copy.is_none(), INCOMPLETE);
    let options = Options {
        cluster_id: content.cluster,
        // There are no replicas left to repair from.
        accepts_loss: true,
        ..Options::default()
    };
    Ok(Log::open(disk, options, |_| {})?)
}

#[cfg(test)]
mod tests {
    use warren_replication::{Corruption, NodeId, OldRecords};
    use warren_storage::Record;

    use super::*;

    #[test]
    fn recovered_node_is_the_only_member_of_a_new_generation() {
        let directory = tempfile::tempdir().expect("created");
        let (stored, mut content) =
            StoredMemberFile::open(directory.path(), true).expect("created");
        content
            .membership
            .current
            .voters
            .extend([NodeId(7), NodeId(8)]);
        content.revision += 1;
        stored.save(&content).expect("written");
        let options = Options {
            cluster_id: content.cluster,
            ..Options::default()
        };
        let disk = FileDisk::open(directory.path().join("log")).expect("created");
        let mut log = Log::open(disk, options, |_| {}).expect("an empty log");
        log.append(&Record::first_of_term()).expect("written");
        log.sync().expect("synced");
        let error = recover_cluster(directory.path()).expect_err("the log is open");
        assert!(format!("{error:#}").contains("in use"), "{error:#}");
        let last = log.last();
        drop(log);
        content.pending_copy = Some(OldRecords::Delete);
        content.revision += 1;
        stored.save(&content).expect("written");
        let error = recover_cluster(directory.path()).expect_err("the end is missing");
        assert!(
            format!("{error:#}").contains("missing or incomplete"),
            "{error:#}"
        );
        // The node has detected corruption, but hasn't started to copy another node's log.
        content.pending_copy = None;
        content.corruption = Some(Corruption { last: Some(last) });
        content.revision += 1;
        stored.save(&content).expect("written");
        recover_cluster(directory.path()).expect("recovered");
        let (_, recovered) = StoredMemberFile::open(directory.path(), false).expect("read");
        assert_eq!(recovered.membership.current.voters, [content.node]);
        assert_eq!(recovered.membership.changed_by, last);
        assert!(recovered.generation > content.generation);
        assert_eq!(recovered.corruption, None);
        assert!(!recovered.may_lead_alone, "a snapshot could contain it");

        // The node has given up a duplicate id, and the other holder is lost before this one rejoins.
        let (stored, mut twin) = StoredMemberFile::open(directory.path(), false).expect("read");
        twin.needs_new_id = true;
        twin.pending_copy = Some(OldRecords::Delete);
        twin.revision += 1;
        stored.save(&twin).expect("written");
        recover_cluster(directory.path()).expect("its log is whole");
    }
}

//! Continues a cluster after most of its nodes are lost, or begins one with a restored log.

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

const INCOMPLETE: &str = "this node has no log, or only a part of it; choose another one";

/// The environment variable with which a node starts again after [`MustRecover`].
///
/// Unlike a file, the variable ends with the process. So a node cannot recover long after the request, when the cluster may have
/// a leader again.
pub const RECOVER_VARIABLE: &str = "_WARREN_RECOVER";

/// The error if the process has to start again with [`RECOVER_VARIABLE`]. The restart ends all tasks that use the log and the
/// member file.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("this node has to restart to recover its cluster")]
pub struct MustRecover;

/// Returns the reason why the running node with the state `own` must not recover. `force`: see
/// [`Request::Recover`](super::NodeRequest::Recover).
pub(super) fn objection(survey: &Survey, own: Option<&NodeState>, force: bool) -> Option<String> {
    let Some(own) = own else {
        return Some("this node still opens its log; try again".to_owned());
    };
    let diagnosis = survey.diagnosis();
    if own.has_leader || diagnosis == Diagnosis::HasLeader {
        return Some("the cluster has a leader, so it needs no recovery".to_owned());
    }
    let Some(rank) = survey.rank(own) else {
        return Some(
            "this node has no whole log of the current cluster; choose another one".to_owned(),
        );
    };
    if force {
        return None;
    }
    if diagnosis == Diagnosis::MayElect {
        let reason = "the cluster may still elect a leader and keep all messages. Start the nodes that do not answer. If they are \
                      lost for good, add --force";
        return Some(reason.to_owned());
    }
    if let Some(silent) = survey.silent_node() {
        return Some(format!(
            "{} does not answer, and may have a newer log. Start it. If it is lost for good, add --force",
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
            "{best} has a better log. Recover that node, or add --force"
        ));
    }
    None
}

/// Recovers if this process has started with [`RECOVER_VARIABLE`]. The error is the reason of a failure.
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
        "an administrator has recovered the cluster, so this node is its only member. Recent messages can be missing"
    );
    Ok(())
}

/// Makes the stopped node with this data directory the only member of its cluster, which begins a new generation. Nodes of
/// the old generation cannot connect any more. The member file may be damaged or missing.
///
/// The node still waits for all listed nodes before it leads. A permission to omit them would be part of each snapshot of
/// the stopped node.
///
/// # Errors
/// The node runs, has no log or an incomplete one, or the directory does not accept changes.
pub fn recover_cluster(data_dir: &Path) -> anyhow::Result<()> {
    let directory = data_dir.join("log");
    ensure!(directory.exists(), "{} contains no log", data_dir.display());
    // This fails while the node runs.
    let disk = FileDisk::open(directory)?;
    let StoredMember {
        stored,
        mut content,
    } = StoredMember::open(data_dir, false, true)?;
    if content.cluster == 0 {
        // A twin that has given up its id keeps its log until it has joined again.
        content.pending_copy = None;
    }
    // A new member file has no cluster, or one that the node has bootstrapped in error.
    if let Some(owner) = owner_of_log(&disk)?.filter(|owner| *owner != 0) {
        content.cluster = owner;
    }
    ensure!(content.cluster != 0, INCOMPLETE);
    // The open log keeps the node from starting until the member file is written.
    let log = open_whole_log(disk, &content)?;
    let last = log.last();
    content.term = content.term.max(last.term);
    let latest = content
        .generation
        .max(content.later_generation.unwrap_or_default());
    // A new member file does not know the earlier generations, but they were earlier times of day.
    content.recover(wall_clock_ms().max(latest + 1), last);
    stored
        .save(&content)
        .and_then(|()| stored.write_second_copy())
        .context("the members are unknown now; run this command again")
}

/// Makes the node with this data directory the only member of a new cluster. Its log comes from another cluster, and ends
/// with the record `last`.
pub fn found_with_log(data_dir: &Path, cluster: u128, last: RecordId) -> anyhow::Result<()> {
    let (stored, mut content) = StoredMemberFile::replace(data_dir, Some(cluster))?;
    content.revision += 1;
    // The node may stay stopped, and a snapshot would contain the permission.
    content.may_lead_alone = false;
    // Records up to this one have the members of the other cluster.
    content.membership.changed_by = last;
    content.membership.previous = content.membership.current.clone();
    content.membership.previous_changed_by = last;
    stored.save(&content)?;
    stored.write_second_copy()
}

/// Opens the log without its damaged records, unless it is an unfinished copy.
fn open_whole_log(disk: FileDisk, content: &MemberFile) -> anyhow::Result<Log<FileDisk>> {
    ensure!(content.pending_copy.is_none(), INCOMPLETE);
    let options = Options {
        cluster_id: content.cluster,
        // The other copies are lost.
        accepts_loss: true,
        ..Options::default()
    };
    Ok(Log::open(disk, options, |_| {})?)
}

#[cfg(test)]
mod tests {
    use warren_replication::{Damage, NodeId, OldRecords};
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
        assert!(format!("{error:#}").contains("only a part"), "{error:#}");
        // The node has found damage, but has not begun to copy the log of another one.
        content.pending_copy = None;
        content.damage = Some(Damage { last: Some(last) });
        content.revision += 1;
        stored.save(&content).expect("written");
        recover_cluster(directory.path()).expect("recovered");
        let (_, recovered) = StoredMemberFile::open(directory.path(), false).expect("read");
        assert_eq!(recovered.membership.current.voters, [content.node]);
        assert_eq!(recovered.membership.changed_by, last);
        assert!(recovered.generation > content.generation);
        assert_eq!(recovered.damage, None);
        assert!(!recovered.may_lead_alone, "a snapshot could contain it");

        // The node has given up its id, and its twin is lost before the node has joined again.
        let (stored, mut twin) = StoredMemberFile::open(directory.path(), false).expect("read");
        twin.needs_new_id = true;
        twin.pending_copy = Some(OldRecords::Delete);
        twin.revision += 1;
        stored.save(&twin).expect("written");
        recover_cluster(directory.path()).expect("its log is whole");
    }
}

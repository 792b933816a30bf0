//! Continues a cluster after most of its nodes are lost, or begins one with a restored log.

use std::path::Path;

use anyhow::{Context, ensure};
use warren_replication::{MemberFile, Members, RecordId, UNKNOWN_END};
use warren_storage::{FileDisk, Log, Options};

use super::member_file::StoredMemberFile;

const INCOMPLETE: &str = "this node has only a part of the log; choose another one";

/// Makes the node with this data directory the only member of its cluster, which begins a new generation. Nodes of
/// the old generation cannot connect any more.
///
/// # Errors
/// The node runs, has no cluster or an incomplete log, or the directory does not accept changes.
pub fn recover_cluster(data_dir: &Path) -> anyhow::Result<()> {
    ensure!(
        data_dir.join("members").exists(),
        "{} is not the data directory of a node",
        data_dir.display()
    );
    let (stored, mut content) = StoredMemberFile::open(data_dir, false)?;
    ensure!(
        content.cluster != 0,
        "this node has not joined a cluster yet"
    );
    let last = last_record(data_dir, &content)?;
    content.stored_end = None;
    content.generation += 1;
    content.revision += 1;
    content.vote = None;
    content.may_lead_alone = true;
    // Records up to this one cannot change the members again.
    content.membership.changed_by = last;
    content.membership.current = Members {
        voters: vec![content.node],
        learners: Vec::new(),
        limit: 0,
    };
    content.membership.previous = content.membership.current.clone();
    content.membership.previous_changed_by = content.membership.changed_by;
    stored
        .save(&content)
        .and_then(|()| stored.write_second_copy())
        .context("the members are unknown now; run this command again")
}

/// Makes the node with this data directory the only member of a new cluster. Its log comes from another cluster, and ends
/// with the record `last`.
pub(crate) fn found_with_log(data_dir: &Path, cluster: u128, last: RecordId) -> anyhow::Result<()> {
    let (stored, mut content) = StoredMemberFile::replace(data_dir, Some(cluster))?;
    content.revision += 1;
    // Records up to this one have the members of the other cluster.
    content.membership.changed_by = last;
    content.membership.previous = content.membership.current.clone();
    content.membership.previous_changed_by = last;
    stored.save(&content)?;
    stored.write_second_copy()
}

/// Returns the last record of the log. Opening the log fails while the node runs.
fn last_record(data_dir: &Path, content: &MemberFile) -> anyhow::Result<RecordId> {
    let is_empty = content.stored_end == Some(RecordId::default());
    ensure!(!is_empty, INCOMPLETE);
    let options = Options {
        cluster_id: content.cluster,
        // The other copies are lost.
        accepts_loss: true,
        ..Options::default()
    };
    let log = Log::open(FileDisk::open(data_dir.join("log"))?, options, |_| {})?;
    // A damaged log still has its end, until the node has begun to copy another one.
    let stored_end = content.stored_end.filter(|end| *end != UNKNOWN_END);
    ensure!(log.last() >= stored_end.unwrap_or_default(), INCOMPLETE);
    Ok(log.last())
}

#[cfg(test)]
mod tests {
    use warren_replication::NodeId;
    use warren_storage::Record;

    use super::*;

    #[test]
    fn recovered_node_is_the_only_member_of_a_new_generation() {
        let folder = tempfile::tempdir().expect("created");
        let (stored, mut content) = StoredMemberFile::open(folder.path(), true).expect("created");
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
        let disk = FileDisk::open(folder.path().join("log")).expect("created");
        let mut log = Log::open(disk, options, |_| {}).expect("an empty log");
        log.append(&Record::first_of_term()).expect("written");
        log.sync().expect("synced");
        let error = recover_cluster(folder.path()).expect_err("the log is open");
        assert!(format!("{error:#}").contains("in use"), "{error:#}");
        let last = log.last();
        drop(log);
        content.stored_end = Some(RecordId {
            index: last.index + 1,
            ..last
        });
        content.revision += 1;
        stored.save(&content).expect("written");
        let error = recover_cluster(folder.path()).expect_err("the end is missing");
        assert!(format!("{error:#}").contains("only a part"), "{error:#}");
        // The node has found damage, but has not begun to copy the log of another one.
        content.stored_end = Some(last);
        content.revision += 1;
        stored.save(&content).expect("written");
        recover_cluster(folder.path()).expect("recovered");
        let (_, recovered) = StoredMemberFile::open(folder.path(), false).expect("read");
        assert_eq!(recovered.membership.current.voters, [content.node]);
        assert_eq!(recovered.membership.changed_by, last);
        assert_eq!(recovered.generation, content.generation + 1);
        assert_eq!(recovered.stored_end, None);
        assert!(recovered.may_lead_alone, "the other nodes are lost");
    }
}

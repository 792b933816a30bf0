//! Links on which records, checkpoints and files pass from a leader to its followers.

use std::collections::VecDeque;
use std::io::Read;
use std::time::Duration;

use warren_replication::{
    ConnectError, FromLeader, LinkError, Member, Membership, Node, NodeId, ProcessId, RecordId,
    RecordSender, SharedMember, last_for_checkpoint, repair_segment,
};
use warren_storage::{CopyError, FaultyDisk, LogError, LogFile};

use super::network::Frame;
use super::process::{Environment, Process, ReachableLogs};
use crate::consensus::Consensus;

/// Time between two attempts to copy records.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The sending end. See `broker/node/cluster/src/sender.rs`.
pub(super) enum Sender {
    Records(Box<RecordSender<FaultyDisk, Consensus>>),
    /// The members are absent when all files are sent. The other node then closes the connection.
    Files(VecDeque<LogFile<FaultyDisk>>, Option<Membership>),
}

/// The receiving end. See `broker/node/cluster/src/follower.rs`.
pub(super) struct Link {
    leader: NodeId,
    term: u64,
    connection: u64,
    installation: Option<Installation>,
}

/// The installation of a checkpoint whose snapshots contain records up to `last`.
struct Installation {
    last: RecordId,
    connection: Option<u64>,
    /// The content of the checkpoint, when it has arrived.
    received: Option<Vec<u8>>,
}

impl Process {
    /// Handles the request of another node. See `broker/node/cluster/src/listener.rs`.
    pub(super) fn accept(&mut self, connection: u64, request: Frame, env: &mut Environment<'_>) {
        let Some((reader, retention)) = self.log().map(|log| (log.reader(), log.retention()))
        else {
            return env.network.close(connection);
        };
        let consensus = self.consensus.clone();
        let answer = match request {
            Frame::RequestRecords(from, terms) => {
                let Some(process) = env.network.client(connection) else {
                    return;
                };
                match RecordSender::connect(consensus, reader, from, ProcessId(process), &terms) {
                    Ok(records) => {
                        let sender = Sender::Records(Box::new(records));
                        return self.senders.push((connection, sender));
                    }
                    Err(ConnectError::NoCommonRecord) => Frame::NeedsFiles,
                    Err(_) => Frame::Refused,
                }
            }
            Frame::RequestCheckpoint => {
                let file = retention.checkpoint_file().expect("the disk works");
                let found = file.zip(last_for_checkpoint(&consensus, &reader));
                found.map_or(Frame::Refused, |(file, last)| {
                    Frame::Checkpoint(last, read_all(file))
                })
            }
            Frame::RequestStatus => {
                Frame::Status(retention.segment_bytes(), consensus.node(Node::history))
            }
            // The broker repairs its files before it sends them.
            Frame::RequestFiles(_) if !self.is_intact => Frame::Refused,
            Frame::RequestFiles(_) if !reader.is_intact_behind_checkpoint().expect("it reads") => {
                Frame::Refused
            }
            Frame::RequestFiles(from) => {
                consensus.step(|member| member.files_requested(from));
                let files = retention.files().expect("the disk works");
                let sender = Sender::Files(files.into(), Some(consensus.membership()));
                self.senders.push((connection, sender));
                Frame::BeginOfFiles
            }
            other => panic!("connection {connection} begins with {other:?}"),
        };
        env.network.send(connection, self.endpoint, answer);
    }

    /// Sends records, checkpoints and files on all links.
    pub(super) fn send_records(&mut self, env: &mut Environment<'_>) {
        for (connection, mut sender) in std::mem::take(&mut self.senders) {
            if !env.network.is_open(connection) {
                continue;
            }
            let Ok(frame) = self.next_frame(&mut sender, env) else {
                env.network.close(connection);
                continue;
            };
            if let Some(frame) = frame {
                env.network.send(connection, self.endpoint, frame);
            }
            self.senders.push((connection, sender));
        }
    }

    fn next_frame(
        &self,
        sender: &mut Sender,
        env: &mut Environment<'_>,
    ) -> Result<Option<Frame>, LinkError> {
        match sender {
            Sender::Records(records) => match records.next(1 + env.random.below(6_000) as u32) {
                Err(LinkError::Corrupt(segment)) => {
                    let log = self.log().ok_or(LinkError::Ended)?.reader();
                    let repaired = repair_segment(&log, segment, &ReachableLogs(self, env));
                    records.repaired(segment, repaired.expect("the disk works"))?;
                    Ok(None)
                }
                Ok(Some(FromLeader::Piece(received)))
                    if received.piece.last > self.consensus.last() =>
                {
                    panic!("{:?} sends records that it does not count", self.node)
                }
                next => Ok(next?.map(Frame::FromLeader)),
            },
            Sender::Files(files, membership) => Ok(match files.pop_front() {
                Some(file) => Some(Frame::File(
                    file.name().into(),
                    file.file_len(),
                    read_all(file),
                )),
                None => membership.take().map(Frame::EndOfFiles),
            }),
        }
    }

    /// Copies the records of the leader.
    pub(super) fn follow(&mut self, env: &mut Environment<'_>) {
        let view = self.view();
        if let Some(link) = &self.link
            && (Some(link.leader), link.term) != (view.followed(), view.term)
        {
            self.end_link(env);
        }
        let Some(leader) = view.followed() else {
            return;
        };
        self.decide_to_copy(env);
        if self.link.is_some() {
            self.receive_records(env);
        } else if self.now >= self.link_retry_at
            && self.dial(leader, env).is_some()
            && let Some(terms) = self.copier().and_then(|copier| copier.terms())
        {
            let connection = self.ask_leader(Frame::RequestRecords(self.node, terms), env);
            self.link = connection.map(|connection| Link {
                leader,
                term: view.term,
                connection,
                installation: None,
            });
        }
    }

    fn end_link(&mut self, env: &mut Environment<'_>) {
        if let Some(link) = self.link.take() {
            env.network.close(link.connection);
            if let Some(connection) = link.installation.and_then(|one| one.connection) {
                env.network.close(connection);
            }
            self.link_retry_at = self.now + RETRY_INTERVAL;
        }
    }

    fn receive_records(&mut self, env: &mut Environment<'_>) {
        let Some(mut link) = self.link.take() else {
            return;
        };
        let at = self.endpoint;
        let mut is_over = !env.network.is_open(link.connection);
        while let Some(copier) = self.copier()
            && copier.has_room()
            && !is_over
            && let Some(frame) = env.network.receive(link.connection, at)
        {
            match frame {
                Frame::FromLeader(FromLeader::Piece(piece)) => copier.push(link.leader, *piece),
                Frame::FromLeader(FromLeader::Checkpoint(last)) => {
                    link.installation.get_or_insert(Installation {
                        last,
                        connection: None,
                        received: None,
                    });
                }
                Frame::NeedsFiles => {
                    self.needs_files = true;
                    is_over = true;
                }
                _ => is_over = true,
            }
        }
        is_over |= self
            .copier()
            .is_none_or(|copier| copier.log.take_refusal().is_some());
        if let Some(installation) = link.installation.take() {
            link.installation = self.install(installation, env);
        }
        self.link = Some(link);
        if is_over {
            self.end_link(env);
        }
    }

    /// Asks the leader for its state if this node may have to copy the whole log. See `broker/node/cluster/src/follower.rs`.
    fn decide_to_copy(&mut self, env: &mut Environment<'_>) {
        let Some(connection) = self.status_request else {
            if self.needs_files || self.consensus.read(Member::progress).is_full {
                self.status_request = self.ask_leader(Frame::RequestStatus, env);
            }
            return;
        };
        let answer = env.network.receive(connection, self.endpoint);
        let mut needs_files = false;
        if answer.is_some() || !env.network.is_open(connection) {
            env.network.close(connection);
            self.status_request = None;
            needs_files = std::mem::take(&mut self.needs_files);
        }
        if needs_files && let Some(Frame::Status(_, Some(history))) = &answer {
            self.consensus.step(|member| member.begin_copy(history));
        } else if let Some(Frame::Status(leader_bytes, Some(history))) = answer
            && let Some(copier) = self.copier()
        {
            let own_bytes = copier.log.log().retention().segment_bytes();
            let decide =
                |it: &mut Member| it.copy_without_space(&history, Some(leader_bytes), own_bytes);
            let must_copy = self.consensus.step(decide);
            assert!(
                !must_copy || leader_bytes <= own_bytes,
                "the volume has no space for the leader's log"
            );
        }
    }

    /// Continues the installation of a checkpoint. Returns `None` when it has ended. See
    /// `broker/node/cluster/src/copies.rs`.
    fn install(
        &mut self,
        mut installation: Installation,
        env: &mut Environment<'_>,
    ) -> Option<Installation> {
        let progress = self.consensus.read(Member::progress);
        if !progress.can_install(installation.last) {
            return Some(installation);
        }
        if let Some(bytes) = installation.received {
            let retention = self.log()?.retention();
            match retention.install(&bytes[..], bytes.len() as u64, installation.last) {
                Ok(_) => self.consensus.step(|it| it.trimmed(retention.oldest())),
                Err(CopyError::Refused { .. } | CopyError::Log(LogError::NoSpace { .. })) => {
                    return None;
                }
                Err(error) => panic!("a checkpoint cannot be installed on a working disk: {error}"),
            }
            env.coverage.add("installed", 1);
            return None;
        }
        let Some(connection) = installation.connection else {
            installation.connection = Some(self.ask_leader(Frame::RequestCheckpoint, env)?);
            return Some(installation);
        };
        match env.network.receive(connection, self.endpoint) {
            Some(Frame::Checkpoint(last, bytes)) => {
                // The leader can have a newer checkpoint by now.
                installation.last = last;
                installation.received = Some(bytes);
                Some(installation)
            }
            None if env.network.is_open(connection) => Some(installation),
            _ => None,
        }
    }
}

fn read_all(mut file: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).expect("the disk works");
    bytes
}

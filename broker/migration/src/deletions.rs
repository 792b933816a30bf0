//! Virtual hosts, queues and streams that the source deletes between the switch and the finish.
//!
//! An administrator cleans up early, or RabbitMQ starts without its volume and loads its definitions. The other objects still
//! move, and this broker may then have the only copy of a stream's history.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use serde::Deserialize;
use warren_core::topology::QueueRecord;

use crate::backlog::{Backlog, Entry};
use crate::movers::Side;
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::source::SourceQueue;
use crate::state::StreamOffsets;
use crate::status::names;

/// Explains why the messages of a virtual host cannot return.
pub(crate) fn deleted_vhost(vhost: &str) -> String {
    format!(
        "the source has deleted virtual host '{vhost}'; create it there again with its permissions and policies, or give up its \
         messages by deleting it in this broker"
    )
}

impl Run<'_> {
    /// Returns the virtual hosts of the migration that the source still has.
    pub(crate) async fn vhosts_at_source(&self) -> Result<BTreeSet<String>> {
        /// RabbitMQ lists a virtual host without its name while it deletes it.
        #[derive(Deserialize)]
        struct Vhost {
            name: Option<String>,
        }
        let listed: Vec<Vhost> = self
            .source
            .list("/api/vhosts?disable_stats=true&columns=name")
            .await?;
        Ok(listed
            .into_iter()
            .filter_map(|it| it.name)
            .filter(|it| self.state.vhosts.contains(it))
            .collect())
    }

    /// Returns the virtual hosts of the migration that this broker still has. An undo changes no others at the source.
    pub(crate) fn vhosts_here(&self) -> BTreeSet<String> {
        let topology = self.topology();
        let mut vhosts = self.state.vhosts.clone();
        vhosts.retain(|it| topology.vhost(it).is_some());
        vhosts
    }

    /// Warns of the virtual hosts that one of the brokers has deleted. `remaining`: those of the source.
    pub(crate) fn report_deleted_vhosts(&mut self, remaining: &BTreeSet<String>) {
        let here = self.vhosts_here();
        for vhost in &self.state.vhosts - &here {
            self.state.warn(format!(
                "this broker has deleted virtual host '{vhost}', with the messages that had moved"
            ));
        }
        for vhost in &here - remaining {
            self.state.warn(format!(
                "the source has deleted virtual host '{vhost}'; this broker keeps its copy, with the messages that had moved"
            ));
        }
    }

    /// Reports the queues that the source has deleted with their messages. `exists` gets a virtual host and a name.
    pub(crate) fn report_vanished_queues(&mut self, exists: impl Fn(&str, &str) -> bool) {
        let unmoved = &mut self.state.switch.unmoved;
        let vanished: Vec<_> = unmoved
            .extract_if(.., |(vhost, name)| !exists(vhost, name))
            .collect();
        for (vhost, name) in &vanished {
            self.memory.ledger.forget(vhost, name);
        }
        // An auto-delete queue ends with its consumers, as in each restart.
        let topology = self.topology();
        let (ended, lost): (Vec<_>, Vec<_>) = vanished
            .iter()
            .partition(|(vhost, name)| topology.queue(vhost, name).is_none_or(|it| it.auto_delete));
        let describe = |queues: &[&(String, String)]| {
            let queues = names(
                queues
                    .iter()
                    .map(|(vhost, name)| format!("{name} in {vhost}")),
            );
            format!(
                "the source has deleted the queues {queues}, so the messages that they had there are lost"
            )
        };
        if !ended.is_empty() {
            self.state.warn(describe(&ended));
        }
        if !lost.is_empty() {
            self.state.report_loss(describe(&lost));
        }
    }

    /// Reports the streams that now end before the offset at which their copy had stopped.
    pub(crate) fn report_emptied_streams(&mut self, backlog: &Backlog) {
        for Entry { job, failure, .. } in &backlog.entries {
            if failure.is_none()
                && job.stream.is_some_and(|it| it.has_shrunk())
                && self
                    .state
                    .switch
                    .unmoved
                    .contains(&(job.vhost.clone(), job.queue.clone()))
            {
                self.state.report_loss(format!(
                    "the source no longer has the rest of the stream '{} in {}', so these messages are lost",
                    job.queue, job.vhost
                ));
            }
        }
    }

    /// Lets the undo return the whole history of the streams that the source lacks.
    pub(crate) fn rewind_deleted_streams(&mut self, source: &Snapshot) {
        let topology = self.topology();
        for queue in self.own_queues(&topology) {
            if queue.queue_type() == "stream"
                && source.topology.queue(&queue.vhost, &queue.name).is_none()
            {
                self.rewind(queue);
            }
        }
    }

    /// Lets the undo return the whole history of the streams that are empty at the source, or shorter than at the switch.
    ///
    /// # Errors
    /// The end of a stream is unknown. Its history could not precede the messages that return meanwhile.
    pub(crate) async fn rewind_emptied_streams(&mut self, source: &Snapshot) -> Result<()> {
        let topology = self.topology();
        let messages = self.message_counts(&topology).await;
        let mut entries = Vec::new();
        for queue in self.own_queues(&topology) {
            if messages.contains_key(&queue.id)
                && let Some(theirs) = source.topology.queue(&queue.vhost, &queue.name)
                && theirs.queue_type() == "stream"
                // Warren's retention can empty a stream. RabbitMQ keeps the last segment.
                && !(source.is_of_warren && source.topology.settings(theirs).max_age.is_some())
            {
                let listed = SourceQueue::of(theirs);
                entries.push(Entry::new(listed, Side::Source, Side::Here, &self.state));
            }
        }
        let backlog = self.count_backlog(entries).await?;
        self.report_emptied_streams(&backlog);
        for Entry { job, failure, .. } in backlog.entries {
            if let Some(reason) = failure {
                bail!(
                    "cannot read the stream '{} in {}' at the source: {reason}",
                    job.queue,
                    job.vhost
                );
            }
            // A stream that refuses all messages stays empty.
            let is_rewound = self
                .state
                .switch
                .stream(&job.vhost, &job.queue)
                .returns_history;
            if job
                .stream
                .is_some_and(|it| it.has_shrunk() || it.last < 0 && !is_rewound)
                && let Some(queue) = topology.queue(&job.vhost, &job.queue)
            {
                self.rewind(queue);
            }
        }
        Ok(())
    }

    fn rewind(&mut self, stream: &QueueRecord) {
        let offsets = self.state.switch.stream_mut(&stream.vhost, &stream.name);
        *offsets = StreamOffsets {
            at_source: 0,
            here: 0,
            returns_history: true,
            ..offsets.of_queue(stream.id)
        };
    }

    /// Names the streams whose history returns to the source.
    pub(crate) fn warn_about_rewound_streams(&mut self) {
        let topology = self.topology();
        for queue in self.own_queues(&topology) {
            let offsets = self.state.switch.stream(&queue.vhost, &queue.name);
            if offsets.returns_history && offsets.copied_until > 0 {
                self.state.warn(format!(
                    "the source has lost messages of the stream '{} in {}', so the undo appends its whole history. Offsets can \
                     differ, and messages that the source has kept repeat",
                    queue.name, queue.vhost
                ));
            }
        }
    }
}

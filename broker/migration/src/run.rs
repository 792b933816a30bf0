//! The context of a pass or a request, and its access to this broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use tokio::time::Instant;
use tracing::info;
use warren_core::queue::{Contents, DeleteConditions, QueueFilter};
use warren_core::session::MetadataRequest;
use warren_core::topology::{Action, Administration, Identity, QueueRecord, Request, Topology};
use warren_core::{ConnectionId, Exception, QueueId};

use crate::backlog::Retries;
use crate::ledger::Ledger;
use crate::movers::{Brokers, Side};
use crate::settings::Settings;
use crate::snapshot::Snapshot;
use crate::source::{Source, path};
use crate::state::{Phase, State};
use crate::status::Report;
use crate::{MIGRATION_USER, MigrationHandles};

/// Passes in a row that must find no message. A dead letter can move to a queue that a pass has counted already.
pub(crate) const CHECKS: u32 = 2;

/// The knowledge of earlier passes. A restart forgets it.
#[derive(Default)]
pub(crate) struct Memory {
    /// The last definitions of the source.
    pub(crate) snapshot: Option<Arc<Snapshot>>,
    /// The names of closed connections that the source may still list, with the time of their closing.
    pub(crate) closing: BTreeMap<String, Instant>,
    pub(crate) retries: Retries,
    pub(crate) ledger: Ledger,
    /// The queues for messages that are set aside that should have some, by broker, virtual host and name.
    pub(crate) filled_set_aside: BTreeSet<(Side, String, String)>,
    /// Passes without a message that clients wait for.
    pub(crate) quiet: Streak,
    /// Passes without any message in the wrong broker.
    pub(crate) empty: Streak,
}

impl Memory {
    /// Lets the next pass read the definitions again, and try each queue.
    pub(crate) fn retry_at_once(&mut self) {
        self.snapshot = None;
        self.retries.clear();
    }

    /// Lets only the next passes count as proof that no message remains.
    pub(crate) fn forget_checks(&mut self) {
        self.quiet = Streak::default();
        self.empty = Streak::default();
    }
}

/// The number of passes in a row for which a condition has held.
#[derive(Default)]
pub(crate) struct Streak(u32);

impl Streak {
    /// Records a pass, and returns whether the condition is certain.
    pub(crate) fn record(&mut self, holds: bool) -> bool {
        self.0 = if holds { self.0.saturating_add(1) } else { 0 };
        self.0 >= CHECKS
    }
}

/// The work on a migration. Only one exists at a time.
pub(crate) struct Run<'a> {
    pub(crate) handles: &'a MigrationHandles,
    /// Identifies this process, see [`Source::check_is_other_broker`].
    pub(crate) instance: u128,
    pub(crate) source: Source,
    /// Changes take effect with [`Self::store`].
    pub(crate) state: State,
    pub(crate) memory: &'a mut Memory,
    pub(crate) report: Report,
}

impl<'a> Run<'a> {
    /// Advances the migration as far as a few seconds allow, and updates the report.
    pub(crate) async fn pass(&mut self) {
        self.report.completed = None;
        self.report.problem = None;
        let result = match self.state.phase {
            Phase::Prepared => self.follow_definitions(false).await,
            Phase::Closing => self.close_source().await,
            Phase::Moving | Phase::Draining | Phase::Switched => self.switch_pass().await,
            Phase::Returning | Phase::Reopening => self.undo_pass().await,
            Phase::Undone | Phase::Finished => Ok(()),
        };
        if let Err(error) = result {
            self.report.problem = Some(format!("{error:#}"));
            self.memory.forget_checks();
            self.memory.ledger.record_failure();
        }
    }

    /// Checks that new settings lead to the same source as those `before`, and finds its AMQP port again. The lockout must not
    /// reach another broker.
    pub(crate) async fn change_source(&mut self, before: &Settings) -> Result<()> {
        if !before.names_same_message_queue(&self.state.settings) {
            let mover = self.state.mover();
            self.source
                .get(&path("users", &[&mover]))
                .await
                .with_context(|| {
                    format!(
                        "the new address and login do not show the user '{mover}', by which this migration recognises its source. \
                         Check them; if that user was deleted, add it there with any password"
                    )
                })?;
        }
        self.state.amqp_uri = self.find_amqp_uri(&self.source.overview().await?)?;
        Ok(())
    }

    pub(crate) fn topology(&self) -> Arc<Topology> {
        self.handles.topology.load_full()
    }

    pub(crate) fn brokers(&self) -> Result<Brokers<'a>> {
        let state = &self.state;
        Ok(Brokers {
            here: self.handles,
            source: state.settings.amqp_server(
                &state.amqp_uri,
                &state.mover(),
                &state.mover_password,
            )?,
        })
    }

    /// Reads the definitions of the migration's virtual hosts at the source.
    pub(crate) async fn read_snapshot(&mut self) -> Result<Arc<Snapshot>> {
        self.memory.snapshot = None;
        let snapshot = Arc::new(Snapshot::read(&self.source, &self.state.vhosts).await?);
        Ok(Arc::clone(self.memory.snapshot.insert(snapshot)))
    }

    /// Returns the last definitions of the source.
    pub(crate) async fn snapshot(&mut self) -> Result<Arc<Snapshot>> {
        match &self.memory.snapshot {
            Some(snapshot) => Ok(Arc::clone(snapshot)),
            None => self.read_snapshot().await,
        }
    }

    /// Makes the state durable, and applies its phase to the virtual hosts of this broker.
    pub(crate) async fn store(&self) -> Result<()> {
        let before = State::load(&self.topology()).map(|it| it.phase);
        let record = Arc::new(self.state.to_record()?);
        self.administer("/", Administration::SetMigration(Some(record)))
            .await?;
        if before != Some(self.state.phase) {
            info!(source = self.state.settings.management_uri, phase = ?self.state.phase, "the migration has a new phase");
        }
        Ok(())
    }

    /// Returns the numbers of messages in those queues of this broker that have some.
    pub(crate) async fn message_counts(&self, topology: &Topology) -> BTreeMap<QueueId, Contents> {
        let filter = QueueFilter {
            in_use: true,
            ..QueueFilter::default()
        };
        let reports = self.handles.statistics.queues(topology, &filter).await;
        reports
            .iter()
            .map(|it| (it.record.id, it.statistics.messages))
            .filter(|(_, messages)| messages.total() > 0)
            .collect()
    }

    pub(crate) async fn administer(&self, vhost: &str, asked: Administration) -> Result<()> {
        self.change(vhost, Action::Administer(asked)).await
    }

    pub(crate) async fn change(&self, vhost: &str, action: Action) -> Result<()> {
        self.request(MetadataRequest::Topology(Request {
            connection: ConnectionId::NODE,
            identity: Identity::Node(Arc::from(MIGRATION_USER)),
            vhost: Arc::from(vhost),
            action,
        }))
        .await
    }

    pub(crate) async fn delete_queue(
        &self,
        queue: &QueueRecord,
        conditions: DeleteConditions,
    ) -> Result<()> {
        self.request(MetadataRequest::DeleteQueue {
            connection: ConnectionId::NODE,
            identity: Identity::Node(Arc::from(MIGRATION_USER)),
            vhost: Arc::clone(&queue.vhost),
            name: queue.name.to_string(),
            conditions,
        })
        .await
    }

    async fn request(&self, request: MetadataRequest) -> Result<()> {
        let answer = self.handles.importer.metadata.request(request).await;
        match answer.context("the node stops")? {
            Ok(_) => Ok(()),
            Err(Exception::Channel { text, .. } | Exception::Connection { text, .. }) => {
                bail!("this broker refuses a change: {text}")
            }
        }
    }
}

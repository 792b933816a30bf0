//! The context that a pass or a request works in, with its access to both brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use axum::http::StatusCode;
use serde_json::json;
use tokio::time::Instant;
use tracing::info;
use warren_contract::migration::SourceSettings;
use warren_definitions::Definitions;
use warren_model::{ConnectionId, Exception, QueueId};
use warren_queue::{Contents, DeleteConditions, QueueFilter};
use warren_session::MetadataRequest;
use warren_topology::{Action, Administration, Identity, QueueRecord, Request, Topology, Vhost};

use crate::address::SourceAddress;
use crate::handles::{MIGRATION_USER, MigrationHandles};
use crate::ledger::Ledger;
use crate::movers::{Brokers, QueueKey};
use crate::report::Report;
use crate::retries::Retries;
use crate::snapshot::Snapshot;
use crate::source::{Source, has_status, path};
use crate::state::State;

/// How many consecutive passes must find no message. One isn't enough: a dead letter can move to a queue that was already counted.
pub(crate) const CHECKS: u32 = 2;

/// What earlier passes have learned. A restart forgets it.
#[derive(Default)]
pub(crate) struct Memory {
    /// The source's definitions when last read.
    pub(crate) snapshot: Option<Arc<Snapshot>>,
    /// Connections that we closed but the source may still list, by name, with the time of closing.
    pub(crate) closing: BTreeMap<String, Instant>,
    pub(crate) retries: Retries,
    pub(crate) ledger: Ledger,
    /// The quarantine queues that should contain messages.
    pub(crate) filled_quarantines: BTreeSet<QueueKey>,
    /// Passes that found no message that clients should wait for.
    pub(crate) quiet: Streak,
    /// Passes that found no message at all.
    pub(crate) empty: Streak,
}

impl Memory {
    /// Makes the next pass reread the definitions and retry every queue.
    pub(crate) fn retry_at_once(&mut self) {
        self.snapshot = None;
        self.retries = Retries::default();
    }

    /// Discards earlier passes as evidence that no message remains.
    pub(crate) fn forget_checks(&mut self) {
        self.quiet = Streak::default();
        self.empty = Streak::default();
    }
}

/// Counts the consecutive passes for which a condition has held.
#[derive(Default)]
pub(crate) struct Streak(u32);

impl Streak {
    /// Records a pass, and returns whether the condition has now held for [`CHECKS`] of them.
    pub(crate) fn record(&mut self, holds: bool) -> bool {
        self.0 = if holds { self.0.saturating_add(1) } else { 0 };
        self.0 >= CHECKS
    }
}

/// One pass or request. Only one exists at a time.
pub(crate) struct Run<'a> {
    pub(crate) handles: &'a MigrationHandles,
    /// Identifies this process. See [`Source::check_is_other_broker`].
    pub(crate) instance: u128,
    pub(crate) source: Source,
    /// Changes take effect with [`Self::store`].
    pub(crate) state: State,
    pub(crate) memory: &'a mut Memory,
    pub(crate) report: Report,
}

/// The source.
impl<'a> Run<'a> {
    /// Returns a client that logs in with the administrator's credentials from a request.
    pub(crate) fn source_as_administrator(&self, settings: &SourceSettings) -> Source {
        let SourceSettings {
            username, password, ..
        } = settings;
        Source::new(
            &self.state.address,
            username,
            password,
            &self.handles.alarms,
        )
    }

    /// Creates the temporary user that the migration works as, so that the administrator's password need not be stored.
    pub(crate) async fn create_user(&mut self, settings: &SourceSettings) -> Result<()> {
        // `impersonator` lets an abort return messages that carry another user's `user_id`.
        let user = json!({"password": self.state.password, "tags": "administrator,impersonator"});
        self.source_as_administrator(settings)
            .put(&path("users", &[&self.state.user()]), &user)
            .await
            .context("cannot create the migration's temporary user")?;
        self.source = Source::of_migration(&self.state, &self.handles.alarms);
        Ok(())
    }

    /// Switches to a new address for the same source.
    ///
    /// # Errors
    /// The temporary user can't log in there. The lockout must never reach another broker.
    pub(crate) async fn change_address(&mut self, address: SourceAddress) -> Result<()> {
        if address == self.state.address {
            return Ok(());
        }
        let is_same_broker = address.is_same_broker(&self.state.address);
        self.state.address = address;
        self.source = Source::of_migration(&self.state, &self.handles.alarms);
        let result = self.find_amqp_uri().await;
        if is_same_broker {
            // The passes will report a source that is unreachable or has lost the user.
            return Ok(());
        }
        result.context(
            "the new address doesn't lead to this migration's source. Check it, or end this migration before you start another",
        )
    }

    pub(crate) async fn find_amqp_uri(&mut self) -> Result<()> {
        self.state.amqp_uri = self.source.amqp_uri(&self.source.overview().await?)?;
        Ok(())
    }

    pub(crate) fn brokers(&self) -> Result<Brokers<'a>> {
        Ok(Brokers {
            here: self.handles,
            source: self.source.amqp_server(&self.state.amqp_uri)?,
        })
    }

    /// Reads the source's definitions of the migrated virtual hosts.
    pub(crate) async fn read_snapshot(&mut self) -> Result<Arc<Snapshot>> {
        self.memory.snapshot = None;
        let snapshot = Arc::new(Snapshot::read(&self.source, &self.state.copy.vhosts).await?);
        Ok(Arc::clone(self.memory.snapshot.insert(snapshot)))
    }

    /// Like [`Self::read_snapshot`], but reuses the last result.
    pub(crate) async fn snapshot(&mut self) -> Result<Arc<Snapshot>> {
        match &self.memory.snapshot {
            Some(snapshot) => Ok(Arc::clone(snapshot)),
            None => self.read_snapshot().await,
        }
    }

    /// Returns the migrated virtual hosts that the source still has.
    pub(crate) async fn vhosts_at_source(&self) -> Result<BTreeSet<String>> {
        Ok(&self.source.vhosts().await? & &self.state.copy.vhosts)
    }

    /// Records how a pass ended.
    pub(crate) fn record_result(&mut self, result: Result<()>) {
        self.report.is_access_revoked = is_access_revoked(&result);
        let Err(error) = result else {
            return;
        };
        self.report.problem = Some(if self.report.is_access_revoked {
            format!(
                "the source rejects the migration's user '{}', so it may be serving clients again. If the source lost that user \
                 by accident, recreate it with `warren migration set-source`. If this broker was restored from a backup, check \
                 whether the migration has ended since",
                self.state.user()
            )
        } else {
            format!("{error:#}")
        });
        self.memory.forget_checks();
        self.memory.ledger.record_failure();
    }
}

/// This broker.
impl Run<'_> {
    pub(crate) fn topology(&self) -> Arc<Topology> {
        self.handles.topology.load_full()
    }

    /// Makes the state durable, and opens or closes the migrated virtual hosts to match its phase.
    pub(crate) async fn store(&self) -> Result<()> {
        let before = State::load(&self.topology()).map(|it| it.phase());
        let record = Arc::new(self.state.to_record()?);
        self.administer("/", Administration::SetMigration(Some(record)))
            .await?;
        let phase = self.state.phase();
        if before != Some(phase) {
            info!(source = self.state.address.management_uri, %phase, "migration phase changed");
        }
        Ok(())
    }

    /// Returns the queues of the migrated virtual hosts, except exclusive ones.
    pub(crate) fn own_queues<'t>(&self, topology: &'t Topology) -> Vec<&'t Arc<QueueRecord>> {
        let vhosts = self.state.copy.vhosts.iter();
        vhosts
            .filter_map(|name| topology.vhost(name))
            .flat_map(Vhost::queues)
            .filter(|queue| queue.exclusive_owner.is_none())
            .collect()
    }

    /// Returns the message counts of all queues that aren't empty.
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

    /// Deletes a queue, and fails if it has messages. The exception is a stream, because the source keeps its history.
    pub(crate) async fn delete_queue(&self, queue: &QueueRecord) -> Result<()> {
        self.request(MetadataRequest::DeleteQueue {
            connection: ConnectionId::NODE,
            identity: Identity::Node(Arc::from(MIGRATION_USER)),
            vhost: Arc::clone(&queue.vhost),
            name: queue.name.to_string(),
            conditions: DeleteConditions {
                no_messages: queue.queue_type() != "stream",
                ..DeleteConditions::default()
            },
        })
        .await
    }

    pub(crate) async fn import(&self, definitions: Definitions) -> Result<()> {
        let user = Arc::from(MIGRATION_USER);
        let mut skipped =
            warren_definitions::apply(definitions, &user, &self.handles.importer).await?;
        skipped.retain(|it| it.is_error);
        ensure!(
            skipped.is_empty(),
            "this broker rejects some of the source's definitions: {}",
            warren_definitions::report(&skipped).join("; ")
        );
        Ok(())
    }

    async fn request(&self, request: MetadataRequest) -> Result<()> {
        let answer = self.handles.importer.metadata.request(request).await;
        match answer.context("the node is shutting down")? {
            Ok(_) => Ok(()),
            Err(Exception::Channel { text, .. } | Exception::Connection { text, .. }) => {
                bail!("this broker rejected a change: {text}")
            }
        }
    }
}

/// Returns whether a pass failed because the source rejects the temporary user.
pub(crate) fn is_access_revoked<T>(result: &Result<T>) -> bool {
    result
        .as_ref()
        .is_err_and(|error| has_status(error, StatusCode::UNAUTHORIZED))
}

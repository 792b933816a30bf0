//! Snapshots of the topology, which replace older parts of the log.
//!
//! A snapshot is a sequence of changes in the format of the metadata log ([`Change::encode`]). Log
//! entries have the same format, so [`Topology::replay`] reads both.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::administration_change::AdministrationChange;
use super::change::{Change, ChangeError};
use super::records::VhostRecord;
use super::vhost::Vhost;
use super::{DEFAULT_VHOST, Topology};

impl Topology {
    /// Encodes all logged objects. [`Topology::replay`] restores them in an empty topology. Equal
    /// topologies have equal snapshots.
    pub fn snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.logged_changes()
            .for_each(|change| change.encode(&mut bytes));
        bytes
    }

    /// Applies the changes of a snapshot or of a log entry.
    ///
    /// # Errors
    /// Returns an error for invalid data. The changes before the invalid one are already applied.
    pub fn replay(&mut self, mut bytes: &[u8]) -> Result<(), ChangeError> {
        while !bytes.is_empty() {
            let (change, len) = Change::decode(bytes)?;
            self.apply(&change);
            bytes = &bytes[len..];
        }
        Ok(())
    }

    /// Returns the administrative changes. The initial record of the virtual host `/` is omitted,
    /// because every topology starts with it.
    fn administration_changes(&self) -> impl Iterator<Item = AdministrationChange> {
        let no_default = self.vhost(DEFAULT_VHOST).is_none();
        let gone = no_default.then(|| AdministrationChange::DeleteVhost {
            name: Arc::from(DEFAULT_VHOST),
        });
        let vhosts = self
            .vhosts()
            .filter(|vhost| **vhost.record() != VhostRecord::default_vhost())
            .map(|vhost| AdministrationChange::PutVhost(Arc::clone(vhost.record())));
        let policies = self
            .vhosts()
            .flat_map(Vhost::policies)
            .map(Arc::clone)
            .map(AdministrationChange::PutPolicy);
        let shovels = self
            .vhosts()
            .flat_map(Vhost::shovels)
            .map(Arc::clone)
            .map(AdministrationChange::PutShovel);
        let users = self.users.iter().flat_map(|user| {
            let record = AdministrationChange::PutUser(Arc::clone(&user.record));
            let permissions = user
                .permissions
                .values()
                .map(Arc::clone)
                .map(AdministrationChange::PutPermissions);
            let topics = user
                .topics
                .values()
                .map(Arc::clone)
                .map(AdministrationChange::PutTopicPermissions);
            core::iter::once(record).chain(permissions).chain(topics)
        });
        // Preserve [`Topology::has_had_users`] after the last user was deleted.
        let has_lost_all_users = self.has_had_users() && self.users.len() == 0;
        let no_users = has_lost_all_users.then(|| AdministrationChange::DeleteUser {
            name: Arc::from(""),
        });
        let parameters = self.global_parameters.iter().map(|(name, value)| {
            let name = Arc::clone(name);
            let value = Arc::clone(value);
            AdministrationChange::PutGlobalParameter { name, value }
        });
        let migration = self
            .migration
            .clone()
            .map(|record| AdministrationChange::SetMigration(Some(record)));
        gone.into_iter()
            .chain(vhosts)
            .chain(policies)
            .chain(shovels)
            .chain(users)
            .chain(no_users)
            .chain(parameters)
            .chain(migration)
    }

    /// Returns the changes that create all logged objects. Their order depends only on the content,
    /// and each object follows the objects that it requires.
    pub(super) fn logged_changes(&self) -> impl Iterator<Item = Change> {
        let exchanges = self.vhosts().flat_map(|vhost| {
            let logged = vhost
                .exchanges()
                .filter(|record| !Vhost::is_predeclared(&record.name));
            let mut records: Vec<_> = logged.map(Arc::clone).collect();
            records.sort_unstable_by(|one, other| one.name.cmp(&other.name));
            records.into_iter().map(Change::CreateExchange)
        });
        let mut queues: Vec<_> = self
            .queues()
            .filter(|record| record.is_logged())
            .map(Arc::clone)
            .collect();
        queues.sort_unstable_by_key(|record| record.id);
        let queues = queues.into_iter().map(Change::CreateQueue);
        let paused = self
            .paused
            .iter()
            .filter(|id| {
                self.queue_by_id(**id)
                    .is_some_and(|queue| queue.is_logged())
            })
            .map(|id| Change::PauseQueue {
                id: *id,
                paused: true,
                logged: true,
            });
        let bindings = self
            .vhosts()
            .flat_map(Vhost::bindings)
            .filter(|record| record.logged)
            .map(Change::Bind);
        let ids = Change::QueueIds {
            next: self.next_logged_id,
        };
        let administration = self.administration_changes().map(Change::Administration);
        core::iter::once(ids)
            .chain(administration)
            .chain(exchanges)
            .chain(queues)
            .chain(paused)
            .chain(bindings)
    }
}

//! Decides which MessageQueue has a Queue or QueueAccess.
//!
//! An object stays in the MessageQueue that has accepted it, whatever its specification names. An edit alone must not leave the
//! messages behind. A migration gives the object to its destination while that serves, and for good after the finish.

use std::collections::{BTreeSet, HashMap};

use crate::message_queue::shared_brokers::Brokers;
use warren_crds::names::MessageQueueKey;
use warren_crds::{Location, MigrationPhase};

/// The migration of a namespace between two MessageQueues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Migration {
    pub(super) source: MessageQueueKey,
    pub(super) destination: MessageQueueKey,
    pub(super) phase: MigrationPhase,
}

impl Migration {
    /// Returns whether the destination admits the clients.
    pub(super) fn does_destination_serve(&self) -> bool {
        matches!(
            self.phase,
            MigrationPhase::Draining | MigrationPhase::Drained | MigrationPhase::Finished
        )
    }

    /// Returns whether a broker serves before it has the whole backlog.
    pub(super) fn is_backlog_late(&self) -> bool {
        matches!(
            self.phase,
            MigrationPhase::Draining | MigrationPhase::Reopening
        )
    }

    /// Returns the MessageQueue that refuses the clients while the other one serves.
    pub(super) fn closed(&self) -> &MessageQueueKey {
        if self.does_destination_serve() {
            &self.source
        } else {
            &self.destination
        }
    }

    fn is_finished(&self) -> bool {
        self.phase == MigrationPhase::Finished
    }

    /// Returns whether the migration moves an object.
    pub(super) fn moves(&self, object: &Location) -> bool {
        if self.is_finished() {
            // The namespace may have new queues in the source, whose messages have not moved.
            return *object.current() == self.source
                && object.moving_to.as_ref() == Some(&self.destination);
        }
        match &object.accepted_by {
            Some(queue) => *queue == self.source,
            None => object.named == self.source || object.named == self.destination,
        }
    }

    /// Several MessageQueues can prepare a copy, but only one can cut over. That one comes first.
    fn rank(&self) -> (bool, bool, MessageQueueKey) {
        let is_waiting = matches!(
            self.phase,
            MigrationPhase::Prepared | MigrationPhase::Aborted
        );
        (self.is_finished(), is_waiting, self.destination.clone())
    }
}

/// The migrations of all namespaces.
#[derive(Default)]
pub(super) struct Migrations(HashMap<String, Vec<Migration>>);

/// The MessageQueues of one object.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Placement {
    /// The one that declares the object.
    pub(super) active: MessageQueueKey,
    /// Those that it moves to or from.
    pub(super) others: BTreeSet<MessageQueueKey>,
}

impl Migrations {
    pub(super) fn of(brokers: &Brokers) -> Self {
        let mut migrations = Self::default();
        for (destination, broker) in brokers {
            let Some((phase, tenants)) = &broker.settings.migration else {
                continue;
            };
            let migration = Migration {
                source: MessageQueueKey::new(&destination.namespace, &tenants.from),
                destination: destination.clone(),
                phase: *phase,
            };
            for namespace in &tenants.namespaces {
                migrations.add(namespace, migration.clone());
            }
        }
        migrations
    }

    fn add(&mut self, namespace: &str, migration: Migration) {
        let known = self.0.entry(namespace.to_owned()).or_default();
        known.push(migration);
        known.sort_by_cached_key(Migration::rank);
    }

    /// Returns the unfinished migrations with their namespaces. For each namespace, the most advanced one comes first.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = (&String, &Migration)> {
        self.0
            .iter()
            .flat_map(|(namespace, all)| all.iter().map(move |it| (namespace, it)))
            .filter(|(_, migration)| !migration.is_finished())
    }

    /// Places an object of `namespace`.
    pub(super) fn place(&self, namespace: &str, object: &Location) -> Placement {
        let mut active = object.current().clone();
        let mut others = BTreeSet::from([object.named.clone(), active.clone()]);
        others.extend(object.moving_to.clone());
        let mut migrations = self.0.get(namespace).into_iter().flatten();
        if let Some(migration) = migrations.find(|it| it.moves(object)) {
            others.extend([migration.source.clone(), migration.destination.clone()]);
            active = if migration.does_destination_serve() {
                migration.destination.clone()
            } else {
                migration.source.clone()
            };
        }
        others.remove(&active);
        Placement { active, others }
    }
}

#[cfg(test)]
mod tests {
    use MigrationPhase::{Drained, Finished, Moving, Prepared, Reopening};

    use super::*;

    fn queue(name: &str) -> MessageQueueKey {
        MessageQueueKey::new("platform", name)
    }

    fn object(named: &str, accepted_by: Option<&str>, moving_to: Option<&str>) -> Location {
        Location {
            uid: String::new(),
            named: queue(named),
            accepted_by: accepted_by.map(queue),
            moving_to: moving_to.map(queue),
        }
    }

    /// Returns the active MessageQueue and the others, during migrations from `old` to these destinations.
    fn place(destinations: &[(&str, MigrationPhase)], object: &Location) -> String {
        let mut migrations = Migrations::default();
        for (destination, phase) in destinations {
            let migration = Migration {
                source: queue("old"),
                destination: queue(destination),
                phase: *phase,
            };
            migrations.add("shop", migration);
        }
        let Placement { active, others } = migrations.place("shop", object);
        let others: Vec<_> = others.into_iter().map(|it| it.name).collect();
        format!("{} [{}]", active.name, others.join(" "))
    }

    #[test]
    fn edit_without_a_migration_moves_only_an_object_that_was_never_accepted() {
        assert_eq!(place(&[], &object("old", Some("old"), None)), "old []");
        assert_eq!(place(&[], &object("new", Some("old"), None)), "old [new]");
        assert_eq!(place(&[], &object("new", None, None)), "new []");
    }

    #[test]
    fn all_objects_of_a_migration_are_in_the_broker_that_serves() {
        for (phase, expected) in [
            (Prepared, "old [new]"),
            (Moving, "old [new]"),
            (Drained, "new [old]"),
            (Reopening, "old [new]"),
        ] {
            for named in ["old", "new"] {
                for accepted_by in [None, Some("old")] {
                    let object = object(named, accepted_by, None);
                    assert_eq!(place(&[("new", phase)], &object), expected);
                }
            }
        }
        let unrelated = object("third", Some("third"), None);
        assert_eq!(place(&[("new", Drained)], &unrelated), "third []");
    }

    #[test]
    fn finished_migration_takes_only_the_objects_that_it_has_moved() {
        for (object, expected) in [
            (object("new", Some("old"), Some("new")), "new [old]"),
            (object("old", Some("old"), Some("new")), "new [old]"),
            (object("new", Some("new"), None), "new []"),
            (object("new", Some("old"), None), "old [new]"),
            (object("old", None, None), "old []"),
        ] {
            assert_eq!(place(&[("new", Finished)], &object), expected);
        }
    }

    #[test]
    fn migration_that_has_cut_over_precedes_a_prepared_one() {
        let both = [("idle", Prepared), ("new", Drained)];
        assert_eq!(place(&both, &object("new", Some("old"), None)), "new [old]");
    }
}

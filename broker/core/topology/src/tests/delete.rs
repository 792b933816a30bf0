use super::*;

fn auto_delete(name: &str, durable: bool) -> Action {
    declare_exchange(name, "direct", |declaration| {
        declaration.auto_delete = true;
        declaration.durable = durable;
    })
}

fn delete_exchange(name: &str, if_unused: bool) -> Action {
    Action::DeleteExchange {
        name: name.to_string(),
        if_unused,
    }
}

impl Fixture {
    fn delete_queue(&mut self, name: &str) -> Vec<Change> {
        let queue = self
            .topology
            .prepare_delete_queue(&node(), "/", name, ME)
            .unwrap()
            .unwrap();
        let changes = self.topology.prepare_removal(queue.id);
        changes
            .iter()
            .for_each(|change| self.topology.apply(change));
        changes
    }

    fn has_exchange(&self, name: &str) -> bool {
        self.vhost().exchange(name).is_some()
    }
}

#[test]
fn deleting_a_missing_queue_or_exchange_succeeds() {
    let mut fixture = Fixture::new();
    assert_eq!(
        fixture
            .topology
            .prepare_delete_queue(&node(), "/", "no", ME),
        Ok(None)
    );
    assert!(
        fixture
            .execute(delete_exchange("no", true))
            .changes
            .is_empty()
    );
    assert!(fixture.topology.prepare_removal(QueueId(99)).is_empty());
}

#[test]
fn exclusive_queue_of_another_connection_cannot_be_deleted() {
    let mut fixture = Fixture::new();
    fixture.queue_with("mine", |declaration| declaration.exclusive = true);
    let text = "cannot obtain exclusive access to locked queue 'mine' in vhost '/'. It could be originally declared \
                on another connection or the exclusive property value does not match that of the original declaration.";
    assert_channel_exception(
        fixture
            .topology
            .prepare_delete_queue(&node(), "/", "mine", OTHER),
        405,
        text,
    );
    assert!(
        fixture
            .topology
            .prepare_delete_queue(&node(), "/", "mi\r\nne", ME)
            .unwrap()
            .is_some()
    );
}

#[test]
fn predeclared_exchanges_cannot_be_deleted() {
    let fixture = Fixture::new();
    fixture.refused(
        delete_exchange("", false),
        403,
        "operation not permitted on the default exchange",
    );
    fixture.refused(
        delete_exchange("amq.topic", false),
        403,
        "deletion of system exchange 'amq.topic' in vhost '/' not allowed",
    );
    fixture.refused(
        delete_exchange("amq.unknown", false),
        403,
        "deletion of system exchange 'amq.unknown' in vhost '/' not allowed",
    );
}

#[test]
fn if_unused_requires_no_outgoing_bindings() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.exchange("x", "direct");
    fixture.bind("x", "q", "k");
    fixture.refused(
        delete_exchange("x", true),
        406,
        "exchange 'x' in vhost '/' in use",
    );
    fixture.bind_exchange("amq.direct", "x", "k");
    fixture.execute(Action::UnbindQueue(bind("x", "q", "k")));
    fixture.execute(delete_exchange("x", true));
    assert!(!fixture.has_exchange("x"));
}

#[test]
fn bindings_are_deleted_with_either_end() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.exchange("x", "topic");
    fixture.bind("x", "q", "k");
    fixture.bind("amq.direct", "q", "k");
    fixture.bind_exchange("amq.fanout", "x", "");
    assert_eq!(fixture.vhost().bindings().count(), 3);
    fixture.execute(delete_exchange("x", false));
    assert_eq!(fixture.vhost().bindings().count(), 1);
    assert!(fixture.route("amq.fanout", "k").is_empty());
    fixture.delete_queue("q");
    assert_eq!(fixture.vhost().bindings().count(), 0);
    fixture.queue("q");
    assert!(
        fixture.route("amq.direct", "k").is_empty(),
        "a new queue of the same name has none of the old bindings"
    );
}

#[test]
fn auto_delete_exchange_is_deleted_after_its_last_binding() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.execute(auto_delete("x", false));
    fixture.bind("x", "q", "a");
    fixture.bind("x", "q", "b");
    fixture.execute(Action::UnbindQueue(bind("x", "q", "a")));
    assert!(fixture.has_exchange("x"));
    fixture.execute(Action::UnbindQueue(bind("x", "q", "b")));
    assert!(!fixture.has_exchange("x"));
}

#[test]
fn auto_delete_exchanges_are_deleted_along_chains() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.execute(auto_delete("first", false));
    fixture.execute(auto_delete("second", false));
    fixture.exchange("stays", "direct");
    fixture.bind_exchange("stays", "first", "k");
    fixture.bind_exchange("first", "second", "k");
    fixture.bind("second", "q", "k");
    assert_eq!(fixture.route("stays", "k"), ["q"]);
    let changes = fixture.delete_queue("q");
    assert_eq!(changes.len(), 3, "the queue and two exchanges: {changes:?}");
    assert_eq!(
        ["first", "second", "stays"].map(|name| fixture.has_exchange(name)),
        [false, false, true]
    );
}

#[test]
fn auto_delete_exchanges_in_a_cycle_are_deleted() {
    let mut fixture = Fixture::new();
    fixture.queue("q");
    fixture.execute(auto_delete("a", false));
    fixture.execute(auto_delete("b", false));
    fixture.bind_exchange("a", "b", "k");
    fixture.bind_exchange("b", "a", "k");
    fixture.bind("b", "q", "k");
    fixture.execute(delete_exchange("a", false));
    assert!(
        fixture.has_exchange("b"),
        "the exchange still has a binding to the queue"
    );
    fixture.delete_queue("q");
    assert!(!fixture.has_exchange("b"));
}

#[test]
fn deletion_of_a_durable_exchange_is_always_logged() {
    let mut fixture = Fixture::new();
    fixture.queue("transient");
    fixture.execute(auto_delete("x", true));
    fixture.bind("x", "transient", "k");
    let changes = fixture.delete_queue("transient");
    assert_eq!(
        changes.iter().map(Change::is_logged).collect::<Vec<_>>(),
        [false, true]
    );
}

#[test]
fn many_queues_are_deleted_in_steps() {
    let delete_vhost = Action::Administer(Administration::DeleteVhost { if_empty: false });
    for action in [Action::ReleaseConnection, delete_vhost] {
        let mut fixture = Fixture::new();
        for number in 0..2 * QUEUES_DELETED_AT_ONCE + 1 {
            fixture.queue_with(&number.to_string(), |queue| queue.exclusive = true);
        }
        for left in [QUEUES_DELETED_AT_ONCE + 1, 1] {
            let outcome = fixture.execute(action.clone()).outcome;
            assert!(matches!(outcome, Outcome::PartlyReleased(_)), "{left}");
            assert_eq!(fixture.vhost().queue_count(), left);
        }
        let outcome = fixture.execute(action).outcome;
        assert!(matches!(outcome, Outcome::Released(queues) if queues.len() == 1));
        assert_eq!(fixture.topology.queues().count(), 0);
    }
}

#[test]
fn exclusive_queues_are_deleted_with_their_connection() {
    let mut fixture = Fixture::new();
    fixture.queue_with("mine", |declaration| declaration.exclusive = true);
    fixture.queue_with("mine too", |declaration| declaration.exclusive = true);
    fixture.queue("shared");
    let theirs = declare_queue("theirs", |declaration| declaration.exclusive = true);
    fixture.execute_as(OTHER, theirs).unwrap();
    fixture.execute(auto_delete("x", false));
    fixture.bind("x", "mine", "k");
    let Outcome::Released(released) = fixture.execute(Action::ReleaseConnection).outcome else {
        panic!("a release answers with the queues");
    };
    assert_eq!(
        released
            .iter()
            .map(|queue| &*queue.name)
            .collect::<Vec<_>>(),
        ["mine", "mine too"]
    );
    let mut left: Vec<_> = fixture
        .vhost()
        .queues()
        .map(|queue| queue.name.to_string())
        .collect();
    left.sort();
    assert_eq!(left, ["shared", "theirs"]);
    assert!(!fixture.has_exchange("x"));
    assert!(
        fixture
            .execute(Action::ReleaseConnection)
            .changes
            .is_empty()
    );
}

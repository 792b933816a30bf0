//! The requests that have to wait for the dead letters of a queue.

use super::*;

/// The queue `work`, whose dead letters pass `first`, its alternate exchange `second`, and `third`.
fn fixture() -> Fixture {
    let mut fixture = Fixture::new();
    for name in ["first", "second", "third", "other"] {
        fixture.exchange(name, "direct");
    }
    fixture.queue("dead");
    fixture.queue("work");
    fixture.execute(set_policy("work", "dead-letter-exchange", "first"));
    fixture.execute(set_policy("first", "alternate-exchange", "second"));
    fixture.bind_exchange("second", "third", "");
    fixture.bind_exchange("third", "second", "cycle");
    fixture.bind("third", "dead", "");
    fixture.bind("other", "dead", "");
    fixture
}

/// A policy with the name of the one object that it matches.
fn set_policy(name: &str, key: &str, value: &str) -> Action {
    Action::Administer(Administration::PutPolicy(policy(name, |policy| {
        policy.pattern = name.to_string();
        policy.definition = table(|table| {
            table.put(key, value);
        });
    })))
}

fn delete_policy(name: &str) -> Action {
    Action::Administer(Administration::DeletePolicy {
        name: name.to_string(),
        operator: false,
    })
}

fn delete_exchange(name: &str) -> Action {
    Action::DeleteExchange {
        name: name.to_string(),
        if_unused: false,
    }
}

/// Returns the names of the queues for which a request waits, if all queues with a dead-letter exchange are sending.
fn awaited(fixture: &Fixture, action: &Action) -> Vec<String> {
    let topology = &fixture.topology;
    let request = Request {
        connection: ME,
        identity: node(),
        vhost: Arc::from("/"),
        action: action.clone(),
    };
    let prepared = topology.prepare(&request).unwrap();
    if !topology.may_reroute_dead_letters(&request, &prepared) {
        return Vec::new();
    }
    let sending: Vec<_> = topology
        .queues()
        .filter(|queue| topology.dead_letter(queue).is_some())
        .map(|queue| queue.id)
        .collect();
    let queues = topology.rerouted_queues(&request, &prepared, &sending);
    queues.iter().map(|queue| queue.name.to_string()).collect()
}

#[test]
fn change_at_any_step_of_the_route_waits() {
    let fixture = fixture();
    for action in [
        delete_policy("work"),
        set_policy("work", "dead-letter-exchange", "other"),
        set_policy("work", "overflow", "drop-head"),
        delete_policy("first"),
        set_policy("dead", "overflow", "reject-publish"),
        delete_exchange("first"),
        delete_exchange("second"),
        delete_exchange("third"),
        Action::UnbindExchange(bind("second", "third", "")),
        Action::UnbindQueue(bind("third", "dead", "")),
    ] {
        assert_eq!(awaited(&fixture, &action), ["work"], "{action:?}");
    }
}

#[test]
fn other_changes_do_not_wait() {
    let fixture = fixture();
    for action in [
        set_policy("work", "dead-letter-exchange", "first"),
        set_policy("other", "alternate-exchange", "first"),
        set_policy("absent", "overflow", "reject-publish"),
        delete_exchange("other"),
        Action::UnbindQueue(bind("other", "dead", "")),
        Action::UnbindQueue(bind("third", "dead", "absent")),
        Action::BindQueue(bind("first", "dead", "")),
        Action::ReleaseConnection,
    ] {
        assert!(awaited(&fixture, &action).is_empty(), "{action:?}");
    }
}

#[test]
fn policy_of_a_queue_waits_only_if_a_chain_leads_to_it() {
    let mut fixture = fixture();
    fixture.queue("last");
    fixture.bind("other", "last", "");
    let action = set_policy("last", "overflow", "reject-publish");
    assert!(awaited(&fixture, &action).is_empty());
    for exchange in ["other", ""] {
        fixture.execute(set_policy("dead", "dead-letter-exchange", exchange));
        assert_eq!(awaited(&fixture, &action), ["dead", "work"]);
    }
}

#[test]
fn closed_connection_waits_only_for_its_own_queues() {
    let mut fixture = fixture();
    fixture.queue_with("my-work", |queue| queue.exclusive = true);
    fixture.bind("third", "my-work", "");
    assert_eq!(awaited(&fixture, &Action::ReleaseConnection), ["my-work"]);
}

#[test]
fn deletion_of_a_next_queue_ends_a_route_through_any_exchange() {
    let mut fixture = fixture();
    fixture.execute(declare_typed("direct", "classic", |arguments| {
        arguments
            .put("x-dead-letter-exchange", "")
            .put("x-dead-letter-routing-key", "dead");
    }));
    let topology = &fixture.topology;
    let id = |name| topology.queue("/", name).unwrap().id;
    let sending = [id("work"), id("direct")];
    for (deleted, count) in [("dead", 2), ("work", 0)] {
        let changes = topology.prepare_removal(id(deleted));
        assert_eq!(
            topology.queues_losing_routes("/", &changes, &sending).len(),
            count
        );
    }
}

#[test]
fn default_exchange_without_a_routing_key_can_lead_to_any_queue() {
    let mut fixture = fixture();
    fixture.execute(set_policy("work", "dead-letter-exchange", ""));
    let topology = &fixture.topology;
    let id = |name| topology.queue("/", name).unwrap().id;
    let changes = topology.prepare_removal(id("dead"));
    assert_eq!(
        topology
            .queues_losing_routes("/", &changes, &[id("work")])
            .len(),
        1
    );
}

#[test]
fn only_policies_that_redirect_dead_letters_end_their_route() {
    let fixture = fixture();
    let topology = &fixture.topology;
    let sending = [topology.queue("/", "work").unwrap().id];
    for (action, count) in [
        (delete_policy("work"), 1),
        (set_policy("work", "dead-letter-exchange", "other"), 1),
        (delete_policy("first"), 1),
        (set_policy("third", "alternate-exchange", "other"), 0),
        (set_policy("dead", "overflow", "drop-head"), 0),
    ] {
        let changes = fixture.prepare_as(ME, action.clone()).unwrap().changes;
        let losing = topology.queues_losing_routes("/", &changes, &sending);
        assert_eq!(losing.len(), count, "{action:?}");
    }
}

fn collectors(fixture: &Fixture) -> Vec<String> {
    let topology = &fixture.topology;
    let ids = topology.dead_letter_collectors(topology.vhost("/").unwrap());
    let name = |id| topology.queue_by_id(id).unwrap().name.to_string();
    ids.into_iter().map(name).collect()
}

#[test]
fn collectors_are_found_behind_other_exchanges() {
    assert_eq!(collectors(&fixture()), ["dead"]);
}

#[test]
fn dead_letter_routing_key_selects_the_collectors() {
    for (kind, key, expected) in [
        ("direct", "mail", &["mail"][..]),
        ("topic", "mail", &["mail"]),
        ("direct", "misspelt", &["unrouted"]),
        ("fanout", "any", &["payments", "mail"]),
    ] {
        let mut fixture = Fixture::new();
        fixture.exchange("app", kind);
        fixture.exchange("rest", "fanout");
        fixture.execute(set_policy("app", "alternate-exchange", "rest"));
        for (exchange, queue) in [("app", "payments"), ("app", "mail"), ("rest", "unrouted")] {
            fixture.queue(queue);
            fixture.bind(exchange, queue, queue);
        }
        fixture.queue("retry");
        let retry = policy("retry", |policy| {
            policy.pattern = "retry".to_string();
            policy.definition = table(|table| {
                table
                    .put("dead-letter-exchange", "app")
                    .put("dead-letter-routing-key", key);
            });
        });
        fixture.execute(Action::Administer(Administration::PutPolicy(retry)));
        assert_eq!(collectors(&fixture), expected, "{kind} {key}");
    }
}

//! Statistics of connections and channels.

use std::string::String;
use std::vec::Vec;

use warren_amqp::{Table, ToServer, Value, basic, tx};
use warren_session::{
    ChannelCounters, ChannelStatistics, ConnectionState, ExchangeCounts, SessionStatistics,
};

use super::test_broker::*;

fn statistics(broker: &mut TestBroker, client: usize) -> SessionStatistics {
    broker.session(client).client.statistics()
}

fn on_channel(broker: &mut TestBroker, number: u16) -> ChannelStatistics {
    let statistics = statistics(broker, ME);
    statistics
        .channels
        .into_iter()
        .find(|channel| channel.number == number)
        .expect("the channel is open")
}

/// Returns the publish counts by exchange: name, messages in, copies out.
fn exchanges(broker: &mut TestBroker) -> Vec<(String, u64, u64)> {
    let counts = broker.session(ME).client.take_exchange_counts().into_iter();
    counts
        .map(
            |ExchangeCounts {
                 exchange,
                 published_in,
                 published_out,
             }| (exchange, published_in, published_out),
        )
        .collect()
}

fn get(broker: &mut TestBroker, no_ack: bool) {
    broker.send(ME, 1, ToServer::BasicGet(basic::Get { queue: "q", no_ack }));
    broker.received(ME);
}

#[test]
fn connection_statistics_contain_the_negotiated_values() {
    let mut broker = TestBroker::new();
    broker.open_channel(ME, 7);
    let SessionStatistics {
        user,
        vhost,
        mechanism,
        client_properties,
        state,
        heartbeat_secs,
        channels,
        ..
    } = statistics(&mut broker, ME);
    assert_eq!(
        (user.as_str(), &*vhost, mechanism.as_str(), heartbeat_secs),
        ("guest", "/", "PLAIN", 0)
    );
    assert_eq!(state, ConnectionState::Running);
    assert_eq!(
        channels
            .iter()
            .map(|channel| channel.number)
            .collect::<Vec<_>>(),
        [1, 7]
    );
    let capabilities = Table::new(&client_properties)
        .get("capabilities")
        .expect("a valid table");
    assert!(matches!(capabilities, Some(Value::Table(_))));
    let stranger = broker.connect();
    assert_eq!(
        statistics(&mut broker, stranger).state,
        ConnectionState::Starting
    );
}

#[test]
fn channel_statistics_count_messages() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.confirms(ME, 1);
    broker.publish_all(ME, "q", &["a", "b", "c", "d"]);
    broker.publish(ME, "nobody", "lost");
    broker.publish_with(
        ME,
        basic::Publish {
            mandatory: true,
            ..to_queue("nobody")
        },
        &persistent(),
        "back",
    );
    broker.received(ME);
    get(&mut broker, false);
    get(&mut broker, true);
    broker.send(ME, 1, ToServer::BasicConsume(consume("q", "tag")));
    broker.received(ME);
    broker.send(ME, 1, ack(3, true));
    broker.send(
        ME,
        1,
        ToServer::BasicNack(basic::Nack {
            delivery_tag: 4,
            multiple: false,
            requeue: true,
        }),
    );
    broker.received(ME);
    let found = on_channel(&mut broker, 1);
    let counters = ChannelCounters {
        published: 6,
        confirmed: 6,
        returned: 1,
        dropped: 1,
        delivered: 3,
        delivered_no_ack: 0,
        got: 1,
        got_no_ack: 1,
        get_empty: 0,
        redelivered: 1,
        acknowledged: 2,
    };
    assert_eq!(found.counters, counters);
    assert!(found.confirm && !found.transactional);
    assert_eq!(
        (
            found.unacknowledged,
            found.unconfirmed,
            found.consumer_count
        ),
        (1, 0, 1)
    );
    let consumers = statistics(&mut broker, ME).consumers;
    assert_eq!(
        (consumers.len(), &*consumers[0].tag, consumers[0].queue),
        (1, "tag", broker.record("q").id)
    );
}

#[test]
fn empty_get_is_counted() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    get(&mut broker, true);
    assert_eq!(
        on_channel(&mut broker, 1).counters,
        ChannelCounters {
            get_empty: 1,
            ..ChannelCounters::default()
        }
    );
}

#[test]
fn statistics_report_uncommitted_messages() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish_all(OTHER, "q", &["a", "b"]);
    broker.call(ME, 1, ToServer::TxSelect(tx::Select));
    get(&mut broker, false);
    get(&mut broker, false);
    broker.publish(ME, "q", "c");
    broker.send(ME, 1, ack(1, false));
    let found = on_channel(&mut broker, 1);
    assert_eq!(
        (
            found.uncommitted,
            found.acks_uncommitted,
            found.unacknowledged
        ),
        (1, 1, 1)
    );
    assert!(found.transactional);
    assert_eq!(found.counters.acknowledged, 0);
    broker.call(ME, 1, ToServer::TxCommit(tx::Commit));
    let found = on_channel(&mut broker, 1);
    assert_eq!(
        (
            found.uncommitted,
            found.acks_uncommitted,
            found.counters.acknowledged
        ),
        (0, 0, 1)
    );
}

#[test]
fn publishes_are_counted_once_per_exchange() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish_all(ME, "q", &["a", "b"]);
    broker.publish(ME, "nobody", "lost");
    let fanout = basic::Publish {
        exchange: "amq.fanout",
        ..to_queue("any")
    };
    broker.publish_with(ME, fanout, &persistent(), "nobody is bound");
    assert_eq!(
        exchanges(&mut broker),
        [(String::new(), 3, 2), ("amq.fanout".into(), 1, 0)]
    );
    assert_eq!(exchanges(&mut broker), []);
    // A change of the topology clears the route cache, but not the counters.
    broker.publish(ME, "q", "c");
    broker.queue(ME, "another");
    broker.publish(ME, "q", "d");
    assert_eq!(exchanges(&mut broker), [(String::new(), 2, 2)]);
}

#[test]
fn publish_counts_survive_route_cache_eviction() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    let keys: Vec<String> = (0..200).map(|key| std::format!("{key}")).collect();
    for key in keys.iter().chain(&keys) {
        let publish = basic::Publish {
            exchange: "amq.topic",
            ..to_queue(key)
        };
        broker.publish_with(ME, publish, &persistent(), "");
        broker.publish(ME, "q", "");
    }
    assert_eq!(
        exchanges(&mut broker),
        [(String::new(), 400, 400), ("amq.topic".into(), 400, 0)]
    );
}

#[test]
fn publisher_count_includes_open_channels_only() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.open_channel(ME, 2);
    assert_eq!(broker.session(ME).client.publisher_count(), 0);
    broker.publish_all(ME, "q", &["a", "b"]);
    broker.publish_on(ME, 2, "q", "c");
    assert_eq!(broker.session(ME).client.publisher_count(), 2);
    let wrong = basic::Publish {
        exchange: "no such exchange",
        ..to_queue("q")
    };
    broker.publish_with(ME, wrong, &persistent(), "");
    assert_eq!(
        broker.session(ME).client.publisher_count(),
        1,
        "its channel is closed"
    );
    broker.disconnect(ME);
    assert_eq!(broker.session(ME).client.publisher_count(), 0);
    let counts = broker.counts(ME);
    assert_eq!((counts.channels_opened, counts.channels_closed), (2, 2));
}

#[test]
fn connection_state_changes_from_blocking_to_blocked() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.alarm(Some("low on disk"));
    assert_eq!(statistics(&mut broker, ME).state, ConnectionState::Blocking);
    broker.publish(ME, "q", "a");
    assert_eq!(statistics(&mut broker, ME).state, ConnectionState::Blocked);
    broker.alarm(None);
    assert_eq!(statistics(&mut broker, ME).state, ConnectionState::Running);
}

#[test]
fn reopened_channel_starts_with_new_counters() {
    let before = ChannelCounters {
        published: 10,
        confirmed: 10,
        ..ChannelCounters::default()
    };
    let now = ChannelCounters {
        published: 12,
        confirmed: 11,
        ..ChannelCounters::default()
    };
    assert_eq!(
        now.since(&before),
        ChannelCounters {
            published: 2,
            confirmed: 1,
            ..ChannelCounters::default()
        }
    );
    assert_eq!(before.since(&now), before);
}

#[test]
fn watched_confirm_is_reported_once() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish(ME, "q", "not to be confirmed");
    broker.confirms(ME, 1);
    broker.session(ME).client.watch_confirm();
    assert!(!broker.session(ME).client.is_watching_confirm());
    broker.commits = false;
    broker.publish_all(ME, "q", &["a", "b"]);
    assert!(
        broker.session(ME).client.is_watching_confirm()
            && !broker.session(ME).client.take_watched_confirm()
    );
    broker.session(ME).client.watch_confirm();
    broker.commit();
    assert!(broker.session(ME).client.take_watched_confirm());
    assert!(
        !broker.session(ME).client.take_watched_confirm()
            && !broker.session(ME).client.is_watching_confirm()
    );
}

#[test]
fn watched_publish_ends_with_its_channel() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.confirms(ME, 1);
    broker.session(ME).client.watch_confirm();
    broker.commits = false;
    broker.publish(ME, "q", "a");
    assert!(broker.session(ME).client.is_watching_confirm());
    broker.send(ME, 1, close_channel());
    assert!(
        !broker.session(ME).client.is_watching_confirm()
            && !broker.session(ME).client.take_watched_confirm()
    );
}

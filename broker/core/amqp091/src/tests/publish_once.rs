//! Clients that number their publishes in `channel.open`.

use std::format;

use warren_amqp::{ToClient, ToServer, basic, channel, tx};
use warren_model::command::PublishNumber;

use super::test_broker::*;

/// Opens channel 2 as a publisher whose first publish has the number `next`.
fn open_publisher(broker: &mut TestBroker, client: usize, next: &str) -> SentFrame {
    let settings = format!("warren-publisher={:032x};next={next}", 0xabc);
    let open = channel::Open {
        out_of_band: &settings,
    };
    broker.call(client, 2, ToServer::ChannelOpen(open))
}

#[test]
fn publishes_are_numbered_after_confirm_select() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    open_publisher(&mut broker, ME, "5");
    broker.publish_on(ME, 2, "q", "a");
    broker.confirms(ME, 2);
    broker.publish_on(ME, 2, "nowhere", "b");
    broker.publish_on(ME, 2, "q", "c");
    let numbers = broker.batches.iter().map(|batch| {
        let publish = warren_model::command::Publish::decode(&batch.commands);
        let number = publish.expect("a publish command").number();
        number.map(|number| (number.publisher, number.number))
    });
    let publisher = PublishNumber::publisher("/", 0xabc);
    assert!(numbers.eq([None, Some((publisher, 6))]));
}

#[test]
fn publishes_repeated_on_another_connection_are_confirmed_once_enqueued() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    for client in [ME, OTHER] {
        open_publisher(&mut broker, client, "1");
        broker.confirms(client, 2);
        broker.publish_on(client, 2, "q", "a");
        let ack = basic::Ack {
            delivery_tag: 1,
            multiple: false,
        };
        assert_eq!(broker.received(client)[0].method(), ToClient::BasicAck(ack));
    }
    assert_eq!(broker.count(ME, "q"), (1, 0));
}

#[test]
fn malformed_publisher_is_502() {
    let mut broker = TestBroker::new();
    let text = "SYNTAX_ERROR - channel.open needs warren-publisher=<32 lowercase hex digits>;next=<1 to \
                9223372036854775807>, not 'warren-publisher=00000000000000000000000000000abc;next=0'";
    open_publisher(&mut broker, ME, "0").closes_connection(502, text, channel::Open::ID);
}

#[test]
fn numbered_channel_allows_transactions() {
    let mut broker = TestBroker::new();
    open_publisher(&mut broker, ME, "1");
    let selected = broker.call(ME, 2, ToServer::TxSelect(tx::Select));
    assert_eq!(selected.method(), ToClient::TxSelectOk(tx::SelectOk));
}

//! Counts the allocations of a session for each message.

mod session;

use allocation_counter::measure;
use warren_amqp::content::encode_header;
use warren_amqp::{BasicProperties, Table, ToServer, basic, queue};
use warren_amqp091::Amqp091;
use warren_model::{ConnectionId, Instant};
use warren_session::{Client, SessionOptions};

use session::{BATCH, batch, open, sent};

const BODY: [u8; 16] = [7; 16];

fn allocations(work: &mut dyn FnMut()) -> u64 {
    measure(work).count_total
}

#[test]
fn publish_to_ack_allocates_at_most_a_tenth_per_message() {
    const ROUNDS: u64 = 20;
    let mut broker = open(allocations);
    let mut before = 0;
    for round in 1..=2 * ROUNDS {
        broker.receive(&batch((round - 1) * BATCH, &BODY));
        assert_eq!(
            sent(&mut broker),
            (BATCH, round * BATCH),
            "all are delivered and confirmed"
        );
        if round == ROUNDS {
            before = broker.cost;
        }
    }
    let each = (broker.cost - before) as f64 / (ROUNDS * BATCH) as f64;
    println!("{each:.4} allocations per message in the session");
    assert!(each <= 0.1, "{each} allocations per message");
}

#[test]
fn single_acknowledgements_allocate_no_more() {
    const ROUNDS: u64 = 20;
    let mut broker = open(allocations);
    let mut before = 0;
    for round in 0..2 * ROUNDS {
        broker.receive(&batch(0, &BODY));
        let mut acks = Vec::new();
        for delivery_tag in round * BATCH + 1..=(round + 1) * BATCH {
            basic::Ack {
                delivery_tag,
                multiple: false,
            }
            .encode(1, &mut acks);
        }
        broker.receive(&acks);
        assert_eq!(sent(&mut broker).0, BATCH);
        if round == ROUNDS {
            before = broker.cost;
        }
    }
    let each = (broker.cost - before) as f64 / ((ROUNDS - 1) * BATCH) as f64;
    assert!(each <= 0.1, "{each} allocations per message");
}

#[test]
fn session_keeps_no_long_route() {
    let mut broker = open(allocations);
    for number in 0..2_000 {
        let name = format!("subscriber-{number}");
        let declare = queue::Declare {
            queue: &name,
            passive: false,
            durable: false,
            exclusive: false,
            auto_delete: false,
            no_wait: true,
            arguments: Table::EMPTY,
        };
        broker.send(1, &ToServer::QueueDeclare(declare));
        let bind = queue::Bind {
            queue: &name,
            exchange: "amq.fanout",
            routing_key: "",
            no_wait: true,
            arguments: Table::EMPTY,
        };
        broker.send(1, &ToServer::QueueBind(bind));
    }
    let mut bytes = Vec::new();
    // The short route goes into the cache, with the buffer of the long one.
    for (exchange, routing_key) in [("amq.fanout", b"a"), ("", b"q"), ("amq.fanout", b"b")] {
        let publish = basic::Publish {
            exchange,
            routing_key,
            mandatory: false,
            immediate: false,
        };
        publish.encode(1, &mut bytes);
        encode_header(1, 0, &BasicProperties::default(), &mut bytes);
    }
    broker.receive(&bytes);
    // The session interrupts its input after a long route.
    broker.output.routing_cost = 0;
    broker.receive(&[]);
    assert_eq!(sent(&mut broker), (1, 3));
    let freed = measure(|| {
        broker.session = Amqp091::session(Client::new(
            ConnectionId(1),
            Instant(0),
            SessionOptions::default(),
        ))
    });
    assert!(-freed.bytes_current < 8_192, "{freed:?}");
}

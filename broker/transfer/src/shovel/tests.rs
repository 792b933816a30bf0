//! The source forgets a message only after the destination has confirmed it, whatever the order of frames and answers.

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;
use warren_amqp::delivery::{Content, encode_deliver};
use warren_amqp::{
    BasicProperties, Frame, Header, ToClient, ToServer, basic, content, decode_frame,
};
use warren_amqp_client::CHANNEL;

use super::definition::AckMode;
use super::memory::tests::reservation;
use super::memory::{Reservation, Shortage};
use super::publishing::Publishing;
use super::transfer::{Transfer, TransferLimits};
use crate::limits::{SHOVEL_PENDING_BYTES, WRITE_BYTES};

/// Frame sizes of source and destination.
const FRAME_SIZES: [u32; 2] = [8_192, 4_096];

/// Size of the largest message.
const BODY_BYTES: usize = 20_000;

fn transfer(ack_mode: AckMode, remaining: Option<u64>) -> Transfer {
    let memory = reservation(&Arc::default(), "/");
    transfer_with(ack_mode, remaining, BODY_BYTES, memory)
}

fn transfer_with(
    ack_mode: AckMode,
    remaining: Option<u64>,
    body_bytes: usize,
    memory: Reservation,
) -> Transfer {
    let limits = TransferLimits {
        messages: remaining,
        body_bytes: body_bytes as u64,
        source_frame_max: FRAME_SIZES[0],
        stream: None,
    };
    let mut transfer = Transfer::new(Publishing::to_exchange("x"), ack_mode, limits, memory);
    transfer.connect_destination(FRAME_SIZES[1]);
    transfer
}

/// Returns the frames of a delivery with `length` bytes.
fn delivery(delivery_tag: u64, length: usize) -> Vec<u8> {
    let key = delivery_tag.to_string();
    let method = basic::Deliver {
        consumer_tag: "c",
        delivery_tag,
        redelivered: false,
        exchange: "",
        routing_key: key.as_bytes(),
    };
    let mut header = Vec::new();
    let body = vec![delivery_tag as u8; length];
    content::encode_header_payload(length as u64, &BasicProperties::default(), &mut header);
    let content = Content {
        header_payload: &header,
        body: &body,
    };
    let mut frames = Vec::new();
    encode_deliver(CHANNEL, &method, content, FRAME_SIZES[0], &mut frames);
    frames
}

/// Takes the frames from `output`, and passes them to `handle`.
fn take_frames(output: &mut Vec<u8>, mut handle: impl FnMut(Frame<'_>)) {
    let mut rest = &output[..];
    while let Some((frame, length)) = decode_frame(rest, FRAME_SIZES[1]).expect("they are valid") {
        handle(frame);
        rest = &rest[length..];
    }
    assert!(rest.is_empty(), "a part of a frame");
    output.clear();
}

/// The destination: records the publishes, and checks their bodies. The routing key of a message is its delivery tag.
#[derive(Default)]
struct Destination {
    /// Missing bytes of the body of the last message.
    missing: u64,
    /// The messages on the current channel, and whether each has an answer.
    published: Vec<(u64, bool)>,
    /// Messages that it may have, because their channel has ended without an answer.
    uncertain: BTreeSet<u64>,
    /// The accepted messages in order.
    accepted: Vec<u64>,
}

impl Destination {
    fn receive(&mut self, transfer: &mut Transfer) {
        while self.receive_part(transfer) {}
    }

    /// Receives the frames that the transfer encodes at once. Returns false if there are none.
    fn receive_part(&mut self, transfer: &mut Transfer) -> bool {
        transfer.publish().expect("the properties are valid");
        let has_frames = !transfer.to_destination.is_empty();
        take_frames(&mut transfer.to_destination, |frame| {
            let tag = self.published.last().map_or(0, |(tag, _)| *tag);
            match frame {
                Frame::Method { payload, .. } => {
                    let Ok(ToServer::BasicPublish(publish)) = ToServer::decode(payload) else {
                        panic!("{payload:?} is no publish");
                    };
                    assert_eq!((publish.exchange, self.missing), ("x", 0));
                    self.published.push((
                        String::from_utf8_lossy(publish.routing_key)
                            .parse()
                            .expect("a tag"),
                        false,
                    ));
                }
                Frame::Header { payload, .. } => {
                    let header = Header::decode(payload).expect("it is valid");
                    let is_flagged = header.properties.headers().expect("valid").is_some();
                    assert!(
                        is_flagged || !self.uncertain.contains(&tag),
                        "message {tag}"
                    );
                    self.missing = header.body_size;
                }
                Frame::Body { payload, .. } => {
                    assert!(payload.iter().all(|byte| *byte == tag as u8));
                    self.missing -= payload.len() as u64;
                }
                Frame::Heartbeat { .. } => {}
            }
        });
        has_frames
    }

    /// Answers one of the unanswered publishes, or all up to it.
    fn answer(&mut self, transfer: &mut Transfer, choice: usize, multiple: bool, accepts: bool) {
        let open: Vec<usize> = (0..self.published.len())
            .filter(|index| !self.published[*index].1)
            .collect();
        let Some(last) = open.len().checked_sub(1).map(|last| last.min(choice)) else {
            return;
        };
        for index in &open[if multiple { 0 } else { last }..=last] {
            self.published[*index].1 = true;
            self.accepted
                .extend(accepts.then_some(self.published[*index].0));
        }
        answer(transfer, open[last] as u64 + 1, multiple, accepts);
    }

    fn reconnect(&mut self, transfer: &mut Transfer) {
        let unanswered = self
            .published
            .drain(..)
            .filter(|(_, is_answered)| !is_answered);
        self.uncertain.extend(unanswered.map(|(tag, _)| tag));
        transfer.connect_destination(FRAME_SIZES[1]);
    }
}

/// Sends the destination's answer to a publish.
fn answer(transfer: &mut Transfer, delivery_tag: u64, multiple: bool, accepts: bool) {
    let method = if accepts {
        ToClient::BasicAck(basic::Ack {
            delivery_tag,
            multiple,
        })
    } else {
        ToClient::BasicNack(basic::Nack {
            delivery_tag,
            multiple,
            requeue: false,
        })
    };
    let mut bytes = Vec::new();
    method.encode(CHANNEL, &mut bytes);
    assert_eq!(transfer.read_destination(&bytes), Ok(bytes.len()));
}

/// Removes the messages that the transfer has acknowledged from `unsettled`. They must be among the `accepted` ones.
fn settle(transfer: &mut Transfer, unsettled: &mut BTreeSet<u64>, accepted: &[u64]) {
    transfer.write_acks();
    take_frames(&mut transfer.to_source, |frame| {
        let Frame::Method { payload, .. } = frame else {
            panic!("{frame:?} is no method");
        };
        let Ok(ToServer::BasicAck(ack)) = ToServer::decode(payload) else {
            panic!("the source would count a returned message as a failed delivery");
        };
        assert!(unsettled.contains(&ack.delivery_tag), "{ack:?}");
        let first = if ack.multiple { 0 } else { ack.delivery_tag };
        for tag in unsettled.extract_if(first..=ack.delivery_tag, |_| true) {
            assert!(accepted.contains(&tag), "message {tag} is lost");
        }
    });
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// The source sends this number of bytes.
    Deliver(usize),
    Answer {
        choice: usize,
        multiple: bool,
        accepts: bool,
    },
    Resume,
    Reconnect,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..30_000_usize).prop_map(Step::Deliver),
        6 => (0..5_usize, any::<bool>(), prop::bool::weighted(0.8))
            .prop_map(|(choice, multiple, accepts)| Step::Answer { choice, multiple, accepts }),
        2 => Just(Step::Resume),
        1 => Just(Step::Reconnect),
    ]
}

proptest! {
    #[test]
    fn source_forgets_exactly_the_confirmed_messages(
        lengths in prop::collection::vec(prop::sample::select(vec![0, 1, 4_088, 4_089, BODY_BYTES]), 1..20),
        steps in prop::collection::vec(step(), 1..80),
    ) {
        let count = lengths.len() as u64;
        let mut transfer = transfer(AckMode::OnConfirm, Some(count));
        let mut bytes: Vec<u8> = (1..).zip(&lengths).flat_map(|(tag, length)| delivery(tag, *length)).collect();
        let mut received = Vec::new();
        let mut destination = Destination::default();
        let mut unsettled = (1..=count).collect();
        let accept = Step::Answer { choice: usize::MAX, multiple: true, accepts: true };
        let finish = [Step::Deliver(usize::MAX), accept, Step::Resume].repeat(25);
        for step in steps.into_iter().chain(finish) {
            match step {
                Step::Deliver(length) => {
                    received.extend(bytes.drain(..length.min(bytes.len())));
                    let consumed = transfer.read_source(&received).expect("the frames are valid");
                    received.drain(..consumed);
                }
                Step::Answer { choice, multiple, accepts } => destination.answer(&mut transfer, choice, multiple, accepts),
                Step::Resume => transfer.resume(),
                Step::Reconnect => destination.reconnect(&mut transfer),
            }
            destination.receive(&mut transfer);
            settle(&mut transfer, &mut unsettled, &destination.accepted);
        }
        prop_assert!(unsettled.is_empty() && transfer.is_finished());
        transfer.release_memory();
        prop_assert_eq!(transfer.memory_bytes(), 0);
    }
}

/// Returns a transfer that has read messages with the tags from 1 to `count`.
fn with_messages(ack_mode: AckMode, remaining: Option<u64>, count: u64) -> Transfer {
    let mut transfer = transfer(ack_mode, remaining);
    let bytes: Vec<u8> = (1..=count).flat_map(|tag| delivery(tag, 10)).collect();
    assert_eq!(transfer.read_source(&bytes), Ok(bytes.len()));
    transfer
}

#[test]
fn no_message_overtakes_one_that_is_refused_again() {
    let mut transfer = with_messages(AckMode::OnConfirm, None, 3);
    let mut destination = Destination::default();
    destination.receive(&mut transfer);
    destination.answer(&mut transfer, 2, true, false);
    for accepts in [false, true, false, true, true] {
        transfer.resume();
        destination.receive(&mut transfer);
        destination.answer(&mut transfer, usize::MAX, false, accepts);
    }
    assert_eq!(destination.accepted, [1, 2, 3]);
}

#[test]
fn messages_beyond_the_last_one_stay_at_the_source() {
    for ack_mode in [AckMode::OnConfirm, AckMode::OnPublish] {
        let mut transfer = with_messages(ack_mode, Some(2), 5);
        let mut destination = Destination::default();
        destination.receive(&mut transfer);
        if ack_mode == AckMode::OnConfirm {
            assert!(!transfer.is_finished());
            answer(&mut transfer, 2, true, true);
        }
        assert!(transfer.is_finished());
        assert_eq!(destination.published.len(), 2);
        let mut unsettled = (1..=5).collect();
        settle(&mut transfer, &mut unsettled, &[1, 2]);
        assert_eq!(unsettled, BTreeSet::from([3, 4, 5]));
    }
}

#[test]
fn slow_destination_slows_down_the_source() {
    let mut transfer = transfer(AckMode::OnConfirm, None);
    let mut destination = Destination::default();
    while transfer.has_space() {
        assert!(transfer.memory_bytes() < SHOVEL_PENDING_BYTES + WRITE_BYTES);
        let delivery = delivery(transfer.forwarded() + 1, BODY_BYTES);
        assert_eq!(transfer.read_source(&delivery), Ok(delivery.len()));
        destination.receive(&mut transfer);
    }
    answer(&mut transfer, 1, false, true);
    assert!(transfer.has_space());
}

#[test]
fn message_that_is_too_large_stays_at_the_source_with_all_later_ones() {
    let mut transfer = transfer(AckMode::OnConfirm, None);
    let bytes = [delivery(1, 1), delivery(2, BODY_BYTES + 1), delivery(3, 1)].concat();
    assert_eq!(transfer.read_source(&bytes), Ok(bytes.len()));
    assert_eq!((transfer.has_space(), transfer.oversized()), (true, None));
    let mut destination = Destination::default();
    destination.receive(&mut transfer);
    destination.answer(&mut transfer, usize::MAX, true, true);
    assert_eq!(destination.accepted, [1]);
    assert_eq!(transfer.oversized(), Some(BODY_BYTES as u64 + 1));
}

#[test]
fn answer_to_an_unknown_publish_is_an_error() {
    let mut transfer = transfer(AckMode::OnConfirm, None);
    let mut bytes = Vec::new();
    let ack = basic::Ack {
        delivery_tag: 1,
        multiple: false,
    };
    ToClient::BasicAck(ack).encode(CHANNEL, &mut bytes);
    assert!(transfer.read_destination(&bytes).is_err());
}

const LARGE_BYTES: usize = 9 << 20;

#[test]
fn large_message_is_reserved_before_its_body_and_until_its_last_frame() {
    for ack_mode in [AckMode::OnConfirm, AckMode::OnPublish, AckMode::NoAck] {
        let all = Arc::default();
        let [mut first, mut second] =
            [(); 2].map(|()| transfer_with(ack_mode, None, LARGE_BYTES, reservation(&all, "/")));
        let bytes = delivery(1, LARGE_BYTES);
        assert_eq!(first.read_source(&bytes), Ok(bytes.len()));
        let mut destination = Destination::default();
        destination.receive_part(&mut first);
        first.release_memory();
        assert!(first.memory_bytes() < LARGE_BYTES + 4 * WRITE_BYTES);

        let consumed = second.read_source(&bytes).expect("the frames are valid");
        assert_eq!(second.shortage(), Some(Shortage::Vhost));
        assert!(second.memory_bytes() < 1_000);

        destination.receive(&mut first);
        assert_eq!(destination.missing, 0);
        if ack_mode == AckMode::OnConfirm {
            answer(&mut first, 1, false, true);
        }
        first.release_memory();
        let rest = &bytes[consumed..];
        assert_eq!(second.read_source(rest), Ok(rest.len()));
        assert_eq!((second.shortage(), second.pending()), (None, 1));
    }
}

#[test]
fn partly_published_message_begins_again_at_a_new_destination() {
    let memory = reservation(&Arc::default(), "/");
    let mut transfer = transfer_with(AckMode::OnPublish, None, LARGE_BYTES, memory);
    let bytes = delivery(1, 3 * WRITE_BYTES);
    assert_eq!(transfer.read_source(&bytes), Ok(bytes.len()));
    Destination::default().receive_part(&mut transfer);
    let mut unsettled = BTreeSet::from([1]);
    settle(&mut transfer, &mut unsettled, &[]);
    transfer.connect_destination(FRAME_SIZES[1]);
    let mut destination = Destination::default();
    destination.receive(&mut transfer);
    assert_eq!((destination.published.len(), destination.missing), (1, 0));
    settle(&mut transfer, &mut unsettled, &[1]);
    assert!(unsettled.is_empty());
}

#[test]
fn acknowledgements_do_not_accumulate_for_a_source_that_does_not_read() {
    let mut transfer = transfer(AckMode::OnPublish, None);
    let mut destination = Destination::default();
    for tag in 1..=1_000 {
        let bytes = delivery(tag, 1);
        assert_eq!(transfer.read_source(&bytes), Ok(bytes.len()));
        destination.receive(&mut transfer);
        transfer.write_acks();
    }
    let accepted: Vec<u64> = (1..=1_000).collect();
    let mut unsettled = accepted.iter().copied().collect();
    for _ in 0..2 {
        transfer.write_acks();
        assert!(transfer.to_source.len() < 30, "one acknowledgement");
        settle(&mut transfer, &mut unsettled, &accepted);
    }
    assert!(unsettled.is_empty());
    assert!(transfer.read_source(&delivery(1_000, 1)).is_err());
}

//! Traces messages that carry a `traceparent` header (W3C Trace Context).
//!
//! The header holds the trace ID, the parent span and the sampled flag. The session emits events
//! when a sampled message is published, confirmed, delivered and settled, and the caller timestamps
//! them. The message itself is not modified.
//!
//! With tracing off, the cost is one branch per message. With it on, the session reads every
//! message's headers but keeps state only for traced ones.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::num::NonZeroU32;
use core::ops::RangeBounds;

use warren_amqp::{Header, Table, Value};
use warren_model::QueueId;
use warren_queue::Settlement;

use super::SessionOutput;
use super::direct_reply::DIRECT_REPLY_TO;
use crate::limits::{OPEN_SPANS, TRACESTATE_BYTES};

/// Trace context from the headers of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceContext {
    /// Id of the trace.
    pub trace_id: [u8; 16],
    /// Id of the publisher's span.
    pub span_id: [u8; 8],
    /// The header `tracestate`, or an empty string.
    pub state: String,
}

/// Start or end of a span. Span numbers are unique in a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TraceEvent {
    /// Start of a span.
    Begun {
        /// Number of the span.
        span: u64,
        /// The message that the span describes.
        message: TracedMessage,
    },
    /// End of a span.
    Ended {
        /// Number of the span.
        span: u64,
        /// Result of the operation.
        outcome: TraceOutcome,
    },
    /// A message was not traced, because [`OPEN_SPANS`] spans are open.
    Missed,
}

/// Description of a traced message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TracedMessage {
    /// Trace context of the message.
    pub context: TraceContext,
    /// Queue of a delivered message, or `None` for a publish.
    pub queue: Option<QueueId>,
    /// Exchange to which the message was published.
    pub exchange: String,
    /// Routing key. The secret part of a reply address is removed.
    pub routing_key: String,
    /// Size of the body in bytes.
    pub body_bytes: usize,
}

/// Result of a span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TraceOutcome {
    /// A publish without confirms, or in a transaction, was accepted and routed to a queue.
    Accepted,
    /// A publish without confirms, or in a transaction, was unroutable and was returned or dropped.
    Unroutable,
    /// The publish was confirmed.
    Confirmed,
    /// The publish was refused with `basic.nack`.
    Refused,
    /// The message was sent with automatic acknowledgement.
    Sent,
    /// The client has settled the message.
    Settled(Settlement),
    /// The channel closed before the publish was confirmed or the message was settled.
    Abandoned,
}

/// Open spans of a connection.
#[derive(Debug)]
pub(super) struct Tracing {
    /// Sampling rate: one in this many traces is recorded.
    one_in: NonZeroU32,
    last: u64,
    /// Unconfirmed publishes.
    publishes: OpenSpans,
    /// Unsettled deliveries.
    deliveries: OpenSpans,
}

/// Numbers of open spans, by channel and publish sequence number or delivery tag.
type OpenSpans = BTreeMap<(u16, u64), u64>;

/// Parts of a message that a span describes.
#[derive(Debug, Clone, Copy)]
pub(super) struct MessageView<'a> {
    pub(super) exchange: &'a [u8],
    pub(super) routing_key: &'a [u8],
    pub(super) headers: Option<Table<'a>>,
    pub(super) body_bytes: usize,
}

impl<'a> MessageView<'a> {
    /// Returns the view of a message that is sent to a client.
    pub(super) fn sent(message: &'a warren_model::Message) -> Self {
        // The header was valid when the message was published.
        let headers =
            Header::decode(message.header()).and_then(|header| header.properties.headers());
        Self {
            exchange: message.exchange().as_bytes(),
            routing_key: message.routing_key(),
            headers: headers.ok().flatten(),
            body_bytes: message.body().len(),
        }
    }
}

impl Tracing {
    pub(super) fn new(one_in: NonZeroU32) -> Self {
        Self {
            one_in,
            last: 0,
            publishes: OpenSpans::new(),
            deliveries: OpenSpans::new(),
        }
    }

    /// Traces a publish routed to `copies` queues. `confirm` is its sequence number if confirms are
    /// on.
    pub(super) fn published(
        &mut self,
        channel: u16,
        message: MessageView<'_>,
        copies: u64,
        confirm: Option<u64>,
        out: &mut SessionOutput,
    ) {
        if let Some(span) = self.begin(message, None, out) {
            let outcome = if copies == 0 {
                TraceOutcome::Unroutable
            } else {
                TraceOutcome::Accepted
            };
            match confirm {
                Some(number) => drop(self.publishes.insert((channel, number), span)),
                None => out.traces.push(TraceEvent::Ended { span, outcome }),
            }
        }
    }

    /// Traces a delivery. `tag` is `None` with automatic acknowledgement.
    pub(super) fn sent(
        &mut self,
        channel: u16,
        queue: QueueId,
        message: MessageView<'_>,
        tag: Option<u64>,
        out: &mut SessionOutput,
    ) {
        if let Some(span) = self.begin(message, Some(queue), out) {
            match tag {
                Some(number) => drop(self.deliveries.insert((channel, number), span)),
                None => out.traces.push(TraceEvent::Ended {
                    span,
                    outcome: TraceOutcome::Sent,
                }),
            }
        }
    }

    /// Starts a span if the message belongs to a selected trace.
    fn begin(
        &mut self,
        message: MessageView<'_>,
        queue: Option<QueueId>,
        out: &mut SessionOutput,
    ) -> Option<u64> {
        let context = TraceContext::of(message.headers?, self.one_in)?;
        let open_spans = if queue.is_none() {
            &self.publishes
        } else {
            &self.deliveries
        };
        if open_spans.len() >= OPEN_SPANS {
            out.traces.push(TraceEvent::Missed);
            return None;
        }
        let message = TracedMessage {
            context,
            queue,
            exchange: String::from_utf8_lossy(message.exchange).into_owned(),
            routing_key: String::from_utf8_lossy(without_secret(message.routing_key)).into_owned(),
            body_bytes: message.body_bytes,
        };
        self.last += 1;
        out.traces.push(TraceEvent::Begun {
            span: self.last,
            message,
        });
        Some(self.last)
    }

    /// Ends the spans of all publishes of a channel before the sequence number `next`.
    pub(super) fn answered(
        &mut self,
        channel: u16,
        next: u64,
        refused: bool,
        out: &mut SessionOutput,
    ) {
        let outcome = if refused {
            TraceOutcome::Refused
        } else {
            TraceOutcome::Confirmed
        };
        end(
            &mut self.publishes,
            (channel, 0)..(channel, next),
            outcome,
            out,
        );
    }

    /// Ends the spans of settled deliveries. `tag` and `multiple` are those of `basic.ack`.
    pub(super) fn settled(
        &mut self,
        channel: u16,
        tag: u64,
        multiple: bool,
        settlement: Settlement,
        out: &mut SessionOutput,
    ) {
        let first = if multiple { 0 } else { tag };
        let last = if multiple && tag == 0 { u64::MAX } else { tag };
        end(
            &mut self.deliveries,
            (channel, first)..=(channel, last),
            TraceOutcome::Settled(settlement),
            out,
        );
    }

    /// Ends the spans of a closed channel, or of all channels.
    pub(super) fn abandon(&mut self, channel: Option<u16>, out: &mut SessionOutput) {
        let (first, last) = channel.map_or((0, u16::MAX), |channel| (channel, channel));
        for open_spans in [&mut self.publishes, &mut self.deliveries] {
            end(
                open_spans,
                (first, 0)..=(last, u64::MAX),
                TraceOutcome::Abandoned,
                out,
            );
        }
    }
}

/// Removes the secret part of a reply address, because anyone with the address can send replies.
fn without_secret(routing_key: &[u8]) -> &[u8] {
    let pseudo_queue = DIRECT_REPLY_TO.as_bytes();
    match routing_key.strip_prefix(pseudo_queue) {
        Some([b'.', ..]) => pseudo_queue,
        _ => routing_key,
    }
}

/// Ends the spans in a range, oldest first in each channel.
fn end(
    open_spans: &mut OpenSpans,
    ended: impl RangeBounds<(u16, u64)>,
    outcome: TraceOutcome,
    out: &mut SessionOutput,
) {
    let ended = open_spans.extract_if(ended, |_, _| true);
    out.traces
        .extend(ended.map(|(_, span)| TraceEvent::Ended { span, outcome }));
}

impl TraceContext {
    /// Reads the context of a sampled trace. Selects one in `one_in` traces by their id, so that
    /// all connections select the same traces.
    fn of(headers: Table<'_>, one_in: NonZeroU32) -> Option<Self> {
        let (trace_id, span_id) = traceparent(text(headers, "traceparent")?)?;
        let trace_number = trace_id
            .last_chunk()
            .map_or(0, |chunk: &[u8; 8]| u64::from_be_bytes(*chunk));
        if !trace_number.is_multiple_of(u64::from(one_in.get())) {
            return None;
        }
        let state = text(headers, "tracestate")
            .filter(|state| state.len() <= TRACESTATE_BYTES)
            .and_then(|state| core::str::from_utf8(state).ok())
            .unwrap_or_default();
        Some(Self {
            trace_id,
            span_id,
            state: String::from(state),
        })
    }
}

fn text<'a>(headers: Table<'a>, name: &str) -> Option<&'a [u8]> {
    match headers.get(name) {
        Ok(Some(Value::LongString(value))) => Some(value),
        _ => None,
    }
}

/// Parses a header `version-trace_id-parent_id-flags` with hexadecimal numbers (W3C Trace Context
/// §3.2). Returns `None` if the trace is not sampled. Later versions may append fields.
fn traceparent(bytes: &[u8]) -> Option<([u8; 16], [u8; 8])> {
    let (known, rest) = bytes.split_first_chunk::<55>()?;
    let [version] = hex(&known[..2])?;
    let is_long_enough = rest.is_empty() || (version > 0 && rest[0] == b'-');
    let has_dashes = known[2] == b'-' && known[35] == b'-' && known[52] == b'-';
    if version == 0xff || !is_long_enough || !has_dashes {
        return None;
    }
    let trace_id = hex(&known[3..35])?;
    let span_id = hex(&known[36..52])?;
    let [flags] = hex(&known[53..])?;
    let is_sampled = flags & 1 == 1;
    (is_sampled && trace_id != [0; 16] && span_id != [0; 8]).then_some((trace_id, span_id))
}

/// Decodes `N` bytes from lower-case hexadecimal digits.
fn hex<const N: usize>(digits: &[u8]) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    let (pairs, rest) = digits.as_chunks::<2>();
    if pairs.len() != N || !rest.is_empty() {
        return None;
    }
    for (byte, [high, low]) in bytes.iter_mut().zip(pairs) {
        *byte = hex_digit(*high)? << 4 | hex_digit(*low)?;
    }
    Some(bytes)
}

/// Returns the value of a lower-case hexadecimal digit. The standard rejects upper case.
fn hex_digit(digit: u8) -> Option<u8> {
    match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use warren_amqp::TableBuilder;

    use super::*;

    #[test]
    fn tracestate_is_limited_to_512_bytes() {
        for (len, expected) in [
            (TRACESTATE_BYTES, TRACESTATE_BYTES),
            (TRACESTATE_BYTES + 1, 0),
        ] {
            let headers = TableBuilder::build(|table| {
                table.put(
                    "traceparent",
                    "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
                );
                table.put("tracestate", "x".repeat(len).as_str());
            });
            let context =
                TraceContext::of(Table::new(&headers), NonZeroU32::MIN).expect("a sampled trace");
            assert_eq!(context.state.len(), expected);
        }
    }

    #[test]
    fn traceparent_is_parsed_as_specified() {
        let good = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let (trace_id, span_id) = traceparent(good.as_bytes()).expect("a sampled trace");
        assert_eq!(
            u128::from_be_bytes(trace_id),
            0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c
        );
        assert_eq!(u64::from_be_bytes(span_id), 0xb7ad_6b71_6920_3331);
        for sampled in [
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-03",
            "01-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            "cc-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more",
        ] {
            assert!(traceparent(sampled.as_bytes()).is_some(), "{sampled}");
        }
        for refused in [
            "",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-0",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more",
            "01-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01more",
            "ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            "00-00000000000000000000000000000000-b7ad6b7169203331-01",
            "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01",
            "00-0AF7651916CD43DD8448EB211C80319C-b7ad6b7169203331-01",
            "00_0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b716920333x-01",
        ] {
            assert_eq!(traceparent(refused.as_bytes()), None, "{refused}");
        }
    }
}

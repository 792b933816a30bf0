//! A worker that publishes and runs jobs. It knows nothing of claims, and fails the run if it sees an error.

use std::collections::BTreeMap;

use warren_amqp::content::{encode_body_frames, encode_header};
use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::{
    BasicProperties, Frame, Table, TableBuilder, ToClient, ToServer, basic, channel, connection,
    decode_frame, queue,
};
use warren_storage::Random;

use super::ledger::{KEYS, Ledger};

const FRAME_MAX: u32 = 4_096;
const CHANNEL: u16 = 1;
pub(super) const QUEUE: &str = "jobs";
const CONSUMER_TAG: &str = "worker";

/// The way in which an application gets its jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// A consumer with this prefetch limit.
    Consumer(u16),
    /// `basic.get`.
    Poll,
    /// It only publishes.
    None,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Delivery {
    pub(super) tag: u64,
    redelivered: bool,
    pub(super) job: u64,
}

#[derive(Debug)]
pub(super) struct Application {
    number: usize,
    source: Source,
    pub(super) output: Vec<u8>,
    input: Vec<u8>,
    /// Running jobs by delivery tag.
    jobs: BTreeMap<u64, u64>,
    /// Tag and flag of the last delivery.
    delivery: (u64, bool),
    is_polling: bool,
    /// Set after `basic.cancel`. The application finishes its jobs and closes its connection.
    is_stopping: bool,
    is_cancelled: bool,
    has_closed: bool,
}

impl Application {
    /// Starts an application that declares the queue with these encoded arguments.
    pub(super) fn new(number: usize, source: Source, arguments: &[u8]) -> Self {
        let mut application = Self {
            number,
            source,
            output: PROTOCOL_HEADER.to_vec(),
            input: Vec::new(),
            jobs: BTreeMap::new(),
            delivery: (0, false),
            is_polling: false,
            is_stopping: false,
            is_cancelled: false,
            has_closed: false,
        };
        application.open();
        application.declare(QUEUE, arguments);
        if let Source::Consumer(prefetch_count) = source {
            application.consume(QUEUE, prefetch_count);
        }
        application
    }

    pub(super) fn declare(&mut self, queue: &str, arguments: &[u8]) {
        self.send(&ToServer::QueueDeclare(queue::Declare {
            queue,
            passive: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            no_wait: false,
            arguments: Table::new(arguments),
        }));
    }

    fn open(&mut self) {
        let start_ok = connection::StartOk {
            client_properties: Table::EMPTY,
            mechanism: "PLAIN",
            response: b"\0guest\0guest",
            locale: "en_US",
        };
        start_ok.encode(0, &mut self.output);
        let tune_ok = connection::TuneOk {
            channel_max: 10,
            frame_max: FRAME_MAX,
            heartbeat: 0,
        };
        tune_ok.encode(0, &mut self.output);
        connection::Open { virtual_host: "/" }.encode(0, &mut self.output);
        self.send(&ToServer::ChannelOpen(channel::Open { out_of_band: "" }));
    }

    pub(super) fn consume(&mut self, queue: &str, prefetch_count: u16) {
        self.send(&ToServer::BasicQos(basic::Qos {
            prefetch_size: 0,
            prefetch_count,
            global: false,
        }));
        self.send(&ToServer::BasicConsume(basic::Consume {
            queue,
            consumer_tag: CONSUMER_TAG,
            no_local: false,
            no_ack: false,
            exclusive: false,
            no_wait: false,
            arguments: Table::EMPTY,
        }));
    }

    pub(super) fn send(&mut self, method: &ToServer<'_>) {
        method.encode(CHANNEL, &mut self.output);
    }

    /// Publishes a persistent job.
    pub(super) fn publish(&mut self, queue: &str, job: u64, priority: u8) {
        self.send(&ToServer::BasicPublish(basic::Publish {
            exchange: "",
            routing_key: queue.as_bytes(),
            mandatory: false,
            immediate: false,
        }));
        let headers = TableBuilder::build(|table| {
            table.put("key", (job % KEYS) as i64);
        });
        let properties = BasicProperties {
            headers: Some(Table::new(&headers)),
            delivery_mode: Some(2),
            priority: Some(priority),
            ..BasicProperties::default()
        };
        encode_header(CHANNEL, 8, &properties, &mut self.output);
        encode_body_frames(CHANNEL, &job.to_be_bytes(), FRAME_MAX, &mut self.output);
    }

    /// Handles bytes of the sidecar.
    pub(super) fn read(&mut self, bytes: &[u8], ledger: &mut Ledger) {
        for delivery in self.deliveries(bytes) {
            self.begin(delivery, ledger);
        }
    }

    /// Decodes the next bytes of the connection, and returns the messages in them.
    pub(super) fn deliveries(&mut self, bytes: &[u8]) -> Vec<Delivery> {
        let mut deliveries = Vec::new();
        let mut input = std::mem::take(&mut self.input);
        input.extend_from_slice(bytes);
        let mut at = 0;
        while let Some((frame, len)) = decode_frame(&input[at..], FRAME_MAX).expect("a valid frame")
        {
            at += len;
            match frame {
                Frame::Method { payload, .. } => {
                    self.method(&ToClient::decode(payload).expect("a valid method"));
                }
                Frame::Body { payload, .. } => {
                    let job = u64::from_be_bytes(payload.try_into().expect("8 bytes"));
                    let (tag, redelivered) = self.delivery;
                    deliveries.push(Delivery {
                        tag,
                        redelivered,
                        job,
                    });
                }
                Frame::Header { .. } | Frame::Heartbeat { .. } => {}
            }
        }
        self.input = input.split_off(at);
        deliveries
    }

    fn method(&mut self, method: &ToClient<'_>) {
        let delivery = match method {
            ToClient::BasicDeliver(it) => (it.delivery_tag, it.redelivered),
            ToClient::BasicGetOk(it) => (it.delivery_tag, it.redelivered),
            ToClient::BasicGetEmpty(_) => return self.is_polling = false,
            ToClient::BasicCancelOk(_) => return self.is_cancelled = true,
            ToClient::ConnectionClose(_)
            | ToClient::ChannelClose(_)
            | ToClient::BasicCancel(_)
            | ToClient::ClaimIdentity(_)
            | ToClient::ClaimRequestOk(_)
            | ToClient::ClaimSyncOk(_) => panic!("application {} gets {method:?}", self.number),
            _ => return,
        };
        assert!(delivery.0 > self.delivery.0, "delivery tags ascend");
        self.delivery = delivery;
    }

    fn begin(&mut self, delivery: Delivery, ledger: &mut Ledger) {
        let Delivery {
            tag,
            redelivered,
            job,
        } = delivery;
        self.is_polling = false;
        ledger.begin(job, self.number, redelivered);
        self.jobs.insert(tag, job);
        if let (Source::Consumer(prefetch), true) = (self.source, ledger.promises.once) {
            assert!(self.jobs.len() <= prefetch.into(), "{self:?}");
        }
    }

    /// Settles a random job, or all up to it.
    pub(super) fn settle(&mut self, ledger: &mut Ledger, random: &mut Random) {
        let chosen = random.below(self.jobs.len().max(1));
        let Some(delivery_tag) = self.jobs.keys().nth(chosen).copied() else {
            return;
        };
        let multiple = random.once_in(4);
        let is_finished = !random.once_in(8);
        let first = if multiple { 0 } else { delivery_tag };
        for (_, job) in self.jobs.extract_if(first..=delivery_tag, |_, _| true) {
            ledger.end(job, is_finished);
        }
        if is_finished {
            self.send(&ToServer::BasicAck(basic::Ack {
                delivery_tag,
                multiple,
            }));
        } else {
            self.send(&ToServer::BasicNack(basic::Nack {
                delivery_tag,
                multiple,
                requeue: true,
            }));
        }
    }

    /// Asks for a job if the application polls, or closes its connection if it has stopped.
    pub(super) fn act(&mut self) {
        if self.source == Source::Poll && !self.is_polling && self.jobs.len() < 2 {
            self.is_polling = true;
            self.send(&ToServer::BasicGet(basic::Get {
                queue: QUEUE,
                no_ack: false,
            }));
        }
        if self.is_cancelled && self.jobs.is_empty() && !self.has_closed {
            self.has_closed = true;
            let reply_code = 200;
            let reply_text = "";
            let class_id = 0;
            let method_id = 0;
            let close = channel::Close {
                reply_code,
                reply_text,
                class_id,
                method_id,
            };
            self.send(&ToServer::ChannelClose(close));
            let close = connection::Close {
                reply_code,
                reply_text,
                class_id,
                method_id,
            };
            close.encode(0, &mut self.output);
        }
    }

    /// Cancels the consumer, as a worker does on SIGTERM.
    pub(super) fn stop(&mut self) {
        if matches!(self.source, Source::Consumer(_)) && !self.is_stopping {
            self.is_stopping = true;
            self.send(&ToServer::BasicCancel(basic::Cancel {
                consumer_tag: CONSUMER_TAG,
                no_wait: false,
            }));
        }
    }

    /// Ends the application with its jobs unfinished.
    pub(super) fn kill(&mut self, ledger: &mut Ledger) {
        for job in std::mem::take(&mut self.jobs).into_values() {
            ledger.end(job, false);
        }
    }

    pub(super) fn source(&self) -> Source {
        self.source
    }

    pub(super) fn job_count(&self) -> usize {
        self.jobs.len()
    }
}

//! The clients of the soak. They keep a steady pace, so that every part of a run is comparable, and reconnect after any outage.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use warren_amqp::{BasicProperties, Header, Table, TableBuilder, ToClient, ToServer, basic, tx};
use warren_testkit::fixtures::metrics;
use warren_testkit::{
    Broker, Connection, Message, http_request, pki, request_as, status_and_body, to_exchange,
    to_queue,
};

use super::flows::{Feature, Flow, Route};
use super::ledger::{Id, Ledger};

/// A publisher waits while its consumer is this many messages behind. The stream's retention holds more.
const LAG_MAX: u64 = 1_000;

/// The size of a batch while a standing backlog is being filled.
const FILL_BATCH: u64 = 500;

/// The number of keys with [`Feature::Keys`].
const KEYS: u64 = 4;

const PREFETCH: u16 = 50;

/// How long an idle client waits before it looks for work again.
const PAUSE: Duration = Duration::from_millis(100);

/// The job of `warren work`, which prints its message. Every tenth job fails at its first attempt.
const JOB: &str = r#"body=$(cat); set -- $body
case "$WARREN_MESSAGE_ATTEMPT/$2" in 1/*7 | */) exit 1 ;; esac
echo "$body""#;

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

/// A connection with or without TLS.
type Client = Connection<Box<dyn Stream>>;

/// Where the clients connect.
pub(super) struct Addresses {
    pub(super) plain: SocketAddr,
    pub(super) tls: SocketAddr,
    /// The CA of the brokers' certificate, as PEM.
    pub(super) authority: String,
    pub(super) sidecar: SocketAddr,
    pub(super) killed_sidecar: SocketAddr,
    /// The management API and the metrics port of each node.
    pub(super) http: Vec<(SocketAddr, SocketAddr)>,
}

/// The state that all clients share.
pub(super) struct Clients {
    pub(super) ledger: Ledger,
    pub(super) flows: Vec<Flow>,
    addresses: Addresses,
    /// Publishers end after their current batch.
    pub(super) publishers_stop: AtomicBool,
    /// Consumers take the standing backlogs too.
    pub(super) backlogs_drain: AtomicBool,
    /// Consumers end with their connections.
    pub(super) consumers_stop: AtomicBool,
    /// A node has reported that compaction rewrote messages.
    pub(super) has_compacted: AtomicBool,
}

impl Clients {
    pub(super) fn new(flows: Vec<Flow>, addresses: Addresses) -> Arc<Self> {
        Arc::new(Self {
            ledger: Ledger::new(&flows),
            flows,
            addresses,
            publishers_stop: AtomicBool::new(false),
            backlogs_drain: AtomicBool::new(false),
            consumers_stop: AtomicBool::new(false),
            has_compacted: AtomicBool::new(false),
        })
    }

    /// Starts all clients except for the worker. Returns those that end at [`Self::publishers_stop`].
    pub(super) fn start(self: &Arc<Self>) -> Vec<JoinHandle<()>> {
        let mut publishers = vec![
            self.spawn("churn".to_owned(), Self::churn),
            self.spawn("polling".to_owned(), Self::poll),
        ];
        for flow in &self.flows {
            let name = format!("the publisher of {}", flow.queues[0]);
            let own = flow.clone();
            publishers.push(self.spawn(name, move |clients| clients.publish(&own)));
            if flow.feature == Feature::Worker {
                continue;
            }
            for &queue in &flow.queues {
                let name = format!("the consumer of {queue}");
                let own = flow.clone();
                self.spawn(name, move |clients| clients.consume(&own, queue));
            }
        }
        publishers
    }

    fn spawn(
        self: &Arc<Self>,
        name: String,
        work: impl FnOnce(&Self) -> Result<()> + Send + 'static,
    ) -> JoinHandle<()> {
        let clients = Arc::clone(self);
        thread::spawn(move || {
            if let Err(error) = work(&clients) {
                clients.ledger.fail(format!("{name}: {error:#}"));
            }
        })
    }

    /// Starts `warren work`, and records the messages that its jobs print.
    pub(super) fn start_worker(self: &Arc<Self>) -> Result<Worker> {
        let flow = self.flows.iter().find(|it| it.feature == Feature::Worker);
        let flow = flow.context("no flow has a worker")?.clone();
        let url = format!("--url=amqp://{}", self.addresses.plain);
        let mut process = Broker::command(&["work", flow.queues[0], &url, "--log=error"])?
            .args(["--concurrency=2", "--", "sh", "-c", JOB])
            .stdout(Stdio::piped())
            .spawn()
            .context("start the worker")?;
        let output = process.stdout.take().context("the worker has an output")?;
        self.spawn("the worker".to_owned(), move |Self { ledger, .. }| {
            for body in BufReader::new(output).split(b'\n') {
                ledger.delivers(&flow, flow.queues[0], &body?, false);
            }
            Ok(())
        });
        Ok(Worker(process))
    }

    fn connect(&self, route: Route) -> Result<Client> {
        let addresses = &self.addresses;
        let tcp = |address| anyhow::Ok(Box::new(Connection::raw(address)?.into_parts().0));
        let stream: Box<dyn Stream> = match route {
            Route::Plain => tcp(addresses.plain)?,
            Route::Sidecar => tcp(addresses.sidecar)?,
            Route::KilledSidecar => tcp(addresses.killed_sidecar)?,
            Route::Tls => {
                let config = pki::client_config(&addresses.authority, None)?;
                Box::new(pki::connect(addresses.tls, &config)?.into_parts().0)
            }
        };
        let mut client = Connection::over(stream).log_in("guest", "guest", "/")?;
        client.open_channel(1)?;
        Ok(client)
    }

    /// Calls `work` with new connections until `stop` is set.
    ///
    /// A fault may end a connection at any time, but nothing else may go wrong: a nack or a closed channel fails the run.
    fn reconnect_until(
        &self,
        stop: &AtomicBool,
        route: Route,
        mut work: impl FnMut(&mut Client) -> Result<()>,
    ) -> Result<()> {
        while !stop.load(Ordering::Relaxed) {
            if let Ok(mut client) = self.connect(route)
                && let Err(error) = work(&mut client)
            {
                let is_lost = client.has_ended() || error.is::<std::io::Error>();
                // Without publishers, an idle consumer's read times out.
                let may_be_lost =
                    route != Route::Sidecar || self.publishers_stop.load(Ordering::Relaxed);
                if !(is_lost && may_be_lost) {
                    return Err(error);
                }
            }
            sleep(PAUSE);
        }
        Ok(())
    }

    fn publish(&self, flow: &Flow) -> Result<()> {
        let keys = if flow.feature == Feature::Keys {
            KEYS
        } else {
            1
        };
        let mut first_sequence = 0;
        let mut sent = 0;
        // This outlasts a lost connection, so that the latency includes outages.
        let mut waiting_since = None;
        self.reconnect_until(&self.publishers_stop, flow.route, |client| {
            // AMQP orders only the messages of one channel. A publisher that repeats its unconfirmed ones can carry on.
            if flow.feature != Feature::Deduplication {
                first_sequence += keys;
                sent = 0;
            }
            if flow.feature == Feature::Transactions {
                client.send(1, ToServer::TxSelect(tx::Select))?;
                client.expect(1, |method| matches!(method, ToClient::TxSelectOk(_)))?;
            } else {
                client.confirm_select()?;
            }
            let mut confirmed = 0;
            while !self.publishers_stop.load(Ordering::Relaxed) {
                let due = self.ledger.due(flow.queues[0]);
                if due > flow.standing + LAG_MAX {
                    sleep(PAUSE);
                    continue;
                }
                let missing = flow.standing.saturating_sub(due);
                let count = flow.batch.max(missing.min(FILL_BATCH));
                let id = |index| Id {
                    sequence: first_sequence + index % keys,
                    number: index / keys,
                };
                let batch: Vec<_> = (sent..sent + count).map(id).collect();
                let begin = *waiting_since.get_or_insert_with(Instant::now);
                batch.iter().for_each(|id| self.ledger.sends(flow, *id));
                store(client, flow, &batch, &mut confirmed)?;
                batch.iter().for_each(|id| self.ledger.confirms(flow, *id));
                sent += count;
                waiting_since = None;
                if flow.feature == Feature::Latency {
                    self.ledger.add_latency(begin.elapsed());
                }
                if missing == 0 {
                    sleep(flow.interval.saturating_sub(begin.elapsed()));
                }
            }
            Ok(())
        })
    }

    fn consume(&self, flow: &Flow, queue: &str) -> Result<()> {
        let mut stream_offset = 0;
        self.reconnect_until(&self.consumers_stop, flow.route, |client| {
            client.consume_with(queue, PREFETCH, |arguments| {
                if flow.feature == Feature::Stream {
                    arguments.put("x-stream-offset", stream_offset);
                }
            })?;
            loop {
                while flow.standing > 0
                    && self.ledger.due(queue) <= flow.standing
                    && !self.backlogs_drain.load(Ordering::Relaxed)
                {
                    sleep(PAUSE);
                }
                let message = client.receive_message()?;
                let tag = message.delivery_tag;
                let is_picked = Id::of(&message.body).is_ok_and(|id| id.number % 7 == 3);
                match flow.feature {
                    Feature::Transient if tag == 200 => return Ok(()),
                    Feature::Keys if is_picked && !message.redelivered => {
                        client.requeue(tag, false)?;
                        continue;
                    }
                    Feature::DeadLetters
                        if is_picked && headers(&message)?.get("x-death")?.is_none() =>
                    {
                        let reject = basic::Reject {
                            delivery_tag: tag,
                            requeue: false,
                        };
                        client.send(1, ToServer::BasicReject(reject))?;
                        continue;
                    }
                    Feature::Stream => {
                        let offset = headers(&message)?.get("x-stream-offset")?;
                        let offset = offset.and_then(|offset| offset.as_integer());
                        stream_offset = offset.context("a message has no offset")? + 1;
                    }
                    _ => {}
                }
                self.ledger
                    .delivers(flow, queue, &message.body, message.redelivered);
                client.ack(tag, false)?;
            }
        })
    }

    /// Opens a connection, passes a message through a new queue, and deletes the queue. Those that a fault leaves behind expire.
    fn churn(&self) -> Result<()> {
        let mut round = 0;
        self.reconnect_until(&self.publishers_stop, Route::Plain, |client| {
            round += 1;
            let queue = format!("churn-{round}");
            client.declare_queue_with(&queue, |arguments| {
                arguments.put("x-expires", 120_000);
            })?;
            client.confirm_select()?;
            client.publish(to_queue(&queue), true, queue.as_bytes())?;
            client.wait_for_confirms(1)?;
            let body = client.get(&queue)?.map(|message| message.body);
            ensure!(body == Some(queue.clone().into()), "{queue} held {body:?}");
            client.delete_queue(&queue)?;
            sleep(4 * PAUSE);
            Ok(())
        })
    }

    /// Reads the management API and the metrics of each node in turn, as a dashboard and Prometheus would.
    fn poll(&self) -> Result<()> {
        for (management, metrics) in self.addresses.http.iter().cycle() {
            if self.publishers_stop.load(Ordering::Relaxed) {
                break;
            }
            // A node may be away or without a leader, so only the answers that arrive are checked.
            for path in ["/api/overview", "/api/queues", "/api/connections"] {
                if let Ok((status, body)) =
                    request_as("guest:guest", *management, "GET", path, None)
                {
                    ensure!(matches!(status, 200 | 503), "GET {path}: {status} {body}");
                }
            }
            let response = http_request(*metrics, "GET /metrics", "", "");
            let (_, page) = response
                .and_then(|it| status_and_body(&it))
                .unwrap_or_default();
            if metrics::value(&page, "warren_log_compacted_bytes_total") > Some(0.0) {
                self.has_compacted.store(true, Ordering::Relaxed);
            }
            sleep(Duration::from_secs(2));
        }
        Ok(())
    }
}

/// Publishes a batch, and waits until the broker has stored it. `confirmed` counts the publishes of the connection.
fn store(client: &mut Client, flow: &Flow, batch: &[Id], confirmed: &mut u64) -> Result<()> {
    if flow.feature == Feature::Transactions {
        // The ledger doesn't know this message, and would report its delivery.
        let unknown = Id {
            sequence: u64::from(u32::MAX),
            number: 0,
        };
        send(client, flow, &[unknown])?;
        client.send(1, ToServer::TxRollback(tx::Rollback))?;
        client.expect(1, |method| matches!(method, ToClient::TxRollbackOk(_)))?;
        send(client, flow, batch)?;
        client.send(1, ToServer::TxCommit(tx::Commit))?;
        return client.expect(1, |method| matches!(method, ToClient::TxCommitOk(_)));
    }
    let copies = if flow.feature == Feature::Deduplication {
        2
    } else {
        1
    };
    for _ in 0..copies {
        send(client, flow, batch)?;
        *confirmed = client.wait_for_confirms_after(*confirmed, *confirmed + batch.len() as u64)?;
    }
    Ok(())
}

fn send(client: &mut Client, flow: &Flow, batch: &[Id]) -> Result<()> {
    for id in batch {
        let key = (id.sequence % KEYS) as u8;
        let headers = TableBuilder::build(|headers| {
            headers.put("key", i32::from(key));
            match flow.feature {
                Feature::Delay => headers.put("x-delay", 2_000),
                Feature::Deduplication => {
                    headers.put("x-deduplication-header", id.number.to_string().as_str())
                }
                _ => headers,
            };
        });
        let properties = BasicProperties {
            headers: Some(Table::new(&headers)),
            delivery_mode: (flow.feature != Feature::Transient).then_some(2),
            priority: (flow.feature == Feature::Keys).then_some(key),
            ..BasicProperties::default()
        };
        let publish = to_exchange(flow.exchange, flow.routing_key);
        client.publish_with(publish, &properties, &id.body(flow))?;
    }
    Ok(())
}

fn headers(message: &Message) -> Result<Table<'_>> {
    let headers = Header::decode(&message.header)?.properties.headers()?;
    headers.context("a message has lost its headers")
}

/// A running `warren work`. Dropping the value kills it.
pub(super) struct Worker(Child);

impl Drop for Worker {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

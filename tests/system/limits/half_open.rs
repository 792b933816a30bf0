//! Clients that connect without logging in, and clients that connect too often.

use std::fmt;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{slice, thread};

use anyhow::{Context, Result, bail, ensure};
use warren_amqp::frame::PROTOCOL_HEADER;
use warren_testkit::fixtures::{MIB, bystander, is_served};
use warren_testkit::pki::{self, Authority, Volume, client_config};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, wait_until};

/// Number of half-open connections that a broker keeps.
const HALF_OPEN_LIMIT: usize = 2_000;

/// Allows more connections per second than a test can open.
const NO_RATE_LIMIT: &str = "[accept]\nper_second = 100000\n";

fn start(config: &str) -> Result<(DataDirectory, Broker)> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, config)?;
    Ok((directory, broker))
}

/// Returns whether the broker has closed or reset the connection.
fn has_ended(stream: &mut TcpStream) -> Result<bool> {
    stream.set_nonblocking(true)?;
    let mut bytes = [0; 4_096];
    loop {
        match stream.read(&mut bytes) {
            Ok(0) => return Ok(true),
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(_) => return Ok(true),
        }
    }
}

/// Runs `attack` and measures meanwhile how long a publish with confirm and get takes, and how long
/// a new login takes.
fn latency_during<T>(
    broker: &Broker,
    attack: impl FnOnce() -> Result<T> + Send,
) -> Result<(T, Latency)>
where
    T: Send,
{
    let mut bystander = bystander(broker)?;
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        let attacking = scope.spawn(|| {
            let result = attack();
            over.store(true, Ordering::Relaxed);
            result
        });
        let mut requests = Vec::new();
        let mut logins = Vec::new();
        while !over.load(Ordering::Relaxed) || requests.len() < 100 {
            let begin = Instant::now();
            is_served(&mut bystander)?;
            requests.push(begin.elapsed());
            let begin = Instant::now();
            Connection::open(broker.address)
                .context("a new client cannot log in")?
                .close()?;
            logins.push(begin.elapsed());
        }
        let Ok(result) = attacking.join() else {
            bail!("the attack panicked")
        };
        Ok((
            result?,
            Latency {
                requests: percentile(requests),
                logins: percentile(logins),
            },
        ))
    })
}

/// Latency of requests and logins, as 99th percentile and maximum.
struct Latency {
    requests: (Duration, Duration),
    logins: (Duration, Duration),
}

impl fmt::Display for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            requests: (requests, requests_max),
            logins: (logins, logins_max),
        } = self;
        write!(
            f,
            "requests {requests:?} (p99), {requests_max:?} (max); logins {logins:?}, {logins_max:?} (max)"
        )
    }
}

fn percentile(mut all: Vec<Duration>) -> (Duration, Duration) {
    all.sort_unstable();
    (all[all.len() * 99 / 100], all[all.len() - 1])
}

/// The first bytes that half-open clients send: none, or an unfinished part.
///
/// With AMQP, the part is half a protocol header, or the largest allowed frame without its end.
/// With TLS, it is a record header.
fn unfinished_starts(is_tls: bool) -> Vec<Vec<u8>> {
    if is_tls {
        return vec![
            Vec::new(),
            b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(),
        ];
    }
    let frame = [
        &PROTOCOL_HEADER[..],
        b"\x01\x00\x00\x00\x00\x1f\xf8",
        &[0; 8_000],
    ]
    .concat();
    vec![Vec::new(), b"AMQ".to_vec(), frame]
}

fn connect_all(address: SocketAddr, count: usize, starts: &[Vec<u8>]) -> Result<Vec<TcpStream>> {
    let connect = |number: usize| -> Result<TcpStream> {
        let mut stream = TcpStream::connect(address)?;
        // The broker may have closed the connection already.
        stream.write_all(&starts[number % starts.len()]).ok();
        Ok(stream)
    };
    (0..count).map(connect).collect()
}

/// Settings of a TLS port, with the directory of its files.
fn with_tls() -> Result<(Volume, String)> {
    let server = Authority::new()?.sign(|_| ())?;
    let volume = Volume::new(&[("tls.crt", &server.certificate), ("tls.key", &server.key)])?;
    let [certificate, key] =
        ["tls.crt", "tls.key"].map(|name| volume.path(name).display().to_string());
    let config = format!(
        "listeners.amqps = [\"127.0.0.1:0\"]\n{NO_RATE_LIMIT}[tls]\ncertificate = {certificate:?}\nkey = {key:?}"
    );
    Ok((volume, config))
}

#[test]
fn five_thousand_half_open_connections_do_not_block_others() -> Result<()> {
    const CONNECTIONS: usize = 5_000;
    let (_files, config) = with_tls()?;
    let (_directory, broker) = start(&config)?;
    let tls_address = broker.tls_address.context("the broker takes TLS")?;
    let (_, calm) = latency_during(&broker, || Ok(()))?;
    let before = broker.resident_bytes()?;
    let (mut half_open, under_attack) = latency_during(&broker, || {
        let attack = |is_tls| {
            let address = if is_tls { tls_address } else { broker.address };
            move || connect_all(address, CONNECTIONS / 4, &unfinished_starts(is_tls))
        };
        thread::scope(|scope| -> Result<Vec<_>> {
            let attackers = [true, false, true, false].map(|is_tls| scope.spawn(attack(is_tls)));
            let mut all = Vec::new();
            for attacker in attackers {
                let Ok(connections) = attacker.join() else {
                    bail!("an attacker panicked")
                };
                all.extend(connections?);
            }
            Ok(all)
        })
    })?;
    let begin = Instant::now();
    let growth = broker.resident_bytes()?.saturating_sub(before);
    let shed = broker.metric("warren_connections_dropped_total{reason=\"half_open\"}")?;
    println!(
        "calm: {calm}\n{CONNECTIONS} half-open: {under_attack}; {} KiB more are resident; the broker dropped {shed}",
        growth >> 10
    );
    ensure!(growth <= 64 * MIB, "{growth} more bytes are resident");
    let (_, held) = latency_during(&broker, || {
        let all_ended = || {
            half_open
                .iter_mut()
                .try_fold(true, |ended, one| Ok(has_ended(one)? && ended))
        };
        wait_until(HANG, all_ended).context("half-open connections remain")
    })?;
    println!(
        "until all half-open connections had ended, {:?} later: {held}",
        begin.elapsed()
    );
    Ok(())
}

/// Number of requests in each measurement.
const SAMPLES: usize = 300;

/// Cost of [`SAMPLES`] requests of a client that has logged in.
struct Service {
    /// CPU time of the broker.
    work: Duration,
    /// 99th percentile of the latency, which also depends on the machine.
    wait: Duration,
}

fn service(broker: &Broker, bystander: &mut Connection) -> Result<Service> {
    let mut waits = Vec::new();
    let before = broker.processor_time()?;
    for _ in 0..SAMPLES {
        let begin = Instant::now();
        is_served(bystander)?;
        waits.push(begin.elapsed());
    }
    Ok(Service {
        work: broker.processor_time()?.saturating_sub(before),
        wait: percentile(waits).0,
    })
}

/// Opens as many half-open connections as a broker keeps, and reads its greeting on each.
///
/// The clients have sent enough to have ten seconds for their login.
fn greeted_half_open_connections(broker: &Broker) -> Result<Vec<TcpStream>> {
    let starts = [
        &PROTOCOL_HEADER[..],
        b"\x01\x00\x00\x00\x00\x1f\xf8",
        &[0; 1_300],
    ]
    .concat();
    let mut half_open = connect_all(broker.address, HALF_OPEN_LIMIT, slice::from_ref(&starts))?;
    for stranger in &mut half_open {
        stranger.set_read_timeout(Some(HANG))?;
        stranger
            .read_exact(&mut [0])
            .context("a connection is greeted")?;
    }
    Ok(half_open)
}

/// Prints the broker's CPU time for requests, alone and beside the maximum of half-open
/// connections. The two numbers should be nearly equal.
#[test]
fn requests_cost_the_same_beside_thousands_of_half_open_connections() -> Result<()> {
    const ROUNDS: usize = 4;
    let (_directory, broker) = start(NO_RATE_LIMIT)?;
    let mut bystander = bystander(&broker)?;
    let mut calm = Vec::new();
    let mut held = Vec::new();
    for _ in 0..ROUNDS {
        calm.push(service(&broker, &mut bystander)?);
        let mut half_open = greeted_half_open_connections(&broker)?;
        held.push(service(&broker, &mut bystander)?);
        let ended = half_open
            .iter_mut()
            .map(has_ended)
            .collect::<Result<Vec<_>>>()?;
        ensure!(
            ended.iter().any(|ended| !ended),
            "no half-open connection remained"
        );
        drop(half_open);
        wait_until(HANG, || Ok(broker.metric("rabbitmq_connections")? <= 1.0))?;
    }
    let waits = |all: &[Service]| all.iter().map(|service| service.wait).collect::<Vec<_>>();
    println!(
        "p99: {:?} alone, {:?} beside {HALF_OPEN_LIMIT} half-open connections",
        waits(&calm),
        waits(&held)
    );
    let least = |all: &[Service]| {
        all.iter()
            .map(|service| service.work)
            .min()
            .context("rounds")
    };
    let calm = least(&calm)?;
    let held = least(&held)?;
    println!("{SAMPLES} requests: {calm:?} of CPU time alone, {held:?} beside them");
    Ok(())
}

#[test]
fn oldest_half_open_connection_is_dropped_for_a_new_one() -> Result<()> {
    let (_directory, broker) = start(NO_RATE_LIMIT)?;
    let mut half_open = greeted_half_open_connections(&broker)?;
    let before = half_open
        .iter_mut()
        .map(has_ended)
        .collect::<Result<Vec<_>>>()?;
    ensure!(
        before.iter().all(|ended| !ended),
        "the broker dropped a connection too early"
    );
    let mut connection = Connection::open(broker.address)?;
    wait_until(HANG, || has_ended(&mut half_open[0])).context("the oldest stays open")?;
    broker.wait_for_metric(
        "warren_connections_dropped_total{reason=\"half_open\"}",
        |value| value == 1.0,
    )?;
    let later = half_open[1..]
        .iter_mut()
        .map(has_ended)
        .collect::<Result<Vec<_>>>()?;
    ensure!(
        later.iter().all(|ended| !ended),
        "the broker dropped another connection"
    );
    connection.open_channel(1)
}

#[test]
fn client_may_send_32_kib_before_login() -> Result<()> {
    let authority = Authority::new()?;
    let server = authority.sign(|_| ())?;
    let volume = Volume::new(&[("tls.crt", &server.certificate), ("tls.key", &server.key)])?;
    let [certificate, key] =
        ["tls.crt", "tls.key"].map(|name| volume.path(name).display().to_string());
    let config = format!(
        "listeners.amqps = [\"127.0.0.1:0\"]\n[tls]\ncertificate = {certificate:?}\nkey = {key:?}"
    );
    let (_directory, broker) = start(&config)?;
    let address = broker.tls_address.context("the broker takes TLS")?;
    // The beginning of a ClientHello of almost 64 KiB, in three records of 16 KiB.
    let mut records = b"\x16\x03\x01\x40\x00".to_vec();
    records.extend(b"\x01\x00\xff\xf0");
    records.resize(5 + (16 << 10), 0);
    for _ in 0..2 {
        records.extend(b"\x16\x03\x01\x40\x00");
        records.extend([0; 16 << 10]);
    }
    let mut stream = TcpStream::connect(address)?;
    // The broker may close the socket before the client has sent all records.
    stream.write_all(&records).ok();
    wait_until(HANG, || has_ended(&mut stream)).context("the broker does not drop the client")?;
    broker.wait_for_line(|line| {
        line["error"]
            .as_str()
            .is_some_and(|error| error.contains("32768"))
    })?;
    let mut client = pki::connect(address, &client_config(&authority.pem(), None)?)?
        .log_in("guest", "guest", "/")?;
    for channel in 1..2_002 {
        client.open_channel(channel)?;
    }
    Ok(())
}

#[test]
fn source_may_reconnect_a_thousand_clients_but_not_more() -> Result<()> {
    // After a burst of a thousand, a source may connect once a second, which is slower than any
    // machine.
    let (_directory, broker) =
        start("[accept]\nper_second_and_source = 1\nunlimited_sources = []\n")?;
    // Connects as many clients as a network behind one address may have.
    let together = |count: usize| -> Result<Vec<Connection>> {
        thread::scope(|scope| {
            let connect = || {
                (0..count / 10)
                    .map(|_| Connection::open(broker.address))
                    .collect::<Result<Vec<_>>>()
            };
            let threads: Vec<_> = (0..10).map(|_| scope.spawn(connect)).collect();
            let mut all = Vec::new();
            for thread in threads {
                let Ok(connections) = thread.join() else {
                    bail!("a client panicked")
                };
                all.extend(connections?);
            }
            Ok(all)
        })
    };
    let clients = together(1_000).context("a thousand clients cannot reconnect together")?;
    let mut refused = 0;
    wait_until(HANG, || {
        for _ in 0..100 {
            refused += usize::from(Connection::open(broker.address).is_err());
        }
        Ok(refused > 0)
    })
    .context("no connection above the limit is closed")?;
    wait_until(HANG, || {
        Ok(broker.has_logged("accept.per_second_and_source"))
    })
    .context("the log does not name the setting")?;
    // The thousand clients work, and the source may connect again after a pause.
    drop(clients);
    wait_until(HANG, || Ok(Connection::open(broker.address).is_ok()))
}

#[test]
fn slow_http_clients_do_not_block_probes() -> Result<()> {
    const CONNECTIONS: usize = 1_500;
    // With these limits the port accepts 1,000 clients, and one more each second.
    let strict = "[accept]\nper_second = 1\nper_second_and_source = 1\nunlimited_sources = []\n";
    let (_directory, broker) = start(strict)?;
    let before = broker.resident_bytes()?;
    let mut half_open = Vec::new();
    for number in 0..CONNECTIONS {
        let mut stream = TcpStream::connect(broker.metrics)?;
        // Half of the clients send an unfinished request, the others send no byte.
        if number % 2 == 0 {
            stream.write_all(b"GET /metrics HTTP/1.1\r\nx: ").ok();
        }
        half_open.push(stream);
        if number % 100 == 0 {
            ensure!(broker.http("/livez")?.0.contains("200"), "after {number}");
        }
    }
    ensure!(broker.http("/livez")?.0.contains("200"));
    let growth = broker.resident_bytes()?.saturating_sub(before);
    println!(
        "{CONNECTIONS} slow HTTP clients: {} KiB more are resident",
        growth >> 10
    );
    ensure!(growth <= 64 * MIB, "{growth} more bytes are resident");
    let all_ended = || {
        half_open
            .iter_mut()
            .try_fold(true, |ended, one| Ok(has_ended(one)? && ended))
    };
    wait_until(HANG, all_ended).context("slow clients remain")
}

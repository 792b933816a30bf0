//! The sidecar under the memory limit of its container.

use std::net::Ipv4Addr;
use std::thread;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use warren_testkit::services::HttpSink;
use warren_testkit::{
    Broker, Connection, DataDirectory, Event, HANG, MemoryGroup, PodFiles, to_queue, wait_until,
};

/// The chart limits the memory of a sidecar to 64 MiB.
#[test]
fn applications_with_the_largest_messages_share_the_memory_of_the_sidecar() -> Result<()> {
    const APPLICATIONS: usize = 6;
    const MESSAGE: usize = 15 << 20;
    let files = PodFiles::new()?;
    let directory = DataDirectory::new()?;
    let config = files.broker_config((Ipv4Addr::LOCALHOST, 0).into());
    let broker = Broker::start_with_config(&directory, &config)?;
    let upstream = broker.tls_address.context("the broker has no TLS port")?;
    let mut connection = Connection::with_channel(broker.address)?;
    for number in 0..APPLICATIONS {
        connection.declare_queue(&format!("q{number}"), true, false)?;
    }
    // It ends after the sidecar.
    let group = MemoryGroup::new(64 << 20)?;
    let mut sidecar = files.start_sidecar(upstream.port())?;
    group.add(sidecar.process.id())?;
    let address = sidecar.address;
    let exchange = |number: usize| -> Result<()> {
        let queue = format!("q{number}");
        let mut publisher = Connection::with_channel(address)?;
        publisher.confirm_select()?;
        publisher.publish(to_queue(&queue), false, &vec![0; MESSAGE])?;
        publisher.wait_for_confirms_after(0, 1)?;
        let mut consumer = Connection::with_channel(address)?;
        consumer.consume(&queue, true, 0)?;
        loop {
            if let Event::Message(message) = consumer.receive()? {
                ensure!(message.body.len() == MESSAGE);
                return consumer.close();
            }
        }
    };
    thread::scope(|scope| {
        let applications: Vec<_> = (0..APPLICATIONS)
            .map(|number| scope.spawn(move || exchange(number)))
            .collect();
        let mut ended = applications
            .into_iter()
            .map(|application| application.join());
        ended.try_for_each(|application| application.expect("no panic"))
    })?;
    ensure!(
        sidecar.process.try_wait()?.is_none(),
        "the sidecar has ended"
    );
    Ok(())
}

#[test]
fn concurrent_http_deliveries_of_the_largest_messages_fit_in_the_sidecar() -> Result<()> {
    const MESSAGES: usize = 12;
    let files = PodFiles::new()?;
    let directory = DataDirectory::new()?;
    let config = files.broker_config((Ipv4Addr::LOCALHOST, 0).into());
    let broker = Broker::start_with_config(&directory, &config)?;
    let upstream = broker.tls_address.context("the broker has no TLS port")?;
    let mut publisher = Connection::with_channel(broker.address)?;
    publisher.declare_queue("jobs", true, false)?;
    let application = HttpSink::start()?;
    let group = MemoryGroup::new(64 << 20)?;
    let port = format!("--port={}", application.port);
    let opt_out = "--allow-no-dead-letters=true";
    let flags = ["--queue=jobs", "--concurrency=12", opt_out, &port];
    let sidecar = files.start_sidecar_with(upstream.port(), &flags)?;
    group.add(sidecar.process.id())?;
    // The sidecar is stopped while the messages arrive, so that it gets them all at once.
    let pid = Pid::from_child(&sidecar.process);
    kill_process(pid, Signal::STOP)?;
    publisher.confirm_select()?;
    for _ in 0..MESSAGES {
        publisher.publish(to_queue("jobs"), true, &vec![0; 15 << 20])?;
    }
    publisher.wait_for_confirms(MESSAGES as u64)?;
    kill_process(pid, Signal::CONT)?;
    wait_until(HANG, || {
        ensure!(group.kills()? == 0, "the sidecar ran out of memory");
        Ok(application.requests() >= MESSAGES)
    })
}

//! The sidecar under the memory limit of its container.

use std::net::Ipv4Addr;
use std::thread;

use anyhow::{Context, Result, ensure};
use warren_testkit::{Broker, Connection, DataDirectory, Event, MemoryGroup, PodFiles, to_queue};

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

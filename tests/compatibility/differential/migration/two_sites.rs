//! Two sites federate an exchange from each other. They follow "Replace a federation link" in the guide, and one of them moves.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use warren_testkit::services::Switch;
use warren_testkit::services::rabbitmq::Server;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, wait_until};

use super::steps::{Addresses, step};
use super::{addresses, with_each_release};

/// A site with the direct exchange `events`. Its queue `orders` is bound there, and `unroutable` to the alternate exchange.
struct Site {
    rabbitmq: Addresses,
    /// The address that applications and links use.
    entrance: Switch,
}

impl Site {
    fn new(server: &Server, name: &str) -> Result<Self> {
        let rabbitmq = addresses(server)?;
        rabbitmq.put("cluster-name", json!({"name": name}))?;
        rabbitmq.put(
            "exchanges/%2F/events",
            json!({"type": "direct", "durable": true, "arguments": {"alternate-exchange": "amq.fanout"}}),
        )?;
        let site = Self {
            rabbitmq,
            entrance: Switch::new(rabbitmq.amqp)?,
        };
        site.bind_queue("orders", "events", "orders")?;
        site.bind_queue("unroutable", "amq.fanout", "")?;
        Ok(site)
    }

    fn uri(&self) -> String {
        format!("amqp://{}", self.entrance.address)
    }

    /// Declares a queue, and binds it.
    fn bind_queue(&self, queue: &str, exchange: &str, key: &str) -> Result<()> {
        self.rabbitmq
            .put(&format!("queues/%2F/{queue}"), json!({"durable": true}))?;
        let path = format!("bindings/%2F/e/{exchange}/q/{queue}");
        self.rabbitmq
            .call("POST", &path, json!({"routing_key": key}))
            .map(drop)
    }

    fn federate_from(&self, upstream: &Self) -> Result<()> {
        self.rabbitmq.put(
            "parameters/federation-upstream/%2F/site",
            json!({"value": {"uri": upstream.uri()}}),
        )?;
        self.rabbitmq.put(
            "policies/%2F/site",
            json!({"pattern": "^events$", "definition": {"federation-upstream": "site"}}),
        )?;
        self.wait_for_links(|links| links[0]["status"] == "running")
    }

    fn add_exchange_in_front(&self) -> Result<()> {
        self.rabbitmq.put(
            "exchanges/%2F/front",
            json!({"type": "topic", "durable": true}),
        )?;
        self.rabbitmq
            .call(
                "POST",
                "bindings/%2F/e/front/e/events",
                json!({"routing_key": "#"}),
            )
            .map(drop)
    }

    fn replace_link_from(&self, upstream: &Self) -> Result<()> {
        upstream.bind_queue("export", "front", "#")?;
        let shovel = json!({
            "src-uri": upstream.uri(), "src-queue": "export",
            "dest-uri": self.uri(), "dest-exchange": "events", "reconnect-delay": 1,
        });
        self.rabbitmq
            .put("parameters/shovel/%2F/site", json!({"value": shovel}))?;
        self.rabbitmq.put(
            "policies/%2F/replaced",
            json!({"pattern": "^events$", "priority": 1, "apply-to": "exchanges", "definition": {"max-length": 0}}),
        )?;
        self.wait_for_links(|links| *links == json!([]))
    }

    fn wait_for_links(&self, is_so: impl Fn(&Value) -> bool) -> Result<()> {
        wait_until(HANG, || Ok(is_so(&self.rabbitmq.get("federation-links")?)))
    }
}

/// Publishes events at both brokers in turn. One that circled would arrive in the place of a later one.
fn check_both_get_each_event_once(brokers: [Addresses; 2]) -> Result<()> {
    for queue in ["orders", "unroutable"] {
        let mut subscribers = Vec::new();
        for broker in brokers {
            let mut subscriber = Connection::with_channel(broker.amqp)?;
            subscriber.consume(queue, true, 0)?;
            subscribers.push(subscriber);
        }
        for number in 0..6 {
            let payload = number.to_string();
            let event = json!({"routing_key": queue, "properties": {}, "payload": payload, "payload_encoding": "string"});
            brokers[number % 2].call("POST", "exchanges/%2F/front/publish", event)?;
            for subscriber in &mut subscribers {
                let message = subscriber.receive_message().context(queue)?;
                assert_eq!(str::from_utf8(&message.body)?, payload, "{queue}");
            }
        }
    }
    Ok(())
}

#[test]
fn sites_that_federated_each_other_get_each_event_once() -> Result<()> {
    with_each_release(|chroot| {
        let servers = [
            Server::start_with_federation(chroot)?,
            Server::start_with_federation(chroot)?,
        ];
        let moving = Site::new(&servers[0], "moving")?;
        let staying = Site::new(&servers[1], "staying")?;
        let links = [(&moving, &staying), (&staying, &moving)];
        for (downstream, upstream) in links {
            downstream.federate_from(upstream)?;
            downstream.add_exchange_in_front()?;
        }
        for (downstream, upstream) in links {
            downstream.replace_link_from(upstream)?;
        }

        let directory = DataDirectory::new()?;
        let broker = Broker::start(&directory)?;
        moving.rabbitmq.prepare(&broker)?;
        step(&broker, "cutover")?;
        moving.entrance.lead_to(&[broker.address]);
        check_both_get_each_event_once([Addresses::of(&broker), staying.rabbitmq])
    })
}

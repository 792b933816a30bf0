//! The management UI in a real browser, on a real broker.

mod limits;

use std::thread;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use warren_amqp::{ToServer, basic};
use warren_testkit::{
    AUDIENCE, Broker, Browser, Connection, DataDirectory, HANG, IdentityProvider, Key, Screen,
    to_queue, wait_until,
};

const DESKTOP: Screen = Screen {
    width: 1_280,
    height: 900,
    is_dark: false,
};

/// A broker, a client on channel 1, and a browser that shows the page.
struct UiSession {
    client: Connection,
    browser: Browser,
    broker: Broker,
    directory: DataDirectory,
}

impl UiSession {
    /// Opens the page and logs in.
    fn start() -> Result<Self> {
        Self::start_with("")
    }

    /// [`Self::start`] with this configuration of the broker.
    fn start_with(config: &str) -> Result<Self> {
        Self::log_in_to(DataDirectory::new()?, config)
    }

    /// [`Self::start_with`] on the broker of this directory.
    fn log_in_to(directory: DataDirectory, config: &str) -> Result<Self> {
        let ui = Self::start_in(directory, config)?;
        ui.log_in("guest")?;
        ui.browser.wait_for("Log out guest")?;
        Ok(ui)
    }

    fn start_logged_out(config: &str) -> Result<Self> {
        Self::start_in(DataDirectory::new()?, config)
    }

    fn start_in(directory: DataDirectory, config: &str) -> Result<Self> {
        let broker = Broker::start_with_config(&directory, config)?;
        let browser = Browser::start()?;
        browser.show_on(DESKTOP)?;
        let problems = browser.open(&format!("http://{}/", broker.management))?;
        ensure!(problems.is_empty(), "{problems:?}");
        Ok(Self {
            client: Connection::with_channel(broker.address)?,
            browser,
            broker,
            directory,
        })
    }

    fn log_in(&self, password: &str) -> Result<()> {
        self.browser.type_into("User", "guest")?;
        self.browser.type_into("Password", password)?;
        self.browser.click("Log in")
    }

    /// Opens a view by the part of its address behind the `#`.
    fn go(&self, view: &str) -> Result<()> {
        self.browser
            .run(&format!("location.hash = '{view}'"))
            .map(drop)
    }

    /// Publishes messages to a queue and waits until they are there.
    fn publish(&mut self, queue: &str, bodies: &[&str]) -> Result<()> {
        let before = self.ready(queue)?;
        let publish = to_queue(queue);
        let messages = bodies
            .iter()
            .map(|body| (publish, true, body.as_bytes().to_vec()));
        self.client.publish_all(messages)?;
        let expected = before + bodies.len() as u32;
        wait_until(HANG, || Ok(self.ready(queue)? == expected))
    }

    fn ready(&mut self, queue: &str) -> Result<u32> {
        Ok(self.client.declare_queue(queue, true, true)?.0)
    }

    /// Adds a shovel between two queues of the broker.
    fn add_shovel(&self, name: &str, from: &str, to: &str) -> Result<()> {
        self.go("#/shovels")?;
        self.browser.click("Add a shovel")?;
        self.browser.type_into("Name", name)?;
        self.browser.type_into("From queue", from)?;
        self.browser.type_into("To queue", to)?;
        self.browser.click("Add")?;
        self.browser.wait_for(name)
    }

    /// Declares `orders` with two dead letters in `orders.dead`.
    fn reject_orders(&mut self) -> Result<()> {
        self.client.declare_queue("orders.dead", true, false)?;
        self.client.declare_queue_with("orders", |arguments| {
            arguments
                .put("x-dead-letter-exchange", "")
                .put("x-dead-letter-routing-key", "orders.dead");
        })?;
        self.publish("orders", &["one", "two"])?;
        for _ in 0..2 {
            let message = self.client.get_to_acknowledge("orders")?;
            let reject = basic::Reject {
                delivery_tag: message.map_or(0, |message| message.delivery_tag),
                requeue: false,
            };
            self.client.send(1, ToServer::BasicReject(reject))?;
        }
        wait_until(HANG, || Ok(self.ready("orders.dead")? == 2))
    }
}

#[test]
fn wrong_password_is_refused_and_no_address_contains_it() -> Result<()> {
    let ui = UiSession::start_logged_out("")?;
    ui.log_in("wrong")?;
    ui.browser
        .wait_for("The user name or the password is wrong.")?;
    ui.browser
        .open(&format!("http://{}/", ui.broker.management))?;
    ui.log_in("guest")?;
    ui.browser.wait_for("Ready for the first queue")?;
    let address = ui.browser.run("return location.href")?;
    ensure!(!address.to_string().contains("guest"), "{address}");
    ui.browser.click("Log out guest")?;
    ui.browser.wait_for("Password")?;
    Ok(())
}

#[test]
fn token_in_the_address_logs_in_and_disappears() -> Result<()> {
    let ui = UiSession::start_logged_out("")?;
    let access = std::fs::read(ui.directory.path().join("local-access.json"))?;
    let access: Value = serde_json::from_slice(&access)?;
    let token = access["token"].as_str().context("a token")?;
    let page = format!("http://{}/", ui.broker.management);
    // The browser loads the page again only if more than the part behind the `#` differs.
    ui.browser.open(&format!("{page}?#token={token}"))?;
    ui.browser.wait_for("Ready for the first queue")?;
    let address = ui.browser.run("return location.href")?;
    ensure!(!address.to_string().contains(token), "{address}");
    Ok(())
}

#[test]
fn issuer_logs_a_user_in() -> Result<()> {
    let key = Key::ed25519("key")?;
    let provider = IdentityProvider::start(&[&key])?;
    // The installation of the browser can take minutes.
    let claims = provider.claims(HANG * 10, &format!("{AUDIENCE}.tag:administrator"));
    provider.set_token(key.token(&claims)?);
    let config = format!("{}client_id = 'page'\n", provider.section());
    let ui = UiSession::start_logged_out(&config)?;
    ui.go("#/exchanges")?;
    let host = provider.issuer.split('/').nth(2).context("a host")?;
    ui.browser.click(&format!("Log in with {host}"))?;
    ui.browser.wait_for("Log out alice")?;
    ui.browser.wait_for("amq.topic")?;
    let address = ui.browser.run("return location.href")?.to_string();
    ensure!(address.ends_with("/#/exchanges\""), "{address}");
    Ok(())
}

#[test]
fn messages_are_read_without_a_change_and_purged_after_a_question() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("orders", true, false)?;
    ui.publish("orders", &["first", "second", "third"])?;
    ui.browser.click("orders")?;
    ui.browser.wait_for("No consumer is connected")?;
    ui.browser.click("Read messages")?;
    ui.browser.wait_for("second")?;
    let first = ui.client.get_to_acknowledge("orders")?;
    let first = first.ok_or_else(|| anyhow::anyhow!("the queue still has its messages"))?;
    ensure!(first.body == b"first" && !first.redelivered, "{first:?}");
    ui.client.requeue(first.delivery_tag, false)?;
    ui.browser.click("Purge")?;
    ui.browser.wait_for("for good")?;
    ui.browser
        .click_at("//dialog//button[starts-with(., 'Delete')]")?;
    ui.browser.wait_for("The queue is purged.")?;
    ensure!(ui.ready("orders")? == 0);
    ensure!(ui.browser.problems()?.is_empty());
    Ok(())
}

#[test]
fn dead_letters_return_to_their_queue_in_order() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.reject_orders()?;
    ui.browser.click("Dead letters")?;
    ui.browser
        .wait_for("2 messages wait. The queue can receive dead letters")?;
    ui.browser.click("orders.dead")?;
    ui.browser.click("Replay all")?;
    ui.browser.wait_for("2 messages replayed")?;
    ensure!(ui.ready("orders.dead")? == 0);
    for body in ["one", "two"] {
        let message = ui.client.get("orders")?;
        ensure!(
            message
                .as_ref()
                .is_some_and(|message| message.body == body.as_bytes()),
            "expected {body}, got {message:?}"
        );
    }
    Ok(())
}

#[test]
fn messages_move_to_a_queue_that_exists() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("new", true, false)?;
    ui.client.declare_queue("old", true, false)?;
    ui.publish("old", &["one", "two"])?;
    ui.go("#/queues/%2F/old")?;
    ui.browser.click("Move")?;
    ui.browser.type_into("To queue", "ne")?;
    ui.browser.click_at("//dialog//button[. = 'Move']")?;
    ui.browser.wait_for("is not a queue of this virtual host")?;
    // The field then contains `new`.
    ui.browser.type_into("To queue", "w")?;
    ui.browser.click_at("//dialog//button[. = 'Move']")?;
    ui.browser.wait_for("2 messages moved.")?;
    ensure!((ui.ready("old")?, ui.ready("new")?) == (0, 2));
    Ok(())
}

#[test]
fn undone_replay_moves_nothing() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.reject_orders()?;
    ui.go("#/queues/%2F/orders.dead")?;
    ui.browser.click("Replay all")?;
    ui.browser.click("Undo")?;
    ui.browser.wait_for("Nothing was changed.")?;
    ensure!(ui.ready("orders.dead")? == 2);
    Ok(())
}

#[test]
fn names_of_clients_are_shown_as_text() -> Result<()> {
    const NAME: &str = "<img src=x onerror=document.title=1>";
    let mut ui = UiSession::start()?;
    ui.client.declare_queue(NAME, true, false)?;
    ui.publish(NAME, &["<script>document.title=1</script>"])?;
    ui.browser.click(NAME)?;
    ui.browser.click("Read messages")?;
    ui.browser.wait_for("<script>document.title=1</script>")?;
    let images = ui
        .browser
        .run("return document.querySelectorAll('main img, main script').length")?;
    ensure!(images == 0, "{images} elements");
    ensure!(ui.browser.problems()?.is_empty());
    Ok(())
}

#[test]
fn memory_alarm_names_the_queue_and_the_publisher() -> Result<()> {
    let config = "[memory]\nhigh_watermark = 67108864\n";
    let directory = DataDirectory::new()?;
    directory.prevent_paging()?;
    let mut ui = UiSession::log_in_to(directory, config)?;
    alarm_names_its_cause(&mut ui, false, "memory is low")
}

#[test]
fn disk_alarm_names_the_queue_and_the_publisher() -> Result<()> {
    let mut ui = UiSession::log_in_to(DataDirectory::on_volume(64)?, "")?;
    alarm_names_its_cause(&mut ui, true, "disk space is low")
}

/// Publishes to `uploads` until the page shows an alarm. `reason`: a part of its title.
fn alarm_names_its_cause(ui: &mut UiSession, is_persistent: bool, reason: &str) -> Result<()> {
    ui.client.declare_queue("uploads", true, false)?;
    let address = ui.broker.address;
    // The broker stops reading from this client, which ends with the broker.
    thread::spawn(move || -> Result<()> {
        let mut publisher = Connection::with_channel(address)?;
        loop {
            publisher.publish(to_queue("uploads"), is_persistent, &vec![0; 1 << 20])?;
        }
    });
    ui.browser
        .wait_for(&format!("Publishers are blocked, because {reason}"))?;
    let causes =
        "return [...document.querySelectorAll('.causes li')].map((cause) => cause.textContent)";
    let causes = ui.browser.run(causes)?.to_string();
    ensure!(
        causes.contains("uploads") && causes.contains("127.0.0.1"),
        "{causes}"
    );
    ui.browser.click("uploads")?;
    ui.browser.wait_for("No consumer is connected")?;
    Ok(())
}

#[test]
fn consumer_of_a_stream_shows_how_far_it_is_behind() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue_with("events", |arguments| {
        arguments.put("x-queue-type", "stream");
    })?;
    ui.client.consume("events", false, 1)?;
    let events = (0..3).map(|_| (to_queue("events"), true, b"event".to_vec()));
    ui.client.publish_all(events)?;
    wait_until(HANG, || {
        let queue = ui.broker.api("/api/queues/%2F/events")?;
        Ok(queue["consumer_details"][0]["stream_lag"] == 2)
    })?;
    ui.go("#/queues/%2F/events")?;
    ui.browser.wait_for("Behind")?;
    ensure!(ui.browser.problems()?.is_empty());
    Ok(())
}

#[test]
fn scaled_consumers_have_a_reason() -> Result<()> {
    let ui = UiSession::start()?;
    // The operator sends such reports.
    ui.browser.run(
        "fetch('api/warren/scaling', {
            method: 'PUT',
            headers: {authorization: sessionStorage.getItem('authorization')},
            body: JSON.stringify({consumers: [{
                name: 'mail', vhost: '/', queue: 'orders', target: 'Deployment mail',
                current_replicas: 2, wanted_replicas: 5, reason: 'Backlog',
            }]}),
        })",
    )?;
    ui.browser.wait_for("2, soon 5")?;
    ui.browser
        .wait_for("complete the backlog within drainWithin")?;
    Ok(())
}

/// The text of elements that are wider than the window.
const WIDE: &str = "const found = [...document.querySelectorAll('#page > * *')]
    .filter((element) => !element.closest('nav, .scroll, svg') && element.getBoundingClientRect().right > innerWidth + 1);
    return found.map((element) => element.outerHTML.slice(0, 200));";

#[test]
fn all_views_fit_on_a_phone() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.reject_orders()?;
    let long = "a-queue-with-a-very-long-name-".repeat(8);
    ui.client.declare_queue(&long, true, false)?;
    ui.publish(&long, &["{}"])?;
    ui.add_shovel("copies", &long, "orders.archive")?;
    for is_dark in [false, true] {
        ui.browser.show_on(Screen {
            width: 360,
            height: 740,
            is_dark,
        })?;
        for (view, text) in [
            ("#/", "need attention"),
            ("#/queues", "orders.dead"),
            (&format!("#/queues/%2F/{long}"), "Settings"),
            ("#/dead-letters", "orders.dead"),
            ("#/exchanges", "amq.topic"),
            ("#/exchanges/%2F/amq.topic", "0 bindings"),
            ("#/connections", "127.0.0.1"),
            ("#/shovels", long.as_str()),
        ] {
            ui.go(view)?;
            ui.browser.wait_for(text)?;
            let wide = ui.browser.run(WIDE)?;
            ensure!(wide == Value::Array(Vec::new()), "{view}: {wide}");
        }
    }
    ensure!(ui.browser.problems()?.is_empty());
    Ok(())
}

#[test]
fn shovel_moves_the_messages_of_a_queue() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("orders", true, false)?;
    ui.publish("orders", &["one", "two"])?;
    ui.add_shovel("to-archive", "orders", "orders.archive")?;
    ui.browser.wait_for("Running")?;
    wait_until(HANG, || Ok(ui.ready("orders.archive")? == 2))?;
    ui.browser.click("Delete")?;
    ui.browser.click("Delete the shovel")?;
    ui.browser.wait_for("No shovel moves messages.")?;
    ensure!(ui.broker.api("/api/shovels")? == Value::Array(Vec::new()));
    ensure!(ui.browser.problems()?.is_empty());
    Ok(())
}

/// Writes the picture of the documentation if `WARREN_UPDATE` is set.
#[test]
fn overview_shows_the_urgent_queues_first() -> Result<()> {
    const PICTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/management-ui.png");
    let mut ui = UiSession::start()?;
    ui.reject_orders()?;
    for queue in ["invoices", "labels", "payments"] {
        ui.client.declare_queue(queue, true, false)?;
    }
    let bodies = vec!["{}"; 2_340];
    ui.publish("invoices", &bodies)?;
    ui.client.consume("labels", false, 10)?;
    ui.browser.wait_for("2 queues need attention")?;
    let names = ui.browser.run(
        "return [...document.querySelectorAll('tbody .name')].slice(0, 2).map((name) => name.textContent)",
    )?;
    ensure!(
        names == serde_json::json!(["invoices", "orders.dead"]),
        "{names}"
    );
    if std::env::var_os("WARREN_UPDATE").is_some() {
        ui.browser.show_on(Screen {
            height: 620,
            ..DESKTOP
        })?;
        std::fs::write(PICTURE, BASE64_STANDARD.decode(ui.browser.screenshot()?)?)?;
    }
    Ok(())
}

//! The management UI in a real browser, on a real broker.

mod administration;
mod appearance;
mod backup;
mod charts;
mod interruptions;
mod limits;
mod login;
mod messages;
mod migration;
mod queues;

use std::thread;

use anyhow::{Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use warren_amqp::{ToServer, basic};
use warren_testkit::{
    Broker, Browser, Connection, DataDirectory, HANG, Screen, request_as, to_queue, wait_until,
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

    /// Opens a view by the part of its address from the `#`, and waits for it.
    fn go(&self, view: &str) -> Result<()> {
        self.browser.run(&format!("location.hash = '{view}'"))?;
        let (path, _query) = view.split_once('?').unwrap_or((view, ""));
        let id = path.replace('#', "view");
        self.browser.wait_at(&format!("//*[@id = '{id}']"))
    }

    /// Opens a dialog with this button, and completes it.
    fn submit(&self, button: &str, fields: &[(&str, &str)]) -> Result<()> {
        self.browser.click(button)?;
        self.complete(fields)
    }

    /// Clicks on an action in the view's menu.
    fn pick(&self, action: &str) -> Result<()> {
        self.browser.click("More")?;
        self.browser
            .click_at(&format!("//*[@popover]/button[. = '{action}']"))
    }

    /// Confirms the open dialog, and waits for its success.
    fn complete(&self, fields: &[(&str, &str)]) -> Result<()> {
        self.confirm(fields)?;
        self.browser.wait_at("//body[not(dialog)]")
    }

    /// Fills fields of the open dialog by their labels, and clicks on its action.
    fn confirm(&self, fields: &[(&str, &str)]) -> Result<()> {
        for &(label, value) in fields {
            if label == "Virtual host" {
                self.browser.choose("//select[@name = 'vhost']", value)?;
            } else {
                self.browser.type_into(label, value)?;
            }
        }
        self.browser.click_at("//dialog//button[not(@type)]")
    }

    /// Opens the first message in the list on screen.
    fn open_first_message(&self) -> Result<()> {
        self.browser.click_at("//button[@class = 'preview']")?;
        self.browser.wait_at("//pre")
    }

    /// Fails if the console has an error, except the 404 with which the UI learns that a new name is free.
    fn check_console(&self) -> Result<()> {
        let mut problems = self.browser.problems()?;
        problems.retain(|it| !(it.contains("/api/") && it.contains("status of 404")));
        ensure!(problems.is_empty(), "{problems:?}");
        Ok(())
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
        self.submit(
            "Add a shovel",
            &[
                ("Name", name),
                ("Virtual host", "/"),
                ("Source name", from),
                ("Destination name", to),
            ],
        )
    }

    /// Creates a virtual host with a queue, an exchange, a binding and a policy that all have this name.
    fn add_objects(&self, vhost: &str, name: &str) -> Result<()> {
        let limit = json!({"max-length": 9_007_199_254_740_993_u64});
        self.import(&json!({
            "vhosts": [{"name": vhost}],
            "queues": [{"vhost": vhost, "name": name, "durable": true}],
            "exchanges": [{"vhost": vhost, "name": name, "type": "topic", "durable": true}],
            "bindings": [{"vhost": vhost, "source": name, "destination": name, "destination_type": "queue", "routing_key": name}],
            "policies": [{"vhost": vhost, "name": name, "pattern": "", "definition": limit}],
        }))
    }

    fn import(&self, definitions: &Value) -> Result<()> {
        let (status, answer) = request_as(
            "guest:guest",
            self.broker.management,
            "POST",
            "/api/definitions",
            Some(definitions),
        )?;
        ensure!(status == 204, "{answer}");
        Ok(())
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
fn dialog_for_an_empty_queue_asks_again_after_messages_have_arrived() -> Result<()> {
    for action in ["Purge messages", "Delete queue"] {
        let mut ui = UiSession::start()?;
        ui.client.declare_queue("orders", true, false)?;
        ui.browser.click("orders")?;
        ui.browser.wait_for("The queue is empty")?;
        ui.pick(action)?;
        ui.browser.wait_for("permanently deletes")?;
        ui.publish("orders", &["late"])?;
        ui.browser
            .click_at("//dialog//button[starts-with(., 'Delete')]")?;
        ui.browser.wait_for("New messages have arrived")?;
        ensure!(ui.ready("orders")? == 1);
    }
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
    ui.pick("Purge messages")?;
    ui.browser.wait_for("permanently deletes")?;
    ui.browser
        .click_at("//dialog//button[starts-with(., 'Delete')]")?;
    ui.browser.wait_for("Queue purged.")?;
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
        .wait_for("2 messages are waiting in this dead-letter queue")?;
    ui.browser.click("orders.dead")?;
    ui.submit("Replay all", &[])?;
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
    ui.pick("Move messages")?;
    ui.browser.type_into("To queue", "ne")?;
    ui.browser.click_at("//dialog//button[. = 'Move']")?;
    ui.browser.wait_for("does not exist in this virtual host")?;
    // The field then contains `new`.
    ui.browser.type_into("To queue", "w")?;
    ui.browser.click_at("//dialog//button[. = 'Move']")?;
    ui.browser.wait_for("2 messages moved.")?;
    ensure!((ui.ready("old")?, ui.ready("new")?) == (0, 2));
    ui.go("#/queues/%2F/new")?;
    ui.pick("Discard messages")?;
    ui.complete(&[])?;
    ensure!(ui.ready("new")? == 1);
    Ok(())
}

#[test]
fn move_to_a_queue_that_expires_needs_a_confirmation() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue_with("new", |arguments| {
        arguments.put("x-expires", 3_600_000);
        arguments.put("x-message-ttl", 3_600_000);
    })?;
    ui.client.declare_queue("old", true, false)?;
    ui.publish("old", &["one"])?;
    ui.go("#/queues/%2F/old")?;
    ui.pick("Move messages")?;
    ui.confirm(&[("To queue", "new")])?;
    ui.browser
        .wait_for("new expires when unused, losing its messages")?;
    ui.browser.wait_for("only for a limited time")?;
    ensure!(ui.ready("old")? == 1);
    ui.browser.click_at("//dialog//*[@type = 'checkbox']")?;
    ui.complete(&[])?;
    ensure!(ui.ready("new")? == 1);
    Ok(())
}

#[test]
fn stop_ends_a_discard_after_the_current_batch() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("orders", true, false)?;
    ui.publish("orders", &["order"; 1_000])?;
    ui.go("#/queues/%2F/orders")?;
    ui.pick("Discard messages")?;
    // A click through the driver could come after the last batch.
    ui.browser.run(
        "const cancel = document.querySelector('dialog [type = button]');
        new MutationObserver(() => cancel.click()).observe(cancel, { childList: true });",
    )?;
    // The field contains 1 already. U+E010 is the key End.
    ui.complete(&[("Messages", "\u{e010}000")])?;
    ui.browser
        .wait_for("Stopped early. 400 messages discarded.")?;
    ensure!(ui.ready("orders")? == 600);
    Ok(())
}

#[test]
fn shovel_from_an_exchange_to_itself_is_refused() -> Result<()> {
    let ui = UiSession::start()?;
    ui.go("#/shovels")?;
    ui.browser.click("Add a shovel")?;
    for side in ["src", "dest"] {
        ui.browser
            .choose(&format!("//*[@name = '{side}-kind']"), "exchange")?;
    }
    ui.confirm(&[
        ("Name", "loop"),
        ("Source name", "amq.fanout"),
        ("Destination name", "amq.fanout"),
    ])?;
    ui.browser.wait_for("in a loop")
}

#[test]
fn cancelled_replay_moves_nothing() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.reject_orders()?;
    ui.go("#/queues/%2F/orders.dead")?;
    ui.browser.click("Replay all")?;
    ui.browser.click("Cancel")?;
    ui.browser.wait_at("//body[not(dialog)]")?;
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
    // An idle debug build can use more than 64 MiB, and the alarm must begin only after the publishes.
    let config = "[memory]\nhigh_watermark = 134217728\n";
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

#[test]
fn each_view_names_a_full_virtual_host() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("orders", true, false)?;
    ui.publish("orders", &["one"])?;
    let limit = "/api/vhost-limits/%2F/max-stored-bytes";
    ui.broker.put(limit, &json!({"value": 1}))?;
    ui.go("#/queues")?;
    ui.browser
        .wait_for("max-stored-bytes limit is blocking publishers in /.")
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
        .wait_for(&format!("Publishers are blocked because {reason}"))?;
    let causes =
        "return [...document.querySelectorAll('.causes li')].map((cause) => cause.textContent)";
    let causes = ui.browser.run(causes)?.to_string();
    ensure!(
        causes.contains("uploads") && causes.contains("127.0.0.1"),
        "{causes}"
    );
    ui.browser.click("uploads")?;
    ui.browser.wait_for("Read messages")?;
    ui.browser.wait_for("alarm is blocking publishers")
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
    ui.browser.wait_for("Lag")?;
    ensure!(ui.browser.problems()?.is_empty());
    Ok(())
}

#[test]
fn scaled_consumers_have_a_reason() -> Result<()> {
    let ui = UiSession::start()?;
    // The operator sends such reports.
    let consumer = json!({
        "name": "mail", "vhost": "/", "queue": "orders", "target": "Deployment mail",
        "current_replicas": 2, "wanted_replicas": 5, "reason": "Backlog",
    });
    ui.broker
        .put("/api/warren/scaling", &json!({"consumers": [consumer]}))?;
    ui.browser.wait_for("2, scaling to 5")?;
    ui.browser
        .wait_for("clear the backlog within drainWithin")?;
    Ok(())
}

#[test]
fn failed_shovel_shows_its_ends_and_is_on_the_overview() -> Result<()> {
    let ui = UiSession::start()?;
    ui.go("#/shovels")?;
    ui.submit(
        "Add a shovel",
        &[
            ("Name", "far"),
            ("Source name", "orders"),
            ("Source URI", "amqp://127.0.0.1:1"),
            ("Destination name", "copies"),
        ],
    )?;
    ui.browser
        .wait_at("//tr[contains(., 'Failed') and contains(., 'queue orders')]")?;
    ui.go("#/")?;
    ui.browser.wait_for("is not moving messages")
}

#[test]
fn filter_finds_a_connection_by_more_than_its_address() -> Result<()> {
    let ui = UiSession::start()?;
    ui.go("#/connections?name=gues")?;
    ui.browser.wait_at("//td[. = 'guest']")?;
    ui.browser.type_into("Filter by name", "x")?;
    ui.browser.wait_for("No connections match the filter.")
}

#[test]
fn connection_is_closed() -> Result<()> {
    let ui = UiSession::start()?;
    ui.go("#/connections")?;
    ui.browser.click_at("//tbody//a")?;
    ui.browser.click_at("//button[starts-with(., 'Close')]")?;
    ui.complete(&[])?;
    ui.browser.wait_at("//*[@class = 'note success']")
}

#[test]
fn lists_are_filtered_by_a_pattern_and_sorted_both_ways() -> Result<()> {
    let ui = UiSession::start()?;
    for name in ["a1", "a2", "b3"] {
        ui.add_objects("/", name)?;
    }
    // The browser filters policies, and the broker filters queues.
    for view in ["#/policies", "#/queues"] {
        ui.go(view)?;
        ui.browser.type_into("Filter by name", "^a[0-9]")?;
        ui.browser.wait_for("match the filter")?;
        ui.browser.click("Regex")?;
        ui.browser.wait_at("//tbody[count(tr) = 2]")?;
    }
    for (order, first) in [("ascending", "a1"), ("descending", "a2")] {
        ui.browser.click("Queue")?;
        ui.browser
            .wait_at(&format!("//th[@aria-sort = '{order}']"))?;
        ui.browser
            .wait_at(&format!("//tbody/tr[1]//a[. = '{first}']"))?;
    }
    ui.check_console()
}

#[test]
fn shovel_moves_the_messages_of_a_queue() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("orders", true, false)?;
    ui.publish("orders", &["one", "two"])?;
    ui.add_shovel("to-archive", "orders", "orders.archive")?;
    ui.browser.wait_for("Running")?;
    wait_until(HANG, || Ok(ui.ready("orders.archive")? == 2))?;
    ui.submit("Restart", &[])?;
    ui.browser.click("Delete")?;
    ui.browser.click("Delete the shovel")?;
    ui.browser.wait_for("No shovels to show.")?;
    ensure!(ui.broker.api("/api/shovels")? == Value::Array(Vec::new()));
    ui.check_console()
}

/// Writes the picture of the documentation if `WARREN_UPDATE` is set.
#[test]
fn overview_shows_the_urgent_queues_first() -> Result<()> {
    const PICTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/management-ui.png");
    let mut ui = UiSession::start()?;
    ui.reject_orders()?;
    for queue in ["invoices", "labels", "payments"] {
        ui.client.declare_queue(queue, true, false)?;
    }
    let bodies = vec!["{}"; 2_340];
    ui.publish("invoices", &bodies)?;
    ui.client.consume("labels", false, 10)?;
    ui.browser.wait_for("1 queue needs attention")?;
    let names = ui.browser.run(
        "return [...document.querySelectorAll('tbody .name')].slice(0, 2).map((name) => name.textContent)",
    )?;
    ensure!(names == json!(["invoices", "orders.dead"]), "{names}");
    if std::env::var_os("WARREN_UPDATE").is_some() {
        ui.browser.show_on(Screen {
            height: 576,
            ..DESKTOP
        })?;
        std::fs::write(PICTURE, BASE64_STANDARD.decode(ui.browser.screenshot()?)?)?;
    }
    Ok(())
}

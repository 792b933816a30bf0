//! The message workbench: messages appear exactly as they were published, and actions affect only the selected ones.

use std::sync::atomic::Ordering;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_amqp::{Failure, ToServer};
use warren_testkit::{Connection, HANG, to_queue, wait_until};

use super::UiSession;
use super::interruptions::start_lossy_proxy;

const ORDERS: &str = "#/queues/%2F/orders";
const DEAD_LETTERS: &str = "#/queues/%2F/dead";

const SEARCH_BOX: &str = "Search payloads and headers";

/// WebDriver's code for the Enter key.
const ENTER: char = '\u{e007}';

impl UiSession {
    fn read_first_message(&self, queue_view: &str) -> Result<()> {
        self.go(queue_view)?;
        self.browser.click("Read messages")?;
        self.open_first_message()
    }

    /// Lets messages expire in `source`, which dead-letters them to `dead`. Replayed messages don't expire again.
    fn dead_letter(&mut self, source: &str, bodies: &[impl AsRef<str>]) -> Result<()> {
        let (before, _consumers) = self.client.declare_queue("dead", true, false)?;
        self.client.declare_queue_with(source, |arguments| {
            arguments
                .put("x-dead-letter-exchange", "")
                .put("x-dead-letter-routing-key", "dead");
        })?;
        let policy = json!({"pattern": format!("^{source}$"), "definition": {"message-ttl": 0}});
        self.broker.put("/api/policies/%2F/expire", &policy)?;
        let messages = bodies
            .iter()
            .map(|body| (to_queue(source), true, body.as_ref().into()));
        self.client.publish_all(messages)?;
        let expected = before + bodies.len() as u32;
        wait_until(HANG, || Ok(self.ready("dead")? == expected))?;
        let policy = json!({"pattern": "^$", "definition": {"message-ttl": 0}});
        self.broker.put("/api/policies/%2F/expire", &policy)
    }

    fn search(&self, text: &str) -> Result<()> {
        self.browser
            .type_into(SEARCH_BOX, &format!("{text}{ENTER}"))
    }

    /// Ticks the checkbox of the message whose row contains this text.
    fn select(&self, text: &str) -> Result<()> {
        self.browser
            .click_at(&format!("//tr[contains(., '{text}')]//input"))
    }

    /// Opens the dialog that replays, moves or discards the selection.
    fn act_on_selection(&self, action: &str) -> Result<()> {
        self.browser
            .click_at(&format!("//button[@aria-label = '{action} selected']"))
    }

    /// Consumes a whole queue, and checks that it held these messages in this order, none of them delivered before.
    fn check_contents(&mut self, queue: &str, expected: &[impl AsRef<str>]) -> Result<()> {
        assert_eq!(self.ready(queue)? as usize, expected.len(), "{queue}");
        let mut consumer = Connection::with_channel(self.broker.address)?;
        consumer.consume(queue, true, 0)?;
        for body in expected {
            let message = consumer.receive_message()?;
            ensure!(
                message.body == body.as_ref().as_bytes() && !message.redelivered,
                "expected {} in {queue}, got {message:?}",
                body.as_ref()
            );
        }
        Ok(())
    }
}

fn orders(count: usize) -> Vec<String> {
    (0..count)
        .map(|number| format!(r#"{{"order":"A-{number:06}","total":19.90}}"#))
        .collect()
}

#[test]
fn one_order_among_100_000_dead_letters_is_found_and_replayed() -> Result<()> {
    let mut ui = UiSession::start()?;
    let mut orders = orders(100_000);
    ui.dead_letter("orders", &orders)?;
    ui.go("#/dead-letters")?;
    ui.browser.click("dead")?;
    ui.browser.wait_at("//button[. = 'Expired 100,000']")?;

    let start = Instant::now();
    ui.search("a-087654")?;
    ui.browser.wait_for("1 match in 100,000 messages")?;
    println!("searched 100,000 dead letters in {:?}", start.elapsed());
    ui.select("A-087654")?;
    ui.act_on_selection("Replay")?;
    ui.browser.wait_for("Replay 1 message from dead?")?;
    ui.complete(&[])?;
    ui.browser.wait_for("1 message replayed.")?;
    println!("found and replayed one in {:?}", start.elapsed());
    ui.browser.wait_for("0 matches in 99,999 messages")?;

    let replayed = orders.remove(87_654);
    ui.check_contents("orders", &[replayed])?;
    ui.check_contents("dead", &orders)?;
    ui.check_console()
}

#[test]
fn dead_letter_shows_why_its_last_attempt_failed() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.dead_letter("orders", &orders(2))?;
    ui.client.publish(to_queue("orders"), true, b"poison")?;
    ui.client.consume("orders", false, 1)?;
    let job = ui.client.receive_message()?;
    let fail = Failure::Signal(15).method(job.delivery_tag, false);
    ui.client.send(1, ToServer::JobFail(fail))?;
    wait_until(HANG, || Ok(ui.ready("dead")? == 3))?;
    ui.go(DEAD_LETTERS)?;
    ui.browser
        .click_at("//td[@data-label = 'Last failure'][. = 'killed by signal 15']")?;
    ui.browser
        .wait_at("//dt[. = 'last failure']/following-sibling::dd[. = 'killed by signal 15']")?;
    ui.check_console()
}

#[test]
fn all_matches_of_a_filter_are_discarded() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.dead_letter("invoices", &["first invoice"])?;
    // More than two requests' worth.
    ui.dead_letter("orders", &orders(2_500))?;
    ui.dead_letter("invoices", &["second invoice"])?;
    ui.go(DEAD_LETTERS)?;
    // A selection must not outlive the filter that it was made under.
    ui.select("first invoice")?;
    ui.browser.click("orders 2,500")?;
    ui.browser.wait_for("2,500 matches in 2,502 messages")?;
    ui.browser.click("Next")?;
    ui.browser.wait_for("A-000020")?;
    ui.browser.click("Select all 2,500")?;
    ui.act_on_selection("Discard")?;
    ui.browser.wait_for("Discard 2,500 messages from dead?")?;
    ui.complete(&[])?;
    ui.browser.wait_for("2,500 messages discarded.")?;
    ui.browser.click("orders 0")?;
    ui.browser.wait_for("second invoice")?;
    ui.check_contents("dead", &["first invoice", "second invoice"])?;
    ensure!(ui.ready("orders")? == 0);
    ui.check_console()
}

#[test]
fn replay_of_all_gets_past_messages_whose_source_is_gone() -> Result<()> {
    let mut ui = UiSession::start()?;
    // More than one search step.
    ui.dead_letter("orders", &orders(10_100))?;
    ui.client.delete_queue("orders")?;
    ui.dead_letter("invoices", &["one", "two"])?;
    ui.go(DEAD_LETTERS)?;
    ui.submit("Replay all", &[])?;
    ui.browser
        .wait_for("2 messages replayed. 10,100 skipped:")?;
    ui.check_contents("invoices", &["one", "two"])
}

#[test]
fn overview_mentions_dead_letters_in_its_headline() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.dead_letter("orders", &["one"])?;
    ui.browser
        .wait_at("//h1[contains(., 'Dead letters are waiting')]")?;
    ui.client.purge_queue("dead")?;
    ui.browser.wait_for("No queues need attention")
}

#[test]
fn message_that_has_gone_is_reported_and_no_other_takes_its_place() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.dead_letter("orders", &["one", "two", "three"])?;
    ui.go(DEAD_LETTERS)?;
    ui.select("one")?;
    ui.select("three")?;
    ui.client.get("dead")?.context("the first dead letter")?;
    ui.act_on_selection("Replay")?;
    ui.complete(&[])?;
    ui.browser.wait_for("1 message replayed. 1 skipped:")?;
    ui.check_contents("orders", &["three"])?;
    ui.check_contents("dead", &["two"])
}

#[test]
fn selected_messages_of_an_ordinary_queue_are_moved_in_queue_order() -> Result<()> {
    let mut ui = UiSession::start()?;
    for queue in ["orders", "parked"] {
        ui.client.declare_queue(queue, true, false)?;
    }
    ui.publish("orders", &["one", "two", "three", "four"])?;
    ui.go(ORDERS)?;
    ui.browser.click("Read messages")?;
    ui.select("four")?;
    ui.select("two")?;
    ui.act_on_selection("Move")?;
    ui.complete(&[("To queue", "parked")])?;
    ui.browser.wait_for("2 messages moved.")?;
    let searches = ui.browser.run(
        "return performance.getEntriesByType('resource').filter(({ name }) => name.includes('/search')).length",
    )?;
    ensure!(searches == 0, "the queue was scanned without a search");
    ui.check_contents("parked", &["two", "four"])?;
    ui.check_contents("orders", &["one", "three"])
}

#[test]
fn interrupted_replay_is_finished_by_trying_again_after_a_reload() -> Result<()> {
    let mut ui = UiSession::start_logged_out("")?;
    let orders = orders(1_500);
    ui.dead_letter("invoices", &["invoice"])?;
    ui.dead_letter("orders", &orders)?;
    let (proxy, drops) = start_lossy_proxy(ui.broker.management)?;
    ui.browser.open(&format!("http://{proxy}/{DEAD_LETTERS}"))?;
    ui.log_in("guest")?;
    ui.search("total")?;
    ui.browser.click("Select all 1,500")?;
    ui.act_on_selection("Replay")?;
    drops.store(true, Ordering::SeqCst);
    ui.complete(&[])?;
    ui.browser.wait_for("so you can try again")?;

    // A failover ends the session, which reloads the page.
    ui.browser
        .run("document.body.id = 'before'; location.reload()")?;
    ui.browser
        .wait_at("//body[not(@id)]//*[@class = 'selection active']")?;
    ui.browser.wait_for("matches in")?;
    ui.act_on_selection("Replay")?;
    ui.complete(&[])?;
    ui.browser.wait_for("0 matches in 1 message")?;
    ui.check_contents("orders", &orders)?;
    ui.check_contents("dead", &["invoice"])
}

#[test]
fn cancelled_search_keeps_its_matches_and_says_that_it_is_incomplete() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("orders", true, false)?;
    ui.publish("orders", &["order"; 25_000])?;
    ui.go(ORDERS)?;
    // A click through the driver could come after the last step.
    ui.browser.run(
        "const section = document.getElementById('messages');
        new MutationObserver(() => section.querySelector('progress[value] + button')?.click())
            .observe(section, { subtree: true, attributes: true });",
    )?;
    ui.search("order")?;
    ui.browser.wait_for("The search stopped after")?;
    ui.browser.wait_for("found so far")?;
    ui.open_first_message()?;
    ui.check_console()
}

#[test]
fn refresh_keeps_the_search_text_focus_selection_and_open_message() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue_with("orders", |arguments| {
        arguments
            .put("x-dead-letter-exchange", "")
            .put("x-dead-letter-routing-key", "dead");
    })?;
    ui.publish("orders", &["one", "two"])?;
    ui.read_first_message(ORDERS)?;
    ui.select("two")?;
    ui.browser.type_into(SEARCH_BOX, "unfinished")?;
    // The next refresh removes this warning, which shifts everything below it.
    let warning = "//p[starts-with(., 'The dead-letter queue')]";
    ui.browser.wait_at(warning)?;
    ui.client.declare_queue("dead", true, false)?;
    ui.browser.wait_at(&format!("//body[not(.{warning})]"))?;
    let state = ui.browser.run(
        "return [
            document.activeElement.value,
            document.querySelector('tbody:has(:checked) .preview').textContent,
            document.querySelector('pre').textContent,
        ]",
    )?;
    assert_eq!(state, json!(["unfinished", "two", "one"]));
    Ok(())
}

#[test]
fn workbench_with_an_open_message_is_accessible_and_fits_on_a_phone() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.dead_letter(&"AVeryLongNameWithoutABreak".repeat(8), &orders(30))?;
    ui.dead_letter("orders", &["order"])?;
    ui.go(DEAD_LETTERS)?;
    ui.search("order")?;
    ui.browser.wait_for("31 matches")?;
    ui.browser.click("Expired 31")?;
    ui.select("A-000001")?;
    ui.open_first_message()?;
    ui.browser
        .click_at("//summary[starts-with(., 'x-death')]")?;
    ui.check_appearance()?;
    ui.act_on_selection("Move")?;
    ui.check_appearance()?;
    ui.check_console()
}

#[test]
fn invalid_filter_in_the_address_is_explained_and_can_be_removed() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.dead_letter("orders", &["first order"])?;
    ui.go(&format!("{DEAD_LETTERS}?reason=bored"))?;
    ui.browser
        .wait_at("//*[@role = 'alert' and contains(., 'delivery_limit')]")?;
    ui.browser.click("bored 0")?;
    ui.browser.wait_for("first order")
}

#[test]
fn numbers_and_headers_are_published_and_shown_exactly() -> Result<()> {
    const PAYLOAD: &str = r#"{"id":9007199254740993,"p":1.10}"#;
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("orders", true, false)?;
    ui.go(ORDERS)?;
    ui.browser.click("Publish")?;
    ui.browser.click("+ entry")?;
    ui.browser.click_at("//summary[. = 'Properties']")?;
    ui.browser.choose("//*[@class='entry']/select", "Number")?;
    ui.complete(&[
        ("Payload", PAYLOAD),
        ("Key", "type"),
        ("Value", "9007199254740995"),
        ("type", "order"),
    ])?;
    assert_eq!(
        ui.broker.api("/api/warren/queues/%2F/orders/messages")?[0]["properties"],
        json!({"delivery_mode": 2, "type": "order", "headers": {"type": 9_007_199_254_740_995_u64}})
    );
    ui.read_first_message(ORDERS)?;
    ui.browser.wait_at("//div[dt = 'type' and dd = 'order']")?;
    ui.browser.wait_for("type int64 9007199254740995")?;
    let shown = "return document.querySelector('pre').textContent";
    assert_eq!(
        ui.browser.run(shown)?,
        "{\n  \"id\": 9007199254740993,\n  \"p\": 1.10\n}"
    );
    ui.browser.click("Exact text")?;
    assert_eq!(ui.browser.run(shown)?, PAYLOAD);
    Ok(())
}

#[test]
fn download_refuses_another_message_with_the_same_beginning() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("orders", true, false)?;
    let start = "x".repeat(20_000);
    ui.publish("orders", &[&format!("{start}1"), &format!("{start}2")])?;
    ui.read_first_message(ORDERS)?;
    ui.client.get("orders")?;
    ui.browser.click("Download")?;
    ui.browser.wait_for("is no longer in the queue")
}

#[test]
fn long_text_shows_its_invisible_characters_and_is_downloaded_whole() -> Result<()> {
    // The UI cuts this text inside a character.
    let payload = format!("\u{feff}\r\u{3164}{}", "€".repeat(10_000));
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("orders", true, false)?;
    ui.publish("orders", &[&payload])?;
    ui.read_first_message(ORDERS)?;
    ui.browser
        .wait_at("//pre[starts-with(., 'U+FEFFU+000DU+3164€€')]")?;
    ui.browser.wait_for("These are the first 20,000 bytes.")?;
    let downloads = tempfile::tempdir()?;
    let file = ui
        .browser
        .download(downloads.path(), || ui.browser.click("Download"))?;
    ensure!(std::fs::read_to_string(file)? == payload);
    Ok(())
}

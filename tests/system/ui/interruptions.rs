//! Actions whose connection or session ends.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::Result;
use serde_json::json;

use super::UiSession;

const ORDERS: &str = "#/queues/%2F/orders";

/// Starts a proxy. If the returned flag is set, it clears the flag, and closes the connection instead of the next response to a `POST`.
pub(super) fn start_lossy_proxy(broker: SocketAddr) -> Result<(SocketAddr, Arc<AtomicBool>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let drops = Arc::new(AtomicBool::new(false));
    let started = (listener.local_addr()?, Arc::clone(&drops));
    thread::spawn(move || {
        for browser in listener.incoming().flatten() {
            let drops = Arc::clone(&drops);
            thread::spawn(move || forward(&browser, &TcpStream::connect(broker)?, &drops));
        }
    });
    Ok(started)
}

fn forward(browser: &TcpStream, broker: &TcpStream, drops: &AtomicBool) -> io::Result<()> {
    let is_chosen = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| copy_while(broker, browser, |_| !is_chosen.load(Ordering::SeqCst)));
        copy_while(browser, broker, |request| {
            if request.starts_with(b"POST ") && drops.swap(false, Ordering::SeqCst) {
                is_chosen.store(true, Ordering::SeqCst);
            }
            true
        })
    })
}

fn copy_while(
    mut from: &TcpStream,
    mut to: &TcpStream,
    passes: impl Fn(&[u8]) -> bool,
) -> io::Result<()> {
    let mut buffer = [0; 16_384];
    while let Ok(length @ 1..) = from.read(&mut buffer)
        && passes(&buffer[..length])
    {
        to.write_all(&buffer[..length])?;
    }
    to.shutdown(Shutdown::Both)
}

#[test]
fn discard_whose_response_is_lost_happens_once() -> Result<()> {
    let mut ui = UiSession::start_logged_out("")?;
    ui.client.declare_queue("orders", true, false)?;
    ui.publish("orders", &["one", "two", "three"])?;
    let (proxy, drops) = start_lossy_proxy(ui.broker.management)?;
    ui.browser.open(&format!("http://{proxy}/{ORDERS}"))?;
    ui.log_in("guest")?;
    ui.pick("Discard messages")?;
    drops.store(true, Ordering::SeqCst);
    ui.complete(&[])?;
    assert_eq!(ui.ready("orders")?, 2);
    ui.browser.wait_for("may have taken effect")
}

#[test]
fn back_closes_the_dialog_of_the_previous_view() -> Result<()> {
    let mut ui = UiSession::start()?;
    for queue in ["invoices", "orders"] {
        ui.client.declare_queue(queue, true, false)?;
        ui.go(&format!("#/queues/%2F/{queue}"))?;
    }
    ui.pick("Purge messages")?;
    ui.browser.wait_at("//dialog")?;
    ui.browser.run("history.back()")?;
    ui.browser.wait_at("//body[not(dialog)]")
}

#[test]
fn interrupted_action_is_reported_after_the_next_login() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("orders", true, false)?;
    ui.go(ORDERS)?;
    ui.pick("Discard messages")?;
    ui.broker.freeze()?;
    ui.confirm(&[])?;
    ui.browser.run("localStorage.clear()")?;
    ui.browser.open("about:blank")?;
    ui.broker.resume()?;
    ui.browser
        .open(&format!("http://{}/", ui.broker.management))?;
    ui.log_in("guest")?;
    ui.browser.wait_for("Log out guest")?;
    ui.browser
        .wait_for("(Discard messages from the head of orders, virtual host /)")?;
    ui.browser.wait_for("may have taken effect")
}

#[test]
fn error_is_not_shown_to_the_next_user() -> Result<()> {
    let mut ui = UiSession::start_logged_out("")?;
    ui.client.declare_queue("orders", true, false)?;
    let user = json!({"password": "secret", "tags": "administrator"});
    ui.broker.put("/api/users/next", &user)?;
    let (proxy, drops) = start_lossy_proxy(ui.broker.management)?;
    ui.browser.open(&format!("http://{proxy}/{ORDERS}"))?;
    ui.log_in("guest")?;
    ui.pick("Discard messages")?;
    drops.store(true, Ordering::SeqCst);
    ui.complete(&[])?;
    ui.browser.wait_for("may have taken effect")?;
    ui.browser.run("localStorage.clear(); location.reload()")?;
    ui.browser.type_into("User", "next")?;
    ui.browser.type_into("Password", "secret")?;
    ui.browser.click("Log in")?;
    ui.browser.wait_for("Log out next")?;
    ui.browser.wait_at("//body[not(.//*[@class = 'note'])]")
}

#[test]
fn unknown_outcome_in_an_open_dialog_survives_a_reload() -> Result<()> {
    let mut ui = UiSession::start_logged_out("")?;
    ui.client.declare_queue("orders", true, false)?;
    let (proxy, drops) = start_lossy_proxy(ui.broker.management)?;
    ui.browser.open(&format!("http://{proxy}/{ORDERS}"))?;
    ui.log_in("guest")?;
    ui.browser.click("Publish")?;
    drops.store(true, Ordering::SeqCst);
    ui.confirm(&[("Payload", "one")])?;
    ui.browser.wait_for("may have taken effect")?;
    ui.browser.run("location.reload()")?;
    ui.browser.wait_at("//body[not(dialog)]")?;
    ui.browser.wait_for("may have taken effect")
}

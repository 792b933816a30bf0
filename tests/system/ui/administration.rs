//! Objects that a person creates, changes and deletes in the UI.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_amqp::{ToServer, basic};
use warren_testkit::{Cluster, Connection, HANG, wait_until};

use super::UiSession;

#[test]
fn newcomer_does_the_first_steps_without_a_terminal() -> Result<()> {
    let ui = UiSession::start()?;
    ui.go("#/vhosts")?;
    ui.submit("Add a virtual host", &[("Name", "shop")])?;
    ui.go("#/users")?;
    ui.submit(
        "Add a user",
        &[
            ("Name", "app"),
            ("Password", "secret"),
            ("Repeat", "secret"),
        ],
    )?;
    ui.submit("Set permissions", &[("Virtual host", "shop")])?;
    for name in ["failed", "orders"] {
        let object = [("Name", name), ("Virtual host", "shop")];
        ui.go("#/exchanges")?;
        ui.submit("Add an exchange", &object)?;
        ui.go("#/queues")?;
        ui.submit("Add a queue", &object)?;
        ui.submit(
            "Add a binding",
            &[("From exchange", name), ("Routing key", "new")],
        )?;
    }
    ui.go("#/policies")?;
    ui.browser.click("Add a policy")?;
    ui.browser.click("+ dead-letter-exchange")?;
    ui.complete(&[
        ("Name", "keep"),
        ("Virtual host", "shop"),
        ("Pattern", "^orders$"),
        ("Value", "failed"),
    ])?;
    ui.go("#/exchanges/shop/orders")?;
    ui.submit("Publish", &[("Routing key", "new"), ("Payload", "order 1")])?;

    let mut app = Connection::open_as(ui.broker.address, "app", "secret", "shop")?;
    let message = app.get_to_acknowledge("orders")?.context("a message")?;
    let reject = basic::Reject {
        delivery_tag: message.delivery_tag,
        requeue: false,
    };
    app.send(1, ToServer::BasicReject(reject))?;
    wait_until(HANG, || Ok(app.declare_queue("failed", true, true)?.0 == 1))?;
    ui.go("#/queues/shop/failed")?;
    ui.open_first_message()?;
    ui.browser.wait_for("order 1")?;
    ui.browser
        .wait_at("//div[dt = 'original exchange' and dd = 'orders']")?;
    ui.check_console()
}

#[test]
fn user_keeps_its_passwords_through_other_changes() -> Result<()> {
    let ui = UiSession::start()?;
    ui.broker.put(
        "/api/users/app",
        &json!({"password": "secret", "tags": "own"}),
    )?;
    let rotation = json!({"password": "next", "previous_password_seconds": 3_600, "tags": "own"});
    ui.broker.put("/api/users/app", &rotation)?;
    ui.go("#/users")?;
    ui.browser.click("Add a user")?;
    ui.confirm(&[("Name", "app"), ("Password", "other"), ("Repeat", "other")])?;
    ui.browser.wait_for("This name is already in use.")?;
    ui.browser.click("Cancel")?;
    ui.go("#/users/app")?;
    ui.submit("Set permissions", &[])?;
    ui.submit("Set", &[("Limit", "3")])?;
    ui.browser.click("Change tags")?;
    ui.browser.click_at("//input[@name='monitoring']")?;
    ui.complete(&[])?;
    let user = ui.broker.api("/api/users/app")?;
    assert_eq!(user["tags"], json!(["monitoring", "own"]));
    assert_eq!(user["limits"], json!({"max-connections": 3}));
    for password in ["secret", "next"] {
        Connection::open_as(ui.broker.address, "app", password, "/")?;
    }
    Ok(())
}

#[test]
fn dangerous_dialogs_name_the_virtual_host_and_change_only_that_one() -> Result<()> {
    let ui = UiSession::start()?;
    for vhost in ["billing", "staging"] {
        ui.add_objects(vhost, "a/b%")?;
    }
    ui.browser.choose("//header/select", "staging")?;
    for (view, action, is_in_menu) in [
        ("#/policies", "Delete", false),
        ("#/queues/staging/a%2Fb%25", "Purge messages", true),
        ("#/queues/staging/a%2Fb%25", "Unbind", false),
        ("#/queues/staging/a%2Fb%25", "Delete queue", true),
        ("#/exchanges/staging/a%2Fb%25", "Delete exchange", true),
    ] {
        ui.go(view)?;
        if is_in_menu {
            ui.pick(action)?;
        } else {
            ui.browser.click(action)?;
        }
        ui.browser
            .wait_at("//dialog//h2[contains(., 'Virtual host staging')]")?;
        ui.complete(&[])?;
    }
    let definitions = ui.broker.api("/api/definitions")?;
    for kind in ["policies", "queues", "bindings", "exchanges"] {
        let left = definitions[kind].as_array().context("a list")?;
        ensure!(left.len() == 1 && left[0]["vhost"] == "billing", "{left:?}");
    }
    Ok(())
}

#[test]
fn exported_definitions_restore_a_deleted_virtual_host() -> Result<()> {
    let ui = UiSession::start()?;
    ui.add_objects("shop", "orders")?;
    let before = ui.broker.api("/api/definitions/shop")?;
    let downloads = tempfile::tempdir()?;
    ui.go("#/definitions")?;
    let file = ui
        .browser
        .download(downloads.path(), || ui.submit("Export definitions", &[]))?;
    ui.browser.click("Import definitions")?;
    ui.confirm(&[("File", &file.to_string_lossy()), ("Virtual host", "/")])?;
    ui.browser
        .wait_for("The file contains objects from virtual host shop.")?;
    ui.browser.click("Cancel")?;
    ui.go("#/vhosts/shop")?;
    ui.pick("Delete virtual host")?;
    ui.complete(&[("Type the name", "shop")])?;
    ensure!(ui.broker.api("/api/queues")? == json!([]));
    ui.go("#/definitions")?;
    ui.submit("Import definitions", &[("File", &file.to_string_lossy())])?;
    // The policy has a number that JavaScript would round.
    ui.go("#/policies")?;
    ui.submit("Edit", &[])?;
    assert_eq!(ui.broker.api("/api/definitions/shop")?, before);
    Ok(())
}

#[test]
fn import_of_another_virtual_host_names_the_differences() -> Result<()> {
    let ui = UiSession::start()?;
    let settings = json!({"default_queue_type": "quorum"});
    ui.broker.put("/api/vhosts/shop", &settings)?;
    let file = tempfile::NamedTempFile::with_suffix(".json")?;
    let export = ui.broker.api("/api/definitions/shop")?;
    std::fs::write(file.path(), export.to_string())?;
    ui.go("#/definitions")?;
    ui.browser.click("Import definitions")?;
    let path = file.path().to_string_lossy();
    ui.confirm(&[("File", &path), ("Virtual host", "/")])?;
    ui.browser.wait_for("exported from shop, not /.")?;
    ui.browser
        .wait_for("type is quorum, but / will keep classic.")
}

#[test]
fn open_dialog_does_not_restore_a_revoked_tag() -> Result<()> {
    let ui = UiSession::start()?;
    ui.broker
        .put("/api/users/app", &json!({"tags": "administrator"}))?;
    ui.go("#/users/app")?;
    ui.browser.click("Change tags")?;
    ui.broker.put("/api/users/app", &json!({"tags": ""}))?;
    ui.confirm(&[])?;
    ui.browser
        .wait_for("This object has changed since you opened the dialog.")
}

#[test]
fn open_dialog_does_not_restore_revoked_permissions() -> Result<()> {
    for collection in ["permissions", "topic-permissions"] {
        let ui = UiSession::start()?;
        ui.broker.put("/api/users/app", &json!({"tags": ""}))?;
        let target = format!("/api/{collection}/%2F/app");
        let granted = |read: &str| json!({"exchange": "amq.topic", "configure": "", "write": "", "read": read});
        ui.broker.put(&target, &granted(".*"))?;
        ui.go("#/users/app")?;
        ui.submit("Edit", &[])?;
        ui.browser.click("Edit")?;
        ui.broker.put(&target, &granted(""))?;
        ui.confirm(&[])?;
        ui.browser
            .wait_for("This object has changed since you opened the dialog.")?;
    }
    Ok(())
}

#[test]
fn new_permissions_that_replace_present_ones_need_a_confirmation() -> Result<()> {
    let ui = UiSession::start()?;
    ui.broker.put("/api/users/app", &json!({"tags": ""}))?;
    let present = json!({"configure": "", "write": "^orders$", "read": ""});
    ui.broker.put("/api/permissions/%2F/app", &present)?;
    ui.go("#/users/app")?;
    ui.browser.click("Set permissions")?;
    ui.confirm(&[])?;
    ui.browser.wait_for("write “^orders$”")?;
    ui.browser.click_at("//input[@name = 'consent']")?;
    ui.complete(&[])
}

#[test]
fn deletion_of_an_empty_virtual_host_asks_again_after_messages_have_arrived() -> Result<()> {
    let mut ui = UiSession::start()?;
    ui.client.declare_queue("orders", true, false)?;
    ui.go("#/vhosts/%2F")?;
    ui.pick("Delete virtual host")?;
    ui.browser.wait_for("That includes 0 messages")?;
    ui.publish("orders", &["late"])?;
    ui.confirm(&[("Type the name", "/")])?;
    ui.browser.wait_for("New messages have arrived")?;
    ensure!(ui.ready("orders")? == 1);
    Ok(())
}

#[test]
fn objects_of_the_operator_name_their_declaration() -> Result<()> {
    let ui = UiSession::start()?;
    ui.add_objects("shop", "orders")?;
    let inventory = json!({"value": {"objects": [{"queue": ["shop", "orders"]}]}});
    ui.broker
        .put("/api/global-parameters/warren_namespace_shop_0", &inventory)?;
    ui.go("#/queues")?;
    ui.browser.wait_for("Kubernetes")?;
    ui.go("#/queues/shop/orders")?;
    ui.pick("Delete queue")?;
    ui.browser
        .wait_at("//dialog[contains(., 'its Queue resource in namespace shop')]")
}

#[test]
fn policy_that_displaces_another_needs_a_confirmation() -> Result<()> {
    let ui = UiSession::start()?;
    ui.add_objects("/", "orders")?;
    ui.go("#/policies")?;
    ui.browser.click("Add a policy")?;
    ui.browser.click("+ consumer-timeout")?;
    ui.confirm(&[("Name", "late"), ("Pattern", "^ord"), ("Value", "3600000")])?;
    ui.browser.wait_for("may lose all settings from orders.")?;
    ui.check_appearance()?;
    ui.browser.click_at("//dialog//*[@name = 'consent']")?;
    ui.complete(&[])?;
    ui.broker.api("/api/policies/%2F/late").map(drop)
}

#[test]
fn dead_letter_exchange_that_leads_nowhere_is_named_before_a_loss() -> Result<()> {
    let ui = UiSession::start()?;
    ui.broker
        .put("/api/queues/%2F/orders", &json!({"durable": true}))?;
    ui.go("#/policies")?;
    ui.browser.click("Add a policy")?;
    ui.browser.click("+ dead-letter-exchange")?;
    ui.confirm(&[
        ("Name", "keep"),
        ("Pattern", "^orders$"),
        ("Value", "faild"),
    ])?;
    ui.browser.wait_for("exchange “faild” does not exist.")?;
    ui.browser.click_at("//dialog//*[@name = 'consent']")?;
    ui.complete(&[])?;
    ui.go("#/queues/%2F/orders")?;
    ui.browser.wait_for("exchange “faild” does not exist.")?;
    ui.check_appearance()?;
    ui.broker
        .put("/api/exchanges/%2F/faild", &json!({"type": "fanout"}))?;
    ui.browser.wait_for("exchange “faild” has no bindings.")?;

    let arguments = json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "ded"});
    ui.broker.put(
        "/api/queues/%2F/jobs",
        &json!({"durable": true, "arguments": arguments}),
    )?;
    ui.go("#/queues/%2F/jobs")?;
    ui.browser.wait_for("queue “ded” does not exist.")
}

#[test]
fn displaced_policy_is_found_at_an_exchange_and_behind_many_queues() -> Result<()> {
    let ui = UiSession::start()?;
    let queues: Vec<_> = (1_000..2_000)
        .map(|number| json!({"vhost": "/", "name": format!("q{number}"), "durable": true}))
        .collect();
    ui.import(&json!({
        "queues": queues,
        "policies": [
            {"vhost": "/", "name": "last", "pattern": "^q1999$", "definition": {"dead-letter-exchange": "amq.direct"}},
            {"vhost": "/", "name": "unrouted", "pattern": "topic", "definition": {"alternate-exchange": "amq.fanout"}},
        ],
    }))?;
    ui.go("#/policies")?;
    for (pattern, displaced) in [("^q", "last"), ("^amq", "unrouted")] {
        ui.browser.click("Add a policy")?;
        ui.browser.click("+ consumer-timeout")?;
        ui.browser.choose("//select[@name = 'target']", "all")?;
        ui.confirm(&[("Name", "new"), ("Pattern", pattern), ("Value", "3600000")])?;
        ui.browser
            .wait_for(&format!("may lose all settings from {displaced}"))?;
        ui.browser.click("Cancel")?;
    }
    Ok(())
}

#[test]
fn stopped_follower_is_a_problem() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    cluster.wait_until_complete()?;
    let followers = cluster.followers()?;
    let ui = UiSession::start_logged_out("")?;
    ui.browser.open(&format!(
        "http://{}/#/nodes",
        cluster.node(followers[0])?.management
    ))?;
    ui.log_in("guest")?;
    let version = env!("CARGO_PKG_VERSION");
    ui.browser.wait_at(&format!(
        "//tbody[tr[td = 'leader']]/tr[td = 'follower' and td = '{version}'][2]"
    ))?;
    cluster.kill(followers[1])?;
    ui.browser.wait_for("Unresponsive")?;
    ui.go("#/")?;
    ui.browser
        .wait_for("is unresponsive and is not replicating messages")
}

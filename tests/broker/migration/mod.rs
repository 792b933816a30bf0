//! Migrations from another Warren. `tests/compatibility/differential` runs the same [`scenarios`] with RabbitMQ.

mod scenarios;
mod steps;
mod tenants;

use std::process::Command;
use std::thread;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_testkit::command::output_of;
use warren_testkit::machine::reserved_port::ReservedPort;
use warren_testkit::services::Switch;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, PodFiles, to_queue, wait_until};

use steps::{
    Addresses, CLASSIC, STREAM, check_numbers, fill_queue, refusal, step, take_numbers, wait_for,
};

use super::broker;

fn with_each_source(test: impl Fn(Addresses) -> Result<()>) -> Result<()> {
    let (_directory, source) = broker()?;
    test(Addresses::of(&source))
}

#[test]
fn broker_is_not_its_own_source() -> Result<()> {
    let (_directory, new) = broker()?;
    let reason = refusal(&new, &Addresses::of(&new).request("prepare"))?;
    ensure!(reason.contains("leads to this broker"), "{reason}");
    Ok(())
}

#[test]
fn lost_source_prevents_a_finish_but_no_forced_one() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    fill_queue(source.address, "jobs", CLASSIC, (10, 10))?;
    Addresses::of(&source).prepare(&new)?;
    step(&new, "cutover")?;
    source.kill()?;
    let reason = refusal(&new, &json!({"step": "finish"}))?;
    ensure!(reason.contains("cannot reach the source"), "{reason}");
    wait_for(&new, |status| {
        status["complete"] == false && status["serving"] == "destination"
    })?;
    new.put(steps::MIGRATION, &json!({"step": "finish", "force": true}))?;
    check_numbers(&take_numbers(new.address, "jobs")?, 10).map(drop)
}

#[test]
fn finish_warns_only_if_it_ends_before_it_has_closed_the_source() -> Result<()> {
    for is_interrupted in [true, false] {
        let (_old_directory, source) = broker()?;
        let (directory, mut new) = broker()?;
        let link = Switch::new(source.management)?;
        let old = Addresses {
            management: link.address,
            amqp: source.address,
        };
        old.prepare(&new)?;
        step(&new, "cutover")?;
        if is_interrupted {
            link.stall_at("PUT /api/vhost-limits/");
            let api = Addresses::of(&new);
            let finish =
                thread::spawn(move || api.put("warren/migration", json!({"step": "finish"})));
            wait_until(HANG, || Ok(link.has_stalled()))?;
            new.kill()?;
            ensure!(finish.join().is_ok_and(|answer| answer.is_err()));
            new = Broker::start(&directory)?;
        } else {
            step(&new, "finish")?;
        }
        let status = new.api(steps::MIGRATION)?;
        let warnings = status["warnings"].to_string();
        ensure!(status["phase"] == "finished", "{status}");
        ensure!(
            warnings.contains("may still have max-connections 0") == is_interrupted,
            "{status}"
        );
    }
    Ok(())
}

#[test]
fn clients_wait_no_longer_than_the_limit_for_a_queue_that_cannot_move() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    fill_queue(source.address, "jobs", CLASSIC, (10, 10))?;
    let limit = "/api/vhost-limits/%2F/max-published-bytes-per-second";
    source.put(limit, &json!({"value": 0}))?;
    Addresses::of(&source).prepare(&new)?;
    new.put(
        steps::MIGRATION,
        &json!({"step": "cutover", "max_pause_seconds": 0}),
    )?;
    let status = wait_for(&new, |status| status["phase"] == "draining")?;
    ensure!(
        status["warnings"]
            .to_string()
            .contains("overtake old ones in 'jobs' in '/'"),
        "{status}"
    );
    ensure!(take_numbers(new.address, "jobs")?.is_empty());
    new.put(limit, &json!({"value": -1}))?;
    step(&new, "cutover")?;
    check_numbers(&take_numbers(new.address, "jobs")?, 10).map(drop)
}

#[test]
fn delayed_messages_keep_the_migration_open() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    let old = Addresses::of(&source);
    old.put(
        "exchanges/%2F/later",
        json!({"type": "x-delayed-message", "arguments": {"x-delayed-type": "fanout"}}),
    )?;
    old.publish("later", "", json!({"headers": {"x-delay": 3_600_000}}))?;
    old.prepare(&new)?;
    new.put(steps::MIGRATION, &json!({"step": "cutover"}))?;
    wait_for(&new, |status| status["phase"] == "drained")?;
    let reason = refusal(&new, &json!({"step": "finish"}))?;
    ensure!(reason.contains("'later' in '/' (1)"), "{reason}");
    Ok(())
}

#[test]
fn commands_perform_all_steps() -> Result<()> {
    const ACCEPT: &str = "--accept=message-ttl";
    let (_old_directory, source) = broker()?;
    let directory = DataDirectory::new()?;
    let new = Broker::start(&directory)?;
    fill_queue(source.address, "jobs", CLASSIC, (10, 10))?;
    let from = format!("http://{}", source.management);
    let url = format!("--url=http://{}", new.management);
    for (command, succeeds, expected) in [
        (&["status"][..], false, "there is no migration"),
        (
            &["plan", &from, "--vhost=missing"],
            false,
            "no virtual host 'missing'",
        ),
        (&["plan", &from], false, "add --accept message-ttl"),
        (&["plan", &from, "--accept=ttl"], false, "`message-ttl`"),
        (&["plan", &from, ACCEPT], true, "message-ttl (accepted)"),
        (
            &["prepare", &from],
            false,
            "the risk 'message-ttl' is not accepted",
        ),
        (&["prepare", &from, ACCEPT], true, "Phase: prepared"),
        (&["finish"], false, "the source still serves"),
        (&["abort"], true, "Phase: aborted"),
        (&["cutover"], false, "warren migration prepare"),
        (&["finish"], true, "Deleted the copy"),
        (&["prepare", &from, ACCEPT], true, "Phase: prepared"),
        (&["cutover"], true, "the source is empty"),
        (&["abort"], false, "too late to abort"),
        (&["plan", &from], false, "has already begun"),
        (&["set-source", &format!("{from}/")], true, "Phase: drained"),
        (&["finish"], true, "Phase: finished"),
        (&["finish"], true, "Phase: finished"),
        (&["plan", &from], false, "as after a finished migration"),
    ] {
        let output = Broker::command(&["migration"])?
            .args(command)
            .arg(&url)
            .output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.status.success() == succeeds && text.contains(expected),
            "{command:?}: {text}"
        );
    }
    Ok(())
}

#[test]
fn new_login_for_the_source_keeps_the_selection_of_virtual_hosts() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    source.put("/api/vhosts/shop", &json!({}))?;
    source.put("/api/vhosts/billing", &json!({}))?;
    let from = format!("http://{}", source.management);
    for command in [
        &["prepare", &from, "--vhost=shop"][..],
        &["set-source", &from],
        &["cutover"],
        &["set-source", &from],
    ] {
        output_of(
            Broker::command(&["migration"])?
                .args(command)
                .arg(format!("--url=http://{}", new.management)),
        )?;
        let status = new.api(steps::MIGRATION)?;
        ensure!(status["vhosts"] == json!(["shop"]), "{command:?}: {status}");
    }
    Ok(())
}

#[test]
fn cutover_does_not_begin_without_all_queues_of_the_source() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    fill_queue(source.address, "orders", CLASSIC, (1, 10))?;
    source.put("/api/vhost-limits/%2F/max-queues", &json!({"value": 0}))?;
    let reason = refusal(&new, &Addresses::of(&source).request("cutover"))?;
    ensure!(reason.contains("queue limit"), "{reason}");
    check_numbers(&take_numbers(source.address, "orders")?, 1).map(drop)
}

#[test]
fn forced_finish_does_not_let_both_brokers_serve() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    Addresses::of(&source).prepare(&new)?;
    let reason = refusal(&new, &json!({"step": "finish", "force": true}))?;
    ensure!(reason.contains("both brokers would serve"), "{reason}");
    Ok(())
}

#[test]
fn queue_that_the_source_deletes_with_its_messages_is_reported() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    source.put("/api/queues/%2F/events", &json!({"auto_delete": true}))?;
    steps::publish_numbers(source.address, "events", 0..10, 10)?;
    let mut consumer = Connection::with_channel(source.address)?;
    consumer.consume("events", false, 1)?;
    Addresses::of(&source).prepare(&new)?;
    step(&new, "cutover")?;
    let warnings = new.api(steps::MIGRATION)?["warnings"].to_string();
    ensure!(
        warnings.contains("has deleted the queues 'events' in '/'"),
        "{warnings}"
    );
    wait_until(HANG, || Ok(new.has_logged("has deleted the queues")))
}

#[test]
fn federation_policy_is_a_risk_and_has_no_effect() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    source.put(
        "/api/policies/%2F/east",
        &json!({"pattern": "", "definition": {"federation-upstream-set": "all"}}),
    )?;
    Addresses::of(&source).prepare(&new)?;
    assert_eq!(new.api(steps::MIGRATION)?["risks"][0]["name"], "federation");
    let warnings = new.api("/api/vhosts/%2F")?["warnings"].to_string();
    ensure!(warnings.contains("federates nothing"), "{warnings}");
    Ok(())
}

#[test]
fn password_of_the_administrator_is_never_stored() -> Result<()> {
    const PASSWORD: &str = "correct-horse-battery-staple";
    let (_old_directory, source) = broker()?;
    let (directory, new) = broker()?;
    source.put(
        "/api/users/root",
        &json!({"password": PASSWORD, "tags": "administrator"}),
    )?;
    fill_queue(source.address, "jobs", CLASSIC, (10, 10))?;
    let mut request = Addresses::of(&source).request("prepare");
    request["source"]["username"] = "root".into();
    request["source"]["password"] = PASSWORD.into();
    new.put(steps::MIGRATION, &request)?;
    request["source"]["amqp_uri"] = format!("amqp://root:{PASSWORD}@{}", source.address).into();
    let reason = refusal(&new, &request)?;
    ensure!(
        reason.contains("must not contain a user or password"),
        "{reason}"
    );
    new.stop()?;
    let is_stored = |text: &str| -> Result<bool> {
        let grep = Command::new("grep")
            .args(["-rqF", text])
            .arg(directory.path())
            .status()?;
        Ok(grep.success())
    };
    ensure!(is_stored(&source.management.to_string())? && !is_stored(PASSWORD)?);

    // The migration needs neither the password nor the administrator any more.
    Addresses::of(&source).call("DELETE", "users/root", json!(null))?;
    let new = Broker::start(&directory)?;
    step(&new, "cutover")?;
    step(&new, "finish")?;
    let users = source.api("/api/users")?.to_string();
    ensure!(!users.contains("warren-migration"), "{users}");
    check_numbers(&take_numbers(new.address, "jobs")?, 10).map(drop)
}

#[test]
fn clients_are_not_admitted_while_the_source_rejects_the_temporary_user() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    let old = Addresses::of(&source);
    steps::move_without_admitting(old, &new)?;
    old.call(
        "DELETE",
        &format!("users/{}", temporary_user(&source)?),
        json!(null),
    )?;
    wait_for(&new, |status| status["access_revoked"] == true)?;
    new.put(
        steps::MIGRATION,
        &json!({"step": "cutover", "max_pause_seconds": 0}),
    )?;
    // This request waits for the pass that the one above has started.
    let reason = refusal(&new, &json!({"step": "finish"}))?;
    ensure!(reason.contains("set-source"), "{reason}");
    assert_eq!(new.api(steps::MIGRATION)?["serving"], "neither");
    steps::unblock(&new)?;
    new.put("/api/warren/migration/source", &old.as_source())?;
    step(&new, "cutover")?;
    step(&new, "finish")
}

fn temporary_user(source: &Broker) -> Result<String> {
    let users = source.api("/api/users")?;
    let names = users
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|it| it["name"].as_str());
    let mut temporary = names.filter(|it| it.starts_with("warren-migration-"));
    Ok(temporary.next().context("no temporary user")?.to_owned())
}

#[test]
fn new_address_must_lead_to_the_same_source() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_other_directory, other) = broker()?;
    let (_directory, new) = broker()?;
    Addresses::of(&source).prepare(&new)?;
    step(&new, "cutover")?;
    let result = new.put(
        "/api/warren/migration/source",
        &Addresses::of(&other).as_source(),
    );
    ensure!(result.is_err() && temporary_user(&other).is_err());
    step(&new, "finish")
}

#[test]
fn plan_compares_how_both_brokers_count_a_nack() -> Result<()> {
    let old_directory = DataDirectory::new()?;
    let source = Broker::start_with_config(&old_directory, "rabbitmq_compatibility = '4.3'")?;
    let (_directory, new) = broker()?;
    let limited = ("quorum", "x-delivery-limit", 10);
    for (from, to, list) in [(&source, &new, "risks"), (&new, &source, "warnings")] {
        fill_queue(from.address, "jobs", limited, (0, 0))?;
        let settings = Addresses::of(from).as_source();
        let plan = Addresses::of(to).call("POST", "warren/migration/plan", settings)?;
        ensure!(
            plan[list].to_string().contains("basic.nack counts"),
            "{plan}"
        );
    }
    Ok(())
}

#[test]
fn queues_that_deliver_nothing_do_not_keep_another_one_from_moving() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    let old = Addresses::of(&source);
    for number in 0..12 {
        fill_queue(source.address, &number.to_string(), CLASSIC, (1, 10))?;
        old.put(&format!("queues/%2F/{number}/pause"), json!({}))?;
    }
    fill_queue(source.address, "jobs", CLASSIC, (10, 10))?;
    old.prepare(&new)?;
    new.put(steps::MIGRATION, &json!({"step": "cutover"}))?;
    let status = wait_for(&new, |status| status["queues"][12]["state"] == "moved")?;
    ensure!(status.to_string().contains("it is paused"), "{status}");
    Ok(())
}

#[test]
fn message_that_waits_for_the_claim_of_a_sidecar_moves_before_clients_are_admitted() -> Result<()> {
    let old_directory = DataDirectory::new()?;
    let files = PodFiles::new()?;
    let port = ReservedPort::new()?;
    let config = format!(
        "claim_timeout_ms = 4000\n{}",
        files.broker_config(port.address)
    );
    let source = Broker::start_with_config(&old_directory, &config)?;
    let (_directory, new) = broker()?;
    fill_queue(source.address, "q", CLASSIC, (1, 10))?;
    Addresses::of(&source).prepare(&new)?;
    let sidecar = files.start_sidecar(port.address.port())?;
    let mut application = Connection::with_channel(sidecar.address)?;
    application.consume("q", false, 1)?;
    application.receive_message()?;
    drop(sidecar);
    new.put(
        steps::MIGRATION,
        &json!({"step": "cutover", "max_pause_seconds": 3_600}),
    )?;
    wait_for(&new, |status| status["serving"] == "destination")?;
    check_numbers(&take_numbers(new.address, "q")?, 1).map(drop)
}

#[test]
fn abandoned_migration_deletes_the_virtual_hosts_that_it_has_created() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    source.put("/api/vhosts/shop", &json!({}))?;
    Addresses::of(&source).prepare(&new)?;
    step(&new, "abort")?;
    new.put(steps::MIGRATION, &json!({"step": "finish"}))?;
    let vhosts = new.api("/api/vhosts?columns=name")?;
    ensure!(vhosts == json!([{"name": "/"}]), "{vhosts}");
    Ok(())
}

#[test]
fn lost_queue_makes_the_commands_fail_until_the_finish() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    let old = Addresses::of(&source);
    fill_queue(source.address, "jobs", CLASSIC, (10, 10))?;
    old.put("queues/%2F/jobs/pause", json!({}))?;
    old.prepare(&new)?;
    new.put(steps::MIGRATION, &json!({"step": "cutover"}))?;
    wait_for(&new, |status| status["queues"][0]["state"] == "failed")?;
    old.call("DELETE", "queues/%2F/jobs", json!(null))?;
    let url = format!("--url=http://{}", new.management);
    for (command, succeeds) in [("cutover", false), ("status", false), ("finish", true)] {
        let output = Broker::command(&["migration", command, &url])?.output()?;
        let text = String::from_utf8(output.stdout)?;
        ensure!(
            output.status.success() == succeeds
                && text.contains("deleted the queues 'jobs' in '/'"),
            "{command}: {text}"
        );
    }
    Ok(())
}

#[test]
fn alarm_of_the_source_prevents_a_cutover_while_it_has_clients() -> Result<()> {
    let old_directory = DataDirectory::new()?;
    let source = Broker::start_with_config(
        &old_directory,
        "[memory]\nhigh_watermark = 0.001\nlimit_bytes = 1073741824",
    )?;
    let (_directory, new) = broker()?;
    let old = Addresses::of(&source);
    wait_until(HANG, || Ok(old.get("health/checks/alarms").is_err()))?;
    let client = Connection::with_channel(source.address)?;
    let reason = refusal(&new, &old.request("cutover"))?;
    ensure!(
        reason.contains("the source has a memory or disk alarm"),
        "{reason}"
    );
    client.close()?;
    wait_until(HANG, || Ok(old.get("connections")? == json!([])))?;
    old.prepare(&new)
}

#[test]
fn plan_names_the_settings_that_a_virtual_host_loses() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    source.put("/api/vhosts/%2F", &json!({"default_queue_type": "classic"}))?;
    new.put("/api/vhosts/%2F", &json!({"default_queue_type": "quorum"}))?;
    for limit in ["max-queues", "max-stored-bytes"] {
        let path = format!("/api/vhost-limits/%2F/{limit}");
        new.put(&path, &json!({"value": 9_000_000}))?;
    }
    let settings = Addresses::of(&source).as_source();
    let plan = Addresses::of(&new).call("POST", "warren/migration/plan", settings)?;
    let warnings = plan["warnings"].to_string();
    ensure!(
        warnings.contains("'/' has max-queues 9000000, the default queue type quorum in this"),
        "{warnings}"
    );
    Ok(())
}

#[test]
fn plan_names_users_that_cannot_connect() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    let user = json!({"password": "secret", "tags": ""});
    for name in ["app", "own"] {
        source.put(&format!("/api/users/{name}"), &user)?;
        let limit = format!("/api/user-limits/{name}/max-connections");
        source.put(&limit, &json!({"value": 0}))?;
    }
    new.put("/api/users/own", &user)?;
    Addresses::of(&source).prepare(&new)?;
    let warnings = new.api(steps::MIGRATION)?["warnings"].to_string();
    for expected in [
        "users 'app' have max-connections 0",
        "'own' has different tags or limits",
    ] {
        ensure!(warnings.contains(expected), "{warnings}");
    }
    Ok(())
}

#[test]
fn finish_that_is_repeated_until_it_succeeds_lets_the_cutover_complete() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    fill_queue(source.address, "jobs", CLASSIC, (10, 10))?;
    Addresses::of(&source).prepare(&new)?;
    new.put(
        steps::MIGRATION,
        &json!({"step": "cutover", "max_pause_seconds": 0}),
    )?;
    wait_until(HANG, || {
        Ok(new
            .put(steps::MIGRATION, &json!({"step": "finish"}))
            .is_ok())
    })?;
    check_numbers(&take_numbers(new.address, "jobs")?, 10).map(drop)
}

#[test]
fn abort_can_be_finished_by_force_if_the_source_is_lost() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    fill_queue(source.address, "jobs", CLASSIC, (10, 10))?;
    steps::move_without_admitting(Addresses::of(&source), &new)?;
    source.kill()?;
    steps::start(&new, "abort")?;
    let reason = refusal(&new, &json!({"step": "cutover"}))?;
    ensure!(reason.contains("still returning"), "{reason}");
    new.put(steps::MIGRATION, &json!({"step": "finish", "force": true}))?;
    let warnings = new.api(steps::MIGRATION)?["warnings"].to_string();
    ensure!(warnings.contains("during an abort"), "{warnings}");
    check_numbers(&take_numbers(new.address, "jobs")?, 10).map(drop)
}

#[test]
fn plan_names_a_connection_limit_without_room_for_the_movers() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    source.put(
        "/api/vhost-limits/%2F/max-connections",
        &json!({"value": 4}),
    )?;
    let _client = Connection::with_channel(source.address)?;
    Addresses::of(&source).prepare(&new)?;
    let warnings = new.api(steps::MIGRATION)?["warnings"].to_string();
    ensure!(warnings.contains("has max-connections 4"), "{warnings}");
    Ok(())
}

#[test]
fn movers_take_no_connection_from_the_limit_of_the_clients() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    fill_queue(source.address, "jobs", CLASSIC, (100, 10_000))?;
    Addresses::of(&source).prepare(&new)?;
    // The rate keeps a mover connected for 100 seconds.
    let rate = "/api/vhost-limits/%2F/max-published-bytes-per-second";
    new.put(rate, &json!({"value": 10_000}))?;
    let cutover = json!({"step": "cutover", "max_pause_seconds": 0});
    new.put(steps::MIGRATION, &cutover)?;
    wait_for(&new, |status| status["phase"] == "draining")?;
    let limit = "/api/vhost-limits/%2F/max-connections";
    new.put(limit, &json!({"value": 1}))?;
    wait_until(HANG, || {
        let connections = new.api("/api/connections?columns=user")?;
        Ok(connections.to_string().contains("warren-migration"))
    })?;
    let _client = Connection::open(new.address)?;
    ensure!(Connection::open(new.address).is_err());
    Ok(())
}

#[test]
fn shovels_into_the_copy_prevent_its_deletion() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    Addresses::of(&source).prepare(&new)?;
    new.put("/api/vhosts/other", &json!({}))?;
    let shovels = [
        ("parameters/shovel/%2F/relay", "'relay' in '/'"),
        ("parameters/shovel/other/relay", "'relay' in 'other'"),
    ];
    let shovel = json!({"src-uri": "amqp:///other", "src-queue": "in", "dest-uri": "amqp://", "dest-exchange": "amq.topic"});
    for (path, _) in shovels {
        Addresses::of(&new).put(path, json!({"value": shovel}))?;
    }
    step(&new, "abort")?;
    let finish = json!({"step": "finish"});
    for (path, label) in shovels {
        let reason = refusal(&new, &finish)?;
        ensure!(reason.contains(label), "{reason}");
        Addresses::of(&new).call("DELETE", path, json!(null))?;
    }
    new.put(steps::MIGRATION, &finish)
}

#[test]
fn broker_with_a_volume_from_before_its_cutover_reports_the_lockout() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (directory, new) = broker()?;
    Addresses::of(&source).prepare(&new)?;
    new.stop()?;
    let snapshot = DataDirectory::new()?;
    output_of(
        Command::new("cp")
            .arg("-a")
            .arg(directory.path().join("."))
            .arg(snapshot.path()),
    )?;
    let new = Broker::start(&directory)?;
    step(&new, "cutover")?;
    new.kill()?;
    let restored = Broker::start(&snapshot)?;
    wait_for(&restored, |status| status["problem"].is_string())?;
    for name in ["cutover", "abort"] {
        let reason = refusal(&restored, &json!({"step": name}))?;
        ensure!(reason.contains("this broker has forgotten"), "{reason}");
    }
    Ok(())
}

#[test]
fn message_that_is_too_large_for_the_memory_is_quarantinedd() -> Result<()> {
    let config = "max_message_bytes = 134217728";
    let (old_directory, directory) = (DataDirectory::new()?, DataDirectory::new()?);
    let source = Broker::start_with_config(&old_directory, config)?;
    let new = Broker::start_with_config(
        &directory,
        &format!("{config}\nmemory.limit_bytes = {}", 256 << 20),
    )?;
    fill_queue(source.address, "jobs", CLASSIC, (5, 10))?;
    let mut publisher = Connection::with_channel(source.address)?;
    publisher.confirm_select()?;
    publisher.publish_all([(to_queue("jobs"), true, vec![0; 48 << 20])])?;
    publisher.wait_for_confirms_after(0, 1)?;
    steps::publish_numbers(source.address, "jobs", 5..10, 10)?;
    Addresses::of(&source).prepare(&new)?;
    new.put(steps::MIGRATION, &json!({"step": "cutover"}))?;
    wait_for(&new, |status| {
        status["phase"] == "drained"
            && status["queues"]
                .to_string()
                .contains("Raise its memory limit")
    })?;
    assert_eq!(check_numbers(&take_numbers(new.address, "jobs")?, 10)?, 0);
    Ok(())
}

#[test]
fn movers_cannot_be_given_the_user_of_a_certificate() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (_directory, new) = broker()?;
    let mut settings = Addresses::of(&source).as_source();
    settings["amqp_uri"] = format!(
        "amqps://{}?certfile=a&keyfile=b&auth_mechanism=external",
        source.address
    )
    .into();
    let reason = refusal(&new, &json!({"step": "prepare", "source": settings}))?;
    ensure!(reason.contains("needs its own user"), "{reason}");
    Ok(())
}

#[test]
fn plan_names_the_users_that_connect_with_tls() -> Result<()> {
    let old_directory = DataDirectory::new()?;
    let files = PodFiles::new()?;
    let port = ReservedPort::new()?;
    let source = Broker::start_with_config(&old_directory, &files.broker_config(port.address))?;
    let (_directory, new) = broker()?;
    let sidecar = files.start_sidecar(port.address.port())?;
    for (address, is_named) in [(source.address, false), (sidecar.address, true)] {
        let _client = Connection::with_channel(address)?;
        Addresses::of(&source).prepare(&new)?;
        let warnings = new.api(steps::MIGRATION)?["warnings"].to_string();
        ensure!(
            warnings.contains("'guest' connect with TLS") == is_named,
            "{warnings}"
        );
    }
    Ok(())
}

#[test]
fn plan_names_a_connected_default_user_that_is_not_copied() -> Result<()> {
    let old_directory = DataDirectory::new()?;
    let settings = warren_testkit::Settings {
        variables: &[
            ("WARREN_DEFAULT_USER", "app"),
            ("WARREN_DEFAULT_PASS", "secret"),
        ],
        ..Default::default()
    };
    let source = Broker::start_with(&old_directory, settings)?;
    let _client = Connection::open_as(source.address, "app", "secret", "/")?;
    let (_directory, new) = broker()?;
    let mut request = Addresses::of(&source).request("prepare");
    request["source"]["username"] = "app".into();
    request["source"]["password"] = "secret".into();
    new.put(steps::MIGRATION, &request)?;
    let warnings = new.api(steps::MIGRATION)?["warnings"].to_string();
    ensure!(
        warnings.contains("'app' are connected to the source"),
        "{warnings}"
    );
    Ok(())
}

#[test]
fn stream_that_the_source_empties_in_the_middle_of_its_copy_is_a_loss() -> Result<()> {
    let (_old_directory, source) = broker()?;
    let (directory, new) = broker()?;
    let old = Addresses::of(&source);
    fill_queue(source.address, "events", STREAM, (10_000, 1_000))?;
    // The copy would take more than a quarter of an hour.
    source.put(
        "/api/vhost-limits/%2F/max-published-bytes-per-second",
        &json!({"value": 10_000}),
    )?;
    old.prepare(&new)?;
    new.put(steps::MIGRATION, &json!({"step": "cutover"}))?;
    wait_for(&new, |status| status["queues"][0]["state"] == "moving")?;
    // No pass may find the source without the stream.
    new.kill()?;
    old.call("DELETE", "queues/%2F/events", json!(null))?;
    old.put(
        "queues/%2F/events",
        json!({"durable": true, "arguments": {"x-queue-type": "stream"}}),
    )?;
    wait_for(&Broker::start(&directory)?, |status| {
        status["losses"]
            .to_string()
            .contains("rest of the stream 'events' in '/'")
    })
    .map(drop)
}

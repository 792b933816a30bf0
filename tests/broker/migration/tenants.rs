//! The virtual hosts of tenants move between two Warrens, with the requests that the operator sends.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, request_as, to_queue, wait_until};

use super::steps::{Addresses, MIGRATION, refusal, step, wait_for};

/// Starts a broker whose administrator `guest` is its default user, as that of a MessageQueue is.
fn broker() -> Result<(DataDirectory, Broker)> {
    let directory = DataDirectory::new()?;
    let broker = start(&directory)?;
    Ok((directory, broker))
}

fn start(directory: &DataDirectory) -> Result<Broker> {
    let file = directory.path().join("guest");
    std::fs::write(&file, "guest")?;
    let config = format!("[default_user]\nname_file = {file:?}\npassword_file = {file:?}");
    Broker::start_with_config(directory, &config)
}

/// Declares the virtual host of a tenant with the queue `jobs` and a user.
fn add_tenant(broker: &Broker, tenant: &str) -> Result<()> {
    let vhost = json!({"tags": ["predeclared"]});
    broker.put(&format!("/api/vhosts/{tenant}"), &vhost)?;
    let user = json!({"password": "secret", "tags": ""});
    broker.put(&format!("/api/users/{}", account(tenant)), &user)?;
    permit(broker, tenant, &account(tenant))?;
    broker.put(
        &format!("/api/queues/{tenant}/jobs"),
        &json!({"durable": true}),
    )
}

/// Returns the user of a tenant's ServiceAccount.
fn account(tenant: &str) -> String {
    format!("system:serviceaccount:{tenant}:app")
}

fn connect(broker: &Broker, tenant: &str) -> Result<Connection> {
    Connection::open_as(broker.address, &account(tenant), "secret", tenant)
}

fn permit(broker: &Broker, tenant: &str, user: &str) -> Result<()> {
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    broker.put(&format!("/api/permissions/{tenant}/{user}"), &all)
}

/// Declares the half of `billing` for a subscription to the exchange `orders` of `shop`.
fn subscribe(broker: &Broker) -> Result<()> {
    let subscription =
        json!({"type": "topic", "internal": true, "arguments": {"x-source-vhost": "shop"}});
    broker.put("/api/exchanges/billing/shop%2Forders", &subscription)
}

/// Declares the half of `shop`.
fn permit_subscription(broker: &Broker) -> Result<()> {
    broker.put("/api/exchanges/shop/orders", &json!({"type": "topic"}))?;
    let policy = json!({"pattern": "^orders$", "apply-to": "exchanges", "definition": {"subscribers": ["billing"]}});
    broker.put("/api/policies/shop/subscribers", &policy)
}

fn source(old: &Broker, tenants: &[&str]) -> Value {
    let mut source = Addresses::of(old).as_source();
    source["message_queue"] = "old".into();
    source["vhosts"] = json!(tenants);
    source
}

fn prepare(old: &Broker, new: &Broker, tenants: &[&str]) -> Result<()> {
    let request = json!({"step": "prepare", "source": source(old, tenants)});
    new.put(MIGRATION, &request)
}

fn blockers(new: &Broker, source: &Value) -> Result<String> {
    let path = format!("{MIGRATION}/plan");
    let (status, plan) = request_as("guest:guest", new.management, "POST", &path, Some(source))?;
    ensure!(status == 200, "{plan}");
    Ok(plan["blockers"].to_string())
}

fn role(broker: &Broker) -> Result<Value> {
    Ok(broker.api("/api/vhosts/shop")?["migration"].take())
}

fn publish_jobs(broker: &Broker, count: u64, size: usize) -> Result<()> {
    let mut client = connect(broker, "shop")?;
    client.confirm_select()?;
    client.publish_all((0..count).map(|_| (to_queue("jobs"), true, vec![0; size])))?;
    client.wait_for_confirms(count)?;
    client.close()
}

fn jobs(broker: &Broker) -> Result<Value> {
    Ok(broker.api("/api/queues/shop/jobs")?["messages"].take())
}

#[test]
fn both_brokers_report_their_role_until_the_finish_deletes_the_tenant_at_the_source() -> Result<()>
{
    let (_old_directory, old) = broker()?;
    let (_directory, new) = broker()?;
    add_tenant(&old, "shop")?;
    add_tenant(&old, "billing")?;
    publish_jobs(&old, 3, 10)?;
    prepare(&old, &new, &["shop"])?;
    for (name, at_source, here) in [
        ("prepare", Value::Null, "copy"),
        ("cutover", json!("source"), "destination"),
    ] {
        step(&new, name)?;
        ensure!(role(&old)? == at_source && role(&new)? == here, "{name}");
    }
    let onward = blockers(&old, &source(&new, &["shop"]))?;
    ensure!(onward.contains("has not finished its own"), "{onward}");
    step(&new, "finish")?;
    ensure!(role(&new)?.is_null() && jobs(&new)? == 3);
    let vhosts = old.api("/api/vhosts?columns=name")?;
    ensure!(
        vhosts == json!([{"name": "/"}, {"name": "billing"}]),
        "{vhosts}"
    );
    connect(&old, "billing").map(drop)
}

#[test]
fn tenant_moves_back_and_then_again_from_the_same_source() -> Result<()> {
    let (_old_directory, old) = broker()?;
    let (_directory, new) = broker()?;
    add_tenant(&old, "shop")?;
    publish_jobs(&old, 3, 10)?;
    for (from, to) in [(&old, &new), (&new, &old), (&old, &new)] {
        for name in ["prepare", "cutover", "finish"] {
            let request =
                json!({"step": name, "source": source(from, &["shop"]), "managed_by": "operator"});
            to.put(MIGRATION, &request)?;
            wait_for(to, |status| status["complete"] == true)?;
        }
        ensure!(jobs(to)? == 3);
        connect(to, "shop")?.close()?;
    }
    let request =
        json!({"step": "prepare", "source": source(&old, &["shop"]), "managed_by": "operator"});
    let reason = refusal(&new, &request)?;
    ensure!(reason.contains("is finished"), "{reason}");
    Ok(())
}

#[test]
fn plan_refuses_to_separate_a_subscriber_from_its_publisher() -> Result<()> {
    let (_old_directory, old) = broker()?;
    let (_directory, new) = broker()?;
    add_tenant(&old, "shop")?;
    add_tenant(&old, "billing")?;
    subscribe(&old)?;
    // The publisher has not agreed.
    let found = blockers(&new, &source(&old, &["shop"]))?;
    ensure!(found == "[]", "{found}");
    permit_subscription(&old)?;
    for tenant in ["shop", "billing"] {
        let found = blockers(&new, &source(&old, &[tenant]))?;
        ensure!(found.contains("'billing' subscribes to 'shop'"), "{found}");
    }
    ensure!(blockers(&new, &source(&old, &["shop", "billing"]))? == "[]");
    Ok(())
}

#[test]
fn plan_names_senders_paused_queues_and_virtual_hosts_of_the_wrong_kind() -> Result<()> {
    let (_old_directory, old) = broker()?;
    let (_directory, new) = broker()?;
    add_tenant(&old, "shop")?;
    add_tenant(&old, "billing")?;
    permit(&old, "shop", &account("billing"))?;
    old.put("/api/queues/shop/jobs/pause", &json!({}))?;
    let without_operator = Addresses::of(&old).as_source();
    for (source, expected) in [
        (source(&old, &["shop"]), "billing:app' has permissions"),
        (source(&old, &["billing"]), "billing:app' has permissions"),
        (source(&old, &["shop"]), "'jobs' in 'shop' are paused"),
        (source(&old, &["/"]), "belongs to no tenant"),
        (without_operator, "'shop' belongs to a tenant"),
    ] {
        let found = blockers(&new, &source)?;
        ensure!(found.contains(expected), "{found}");
    }
    Ok(())
}

#[test]
fn tenant_above_its_limit_of_stored_bytes_moves_completely_and_keeps_the_limit() -> Result<()> {
    let (_old_directory, old) = broker()?;
    let (_directory, new) = broker()?;
    add_tenant(&old, "shop")?;
    publish_jobs(&old, 300, 100_000)?;
    let limit = json!({"value": 1_000_000});
    old.put("/api/vhost-limits/shop/max-stored-bytes", &limit)?;
    prepare(&old, &new, &["shop"])?;
    step(&new, "cutover")?;
    ensure!(jobs(&new)? == 300);
    wait_until(HANG, || {
        Ok(new.api("/api/vhosts/shop")?["publishers_blocked"] == true)
    })
}

#[test]
fn policy_of_a_tenant_does_not_make_its_virtual_host_a_source() -> Result<()> {
    let (_directory, old) = broker()?;
    add_tenant(&old, "shop")?;
    let policy = json!({"pattern": "^jobs$", "definition": {"max-length": 1}});
    old.put("/api/policies/shop/warren-migration-0", &policy)?;
    ensure!(role(&old)?.is_null());
    Ok(())
}

fn end_lockout_by_hand(old: &Broker) -> Result<()> {
    let mover = super::temporary_user(old)?;
    for path in [
        &format!("users/{mover}"),
        &format!("user-limits/{}/max-connections", account("shop")),
    ] {
        Addresses::of(old).call("DELETE", path, Value::Null)?;
    }
    Ok(())
}

#[test]
fn source_whose_lockout_an_administrator_has_ended_is_not_locked_again() -> Result<()> {
    let (_old_directory, old) = broker()?;
    let (directory, new) = broker()?;
    add_tenant(&old, "shop")?;
    publish_jobs(&old, 3, 10)?;
    prepare(&old, &new, &["shop"])?;
    step(&new, "cutover")?;
    new.kill()?;
    end_lockout_by_hand(&old)?;
    let new = start(&directory)?;
    wait_for(&new, |status| {
        status["problem"]
            .to_string()
            .contains("may be serving clients again")
            && status["access_revoked"] == true
    })?;
    publish_jobs(&old, 1, 10)?;
    // The operator repeats its request with each new leader of the source.
    let mut source = source(&old, &["shop"]);
    source["management_uri"] = format!("http://{}/", old.management).into();
    new.put(
        MIGRATION,
        &json!({"step": "cutover", "source": source, "managed_by": "operator"}),
    )?;
    ensure!(super::temporary_user(&old).is_err());
    connect(&old, "shop")?.close()
}

#[test]
fn user_that_is_no_service_account_of_the_tenant_is_not_copied() -> Result<()> {
    let (_old_directory, old) = broker()?;
    let (_directory, new) = broker()?;
    add_tenant(&old, "shop")?;
    let user = json!({"password": "secret", "tags": "administrator"});
    old.put("/api/users/support", &user)?;
    permit(&old, "shop", "support")?;
    prepare(&old, &new, &["shop"])?;
    ensure!(Addresses::of(&new).get("users/support").is_err());
    let warnings = new.api(MIGRATION)?["warnings"].to_string();
    ensure!(warnings.contains("'support' is not copied"), "{warnings}");
    Ok(())
}

#[test]
fn plan_refuses_a_destination_that_still_locks_out_a_user_of_the_tenant() -> Result<()> {
    let (_old_directory, old) = broker()?;
    let (_directory, new) = broker()?;
    add_tenant(&old, "shop")?;
    new.put(
        &format!("/api/users/{}", account("shop")),
        &json!({"password": "secret", "tags": ""}),
    )?;
    new.put(
        &format!("/api/user-limits/{}/max-connections", account("shop")),
        &json!({"value": 0}),
    )?;
    let found = blockers(&new, &source(&old, &["shop"]))?;
    ensure!(
        found.contains("shop:app' with max-connections 0"),
        "{found}"
    );
    Ok(())
}

#[test]
fn forced_finish_leaves_the_migration_to_the_operator() -> Result<()> {
    let (_old_directory, old) = broker()?;
    let (_directory, new) = broker()?;
    add_tenant(&old, "shop")?;
    let request =
        json!({"step": "cutover", "source": source(&old, &["shop"]), "managed_by": "operator"});
    new.put(MIGRATION, &request)?;
    old.kill()?;
    new.put(MIGRATION, &json!({"step": "finish", "force": true}))?;
    assert_eq!(new.api(MIGRATION)?["managed_by"], "operator");
    Ok(())
}

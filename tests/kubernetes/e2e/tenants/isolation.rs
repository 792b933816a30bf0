//! Attempts of a tenant to reach the messages, names and ServiceAccounts of others.

use anyhow::{Result, ensure};
use serde_json::json;
use warren_testkit::applications::client::{Account, Client, Program};

use super::{PLATFORM, Tenant, object, operator_metrics};
use crate::check_rejected;

/// Reply codes and attempts of `intruder.py`. The two with 200 are permitted.
const REPLIES: &str = "\
530 open the default virtual host
530 open another virtual host
530 open it with the name of its user
404 get a name of the victim at home
404 publish to a name of the victim at home
200 publish at home
403 get
403 consume
403 consume dead letters
403 purge
403 delete the queue
403 find the queue
403 find a missing queue
403 repeat the queue
403 declare a temporary queue
403 repeat the binding
403 unbind
403 bind exchanges
403 repeat a closed exchange
403 delete the exchange
403 publish to a closed exchange
403 publish to the queue
406 publish as the victim
200 publish to the opened exchange
401 list vhosts
401 list queues
401 list users
same replies for another and a missing virtual host
401 read the metrics of all objects
401 read the metrics of queues
401 read the metrics of virtual hosts
401 read metrics with the pod's token
0 names in totals and probes";

/// `victim` has one message, and has opened one exchange to `intruder`.
pub(super) fn check(intruder: Tenant<'_>, victim: Tenant<'_>, bystander: Tenant<'_>) -> Result<()> {
    let attempts = in_the_broker(intruder, victim, bystander)?
        + with_kubectl(intruder, victim)?
        + with_manifests(intruder, victim)?;
    // The second message came through the opened exchange.
    victim.wait_for_queues(&["invoices 2", "invoices.dead-letters 0"])?;
    eprintln!("{attempts} attempts to reach another tenant have failed");
    token_of_the_secret_reads_all_metrics(victim)
}

fn token_of_the_secret_reads_all_metrics(tenant: Tenant<'_>) -> Result<()> {
    let entry = r#"go-template={{index .data "metrics-token" | base64decode}}"#;
    let secret = [
        "-n",
        PLATFORM,
        "get",
        "secret/shared-default-user",
        "-o",
        entry,
    ];
    let token = tenant.kubernetes.kubectl(&secret)?;
    let account = Account {
        name: "default",
        audience: "shared.platform.svc",
        authorities: "shared.platform-ca",
    };
    let program = Program {
        name: "scraper",
        source: include_str!("scraper.py"),
        arguments: &[&token],
    };
    let metrics = Client::in_pod_of(tenant.kubernetes, tenant.name, account, program)?.finish()?;
    for expected in [
        r#"warren_vhost_blocked{vhost="sales"} 0"#,
        r#"rabbitmq_detailed_queue_messages{vhost="sales",queue="invoices"} 2"#,
    ] {
        ensure!(metrics.iter().any(|it| it == expected), "{metrics:#?}");
    }
    Ok(())
}

/// All pods can read the metrics of the operator. It scales a consumer of `victim`.
pub(super) fn operator_reports_no_names(victim: Tenant<'_>) -> Result<()> {
    let metrics = operator_metrics(victim.kubernetes)?;
    ensure!(
        metrics.contains("warren_operator_leader") && !metrics.contains(victim.name),
        "{metrics}"
    );
    Ok(())
}

/// The intruder asks for all names of the others, and connects without the sidecar.
fn in_the_broker(intruder: Tenant<'_>, victim: Tenant<'_>, bystander: Tenant<'_>) -> Result<usize> {
    let policy = json!({"message-ttl": 0, "dead-letter-exchange": "orders", "dead-letter-routing-key": "order.paid"});
    intruder.apply(&object("Queue", "invoices", json!({"policy": policy})))?;
    let foreign = [
        (victim, "orders"),
        (victim, "private"),
        (bystander, "amq.topic"),
    ];
    let access = json!({
        "serviceAccount": "default",
        "consume": ["invoices"],
        "publish": ["invoices"],
        "publishTo": foreign.map(|(tenant, exchange)| json!({"namespace": tenant.name, "exchange": exchange})),
    });
    intruder.apply(&object("QueueAccess", "abroad", access))?;
    let names = ["invoices.dead-letters", "orders", ".*"];
    let access = json!({"serviceAccount": "default", "consume": names, "publish": names});
    intruder.apply(&object("QueueAccess", "names", access))?;
    intruder.wait_for("queueaccess/abroad", "ExchangeNotShared")?;
    intruder.wait_for("queueaccess/names", "QueueMissing")?;
    let host = "shared.platform.svc";
    let account = Account {
        name: "default",
        audience: host,
        authorities: "shared.platform-ca",
    };
    let program = Program {
        name: "intruder",
        source: include_str!("intruder.py"),
        arguments: &[host, intruder.name, victim.name, bystander.name],
    };
    let replies =
        Client::in_pod_of(intruder.kubernetes, intruder.name, account, program)?.finish()?;
    ensure!(replies.iter().eq(REPLIES.lines()), "{}", replies.join("\n"));
    Ok(replies.iter().filter(|it| !it.starts_with("200")).count())
}

fn with_kubectl(intruder: Tenant<'_>, victim: Tenant<'_>) -> Result<usize> {
    let status = r#"{"status": {"virtualHost": "sales"}}"#;
    let open = r#"{"spec": {"allowedNamespaces": {}}}"#;
    let attempts: [&[&str]; 9] = [
        &["-n", victim.name, "get", "queues"],
        &["-n", victim.name, "get", "queueaccesses"],
        &["get", "queues", "--all-namespaces"],
        &["-n", victim.name, "delete", "queue/invoices"],
        &["-n", victim.name, "create", "token", "default"],
        &["-n", PLATFORM, "get", "secret/shared-default-user"],
        &[
            "-n",
            PLATFORM,
            "exec",
            "shared-0",
            "--",
            "rabbitmqctl",
            "list_vhosts",
        ],
        &[
            "-n",
            PLATFORM,
            "patch",
            "mq/shared",
            "--type=merge",
            "-p",
            open,
        ],
        &[
            "patch",
            "queue/invoices",
            "--subresource=status",
            "--type=merge",
            "-p",
            status,
        ],
    ];
    for attempt in attempts {
        check_rejected(
            intruder.kubectl(attempt),
            "forbidden",
            "User \"rival\" cannot",
        )?;
    }
    let access = object(
        "QueueAccess",
        "planted",
        json!({"serviceAccount": "default"}),
    );
    let planted = intruder.create_in(victim.name, "create", &access);
    check_rejected(planted, "forbidden", "cannot create")?;
    Ok(attempts.len() + 1)
}

fn with_manifests(intruder: Tenant<'_>, victim: Tenant<'_>) -> Result<usize> {
    let account = "serviceAccount must be the name of a ServiceAccount in this namespace";
    let target =
        json!({"kind": "Deployment", "name": format!("../../{}/deployments/worker", victim.name)});
    let consumers =
        json!([{"name": "worker", "target": target, "maxReplicas": 1, "depthPerReplica": 1}]);
    let binding =
        json!({"exchange": "orders", "namespace": format!("{}/../{}", intruder.name, victim.name)});
    let attempts = [
        (
            "QueueAccess",
            json!({"serviceAccount": format!("{}:default", victim.name)}),
            account,
        ),
        (
            "QueueAccess",
            json!({"serviceAccount": format!("../{}/default", victim.name)}),
            account,
        ),
        (
            "QueueAccess",
            json!({"serviceAccount": "default", "namespace": victim.name}),
            "unknown field",
        ),
        ("Queue", json!({"vhost": victim.name}), "unknown field"),
        ("Queue", json!({"bindings": [binding]}), "should match"),
        (
            "Queue",
            json!({"consumers": consumers}),
            "target.name must be the name of an object",
        ),
    ];
    for (kind, spec, reason) in &attempts {
        check_rejected(
            intruder.apply(&object(kind, "forged", spec.clone())),
            kind,
            reason,
        )?;
    }
    let long_key = "k".repeat(129);
    for (spec, reason) in [
        (json!({"policy": {long_key: 1}}), "at most 128 characters"),
        (
            json!({"deadLetters": {}, "policy": {"dead-letter-exchange": "x"}}),
            "remove them from policy",
        ),
        (
            json!({"deadLetters": {}, "arguments": {"x-dead-letter-routing-key": "x"}}),
            "remove them from arguments",
        ),
    ] {
        check_rejected(
            intruder.apply(&object("Queue", "invalid", spec)),
            "Queue",
            reason,
        )?;
    }
    // The operator could not decode deeply nested arguments.
    let nested = object("Queue", "nested", json!({"arguments": {"a": [[1]]}}));
    check_rejected(
        intruder.apply(&nested),
        "spec.arguments.a",
        "integer,string",
    )?;
    Ok(attempts.len())
}

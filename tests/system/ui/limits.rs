//! Time until the page shows a view. The tests print it without a limit.

use anyhow::Result;
use serde_json::json;

use super::UiSession;

/// Returns the time from the start of a navigation to the largest change of the page, in milliseconds.
const FIRST_VIEW: &str = "return new Promise((resolve) => new PerformanceObserver(
    (entries) => resolve(Math.round(entries.getEntries().at(-1).startTime)),
).observe({ type: 'largest-contentful-paint', buffered: true }))";

#[test]
fn first_view_of_100_000_queues() -> Result<()> {
    const QUEUES: u32 = 100_000;
    const PIPELINED: usize = 100;
    let mut ui = UiSession::start()?;
    let names: Vec<_> = (0..QUEUES)
        .map(|number| format!("queue-{number}"))
        .collect();
    for names in names.chunks(PIPELINED) {
        ui.client.declare_queues(names.iter().map(String::as_str))?;
    }
    ui.publish("queue-77777", &["{}"])?;
    for (connection, milliseconds, bytes_per_second) in
        [("loopback", 0, -1), ("a slow connection", 150, 200_000)]
    {
        ui.browser.limit_network(milliseconds, bytes_per_second)?;
        for _ in 0..3 {
            ui.browser.run("location.reload()")?;
            ui.browser.wait_for("1 queue needs attention")?;
            let time = ui.browser.run(FIRST_VIEW)?;
            println!("first view of {QUEUES} queues over {connection}: {time} ms");
        }
    }
    Ok(())
}

/// Opens the view `path`, and returns the milliseconds until the browser has painted it.
const OPEN_VIEW: &str = "const start = performance.now();
location.hash = `#/${path}`;
while (!document.getElementById(`view/${path}`)) await new Promise(requestAnimationFrame);
await new Promise(requestAnimationFrame);
return Math.round(performance.now() - start);";

#[test]
fn each_view_with_50_000_bound_queues() -> Result<()> {
    let ui = UiSession::start()?;
    let names: Vec<_> = (0..50_000)
        .map(|number| format!("queue-{number}"))
        .collect();
    for names in names.chunks(1_000) {
        let mut queues = Vec::new();
        let mut bindings = Vec::new();
        for name in names {
            queues.push(json!({"vhost": "/", "name": name, "durable": true}));
            bindings.push(json!({"vhost": "/", "source": "amq.fanout", "destination": name, "destination_type": "queue", "routing_key": name}));
        }
        ui.import(&json!({"queues": queues, "bindings": bindings}))?;
    }
    // The operator's inventory marks each queue.
    for (part, names) in names.chunks(250).enumerate() {
        let objects: Vec<_> = names
            .iter()
            .map(|name| json!({"queue": ["/", name]}))
            .collect();
        let path = format!("/api/global-parameters/warren_declared_{part}");
        ui.broker
            .put(&path, &json!({"value": {"objects": objects}}))?;
    }
    let policy =
        json!({"pattern": "^queue-", "definition": {"dead-letter-exchange": "amq.direct"}});
    ui.broker.put("/api/policies/%2F/dead-letters", &policy)?;
    ui.go("#/exchanges/%2F/amq.fanout")?;
    ui.submit("Publish", &[("Payload", "for each queue")])?;
    for path in [
        "",
        "queues",
        "queues/%2F/queue-7",
        "dead-letters",
        "exchanges",
        "exchanges/%2F/amq.fanout",
        "connections",
        "channels",
        "shovels",
        "vhosts",
        "vhosts/%2F",
        "users",
        "users/guest",
        "policies",
        "definitions",
        "nodes",
        "backup",
        "migration",
    ] {
        let time = ui
            .browser
            .run(&format!("const path = '{path}'; {OPEN_VIEW}"))?;
        println!("#/{path}: {time} ms");
    }
    Ok(())
}

//! Time until the page shows its first view. The test prints it without a limit.

use anyhow::Result;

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

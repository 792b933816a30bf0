//! Measures a queue's rate limit with real Celery workers. Only `make test-long` runs this.

use std::fs;
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};
use serde_json::json;
use warren_testkit::applications::shop;
use warren_testkit::command::output_of;
use warren_testkit::fixtures::broker;
use warren_testkit::{HANG, wait_until};

const PER_SECOND: u32 = 10;
const TASKS: u32 = 30 * PER_SECOND;

/// A Celery worker. Dropping the value kills it.
struct Worker(Child);

impl Drop for Worker {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[test]
fn celery_tasks_start_within_5_percent_of_the_rate_limit() -> Result<()> {
    for workers in [1, 5, 20] {
        let rate = measure_rate(workers)?;
        println!("{workers} workers: {rate:.2} tasks/s with a limit of {PER_SECOND}/s");
        ensure!((rate / f64::from(PER_SECOND) - 1.0).abs() <= 0.05);
    }
    Ok(())
}

/// Returns how many tasks per second this number of workers start.
fn measure_rate(worker_count: u32) -> Result<f64> {
    let (_directory, broker) = broker()?;
    let definition = json!({"max-delivery-rate": format!("{PER_SECOND}/s")});
    let policy = json!({"pattern": "^celery$", "apply-to": "queues", "definition": definition});
    broker.put("/api/policies/%2F/rate", &policy)?;

    let app = tempfile::tempdir()?;
    fs::write(app.path().join("tasks.py"), include_str!("rate_limited.py"))?;
    let interpreter = shop::python()?;
    let python = || {
        let mut command = Command::new(&interpreter);
        command
            .current_dir(app.path())
            .env("AMQP_URI", format!("amqp://{}", broker.address));
        command
    };
    let mut workers = Vec::new();
    for number in 0..worker_count {
        // The solo pool has no child processes that could outlive the test.
        let worker = python()
            .args(["-W", "ignore:You're running the worker with superuser"])
            .args(["-m", "celery", "-A", "tasks", "worker", "--pool=solo"])
            .args(["--concurrency=1", &format!("--hostname=worker-{number}")])
            .stdout(Stdio::null())
            .spawn()?;
        workers.push(Worker(worker));
    }
    let queue = || broker.api("/api/queues/%2F/celery");
    wait_until(HANG, || Ok(queue()?["consumers"] == worker_count))?;

    output_of(python().args(["tasks.py", &TASKS.to_string()]))?;
    let mut starts = String::new();
    wait_until(HANG, || {
        starts = fs::read_to_string(app.path().join("starts")).unwrap_or_default();
        Ok(starts.matches('\n').count() == TASKS as usize)
    })?;
    let mut times = starts
        .lines()
        .map(str::parse)
        .collect::<Result<Vec<f64>, _>>()?;
    times.sort_by(f64::total_cmp);
    Ok(f64::from(TASKS - 1) / (times[times.len() - 1] - times[0]))
}

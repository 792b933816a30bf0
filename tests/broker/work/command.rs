//! `warren work` with shell scripts.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use warren_testkit::{Connection, HANG, to_queue, wait_until};

use super::{Setup, Worker};

/// A job that runs until the test creates the file `go`, or removes the worker's directory.
const WAITS: &str = r#"job=$(cat); echo "start $job"
    until [ -e go ] || [ ! -e output ]; do sleep 0.05; done; echo "end $job""#;

#[test]
fn command_gets_the_body_and_properties_of_one_message() -> Result<()> {
    let setup = Setup::with_attempts(1)?;
    let headers = json!({"tenant-id": "$(touch x)", "traceparent": "00-1-2-01"});
    setup.publish_with("`first`", json!({"message_id": "7", "headers": headers}))?;
    setup.publish("second")?;
    let script = r#"echo "$(cat) $# $WARREN_MESSAGE_ID $WARREN_MESSAGE_ATTEMPT $WARREN_MESSAGE_HEADER_TENANT_ID $TRACEPARENT""#;
    let output = setup
        .work(&["--once", "--", "sh", "-c", script])?
        .succeed()?;
    ensure!(
        output.contains("`first` 0 7 1 $(touch x) 00-1-2-01\n"),
        "{output}"
    );
    let next = setup.take("jobs")?;
    ensure!(
        next["payload"] == "second" && next["redelivered"] == false,
        "{next}"
    );
    setup.check_empty()
}

#[test]
fn command_may_read_all_or_none_of_a_large_body() -> Result<()> {
    let setup = Setup::with_attempts(1)?;
    let mut client = Connection::with_channel(setup.broker.address)?;
    client.confirm_select()?;
    for bytes in [3_000_000, 3_000_000, 0] {
        client.publish(to_queue("jobs"), true, &vec![0; bytes])?;
    }
    client.wait_for_confirms(3)?;
    setup.work(&["--once", "--", "true"])?.succeed()?;
    for count in ["\n3000000\n", "\n0\n"] {
        let output = setup.work(&["--once", "--", "wc", "-c"])?.succeed();
        ensure!(format!("\n{}", output?).contains(count));
    }
    setup.check_empty()
}

#[test]
fn failing_message_is_dead_lettered_with_its_last_failure() -> Result<()> {
    let setup = Setup::with_attempts(3)?;
    let script = r#"[ "$(cat)" = signal ] && kill -9 $$; exit $((10 + WARREN_MESSAGE_ATTEMPT))"#;
    let _worker = setup.work(&["--", "sh", "-c", script])?;
    setup.publish("exit")?;
    assert_eq!(setup.take_dead_letter()?, "exit: exit code 13");
    setup.publish("signal")?;
    assert_eq!(setup.take_dead_letter()?, "signal: killed by signal 9");
    Ok(())
}

#[test]
fn timeout_warns_and_then_kills_the_children_of_the_command() -> Result<()> {
    let setup = Setup::with_attempts(1)?;
    setup.publish("job")?;
    let child =
        "trap 'echo cleaning up' TERM; echo $$ > child; while [ -e output ]; do sleep 0.05; done";
    let command = ["sh", "-c", r#"sh -c "$0" & wait"#, child];
    let mut worker = setup.work(&[&["--once", "--timeout=5s", "--"], &command[..]].concat())?;
    worker.fail_with("the job failed: timed out")?;
    assert_eq!(setup.take_dead_letter()?, "job: timed out");
    worker.wait_for("cleaning up")?;
    let child = fs::read_to_string(worker.path("child"))?;
    let command_line = format!("/proc/{}/cmdline", child.trim());
    let is_running = || fs::read(&command_line).is_ok_and(|it| it.starts_with(b"sh"));
    wait_until(HANG, || Ok(!is_running()))
}

#[test]
fn sigterm_lets_running_jobs_finish_and_starts_no_more() -> Result<()> {
    let setup = Setup::with_attempts(1)?;
    for job in ["a", "b", "c"] {
        setup.publish(job)?;
    }
    let mut worker = setup.work(&["--concurrency=2", "--", "sh", "-c", WAITS])?;
    worker.wait_for("start a")?;
    worker.wait_for("start b")?;
    worker.terminate()?;
    worker.wait_for("shutting down")?;
    fs::write(worker.path("go"), "")?;
    let output = worker.succeed()?;
    ensure!(output.matches("end ").count() == 2, "{output}");
    assert_eq!(setup.take("jobs")?["payload"], "c");
    setup.check_empty()
}

#[test]
fn worker_exits_when_idle() -> Result<()> {
    let setup = Setup::with_attempts(1)?;
    let mut worker = setup.work(&["--once", "--idle-timeout=1s", "--", "false"])?;
    ensure!(worker.succeed()?.contains("no message for 1s"));
    Ok(())
}

#[test]
fn job_outlasts_the_consumer_timeout() -> Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(10);
    let setup = Setup::with_attempts(1)?;
    let definition = json!({"consumer-timeout": TIMEOUT.as_millis()});
    let policy = json!({"pattern": "jobs", "definition": definition});
    setup.broker.put("/api/policies/%2F/timeout", &policy)?;
    setup.publish("job")?;
    let seconds = (TIMEOUT.as_secs() + 3).to_string();
    setup
        .work(&["--once", "--", "sleep", &seconds])?
        .succeed()?;
    setup.check_empty()
}

/// Finishes a job while the broker is down, and another one that was running throughout.
fn check_jobs_survive_restarts(mut setup: Setup, mut worker: Worker) -> Result<()> {
    let go = worker.path("go");
    setup.publish("a")?;
    worker.wait_for("start a")?;
    setup = setup.restart(|| {
        fs::write(&go, "")?;
        worker.wait_for("end a")?;
        Ok(fs::remove_file(&go)?)
    })?;
    setup.publish("b")?;
    worker.wait_for("start b")?;
    worker.terminate()?;
    setup = setup.restart(|| Ok(()))?;
    fs::write(&go, "")?;
    let output = worker.succeed()?;
    ensure!(output.matches("\nstart ").count() == 2, "{output}");
    setup.check_empty()
}

#[test]
fn jobs_survive_restarts_of_the_broker() -> Result<()> {
    let setup = Setup::with_attempts(1)?;
    let worker = setup.work(&["--", "sh", "-c", WAITS])?;
    check_jobs_survive_restarts(setup, worker)
}

#[test]
fn jobs_survive_restarts_of_the_broker_behind_a_sidecar() -> Result<()> {
    let setup = Setup::with_attempts(1)?;
    let sidecar = setup.files.start_sidecar(setup.tls_port.address.port())?;
    let url = format!("--url=amqp://{}", sidecar.address);
    let worker = Worker::start(&["work", "jobs", &url, "--", "sh", "-c", WAITS])?;
    check_jobs_survive_restarts(setup, worker)
}

#[test]
fn job_that_is_not_resumed_still_counts_towards_the_concurrency() -> Result<()> {
    let setup = Setup::with_attempts(5)?;
    let mut worker = setup.work(&["--once", "--", "sh", "-c", WAITS])?;
    setup.publish("a")?;
    worker.wait_for("start a")?;
    // While the worker is away, its message disappears and another one arrives.
    let pid = Pid::from_child(&worker.process);
    kill_process(pid, Signal::STOP)?;
    let setup = setup.restart(|| Ok(()))?;
    Connection::with_channel(setup.broker.address)?.delete_queue("jobs")?;
    setup.declare_jobs(5)?;
    setup.publish("b")?;
    kill_process(pid, Signal::CONT)?;
    worker.wait_for("taking no messages until")?;
    fs::write(worker.path("go"), "")?;
    let output = worker.succeed()?;
    ensure!(!output.contains("start b"), "{output}");
    assert_eq!(setup.take("jobs")?["payload"], "b");
    Ok(())
}

#[test]
fn idle_worker_stops_while_the_broker_is_down() -> Result<()> {
    let setup = Setup::with_attempts(1)?;
    let mut worker = setup.work(&["--", "true"])?;
    worker.wait_for("waiting for messages")?;
    setup.broker.kill()?;
    worker.wait_for("lost the connection")?;
    worker.terminate()?;
    worker.succeed().map(drop)
}

#[test]
fn command_that_cannot_start_costs_no_attempt() -> Result<()> {
    let setup = Setup::with_attempts(1)?;
    setup.publish("job")?;
    let directory = tempfile::tempdir()?;
    let script = directory.path().join("script").display().to_string();
    let fails = |program: &str, error: &str| setup.work(&["--", program])?.fail_with(error);
    fails("no-such-program", "no such program in PATH")?;
    fails(&script, "No such file")?;
    // A file that this process had open for writing could be busy when it is run.
    let shell = |line: &str| {
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", line, &script]).status()
    };
    shell("echo '#!/no/such/shell' > $0")?;
    fails(&script, "chmod +x")?;
    shell("chmod +x $0")?;
    fails(&script, "interpreter")?;
    shell("echo true > $0")?;
    fails(&script, "#!/bin/sh")?;
    assert_eq!(setup.take("jobs")?["payload"], "job");
    setup.check_empty()
}

#[test]
fn queue_without_dead_letters_needs_an_opt_out() -> Result<()> {
    let setup = Setup::with_attempts(1)?;
    let url = format!("--url=amqp://guest:guest@{}/%2F", setup.broker.address);
    let work = |queue| Worker::start(&["work", queue, &url, "--", "true"]);
    work("typo")?.fail_with("no queue 'typo'")?;
    work("dead")?.fail_with("--allow-no-dead-letters")?;
    let opt_out = "--allow-no-dead-letters";
    let mut worker = Worker::start(&["work", "dead", &url, opt_out, "--", "true"])?;
    worker.wait_for("waiting for messages")?;
    Connection::with_channel(setup.broker.address)?.delete_queue("dead")?;
    worker.fail_with("cancelled the consumer of queue 'dead'")
}

#[test]
fn error_explains_a_bad_url_without_its_password() -> Result<()> {
    let setup = Setup::with_attempts(1)?;
    let refused = format!("amqp://guest:secret@{}", setup.broker.address);
    for (url, error) in [
        ("http://guest:secret@localhost", "expected amqp://"),
        ("amqp://guest:secret/x@localhost", "expected amqp://"),
        (&refused, "refused the login of user 'guest'"),
    ] {
        let mut worker = Worker::start(&["work", "jobs", "--url", url, "--", "true"])?;
        worker.fail_with(error)?;
        ensure!(!worker.output().contains("secret"), "{}", worker.output());
    }
    Ok(())
}

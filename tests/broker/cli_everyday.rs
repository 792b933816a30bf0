//! `describe`, `consume`, `tail`, `top`, `--watch`, and the commands that select messages with filters.

use std::fs::{self, File};
use std::io::{Write, pipe};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use warren_amqp::{Failure, ToServer};
use warren_testkit::broker::remove_inherited_settings;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, to_queue, wait_until};

use super::cli::{CommandOutput, run};

/// A broker whose queues `orders` and `bills` dead-letter to `dead`. Messages in `orders` expire at once, and `bills` is
/// always over its length limit. `jobs` is an ordinary queue.
struct Shop {
    client: Connection,
    broker: Broker,
    directory: DataDirectory,
}

impl Shop {
    fn start() -> Result<Self> {
        let directory = DataDirectory::new()?;
        let broker = Broker::start(&directory)?;
        let mut client = Connection::with_channel(broker.address)?;
        client.confirm_select()?;
        client.declare_queue("dead", true, false)?;
        client.declare_queue("jobs", true, false)?;
        for (queue, limit) in [("orders", "message-ttl"), ("bills", "max-length")] {
            let arguments =
                json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"});
            broker.put(
                &format!("/api/queues/%2F/{queue}"),
                &json!({"durable": true, "arguments": arguments}),
            )?;
            let definition = json!({limit: 0});
            broker.put(
                &format!("/api/policies/%2F/{queue}"),
                &json!({"pattern": queue, "definition": definition}),
            )?;
        }
        Ok(Self {
            client,
            broker,
            directory,
        })
    }

    fn data_dir(&self) -> String {
        format!("--data-dir={}", self.directory.path().display())
    }

    fn words(&self, line: &str) -> Vec<String> {
        let words = line.split(' ').map(str::to_owned);
        words.chain([self.data_dir()]).collect()
    }

    fn run(&self, line: &str) -> Result<CommandOutput> {
        let words = self.words(line);
        run(&words.iter().map(String::as_str).collect::<Vec<_>>(), &[])
    }

    /// Runs a command that must succeed, and returns its output.
    fn output_of(&self, line: &str) -> Result<String> {
        let result = self.run(line)?;
        ensure!(result.code == Some(0), "{line}: {}", result.errors);
        Ok(result.output)
    }

    fn json_of(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(
            &self.output_of(&format!("{line} --json"))?,
        )?)
    }

    /// Runs a command that must fail with this exit code and this text in its error.
    fn expect_failure(&self, line: &str, code: i32, text: &str) -> Result<String> {
        let result = self.run(line)?;
        ensure!(
            result.code == Some(code) && result.errors.contains(text),
            "{line}: {:?}: {}",
            result.code,
            result.errors
        );
        Ok(result.output)
    }

    /// Returns the payloads that a `peek` command shows.
    fn payloads(&self, line: &str) -> Result<Vec<String>> {
        let messages = self.json_of(line)?;
        let messages = messages.as_array().context("a list")?;
        let payloads = messages.iter().filter_map(|it| it["payload"].as_str());
        Ok(payloads.map(str::to_owned).collect())
    }

    fn publish(&self, queue: &str, bodies: impl IntoIterator<Item = Vec<u8>>) -> Result<()> {
        let bodies = Vec::from_iter(bodies);
        let count = bodies.len() as u64;
        let mut client = Connection::with_channel(self.broker.address)?;
        client.confirm_select()?;
        client.publish_all(bodies.into_iter().map(|body| (to_queue(queue), true, body)))?;
        client.wait_for_confirms(count)?;
        Ok(())
    }

    fn wait_for_depth(&self, queue: &str, depth: u64) -> Result<()> {
        let path = format!("/api/queues/%2F/{queue}");
        wait_until(HANG, || Ok(self.broker.api(&path)?["messages"] == depth))
    }

    /// Fills `dead` with order-1, order-2 (with a header), order-3 and bill-1, and lifts the limits so that replays stay.
    fn create_dead_letters(&self) -> Result<()> {
        for (depth, arguments) in (1..).zip([
            "orders --body order-1",
            "orders --body order-2 --header tenant=a&b",
            "orders --body order-3",
            "bills --body bill-1",
        ]) {
            self.output_of(&format!("publish {arguments}"))?;
            self.wait_for_depth("dead", depth)?;
        }
        self.output_of("delete policy orders --yes")?;
        self.output_of("delete policy bills --yes")?;
        Ok(())
    }

    fn spawn(&self, line: &str) -> Result<Background> {
        Background::start(Broker::command(&self.words(line))?)
    }

    /// Runs a shell script on a pseudo-terminal. In it, `warren` is the command for this broker.
    fn spawn_on_terminal(&self, script: &str) -> Result<Background> {
        let script = format!(
            "warren() {{ \"$PROGRAM\" \"$@\" '{}'; }}; stty rows 20 cols 150; {script}",
            self.data_dir()
        );
        let mut command = Command::new("script");
        remove_inherited_settings(&mut command);
        command
            .args(["--quiet", "--return", "--command", &script, "/dev/null"])
            .env("PROGRAM", Broker::command(&["top"])?.get_program())
            .envs([("SHELL", "/bin/sh"), ("TERM", "xterm")])
            .env_remove("NO_COLOR")
            .env_remove("CLICOLOR");
        Background::start(command)
    }
}

/// A running command whose standard output and error go to one file. Dropping it kills the command.
struct Background {
    child: Child,
    file: NamedTempFile,
}

impl Background {
    fn start(mut command: Command) -> Result<Self> {
        let file = NamedTempFile::new()?;
        let child = command
            .stdin(Stdio::piped())
            .stdout(file.as_file().try_clone()?)
            .stderr(file.as_file().try_clone()?)
            .spawn()?;
        Ok(Self { child, file })
    }

    fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.file.path()).unwrap_or_default()).into_owned()
    }

    fn wait_for(&self, text: &str) -> Result<()> {
        wait_until(HANG, || Ok(self.output().contains(text)))
            .with_context(|| format!("{text:?} is not in {:?}", self.output()))
    }

    /// Waits for the command to exit with `code`, and returns its output.
    fn finish(mut self, code: i32) -> Result<String> {
        wait_until(HANG, || Ok(self.child.try_wait()?.is_some())).with_context(|| self.output())?;
        let status = self.child.wait()?;
        ensure!(status.code() == Some(code), "{status}: {}", self.output());
        Ok(self.output())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns whether a line of `text` starts with these words.
fn has_line(text: &str, start: &str) -> bool {
    let single_spaced = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    text.lines()
        .any(|line| single_spaced(line).starts_with(start))
}

#[test]
fn describe_shows_the_busiest_keys_and_their_limit() -> Result<()> {
    let mut shop = Shop::start()?;
    shop.client.declare_queue_with("fair", |arguments| {
        arguments.put("x-fairness-key", "header:tenant");
        arguments.put("x-max-unacked-per-key", 1);
    })?;
    for header in ["tenant=acme", "tenant=acme", "tenant=acme", "other=1"] {
        shop.output_of(&format!("publish fair --body x --header {header}"))?;
    }
    shop.client.consume("fair", false, 10)?;
    for _ in 0..2 {
        shop.client.receive_message()?;
    }
    let text = shop.output_of("describe queue fair")?;
    for line in [
        "Limited by: max-unacked-per-key",
        "Keys: 2",
        "acme 2 1 max-unacked-per-key",
        "(no key) 0 1",
        "Limits: max-unacked-per-key=1",
    ] {
        ensure!(has_line(&text, line), "{line} is not in:\n{text}");
    }
    ensure!(text.contains("limit of 1: acme (2)."), "{text}");
    ensure!(!text.contains("Internal"), "{text}");
    Ok(())
}

#[test]
fn describe_shows_a_queue_and_the_connection_of_its_consumer() -> Result<()> {
    let mut shop = Shop::start()?;
    shop.output_of("create binding amq.topic jobs --routing-key job.*")?;
    for _ in 0..2 {
        shop.output_of("publish --exchange amq.topic job.new --body x")?;
    }
    shop.client.consume("jobs", false, 1)?;
    shop.client.receive_message()?;
    let mut text = String::new();
    // The broker omits the details of a connection that doesn't answer within 500 ms.
    wait_until(HANG, || {
        text = shop.output_of("describe queue jobs")?;
        Ok(text.contains("127.0.0.1  guest"))
    })
    .with_context(|| text.clone())?;
    for line in [
        "Queue: jobs",
        "Diagnosis:",
        "Ready: 1",
        "Unacknowledged: 1",
        "Oldest message:",
        "Type: classic",
        "amq.topic job.*",
    ] {
        ensure!(has_line(&text, line), "{line} is not in:\n{text}");
    }

    let mut address = String::new();
    wait_until(HANG, || {
        let queue = shop.json_of("describe queue jobs")?;
        let port = &queue["queue"]["consumer_details"][0]["channel_details"]["peer_port"];
        address = format!("127.0.0.1:{port}");
        Ok(port.is_u64())
    })?;
    wait_until(HANG, || {
        text = shop.output_of(&format!("describe connection {address}"))?;
        Ok(has_line(&text, "Hold reason: none") && has_line(&text, "1 running 1 1 1 true"))
    })
    .with_context(|| text.clone())?;
    shop.expect_failure("describe connection nobody", 3, "'nobody' not found")?;
    Ok(())
}

#[test]
fn dead_letters_are_counted_and_filtered() -> Result<()> {
    let shop = Shop::start()?;
    shop.create_dead_letters()?;
    let text = shop.output_of("dead-letters dead")?;
    for line in [
        "3 expired orders",
        "1 maxlen bills",
        "TIME REASON SOURCE ATTEMPTS ID PAYLOAD",
    ] {
        ensure!(has_line(&text, line), "{line} is not in:\n{text}");
    }
    let report = shop.json_of("dead-letters dead --count 1 --skip 1")?;
    assert_eq!(report["total"], 4);
    let id = report["messages"][0]["id"].as_str().context("an ID")?;
    for (filter, expected) in [
        ("--search ORDER-3", "order-3"),
        ("--header tenant=a&b", "order-2"),
        ("--reason maxlen", "bill-1"),
        ("--source orders --search r-1", "order-1"),
        ("--since 1day --skip 2", "order-3 bill-1"),
        ("--until 2001-01-01T00:00:00Z", ""),
        (&format!("--id {id}"), "order-2"),
    ] {
        let payloads = shop.payloads(&format!("peek dead {filter}"))?;
        assert_eq!(payloads.join(" "), expected, "{filter}");
    }
    shop.expect_failure("peek dead --since yesterday", 2, "such as")?;
    shop.expect_failure("move dead --type quorum --search x", 2, "cannot be used")?;
    Ok(())
}

#[test]
fn only_matching_messages_are_replayed_moved_or_discarded() -> Result<()> {
    let shop = Shop::start()?;
    shop.create_dead_letters()?;
    let messages = shop.json_of("peek dead")?;
    let id = |index: usize| messages[index]["id"].as_str().context("an ID");

    assert_eq!(
        shop.output_of("replay dead --search order-2")?,
        "replayed 1 message\n"
    );
    assert_eq!(shop.payloads("peek orders")?, ["order-2"]);
    shop.expect_failure("discard dead --yes", 2, "no filter")?;
    shop.expect_failure("discard dead --search= --yes", 2, "--search")?;
    shop.expect_failure("discard dead --source orders", 2, "2 matching messages")?;
    assert_eq!(
        shop.payloads("peek dead")?,
        ["order-1", "order-3", "bill-1"]
    );

    // The replayed message is gone, so the command does less than it was asked to.
    let ids = format!("--id {},{}", id(1)?, id(2)?);
    shop.expect_failure(&format!("peek dead {ids}"), 3, "1 message not found")?;
    let output = shop.expect_failure(&format!("discard dead {ids} --yes"), 1, "skipped 1")?;
    assert_eq!(output, "discarded 1 message\n");
    shop.output_of("move dead jobs --reason maxlen")?;
    assert_eq!(shop.payloads("peek jobs")?, ["bill-1"]);
    assert_eq!(shop.payloads("peek dead")?, ["order-1"]);
    Ok(())
}

#[test]
fn replay_of_all_gets_past_messages_whose_source_is_gone() -> Result<()> {
    let shop = Shop::start()?;
    // More than fit into one request.
    shop.publish("orders", vec![b"order".to_vec(); 1_100])?;
    shop.wait_for_depth("dead", 1_100)?;
    shop.output_of("delete queue orders --yes")?;
    shop.publish("bills", vec![b"bill".to_vec(); 50])?;
    shop.wait_for_depth("dead", 1_150)?;
    shop.output_of("delete policy bills --yes")?;

    let output = shop.expect_failure("replay dead --all", 1, "skipped 1100 messages")?;
    assert_eq!(output, "replayed 50 messages\n");
    shop.wait_for_depth("bills", 50)?;
    shop.wait_for_depth("dead", 1_100)
}

#[test]
fn message_that_fails_again_is_replayed_only_once() -> Result<()> {
    let shop = Shop::start()?;
    // A replay refuses a destination with a TTL of 0.
    let policy = json!({"pattern": "orders", "definition": {"message-ttl": 1}});
    shop.broker.put("/api/policies/%2F/orders", &policy)?;
    // More than one search step, so that the first ones are back in `dead` before the last step.
    shop.publish("orders", vec![b"order".to_vec(); 11_000])?;
    shop.wait_for_depth("dead", 11_000)?;
    for selection in ["--all", "--reason expired"] {
        let output = shop.output_of(&format!("replay dead {selection}"))?;
        assert_eq!(output, "replayed 11000 messages\n", "{selection}");
        shop.wait_for_depth("dead", 11_000)?;
    }
    Ok(())
}

#[test]
fn filter_spans_several_searches_and_batches() -> Result<()> {
    let shop = Shop::start()?;
    let body = |number: u32| {
        format!(
            "{number}-{}",
            ["pick", "skip"][(number % 10).min(1) as usize]
        )
    };
    shop.publish("jobs", (0..11_000).map(|number| body(number).into_bytes()))?;
    assert_eq!(
        shop.output_of("move jobs dead --search pick")?,
        "moved 1100 messages\n"
    );
    let expected: Vec<_> = (0..11_000).step_by(10).map(body).collect();
    assert_eq!(shop.payloads("peek dead --count 2000")?, expected);
    assert_eq!(
        shop.payloads("peek dead --search pick --count 2000")?,
        expected
    );
    shop.wait_for_depth("jobs", 9_900)
}

#[test]
fn consume_removes_only_what_it_has_written() -> Result<()> {
    let shop = Shop::start()?;
    let bodies: [&[u8]; 3] = [b"one", b"two", b"\xff\x1b"];
    shop.publish("jobs", bodies.map(<[u8]>::to_vec))?;
    let consume = || Broker::command(&shop.words("consume jobs"));

    let (reader, closed_pipe) = pipe()?;
    drop(reader);
    // Another test may be starting a process, which briefly holds a copy of the reading end.
    wait_until(HANG, || Ok((&closed_pipe).write(b"x").is_err()))?;
    let full_disk = File::options().write(true).open("/dev/full")?;
    for output in [Stdio::from(closed_pipe), full_disk.into()] {
        let result = consume()?.stdout(output).output()?;
        ensure!(result.status.code() == Some(1), "{result:?}");
        assert_eq!(shop.payloads("peek jobs")?.len(), 3);
    }

    assert_eq!(shop.json_of("consume jobs --count 1")?["payload"], "one");
    assert_eq!(consume()?.output()?.stdout, b"two\n\xff\x1b\n");
    assert_eq!(shop.output_of("consume jobs")?, "");

    let follower = shop.spawn("consume jobs --follow --count 2")?;
    for body in ["three", "four"] {
        shop.publish("jobs", [body.into()])?;
        follower.wait_for(body)?;
    }
    assert_eq!(follower.finish(0)?, "three\nfour\n");
    shop.wait_for_depth("jobs", 0)?;

    shop.output_of("create queue history --type stream")?;
    shop.expect_failure("consume history", 1, "does not remove")?;
    Ok(())
}

#[test]
fn tail_shows_consumed_messages_and_ends_with_the_queue() -> Result<()> {
    let mut shop = Shop::start()?;
    shop.client.consume("jobs", true, 0)?;
    let first = shop.spawn("tail jobs --count 1 --json")?;
    let all = shop.spawn("tail jobs")?;
    first.wait_for("showing new messages")?;
    all.wait_for("showing new messages")?;
    shop.publish("jobs", ["one".into(), "two".into()])?;
    assert_eq!(shop.client.receive_message()?.body, b"one");
    let output = first.finish(0)?;
    let message: Value = serde_json::from_str(output.lines().last().context("a line")?)?;
    assert_eq!(message["payload"], "one");

    all.wait_for("one\ntwo\n")?;
    shop.output_of("delete queue jobs --yes")?;
    ensure!(all.finish(3)?.contains("not found"));
    Ok(())
}

#[test]
fn watch_repeats_a_list_in_a_pipe_and_top_refuses_one() -> Result<()> {
    let shop = Shop::start()?;
    let watch = shop.spawn("queues name ready --watch --interval 1")?;
    watch.wait_for("jobs    0")?;
    shop.publish("jobs", ["x".into()])?;
    watch.wait_for("jobs    1")?;
    ensure!(!watch.output().contains('\x1b'), "{}", watch.output());
    shop.expect_failure("top", 2, "not an interactive terminal")?;
    Ok(())
}

#[test]
fn top_refreshes_and_restores_the_terminal() -> Result<()> {
    let shop = Shop::start()?;
    let mut top = shop.spawn_on_terminal("stty -g; warren top --interval 1 && stty -g")?;
    top.wait_for("Press q to quit")?;
    shop.output_of("create queue latecomer")?;
    top.wait_for("latecomer")?;
    let keyboard = top.child.stdin.as_mut().context("an input")?;
    keyboard.write_all(b"q")?;
    let output = top.finish(0)?;
    let (before, _) = output.split_once("\x1b[?1049h").context("a full screen")?;
    let (_, after) = output
        .split_once("\x1b[?1049l")
        .context("a normal screen")?;
    assert_eq!(before, after);
    Ok(())
}

#[test]
fn terminal_gets_colours_but_no_control_characters_from_clients() -> Result<()> {
    const HOSTILE: &str = "x\x1b]0;title\x07\u{9b}";
    let shop = Shop::start()?;
    shop.output_of(&format!(
        "create binding amq.topic jobs --routing-key {HOSTILE}"
    ))?;
    shop.publish("jobs", vec![HOSTILE.into(); 2])?;
    let commands = "warren describe queue jobs && warren bindings --json && warren peek jobs \
                    && warren dead-letters jobs && warren consume jobs --count 1 --json && warren consume jobs";
    let output = shop.spawn_on_terminal(commands)?.finish(0)?;
    ensure!(output.contains("\x1b[32mrunning"), "{output:?}");
    ensure!(
        output.contains("x\\u{1b}]0;title")
            && !output.contains("\x1b]")
            && !output.contains(['\x07', '\u{9b}']),
        "{output:?}"
    );
    let plain = shop.spawn_on_terminal("export NO_COLOR=1; warren queues; warren queues x")?;
    let plain = plain.finish(2)?;
    ensure!(!plain.contains('\x1b'), "{plain:?}");
    Ok(())
}

/// `kubectl exec` would keep consuming in the pod after the user has interrupted it.
#[test]
fn kubectl_plugin_consumes_through_a_forwarded_port() -> Result<()> {
    let shop = Shop::start()?;
    shop.publish("jobs", ["one".into()])?;
    let token = shop.output_of("token")?;
    let kubectl = shop.directory.path().join("kubectl");
    let script = format!(
        "#!/bin/sh\ncase \"$*\" in\n\
         exec*' token') echo '{}' ;;\n\
         port-forward*) echo 'Forwarding from {} -> 15672' ;;\n\
         *) exit 9 ;;\nesac\n",
        token.trim(),
        shop.broker.management
    );
    fs::write(&kubectl, script)?;
    fs::set_permissions(&kubectl, fs::Permissions::from_mode(0o755))?;
    // The script can't run while a process that another test is starting still has it open for writing.
    wait_until(HANG, || Ok(Command::new(&kubectl).status().is_ok()))?;
    let result = Broker::command(&["consume", "jobs", "-m", "shop"])?
        .arg0("kubectl-warren")
        .env("PATH", shop.directory.path())
        .output()?;
    ensure!(
        result.status.success() && result.stdout == b"one\n",
        "{result:?}"
    );
    shop.wait_for_depth("jobs", 0)
}

#[test]
fn dead_letter_counts_its_failed_deliveries() -> Result<()> {
    let mut shop = Shop::start()?;
    shop.client.declare_queue_with("flaky", |table| {
        table.put("x-queue-type", "quorum");
        table.put("x-delivery-limit", 2);
        table.put("x-dead-letter-exchange", "");
        table.put("x-dead-letter-routing-key", "dead");
    })?;
    shop.publish("flaky", ["poison".into()])?;
    shop.client.consume("flaky", false, 1)?;
    for _ in 0..3 {
        let message = shop.client.receive_message()?;
        shop.client.requeue(message.delivery_tag, false)?;
    }
    shop.wait_for_depth("dead", 1)?;
    let death = &shop.json_of("peek dead")?[0]["death"];
    assert_eq!(death["reason"], "delivery_limit");
    assert_eq!(death["attempts"], 3);
    Ok(())
}

#[test]
fn dead_letter_shows_its_last_failure_until_it_is_replayed() -> Result<()> {
    let mut shop = Shop::start()?;
    shop.publish("orders", ["expired".into()])?;
    shop.wait_for_depth("dead", 1)?;
    ensure!(!shop.output_of("dead-letters dead")?.contains("FAILURE"));

    shop.client.declare_queue_with("flaky", |table| {
        table.put("x-dead-letter-exchange", "");
        table.put("x-dead-letter-routing-key", "dead");
    })?;
    shop.publish("flaky", ["poison".into()])?;
    let job = shop.client.get_to_acknowledge("flaky")?.context("a job")?;
    let fail = Failure::HttpStatus(400).method(job.delivery_tag, false);
    shop.client.send(1, ToServer::JobFail(fail))?;
    shop.wait_for_depth("dead", 2)?;
    let output = shop.output_of("dead-letters dead")?;
    let summary = "COUNT  REASON    SOURCE  LAST-FAILURE\n\
                   1      rejected  flaky   HTTP 400\n\
                   1      expired   orders  -\n";
    ensure!(output.starts_with(summary), "{output}");
    for output in [output, shop.output_of("peek dead")?] {
        ensure!(output.ends_with("HTTP 400      poison\n"), "{output}");
    }

    shop.output_of("replay dead --source flaky")?;
    let replayed = shop.json_of("peek flaky")?;
    assert_eq!(replayed[0]["typed_headers"], json!([]), "{replayed}");
    Ok(())
}

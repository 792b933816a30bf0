//! The broker's program under the names of RabbitMQ's programs, as its image contains them.

use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use warren_testkit::{
    Broker, Connection, DataDirectory, HANG, Settings, request_as, to_queue, wait_until,
};

use super::cli::CommandOutput;

/// A broker, and a directory with links to its program.
pub(super) struct Host {
    pub(super) broker: Broker,
    data: DataDirectory,
    pub(super) programs: TempDir,
}

impl Host {
    pub(super) fn start() -> Result<Self> {
        Self::start_with(Settings::default())
    }

    fn start_with(settings: Settings<'_>) -> Result<Self> {
        let data = DataDirectory::new()?;
        let programs = TempDir::with_prefix("warren-programs-")?;
        let command = Broker::command(&["help"])?;
        for name in [
            "rabbitmqctl",
            "rabbitmq-diagnostics",
            "rabbitmq-plugins",
            "rabbitmqadmin",
        ] {
            symlink(command.get_program(), programs.path().join(name))?;
        }
        Ok(Self {
            broker: Broker::start_with(&data, settings)?,
            data,
            programs,
        })
    }

    /// Runs a command line. Spaces separate its arguments.
    fn run(&self, line: &str) -> Result<CommandOutput> {
        let (program, arguments) = line.split_once(' ').context("a program and arguments")?;
        let arguments: Vec<_> = arguments.split(' ').collect();
        let command = Broker::command(&arguments)?;
        let mut link = Command::new(self.programs.path().join(program));
        link.args(command.get_args());
        for (name, _) in command.get_envs() {
            link.env_remove(name);
        }
        link.env("HOME", self.programs.path());
        let output = link.env("WARREN_DATA_DIR", self.data.path()).output()?;
        Ok(CommandOutput {
            output: String::from_utf8(output.stdout)?,
            errors: String::from_utf8(output.stderr)?,
            code: output.status.code(),
        })
    }

    /// Runs a command that must succeed, and returns its output.
    pub(super) fn output(&self, line: &str) -> Result<String> {
        let result = self.run(line)?;
        if result.code != Some(0) {
            bail!("{line}: {:?} {}", result.code, result.errors);
        }
        Ok(result.output)
    }

    /// Runs a command that must fail with this exit code, and returns its errors.
    pub(super) fn failure(&self, line: &str, code: i32) -> Result<String> {
        let result = self.run(line)?;
        if result.code != Some(code) {
            bail!("{line}: {:?} {}", result.code, result.errors);
        }
        Ok(result.errors)
    }
}

#[test]
fn health_checks_of_rabbitmqs_image_pass() -> Result<()> {
    let host = Host::start()?;
    let port = host.broker.address.port();
    for (line, last) in [
        ("rabbitmq-diagnostics -q ping", "Ping succeeded\n"),
        ("rabbitmq-diagnostics ping", "Ping succeeded\n"),
        (
            "rabbitmq-diagnostics check_running",
            "fully booted and running\n",
        ),
        (
            "rabbitmq-diagnostics is_running",
            "fully booted and running\n",
        ),
        (
            "rabbitmq-diagnostics -q check_local_alarms",
            "clusterwide\n",
        ),
        (
            "rabbitmq-diagnostics -q check_virtual_hosts",
            "as running\n",
        ),
        (
            "rabbitmq-diagnostics node_health_check",
            "Health check passed\n",
        ),
        ("rabbitmq-diagnostics server_version", "4.3.6\n"),
        ("rabbitmqctl await_startup --timeout 10", ""),
        ("rabbitmqctl await_online_nodes 1", ""),
        ("rabbitmqctl wait --pid 1 --timeout 10", ""),
    ] {
        let output = host.output(line)?;
        ensure!(output.ends_with(last), "{line}: {output}");
    }
    host.failure("rabbitmqctl await_online_nodes 2 --timeout 1", 75)?;
    let ports = host.output("rabbitmq-diagnostics -q check_port_connectivity")?;
    ensure!(ports.contains(&port.to_string()), "{ports}");
    host.output(&format!("rabbitmq-diagnostics check_port_listener {port}"))?;
    let errors = host.failure("rabbitmq-diagnostics check_port_listener 1", 69)?;
    ensure!(errors.contains("No active listener"), "{errors}");
    for report in ["status", "cluster_status", "listeners", "memory_breakdown"] {
        let json = host.output(&format!("rabbitmqctl {report} --formatter json"))?;
        ensure!(serde_json::from_str::<Value>(&json)?.is_object(), "{json}");
        host.output(&format!("rabbitmqctl {report}"))?;
    }

    host.output("rabbitmqctl stop")?;
    let errors = host.failure("rabbitmq-diagnostics -q ping", 69)?;
    ensure!(errors.contains("no running node"), "{errors}");
    let status = host.broker.wait()?;
    ensure!(status.success(), "{status}");
    Ok(())
}

#[test]
fn users_virtual_hosts_and_permissions_are_managed_as_in_rabbitmq() -> Result<()> {
    let host = Host::start()?;
    host.output("rabbitmqctl add_vhost shop")?;
    host.output("rabbitmqctl add_user app secret")?;
    let errors = host.failure("rabbitmqctl add_user app other", 70)?;
    ensure!(errors.contains("User \"app\" already exists"), "{errors}");
    host.output("rabbitmqctl set_permissions -p shop app .* .* .*")?;
    host.output("rabbitmqctl set_user_tags app administrator monitoring")?;
    host.output("rabbitmqctl authenticate_user app secret")?;
    host.failure("rabbitmqctl authenticate_user app wrong", 65)?;

    let mut client = Connection::open_as(host.broker.address, "app", "secret", "shop")?;
    client.confirm_select()?;
    client.declare_queue("orders", true, false)?;
    client.publish(to_queue("orders"), false, b"1")?;
    client.wait_for_confirms(1)?;
    let queues = host.output("rabbitmqctl -q list_queues -p shop")?;
    ensure!(queues == "name\tmessages\norders\t1\n", "{queues}");
    let queues = host.output("rabbitmqctl list_queues -p shop --formatter json name durable")?;
    let queues: Value = serde_json::from_str(&queues)?;
    let expected = serde_json::json!([{"name": "orders", "durable": true}]);
    ensure!(queues == expected, "{queues}");

    let users = host.output("rabbitmqctl -s list_users")?;
    let row = "app\t[administrator, monitoring]\n";
    ensure!(
        users.contains(row) && users.contains("guest\t[administrator]\n"),
        "{users}"
    );
    let permissions = host.output("rabbitmqctl -s list_user_permissions app")?;
    ensure!(permissions == "shop\t.*\t.*\t.*\n", "{permissions}");

    host.output("rabbitmqctl change_password app changed")?;
    host.output("rabbitmqctl authenticate_user app changed")?;
    host.output("rabbitmqctl set_user_tags guest monitoring")?;
    host.output("rabbitmqctl authenticate_user guest guest")?;
    host.failure("rabbitmqctl set_permissions nobody .* .* .*", 67)?;
    host.failure("rabbitmqctl clear_permissions -p shopp app", 69)?;
    host.failure("rabbitmqctl clear_permissions -p shop nobody", 67)?;
    host.output("rabbitmqctl clear_permissions -p shop app")?;
    host.output("rabbitmqctl delete_user app")?;
    host.output("rabbitmqctl delete_vhost shop")?;
    host.failure("rabbitmqctl delete_vhost shop", 69).map(drop)
}

#[test]
fn objects_are_listed_and_changed_as_in_rabbitmq() -> Result<()> {
    let host = Host::start()?;
    let mut client = Connection::with_channel(host.broker.address)?;
    client.declare_queue("orders", true, false)?;
    client.consume("orders", false, 7)?;
    host.output("rabbitmqctl set_policy short ^ord {\"max-length\":5} --apply-to queues")?;
    let policies = host.output("rabbitmqctl -s list_policies")?;
    let policy = "/\tshort\t^ord\tqueues\t{\"max-length\":5}\t0\n";
    ensure!(policies == policy, "{policies}");
    host.output("rabbitmqctl clear_policy short")?;
    host.output("rabbitmqctl set_cluster_name north")?;
    ensure!(host.output("rabbitmqctl cluster_status")?.contains("north"));
    host.output("rabbitmqctl set_vhost_limits {\"max-queues\":9}")?;
    host.output("rabbitmqctl set_user_limits guest {\"max-connections\":9}")?;
    for (list, expected) in [
        ("list_exchanges", "amq.direct\tdirect\n"),
        ("list_bindings", "\texchange\torders\tqueue\torders\t[]\n"),
        ("list_vhosts", "/\n"),
        ("list_permissions", "guest\t.*\t.*\t.*\n"),
        ("list_connections user state", "guest\trunning\n"),
        ("list_channels user consumer_count", "guest\t1\n"),
        ("list_consumers queue_name prefetch_count", "orders\t7\n"),
    ] {
        // The broker lists a connection without its details if it does not answer within 500 ms.
        wait_until(HANG, || {
            Ok(host
                .output(&format!("rabbitmqctl -s {list}"))?
                .contains(expected))
        })
        .with_context(|| list.to_owned())?;
    }
    let file = host.data.path().join("definitions.json");
    let file = file.display();
    host.output(&format!("rabbitmqctl export_definitions {file}"))?;
    host.output("rabbitmqctl purge_queue orders")?;
    host.output("rabbitmqctl delete_queue orders")?;
    host.failure("rabbitmqctl purge_queue orders", 65)?;
    host.output(&format!("rabbitmqctl import_definitions {file}"))?;
    host.output("rabbitmqctl purge_queue orders")?;
    host.failure("rabbitmqctl list_queues nonsense", 64)?;
    host.failure("rabbitmqctl list_queue", 64)?;
    let errors = host.failure("rabbitmqctl reset", 70)?;
    ensure!(errors.contains("delete its data directory"), "{errors}");
    host.output("rabbitmq-plugins enable --offline rabbitmq_management rabbitmq_prometheus")?;
    host.failure("rabbitmq-plugins enable rabbitmq_mqtt", 69)?;
    host.output("rabbitmq-diagnostics check_if_node_is_quorum_critical")?;
    Ok(())
}

#[test]
fn program_called_rabbitmq_server_runs_a_broker() -> Result<()> {
    let mut command = Broker::command(&["--set", "nonsense=1"])?;
    let output = command.arg0("/usr/sbin/rabbitmq-server").output()?;
    let errors = String::from_utf8(output.stderr)?;
    ensure!(errors.contains("nonsense: unknown setting"), "{errors}");
    Ok(())
}

#[test]
fn topic_permissions_operator_policies_and_limits_are_set_and_cleared() -> Result<()> {
    let host = Host::start()?;
    host.output("rabbitmqctl add_user app secret")?;
    for (set, clear, path) in [
        (
            "set_topic_permissions app amq.topic ^a ^b",
            "clear_topic_permissions app amq.topic",
            "topic-permissions",
        ),
        (
            "set_topic_permissions app amq.topic ^a ^b",
            "clear_topic_permissions app",
            "topic-permissions",
        ),
        (
            r#"set_operator_policy p ^q {"max-length":5}"#,
            "clear_operator_policy p",
            "operator-policies",
        ),
        (
            r#"set_user_limits app {"max-channels":5}"#,
            "clear_user_limits app all",
            "user-limits",
        ),
    ] {
        for (command, count) in [(set, 1), (clear, 0)] {
            host.output(&format!("rabbitmqctl {command}"))?;
            let listed = host.broker.api(&format!("/api/{path}"))?;
            let is_listed = listed.as_array().map(Vec::len) == Some(count);
            ensure!(is_listed, "{command}: {listed}");
        }
    }
    Ok(())
}

#[test]
fn all_connections_of_a_user_or_virtual_host_are_closed() -> Result<()> {
    let host = Host::start()?;
    for command in ["close_all_connections", "close_all_user_connections guest"] {
        let mut client = Connection::open(host.broker.address)?;
        let others = host.output("rabbitmqctl close_all_user_connections other never")?;
        ensure!(others.ends_with("Closed 0 connections\n"), "{others}");
        host.output(&format!("rabbitmqctl {command} maintenance"))?;
        let (_, reason) = client.closed_with()?;
        ensure!(reason.contains("maintenance"), "{reason}");
    }
    Ok(())
}

#[test]
fn closed_management_port_serves_commands_and_accepts_no_password() -> Result<()> {
    let host = Host::start_with(Settings {
        flags: &["--set", "listeners.management=none"],
        ..Settings::default()
    })?;
    for path in ["/api/definitions", "/", "/absent"] {
        let (status, _) = request_as("guest:guest", host.broker.management, "GET", path, None)?;
        assert_eq!(status, 403, "{path}");
    }
    host.output("rabbitmqctl add_user app secret")?;
    host.output("rabbitmqctl authenticate_user app secret")?;
    ensure!(host.run("rabbitmqctl authenticate_user app wrong")?.code != Some(0));
    host.output("rabbitmq-diagnostics check_port_connectivity")?;
    Ok(())
}

#[test]
fn only_a_local_command_changes_a_protected_user() -> Result<()> {
    let host = Host::start()?;
    host.output("rabbitmqctl add_user vault first")?;
    host.output("rabbitmqctl set_user_tags vault management protected")?;
    let api = host.broker.management;
    for (method, path, body) in [
        (
            "PUT",
            "/api/users/vault",
            json!({"password": "other", "tags": ""}),
        ),
        ("DELETE", "/api/users/vault", json!({})),
        (
            "POST",
            "/api/users/bulk-delete",
            json!({"users": ["guest", "vault"]}),
        ),
    ] {
        let (status, answer) = request_as("guest:guest", api, method, path, Some(&body))?;
        ensure!(status == 400, "{method} {path}: {answer}");
    }
    let logs_in = |login| anyhow::Ok(request_as(login, api, "GET", "/api/whoami", None)?.0 == 200);
    ensure!(logs_in("vault:first")? && logs_in("guest:guest")?);

    host.output("rabbitmqctl change_password vault second")?;
    ensure!(logs_in("vault:second")?);
    host.output("rabbitmqctl delete_user vault")?;
    ensure!(!logs_in("vault:second")?);
    Ok(())
}

#[test]
fn user_with_a_hashed_password_gets_permissions_in_all_virtual_hosts() -> Result<()> {
    let host = Host::start()?;
    let hash = host.output("rabbitmqctl -q hash_password secret")?;
    host.output(&format!(
        "rabbitmqctl add_user app {} --pre-hashed-password",
        hash.trim()
    ))?;
    host.output("rabbitmqctl authenticate_user app secret")?;
    host.output("rabbitmqctl add_vhost shop")?;
    host.output("rabbitmqctl set_permissions_globally app a b c")?;
    assert_eq!(
        host.output("rabbitmqctl -s list_user_permissions app")?,
        "/\ta\tb\tc\nshop\ta\tb\tc\n"
    );
    Ok(())
}

#[test]
fn empty_name_does_not_select_all_objects() -> Result<()> {
    let host = Host::start()?;
    for command in [
        "clear_topic_permissions guest",
        "add_vhost",
        "list_queues -p",
    ] {
        let errors = host.failure(&format!("rabbitmqctl {command} "), 64)?;
        ensure!(errors.contains("is empty"), "{errors}");
    }
    Ok(())
}

#[test]
fn password_can_begin_like_a_flag() -> Result<()> {
    let host = Host::start()?;
    host.output("rabbitmqctl add_user app -hX9kQ")?;
    host.output("rabbitmqctl change_password app -pX9kQ -q")?;
    host.failure("rabbitmqctl authenticate_user app -hX9kQ", 65)?;
    host.output("rabbitmqctl authenticate_user -- app -pX9kQ")
        .map(drop)
}

#[test]
fn invalid_limit_prevents_the_others() -> Result<()> {
    let host = Host::start()?;
    for command in ["set_vhost_limits", "set_user_limits guest"] {
        host.failure(
            &format!(r#"rabbitmqctl {command} {{"max-connections":0,"typo":1}}"#),
            69,
        )?;
    }
    Connection::with_channel(host.broker.address).map(drop)
}

#[test]
fn connection_is_closed_by_the_first_word_of_its_row() -> Result<()> {
    let host = Host::start()?;
    let _client = Connection::with_channel(host.broker.address)?;
    let row = host.output("rabbitmqctl -s list_connections pid user")?;
    let pid = row.split_whitespace().next().context("a connection")?;
    host.output(&format!("rabbitmqctl close_connection {pid} maintenance"))
        .map(drop)
}

#[test]
fn refused_join_is_a_health_issue() -> Result<()> {
    let host = Host::start()?;
    assert_eq!(
        host.run("rabbitmqctl join_cluster rabbit@first")?.code,
        Some(70)
    );
    assert_eq!(
        host.broker.api("/api/warren/problems")?[0]["kind"],
        "join_refused"
    );
    Ok(())
}

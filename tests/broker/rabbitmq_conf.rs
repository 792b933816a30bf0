//! The users and virtual hosts of a container with a `rabbitmq.conf`.

use std::io::{self, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::{
    Broker, Connection, DataDirectory, HANG, Settings, request_as, to_queue, wait_until,
};

/// Starts a broker as in a container, with these lines in `rabbitmq.conf`.
fn start(directory: &DataDirectory, conf: &str) -> Result<Broker> {
    let files = tempfile::tempdir()?;
    let path = files.path().join("rabbitmq.conf");
    std::fs::write(&path, conf)?;
    let variables = [
        ("WARREN_DEFAULTS", "container"),
        ("RABBITMQ_CONFIG_FILE", path.to_str().context("UTF-8")?),
    ];
    let settings = Settings {
        variables: &variables,
        ..Settings::default()
    };
    Broker::start_with(directory, settings)
}

fn start_with_definitions(
    directory: &DataDirectory,
    conf: &str,
    definitions: &Value,
) -> Result<Broker> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, definitions.to_string())?;
    let conf = format!("{conf}\nload_definitions = {}", file.path().display());
    start(directory, &conf)
}

fn logs_in(broker: &Broker, user: &str, password: &str, vhost: &str) -> bool {
    Connection::open_as(broker.address, user, password, vhost).is_ok()
}

fn export_status(broker: &Broker, login: &str) -> Result<u16> {
    Ok(request_as(login, broker.management, "GET", "/api/definitions", None)?.0)
}

#[test]
fn default_user_beside_definitions_cannot_log_in() -> Result<()> {
    let definitions = json!({
        "users": [{"name": "app", "password": "the-real-one", "tags": []}],
        "permissions": [{"user": "app", "vhost": "/", "configure": "^app", "write": "^app", "read": "^app"}],
    });
    for (user, password) in [("guest", "guest"), ("app", "change-me")] {
        let directory = DataDirectory::new()?;
        let conf = format!(
            "default_user = {user}\ndefault_pass = {password}\nloopback_users.guest = true"
        );
        let broker = start_with_definitions(&directory, &conf, &definitions)?;
        ensure!(logs_in(&broker, "app", "the-real-one", "/"), "{user}");
        ensure!(!logs_in(&broker, user, password, "/"), "{user}");
        ensure!(export_status(&broker, &format!("{user}:{password}"))? == 401);
        ensure!(broker.has_logged("default_user does not apply"));
    }
    Ok(())
}

#[test]
fn definitions_without_users_leave_no_guest() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = start_with_definitions(&directory, "", &json!({}))?;
    ensure!(!logs_in(&broker, "guest", "guest", "/"));
    ensure!(broker.has_logged("the broker has no user"));
    let doctor = Broker::command(&["doctor"])?
        .env("WARREN_DATA_DIR", directory.path())
        .output()?;
    ensure!(String::from_utf8(doctor.stdout)?.contains("the broker has no user"));
    Ok(())
}

#[test]
fn export_of_a_new_broker_keeps_its_guest() -> Result<()> {
    let directory = DataDirectory::new()?;
    let export = start(&directory, "")?.api("/api/definitions")?;
    let broker = start_with_definitions(&directory, "", &export)?;
    ensure!(logs_in(&broker, "guest", "guest", "/"));
    Ok(())
}

#[test]
fn stored_guest_for_all_hosts_causes_a_warning() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = start(
        &directory,
        "default_vhost = shop\nloopback_users.guest = false",
    )?;
    broker.wait_for_line(|line| line.to_string().contains("any host can log in as guest"))?;
    Ok(())
}

#[test]
fn changed_default_password_causes_a_warning() -> Result<()> {
    let directory = DataDirectory::new()?;
    start(&directory, "default_user = app\ndefault_pass = old")?.stop()?;
    let broker = start(&directory, "default_user = app\ndefault_pass = new")?;
    broker.wait_for_line(|line| line.to_string().contains("apply only at the first start"))?;
    ensure!(logs_in(&broker, "app", "old", "/"));
    Ok(())
}

#[test]
fn default_user_is_created_after_its_invalid_pattern_is_corrected() -> Result<()> {
    let directory = DataDirectory::new()?;
    let conf = |pattern: &str| {
        format!(
            "default_permissions.configure = {pattern}\ndefault_permissions.write = .*\ndefault_permissions.read = .*"
        )
    };
    ensure!(start(&directory, &conf("(")).is_err());
    let broker = start(&directory, &conf("^app"))?;
    ensure!(logs_in(&broker, "guest", "guest", "/"));
    Ok(())
}

#[test]
fn topic_permissions_without_a_pattern_allow_no_routing_key() -> Result<()> {
    for pattern in [Value::Null, json!(5)] {
        check_that_no_routing_key_is_allowed(&pattern).with_context(|| pattern.to_string())?;
    }
    Ok(())
}

fn check_that_no_routing_key_is_allowed(pattern: &Value) -> Result<()> {
    let definitions = json!({
        "users": [{"name": "app", "password": "secret", "tags": ["management"]}],
        "permissions": [{"user": "app", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}],
        "topic_permissions": [{"user": "app", "vhost": "/", "exchange": "amq.topic", "write": pattern, "read": ".*"}],
    });
    let directory = DataDirectory::new()?;
    let broker = start_with_definitions(&directory, "", &definitions)?;
    for key in ["", "other"] {
        let message = json!({"routing_key": key, "properties": {}, "payload": "", "payload_encoding": "string"});
        for (exchange, is_allowed) in [("amq.direct", true), ("amq.topic", false)] {
            let path = format!("/api/exchanges/%2F/{exchange}/publish");
            let (status, body) = request_as(
                "app:secret",
                broker.management,
                "POST",
                &path,
                Some(&message),
            )?;
            ensure!((status == 200) == is_allowed, "{exchange}: {status} {body}");
        }
    }
    ensure!(broker.has_logged("every routing key is denied"));
    Ok(())
}

#[test]
fn loopback_users_apply_to_the_default_user() -> Result<()> {
    let directory = DataDirectory::new()?;
    let conf = "default_user = guest\ndefault_pass = guest\nloopback_users.guest = true\nproxy_protocol = true";
    let broker = start(&directory, conf)?;
    for (source, is_accepted) in [("127.0.0.1", true), ("203.0.113.7", false)] {
        let mut client = Connection::raw(broker.address)?;
        client.send_bytes(format!("PROXY TCP4 {source} 203.0.113.1 40000 5672\r\n").as_bytes())?;
        ensure!(
            client.log_in("guest", "guest", "/").is_ok() == is_accepted,
            "{source}"
        );
    }
    Ok(())
}

#[test]
fn default_user_has_only_its_virtual_host_tags_and_permissions() -> Result<()> {
    let directory = DataDirectory::new()?;
    let conf = "default_user = app\ndefault_pass = secret\ndefault_vhost = shop\ndefault_user_tags.management = true
                default_permissions.configure = ^app\ndefault_permissions.read = .*\ndefault_permissions.write = .*";
    let broker = start(&directory, conf)?;
    ensure!(!logs_in(&broker, "app", "secret", "/"));
    ensure!(!logs_in(&broker, "guest", "guest", "/"));
    ensure!(export_status(&broker, "app:secret")? == 401);
    for (queue, expected) in [("app-1", 201), ("other", 401)] {
        let path = format!("/api/queues/shop/{queue}");
        let body = json!({"durable": true});
        let (status, _) = request_as("app:secret", broker.management, "PUT", &path, Some(&body))?;
        ensure!(status == expected, "{queue}: {status}");
    }
    Ok(())
}

#[test]
fn restart_does_not_restore_the_default_password() -> Result<()> {
    let directory = DataDirectory::new()?;
    let conf = "default_user = app\ndefault_pass = change-me";
    let broker = start(&directory, conf)?;
    let user = json!({"password": "changed", "tags": "administrator"});
    request_as(
        "app:change-me",
        broker.management,
        "PUT",
        "/api/users/app",
        Some(&user),
    )?;
    broker.stop()?;
    let broker = start(&directory, conf)?;
    ensure!(logs_in(&broker, "app", "changed", "/"));
    ensure!(!logs_in(&broker, "app", "change-me", "/"));
    Ok(())
}

/// Returns the type that a durable queue gets without an argument.
fn declared_type(broker: &Broker, vhost: &str) -> Result<Value> {
    let path = format!("/api/queues/{vhost}/orders");
    broker.put(&path, &json!({"durable": true}))?;
    Ok(broker.api(&path)?["type"].clone())
}

fn definitions_with_guest() -> Value {
    let all = |vhost| json!({"user": "guest", "vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"});
    json!({
        "vhosts": [{"name": "shop"}],
        "users": [
            {"name": "guest", "password": "guest", "tags": ["administrator"]},
            {"name": "app", "password": "old", "tags": ["administrator"]},
        ],
        "permissions": [all("/"), all("shop")],
    })
}

#[test]
fn default_queue_type_applies_to_virtual_hosts_without_one() -> Result<()> {
    let directory = DataDirectory::new()?;
    let conf = "default_queue_type = quorum";
    let broker = start_with_definitions(&directory, conf, &definitions_with_guest())?;
    broker.put("/api/vhosts/old", &json!({"default_queue_type": "classic"}))?;
    for (vhost, kind) in [("%2F", "quorum"), ("shop", "quorum"), ("old", "classic")] {
        ensure!(declared_type(&broker, vhost)? == kind, "{vhost}");
        let shown = broker.api(&format!("/api/vhosts/{vhost}"))?;
        ensure!(shown["default_queue_type"] == kind, "{shown}");
        ensure!(shown["metadata"]["default_queue_type"] == kind, "{shown}");
    }
    ensure!(broker.api("/api/overview")?["default_queue_type"] == "quorum");
    Ok(())
}

#[test]
fn virtual_host_keeps_its_default_queue_type_until_a_request_names_another() -> Result<()> {
    let directory = DataDirectory::new()?;
    let definitions = definitions_with_guest();
    let broker = start_with_definitions(&directory, "", &definitions)?;
    broker.put("/api/vhosts/shop", &json!({"default_queue_type": "quorum"}))?;
    ensure!(declared_type(&broker, "shop")? == "quorum");
    broker.stop()?;

    let broker = start_with_definitions(&directory, "", &definitions)?;
    ensure!(declared_type(&broker, "shop")? == "quorum");
    let description = json!({"description": "orders"});
    for (method, path, body) in [
        ("POST", "/api/definitions", Some(&definitions)),
        ("PUT", "/api/vhosts/shop", Some(&description)),
        ("PUT", "/api/vhosts/shop", None),
    ] {
        let (status, _) = request_as("guest:guest", broker.management, method, path, body)?;
        ensure!(status < 300, "{method} {path}: {status}");
        ensure!(declared_type(&broker, "shop")? == "quorum");
    }
    Ok(())
}

#[test]
fn unchanged_definitions_are_skipped_on_request() -> Result<()> {
    let directory = DataDirectory::new()?;
    let conf = "definitions.skip_if_unchanged = true";
    let mut definitions = definitions_with_guest();
    let broker = start_with_definitions(&directory, conf, &definitions)?;
    let changed = json!({"password": "new", "tags": ["administrator"]});
    broker.put("/api/users/app", &changed)?;
    broker.stop()?;

    let broker = start_with_definitions(&directory, conf, &definitions)?;
    ensure!(export_status(&broker, "app:old")? == 401);
    ensure!(export_status(&broker, "app:new")? == 200);
    broker.stop()?;

    definitions["users"][1]["password"] = "newest".into();
    let broker = start_with_definitions(&directory, conf, &definitions)?;
    ensure!(export_status(&broker, "app:newest")? == 200);
    Ok(())
}

#[test]
fn pattern_that_only_rabbitmq_can_use_prevents_each_start() -> Result<()> {
    let directory = DataDirectory::new()?;
    start_with_definitions(&directory, "", &definitions_with_guest())?.stop()?;
    let entry = |pattern: &str| {
        json!([{
            "user": "app", "vhost": "/", "exchange": "amq.topic", "configure": "", "write": "", "read": pattern,
            "name": "limit", "pattern": pattern, "definition": {"max-length": 1},
        }])
    };
    for list in ["permissions", "topic_permissions", "policies"] {
        let refused = start_with_definitions(&directory, "", &json!({list: entry(r"^(a)\1")}));
        ensure!(refused.is_err(), "{list}");
    }
    let broker = start_with_definitions(
        &directory,
        "",
        &json!({"permissions": entry(r"^app[\w-.]*$")}),
    )?;
    ensure!(broker.api("/api/permissions/%2F/app")?["read"] == r"^app[\w-.]*$");
    Ok(())
}

/// Definitions with a length limit for all queues, and a policy that exempts some.
fn with_exemption(pattern: &str, definition: &Value) -> Value {
    json!({"policies": [
        {"name": "short", "pattern": ".*", "definition": {"max-length": 3}},
        {"name": "long", "pattern": pattern, "priority": 1, "definition": definition},
    ]})
}

#[test]
fn unusable_policy_or_permission_refuses_all_definitions() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = start(&directory, "")?;
    let before = broker.api("/api/definitions")?;
    let documents = [
        with_exemption(r"^orders\.(?!tmp)", &json!({"max-length": 100})),
        with_exemption("^orders", &json!({"max-length": "100"})),
        with_exemption("^orders", &json!({"max-lenght": 100})),
        with_exemption("^orders", &json!("no object")),
        json!({
            "users": [{"name": "app", "password": "secret", "tags": []}],
            "topic_permissions": [{"user": "app", "exchange": "amq.topic", "write": "^((?!secret).)*$", "read": ""}],
        }),
    ];
    for document in &documents {
        let (status, _) = request_as(
            "guest:guest",
            broker.management,
            "POST",
            "/api/definitions",
            Some(document),
        )?;
        assert_eq!(status, 400, "{document}");
        assert_eq!(broker.api("/api/definitions")?, before, "{document}");
    }
    broker.stop()?;
    for document in &documents {
        ensure!(
            start_with_definitions(&directory, "", document).is_err(),
            "{document}"
        );
    }
    Ok(())
}

#[test]
fn imported_policies_of_a_virtual_host_apply_together_or_not_at_all() -> Result<()> {
    // A virtual host can have 1,000 policies.
    for (others, expected_status, expected_policies) in [(600, 204, 602), (999, 400, 0)] {
        let directory = DataDirectory::new()?;
        let broker = start(&directory, "")?;
        let mut connection = Connection::with_channel(broker.address)?;
        connection.declare_queue("orders", true, false)?;
        connection.publish(to_queue("orders"), true, b"kept")?;
        assert_eq!(connection.declare_queue("orders", true, true)?.0, 1);
        let policy = |name: &str, priority: u8, limit: u8| json!({"vhost": "/", "name": name, "pattern": ".*", "priority": priority, "definition": {"max-length": limit}});
        let mut policies = vec![policy("strict", 1, 0)];
        policies.extend((0..others).map(|number| policy(&format!("other-{number}"), 0, 0)));
        policies.push(policy("exempt", 9, 10));
        let document = json!({ "policies": policies });

        let (status, _) = request_as(
            "guest:guest",
            broker.management,
            "POST",
            "/api/definitions",
            Some(&document),
        )?;

        assert_eq!(status, expected_status);
        ensure!(connection.get("orders")?.is_some());
        let stored = broker.api("/api/policies")?;
        assert_eq!(stored.as_array().map(Vec::len), Some(expected_policies));
    }
    Ok(())
}

#[test]
fn imported_length_limit_applies_only_after_its_dead_letter_queue_exists() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = start(&directory, "")?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue("orders", true, false)?;
    connection.publish_all((0..100).map(|_| (to_queue("orders"), true, Vec::new())))?;
    assert_eq!(connection.declare_queue("orders", true, true)?.0, 100);
    let document = json!({
        "policies": [{"name": "short", "pattern": "^orders$", "definition": {"max-length": 10, "dead-letter-exchange": "dead"}}],
        "exchanges": [{"name": "dead", "type": "fanout"}],
        "queues": [{"name": "dead"}],
        "bindings": [{"source": "dead", "destination": "dead", "destination_type": "queue"}],
    });

    for (max_queues, expected_status, expected_length) in [(1, 400, 100), (2, 204, 10)] {
        broker.put(
            "/api/vhost-limits/%2F/max-queues",
            &json!({"value": max_queues}),
        )?;
        let (status, answer) = request_as(
            "guest:guest",
            broker.management,
            "POST",
            "/api/definitions",
            Some(&document),
        )?;
        assert_eq!(status, expected_status, "{answer}");
        wait_until(HANG, || {
            Ok(connection.declare_queue("orders", true, true)?.0 == expected_length)
        })?;
    }
    wait_until(HANG, || {
        Ok(connection.declare_queue("dead", true, true)?.0 == 90)
    })
}

#[test]
fn invalid_queue_prevents_policies_and_shovels_only_where_a_backlog_can_exist() -> Result<()> {
    let shovel = json!({"src-uri": "amqp://", "src-queue": "orders", "dest-uri": "amqp://", "dest-queue": "copy"});
    let document = json!({
        "parameters": [{"component": "shovel", "name": "move", "value": shovel}],
        "policies": [{"name": "short", "pattern": "", "definition": {"max-length": 10}}],
        "queues": [{"nmae": "dead"}, {"name": "orders"}],
    });
    for (has_queue, expected) in [(true, 0), (false, 1)] {
        let directory = DataDirectory::new()?;
        let broker = start(&directory, "")?;
        if has_queue {
            broker.put("/api/queues/%2F/orders", &json!({"durable": true}))?;
        }
        let (status, answer) = request_as(
            "guest:guest",
            broker.management,
            "POST",
            "/api/definitions",
            Some(&document),
        )?;
        assert_eq!(status, 400);
        for path in ["/api/policies", "/api/parameters/shovel"] {
            let count = broker.api(path)?.as_array().map(Vec::len);
            assert_eq!(count, Some(expected), "{path}: {answer}");
        }
    }
    Ok(())
}

#[test]
fn policy_of_rabbitmq_3_applies_with_its_old_values() -> Result<()> {
    let old =
        json!({"max-length": 100, "queue-version": 1, "queue-leader-locator": "least-leaders"});
    let mut definitions = definitions_with_guest();
    definitions["policies"] = with_exemption("^orders", &old)["policies"].take();
    let directory = DataDirectory::new()?;
    let broker = start_with_definitions(&directory, "", &definitions)?;
    broker.put("/api/queues/%2F/orders", &json!({"durable": true}))?;
    assert_eq!(broker.api("/api/queues/%2F/orders")?["policy"], "long");
    Ok(())
}

fn has_incomplete_definitions(broker: &Broker) -> Result<bool> {
    let problems = broker.api("/api/warren/problems")?;
    Ok(problems.to_string().contains("definitions_incomplete"))
}

#[test]
fn changed_hash_in_the_file_always_ends_the_old_password() -> Result<()> {
    let wrapped = "VLXwdjAM/0IfSRIBLRF26kOY\nxu0mSi2Arxk34E4Yl2scKOhF\n";
    for (hash, is_usable) in [(wrapped, true), ("disabled", false), ("!", false)] {
        let directory = DataDirectory::new()?;
        let mut definitions = definitions_with_guest();
        start_with_definitions(&directory, "", &definitions)?.stop()?;
        definitions["users"][1] =
            json!({"name": "app", "password_hash": hash, "tags": "administrator"});
        // The second start does not load the file, and still knows the error.
        for _ in 0..2 {
            let broker = start_with_definitions(
                &directory,
                "definitions.skip_if_unchanged = true",
                &definitions,
            )?;
            assert_eq!(export_status(&broker, "app:old")?, 401);
            assert_eq!(
                export_status(&broker, "app:orders-secret")? == 200,
                is_usable
            );
            assert_eq!(has_incomplete_definitions(&broker)?, !is_usable);
            broker.stop()?;
        }
        definitions["users"][1]["password"] = "second".into();
        ensure!(start_with_definitions(&directory, "", &definitions).is_err());
    }
    Ok(())
}

#[test]
fn queue_of_the_file_exists_or_the_broker_does_not_start() -> Result<()> {
    for (arguments, starts) in [
        (json!({"x-consumer-timeout": 1000}), true),
        (
            json!({"x-queue-type": "stream", "x-consumer-timeout": 1000}),
            true,
        ),
        (
            json!({"x-queue-type": "undefined", "x-queue-version": 1}),
            true,
        ),
        (json!({"x-delivery-limit": 5}), true),
        (json!({"x-message-ttl": "long"}), false),
    ] {
        let directory = DataDirectory::new()?;
        let mut definitions = definitions_with_guest();
        definitions["queues"] = json!([{"name": "orders", "arguments": arguments}]);
        let started =
            start_with_definitions(&directory, "default_queue_type = quorum", &definitions);
        assert_eq!(started.is_ok(), starts, "{arguments}");
        if let Ok(broker) = started {
            assert_eq!(broker.api("/api/queues")?[0]["name"], "orders");
        }
    }
    Ok(())
}

#[test]
fn limits_that_an_entry_does_not_name_stay() -> Result<()> {
    let directory = DataDirectory::new()?;
    let mut definitions = definitions_with_guest();
    definitions["users"][1]["limits"] = json!({"max-channels": 50});
    definitions["vhosts"] = json!([{"name": "shop", "limits": {"max-queues": -1}}]);
    let broker = start_with_definitions(&directory, "", &definitions)?;
    for limit in [
        "user-limits/app/max-connections",
        "vhost-limits/shop/max-connections",
        "vhost-limits/shop/max-queues",
    ] {
        broker.put(&format!("/api/{limit}"), &json!({"value": 0}))?;
    }
    broker.put("/api/users/app", &definitions["users"][1])?;
    broker.stop()?;

    let broker = start_with_definitions(&directory, "", &definitions)?;
    assert_eq!(
        broker.api("/api/user-limits/app")?[0]["value"],
        json!({"max-channels": 50, "max-connections": 0})
    );
    assert_eq!(
        broker.api("/api/vhost-limits/shop")?[0]["value"],
        json!({"max-connections": 0})
    );
    Ok(())
}

#[test]
fn per_object_metrics_apply_and_a_tls_port_without_a_certificate_is_ignored() -> Result<()> {
    let directory = DataDirectory::new()?;
    let conf = "prometheus.return_per_object_metrics = true\nlisteners.ssl.default = 5671";
    let broker = start(&directory, conf)?;
    ensure!(broker.has_logged("this TLS port has no certificate"));
    Connection::with_channel(broker.address)?.declare_queue("orders", true, false)?;
    ensure!(broker.http("/metrics")?.1.contains("queue=\"orders\""));
    Ok(())
}

#[test]
fn only_the_configured_origins_can_call_the_api() -> Result<()> {
    const SHOP: &str = "https://shop.example";
    for (setting, origin, is_allowed) in [
        (SHOP, SHOP, true),
        (SHOP, "https://evil.example", false),
        ("*", SHOP, true),
    ] {
        let directory = DataDirectory::new()?;
        let broker = start(
            &directory,
            &format!("management.cors.allow_origins.1 = {setting}"),
        )?;
        let send = |request: &str, header: &str| -> Result<String> {
            let mut stream = TcpStream::connect(broker.management)?;
            write!(
                stream,
                "{request} HTTP/1.1\r\nHost: broker\r\nConnection: close\r\nOrigin: {origin}\r\n{header}\r\n\r\n"
            )?;
            Ok(io::read_to_string(stream)?)
        };
        let preflight = send(
            "OPTIONS /api/queues/%2F/orders",
            "Access-Control-Request-Method: PUT",
        )?;
        let login = "Authorization: Basic Z3Vlc3Q6Z3Vlc3Q=";
        let response = send("PUT /api/queues/%2F/orders", login)?;
        let permission = format!("access-control-allow-origin: {origin}");
        assert_eq!(preflight.contains(&permission), is_allowed, "{preflight}");
        assert_eq!(response.contains(&permission), is_allowed, "{response}");
        let status = if is_allowed {
            "HTTP/1.1 201"
        } else {
            "HTTP/1.1 403"
        };
        ensure!(response.starts_with(status), "{response}");
        let form = send("POST /api/definitions", login)?;
        assert_eq!(
            form.starts_with("HTTP/1.1 403"),
            setting != origin,
            "{form}"
        );
    }
    Ok(())
}

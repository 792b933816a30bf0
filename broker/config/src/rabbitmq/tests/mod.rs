use std::fs;

use super::*;

mod access;

/// Reads a configuration file and variables. Paths in the result have no directory.
fn read_file(name: &str, text: &str, variables: &[(&str, &str)]) -> (Converted, String) {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join(name);
    fs::write(&path, text).expect("written");
    let file = if name == "enabled_plugins" {
        "RABBITMQ_ENABLED_PLUGINS_FILE"
    } else {
        "RABBITMQ_CONFIG_FILE"
    };
    let mut all = vec![(file.into(), path.into_os_string())];
    all.extend(
        variables
            .iter()
            .map(|(name, value)| (name.into(), value.into())),
    );
    let mut invalid = InvalidSettings::default();
    let mut converted = read(&all, "", &mut invalid);
    let without_directory =
        |text: &str| text.replace(&format!("{}/", directory.path().display()), "");
    for line in &mut converted.unsupported {
        *line = without_directory(line);
    }
    (converted, without_directory(&invalid.to_string()))
}

/// Returns `key = value` for each setting that a file or a variable has set.
fn settings(converted: &Converted) -> Vec<String> {
    let settings = converted.settings.iter();
    settings
        .filter(|(_, _, origin)| *origin != Origin::Default)
        .map(|(key, value, _)| format!("{key} = {value}"))
        .collect()
}

#[test]
fn settings_of_rabbitmq_conf_apply() {
    let text = "
        # comment
        listeners.tcp.default = 5673 # comment
        listeners.tcp.other = 127.0.0.1:5674
        listeners.ssl.default = 5671
        ssl_options.cacertfile = /certs/ca.pem
        ssl_options.certfile = /certs/server.pem
        ssl_options.keyfile = /certs/key.pem
        ssl_options.verify = verify_peer
        ssl_options.fail_if_no_peer_cert = true
        loopback_users.guest = false
        management.tcp.port = 15673
        management.load_definitions = /etc/rabbitmq/definitions.json
        vm_memory_high_watermark.absolute = 1GiB
        max_message_size = 1000
        log.console.level = warning
        frame_max = 131072
    ";
    let (converted, invalid) = read_file("rabbitmq.conf", text, &[]);
    assert_eq!(invalid, "");
    assert_eq!(converted.unsupported, [""; 0]);
    let expected = [
        "authentication.loopback_users = []",
        "definitions = \"/etc/rabbitmq/definitions.json\"",
        "listeners.amqp = [\"[::]:5673\", \"127.0.0.1:5674\"]",
        "listeners.amqps = [\"[::]:5671\"]",
        "listeners.management = \"[::]:15673\"",
        "logging.filter = \"warn\"",
        "max_message_bytes = 1000",
        "memory.high_watermark = 1073741824",
        "tls.ca = \"/certs/ca.pem\"",
        "tls.certificate = \"/certs/server.pem\"",
        "tls.client_certificates = \"required\"",
        "tls.key = \"/certs/key.pem\"",
        "tls.require_root_ca = true",
    ];
    assert_eq!(settings(&converted), expected);
}

#[test]
fn consumer_timeout_is_raised_lowered_or_disabled() {
    for (name, text, millis) in [
        (
            "rabbitmq.conf",
            "consumer_timeout = 31556952000",
            31_556_952_000,
        ),
        ("rabbitmq.conf", "consumer_timeout = 60000", 60_000),
        (
            "rabbitmq.conf",
            "consumer_timeout = 99999999999999999999",
            i64::MAX,
        ),
        ("rabbitmq.conf", "consumer_timeout = undefined", 0),
        (
            "rabbitmq.config",
            "[{rabbit, [{consumer_timeout, undefined}]}].",
            0,
        ),
        (
            "rabbitmq.config",
            "[{rabbit, [{consumer_timeout, false}]}].",
            0,
        ),
    ] {
        let (converted, invalid) = read_file(name, text, &[]);
        assert_eq!((&*invalid, converted.unsupported.len()), ("", 0), "{text}");
        assert_eq!(
            settings(&converted),
            [format!("consumer_timeout_ms = {millis}")]
        );
    }
    let (_, invalid) = read_file("rabbitmq.conf", "consumer_timeout = 2h", &[]);
    let expected = "rabbitmq.conf:1: consumer_timeout: is \"2h\"; must be milliseconds such as 1800000, or undefined";
    assert_eq!(invalid, expected);
}

#[test]
fn byte_order_mark_does_not_hide_the_first_key() {
    let (converted, invalid) = read_file("rabbitmq.conf", "\u{feff}heartbeat = 5", &[]);
    assert_eq!((&*invalid, converted.unsupported.len()), ("", 0));
    assert_eq!(settings(&converted), ["heartbeat_seconds = 5"]);
    // Two files that a script has joined.
    let (_, invalid) = read_file(
        "rabbitmq.conf",
        "heartbeat = 5\n\u{feff}default_user = a",
        &[],
    );
    assert!(invalid.contains("is not a setting"), "{invalid}");
}

#[test]
fn default_queue_type_is_converted_from_its_name_or_module() {
    for (name, text) in [
        ("rabbitmq.conf", "default_queue_type = quorum"),
        (
            "rabbitmq.config",
            "[{rabbit, [{default_queue_type, rabbit_quorum_queue}]}].",
        ),
    ] {
        let (converted, invalid) = read_file(name, text, &[]);
        assert_eq!((&*invalid, converted.unsupported.len()), ("", 0), "{text}");
        assert_eq!(settings(&converted), ["default_queue_type = \"quorum\""]);
    }
    let (_, invalid) = read_file("rabbitmq.conf", "default_queue_type = lazy", &[]);
    let expected =
        "rabbitmq.conf:1: default_queue_type: is \"lazy\"; must be classic, quorum or stream";
    assert_eq!(invalid, expected);
}

#[test]
fn unsupported_setting_is_reported_with_its_line_and_without_its_value() {
    let text = "channel_max = 30\nmqtt.default_pass = canary\nunheard_of = 1";
    let (converted, invalid) = read_file("rabbitmq.conf", text, &[]);
    assert_eq!(invalid, "");
    let expected = [
        "rabbitmq.conf:1: channel_max does not apply: a connection is limited to 2047 channels",
        "rabbitmq.conf:2: mqtt.default_pass does not apply: the broker supports AMQP 0-9-1 only",
        "rabbitmq.conf:3: unheard_of does not apply: Warren does not support it; see docs/reference/configuration.md",
    ];
    assert_eq!(converted.unsupported, expected);
}

#[test]
fn error_names_file_line_value_and_remedy() {
    let text = "listeners.tcp.default = amqp\nlisteners.tcp\nvm_memory_high_watermark.absolute = 2 cups\ndefault_user = $(NAME)";
    let (_, invalid) = read_file("rabbitmq.conf", text, &[]);
    let expected = "\
        rabbitmq.conf:2: listeners.tcp: is not a setting; write it as `listeners.tcp.default = 5672`\n\
        rabbitmq.conf:4: default_user: refers to the environment variable NAME, which is not set\n\
        rabbitmq.conf:1: listeners.tcp.default: is \"amqp\"; must be a port from 0 to 65535, such as 5672, or an address such as 127.0.0.1:5672\n\
        rabbitmq.conf:3: vm_memory_high_watermark.absolute: is \"2 cups\"; must be a number of bytes such as 536870912 or 512MiB";
    assert_eq!(invalid, expected);
}

#[test]
fn settings_of_erlang_terms_apply() {
    let text = r#"
        %% comment
        [{rabbit, [{loopback_users, []}, {tcp_listeners, [5673, {"127.0.0.1", 5674}]},
                   {vm_memory_high_watermark, 0.4},
                   {channel_max, 10}, {heartbeat, 10}, {proxy_protocol, true}]},
         {rabbitmq_management, [{listener, [{port, 15673}]}, {load_definitions, "/d.json"},
                                {path_prefix, "/mq"}]}
        ].
    "#;
    let (converted, invalid) = read_file("rabbitmq.config", text, &[]);
    assert_eq!(invalid, "");
    let expected = [
        "accept.proxy_sources = [\"0.0.0.0/0\", \"::/0\"]",
        "authentication.loopback_users = []",
        "definitions = \"/d.json\"",
        "heartbeat_seconds = 10",
        "listeners.amqp = [\"[::]:5673\", \"127.0.0.1:5674\"]",
        "listeners.management = \"[::]:15673\"",
        "management.path_prefix = \"/mq\"",
        "memory.high_watermark = 0.4",
    ];
    assert_eq!(settings(&converted), expected);
    let [unsupported] = &converted.unsupported[..] else {
        panic!("{:?}", converted.unsupported);
    };
    assert!(
        unsupported.starts_with("rabbitmq.config:5: channel_max"),
        "{unsupported}"
    );
    let (_, invalid) = read_file("rabbitmq.config", "[{rabbit,\n [}].", &[]);
    assert!(
        invalid.starts_with("rabbitmq.config:2: syntax error: "),
        "{invalid}"
    );
    let (_, invalid) = read_file("rabbitmq.config", &"[".repeat(100_000), &[]);
    assert!(invalid.contains("brackets"), "{invalid}");
}

#[test]
fn unavailable_plugin_is_reported() {
    let (converted, invalid) = read_file(
        "enabled_plugins",
        "[rabbitmq_management,rabbitmq_prometheus,rabbitmq_mqtt].",
        &[],
    );
    assert_eq!(invalid, "");
    let expected =
        "enabled_plugins:1: the plugin rabbitmq_mqtt is not available: connect with AMQP 0-9-1";
    assert_eq!(converted.unsupported, [expected]);
}

#[test]
fn settings_of_variables_apply() {
    let arguments = r#"-rabbitmq_management load_definitions \"/d.json\" -rabbit disk_free_limit 5 -setcookie canary"#;
    let variables = [
        ("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", arguments),
        ("RABBITMQ_NODE_PORT", "5673"),
        ("RABBITMQ_MNESIA_BASE", "/data"),
        ("RABBITMQ_ADVANCED_CONFIG_FILE", "/nowhere"),
    ];
    let (converted, invalid) = read_file("rabbitmq.conf", "", &variables);
    assert_eq!(invalid, "");
    let expected = [
        "data_dir = \"/data/warren\"",
        "definitions = \"/d.json\"",
        "listeners.amqp = [\"[::]:5673\"]",
    ];
    let missing = "RABBITMQ_ADVANCED_CONFIG_FILE does not apply: the file does not exist";
    assert_eq!(converted.unsupported[0], missing);
    let limit = "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS: disk_free_limit does not apply: ";
    assert!(
        converted.unsupported[1].starts_with(limit),
        "{:?}",
        converted.unsupported
    );
    assert_eq!(settings(&converted), expected);
    assert_eq!(
        converted.unsupported.len(),
        3,
        "{:?}",
        converted.unsupported
    );
    assert!(!converted.unsupported.concat().contains("canary"));
}

#[test]
fn files_of_a_directory_apply_in_the_order_of_their_names() {
    let directory = tempfile::tempdir().expect("a directory");
    let write =
        |name: &str, text: &str| fs::write(directory.path().join(name), text).expect("written");
    write("20-b.conf", "default_vhost = b");
    write("10-a.conf", "default_vhost = a");
    write("30-c.conf.bak", "default_vhost = c");
    for (pattern, vhost) in [("*.conf", "b"), ("10-a.conf", "a"), ("", "c")] {
        let pattern = directory.path().join(pattern).into_os_string();
        let variables = [("RABBITMQ_CONFIG_FILES".into(), pattern)];
        let converted = read(&variables, "", &mut InvalidSettings::default());
        assert_eq!(converted.default_vhost.as_deref(), Some(vhost));
    }
}

#[test]
fn mechanisms_and_names_of_certificate_logins_apply() {
    let san = "auth_mechanisms.1 = PLAIN\nauth_mechanisms.2 = EXTERNAL\nssl_cert_login_from = subject_alternative_name";
    for (lines, name, is_required) in [
        (
            "auth_mechanisms.1 = EXTERNAL",
            Some("distinguished_name"),
            true,
        ),
        (
            "auth_mechanisms.1 = EXTERNAL\nauth_mechanisms.2 = PLAIN\nssl_cert_login_from = common_name",
            Some("common_name"),
            false,
        ),
        (
            "auth_mechanisms.1 = PLAIN\nssl_cert_login_from = common_name",
            None,
            false,
        ),
        (
            "auth_mechanisms.1 = EXTERNAL\nauth_mechanisms.2 = ANONYMOUS",
            Some("distinguished_name"),
            true,
        ),
        (san, Some("san_dns"), false),
        (
            &format!("{san}\nssl_cert_login_san_type = uri"),
            Some("san_uri"),
            false,
        ),
        (&format!("{san}\nssl_cert_login_san_index = 1"), None, false),
    ] {
        let text = format!("ssl_options.verify = verify_peer\n{lines}");
        let settings = settings(&read_file("rabbitmq.conf", &text, &[]).0);
        let login = settings
            .iter()
            .find_map(|line| line.strip_prefix("tls.login_from = "));
        assert_eq!(login.map(|name| name.trim_matches('"')), name, "{lines}");
        let requires = settings
            .iter()
            .any(|line| line == "tls.login_required = true");
        assert_eq!(requires, is_required, "{lines}");
    }
}

#[test]
fn each_setting_behind_an_application_applies_or_is_reported() {
    let arguments = "-rabbit log_levels [{connection, error}] secret ab!cd max_message_size 536870912\n-rabbit heartbeat 5 +S 2:2";
    let variables = [("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", arguments)];
    let (converted, _) = read_file("rabbitmq.conf", "", &variables);
    let expected = ["heartbeat_seconds = 5", "max_message_bytes = 134217728"];
    assert_eq!(settings(&converted), expected);
    let lines = converted.unsupported.join("\n");
    assert!(lines.contains("max_message_size is lowered"), "{lines}");
    assert!(!lines.contains("cd") && !lines.contains(":2"), "{lines}");
}

#[test]
fn sizes_can_have_the_units_of_kubernetes() {
    for size in ["2Gi", "2048Mi", "2097152Ki"] {
        let text = format!("vm_memory_high_watermark.absolute = {size}");
        let (converted, invalid) = read_file("rabbitmq.conf", &text, &[]);
        assert_eq!(invalid, "");
        assert_eq!(settings(&converted), ["memory.high_watermark = 2147483648"]);
    }
}

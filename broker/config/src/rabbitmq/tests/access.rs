//! A converted configuration is never more open than RabbitMQ.

use super::*;
use crate::sections::StoredUser;

const AMQPS: &str =
    "listeners.ssl.default = 5671\nssl_options.certfile = c\nssl_options.keyfile = k\n";
const VERIFY: &str = "ssl_options.verify = verify_peer\nssl_options.cacertfile = ca\n";

/// Reads `rabbitmq.conf`, and a second file whose path is in `variable`.
fn read_both(conf: &str, variable: &str, text: &str) -> (Converted, String) {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("second");
    fs::write(&path, text).expect("written");
    read_file(
        "rabbitmq.conf",
        conf,
        &[(variable, path.to_str().expect("UTF-8"))],
    )
}

fn read_conf(text: &str) -> (Converted, String) {
    read_file("rabbitmq.conf", text, &[])
}

fn read_terms(conf: &str, terms: &str) -> (Converted, String) {
    read_both(conf, "RABBITMQ_ADVANCED_CONFIG_FILE", terms)
}

/// Asserts that the configuration is valid and has a setting such as `listeners.amqp = []`.
#[track_caller]
fn assert_sets((converted, invalid): (Converted, String), setting: &str) {
    assert_eq!(invalid, "");
    let settings = settings(&converted);
    assert!(
        settings.iter().any(|line| line == setting),
        "{setting} is not in {settings:?}"
    );
}

#[track_caller]
fn assert_refuses((_, invalid): (Converted, String), key: &str) {
    assert!(
        invalid.contains(&format!("{key}: ")),
        "{key} is not in {invalid:?}"
    );
    assert!(!invalid.contains("canary"), "{invalid}");
}

#[track_caller]
fn stored_user((converted, invalid): (Converted, String)) -> StoredUser {
    assert_eq!(invalid, "");
    match converted.first_user {
        FirstUser::Stored(user) => user,
        other => panic!("{other:?}"),
    }
}

#[test]
fn key_that_restricts_access_and_has_no_effect_is_refused() {
    for line in [
        "auth_backends.1 = ldap",
        "auth_backends.1 = rabbit_auth_backend_oauth2",
        "auth_backends.1 = internal_loopback",
        "auth_backends.1.authn = internal\nauth_backends.1.authz = rabbit_auth_backend_ip_range",
        "auth_backends.1.authn = internal\nauth_backends.1.authz = http\nauth_backends.2 = internal",
        "auth_backends.1.authn = ldap\nauth_backends.1.authz = internal",
        "http_dispatch.auth_backends.1 = ldap",
        "auth_mechanisms.1 = ANONYMOUS",
        "auth_mechanisms.1 = EXTERNAL",
        "definitions.https.url = https://example.com/d",
        "connection_max = 10",
        "max_connections = 10",
        "ranch_connection_max = 10",
        "default_limits.vhosts.1.max_connections = 10",
        "management.tcp.max_connections = 10",
        "credential_validator.validation_backend = rabbit_credential_validator_min_password_length",
        "default_pass = encrypted:canary",
        "default_permissions.configure = ^a",
        "default_permissions.read = .*\ndefault_permissions.write = ^$\ndefault_permissions.configure = ^$",
        "management.load_definitions = b\nload_definitions = a",
        "management.disable_basic_auth = true",
        "management.restrictions.operator_policy_changes.disabled = true",
        "prometheus.authentication.enabled = true",
        "ssl_options.fail_if_no_peer_cert = true",
        "ssl_options.verify = verify_peer",
        "ssl_options.versions.1 = tlsv1.1",
        "ssl_options.ciphers.1 = AES256-SHA",
        &format!("ssl_options.depth = 1\n{VERIFY}"),
        &format!("ssl_options.crl_check = peer\n{VERIFY}"),
        &format!(
            "management.ssl.cacertfile = other\nmanagement.ssl.verify = verify_peer\n{VERIFY}"
        ),
        // Unknown keys.
        "loopback_user.guest = true",
        "listener.tcp.default = 127.0.0.1:5672",
        "auth_backend.1 = ldap",
        "ssl_options.psk_identity = canary",
        "management.ssl.new_restriction = canary",
        "management.new_restriction = canary",
        "prometheus.new_restriction = canary",
    ] {
        let key = line.split(' ').next().expect("a key");
        assert_refuses(read_conf(line), &format!("rabbitmq.conf:1: {key}"));
    }
}

#[test]
fn erlang_term_that_restricts_access_and_has_no_effect_is_refused() {
    for (application, parameter, key) in [
        (
            "rabbit",
            "auth_backends, [{rabbit_auth_backend_ldap, rabbit_auth_backend_internal}]",
            "auth_backends.rabbit_auth_backend_ldap",
        ),
        (
            "rabbit",
            "ssl_options, [{verify_fun, {checks, verify, none}}]",
            "ssl_options.verify_fun",
        ),
        (
            "rabbit",
            "tcp_listen_options, [{ip, {127,0,0,1}}]",
            "tcp_listen_options.ip",
        ),
        (
            "rabbit",
            "default_pass, {encrypted, <<\"canary\">>}",
            "default_pass.encrypted",
        ),
        (
            "rabbitmq_management",
            "disable_basic_auth, true",
            "management.disable_basic_auth",
        ),
        (
            "rabbitmq_prometheus",
            "authentication, [{enabled, true}]",
            "prometheus.authentication.enabled",
        ),
        (
            "rabbitmq_web_dispatch",
            "auth_backends, [rabbit_auth_backend_ldap]",
            "web_dispatch.auth_backends.1",
        ),
    ] {
        assert_refuses(
            read_terms("", &format!("[{{{application}, [{{{parameter}}}]}}].")),
            key,
        );
    }
}

#[test]
fn variable_or_plugin_that_restricts_access_and_has_no_effect_is_refused() {
    for (name, value) in [
        ("RABBITMQ_DEFAULT_PASS_FILE", "/nowhere"),
        ("RABBITMQ_SSL_VERIFY", "verify_peer"),
        ("RABBITMQ_ENABLE_LDAP", "yes"),
        ("RABBITMQ_ENABLED_PLUGINS", "rabbitmq_trust_store"),
        ("RABBITMQ_SERVER_ERL_ARGS", "-config /etc/other"),
        ("RABBITMQ_SERVER_START_ARGS", "-rabbit connection_max 5"),
    ] {
        assert_refuses(read_file("rabbitmq.conf", "", &[(name, value)]), name);
    }
    let pattern = [("RABBITMQ_CONFIG_FILES", "/etc/*/a.conf")];
    assert_refuses(read_file("rabbitmq.conf", "", &pattern), "/etc/*/a.conf");
    for script in [
        ". /etc/other",
        "CONFIG_FILE=$HOME/mq",
        "A=1; NODE_PORT=1",
        "A=1 NODE_PORT=1",
    ] {
        assert_refuses(read_both("", "RABBITMQ_CONF_ENV_FILE", script), "second:1");
    }
}

#[test]
fn common_settings_that_open_nothing_are_accepted() {
    let text = format!(
        "{AMQPS}
        ssl_options.verify = verify_none
        ssl_options.fail_if_no_peer_cert = false
        ssl_options.depth = 2
        ssl_options.honor_ecc_order = true
        auth_backends.1 = ldap
        auth_backends.2 = internal
        auth_ldap.servers.1 = ldap
        auth_oauth2.resource_server_id = rabbitmq
        auth_mechanisms.1 = PLAIN
        auth_mechanisms.2 = ANONYMOUS
        anonymous_login_user = none
        connection_max = infinity
        channel_max = 128
        cluster_partition_handling = autoheal
        queue_master_locator = min-masters
        management.disable_basic_auth = false
        management.cors.allow_origins.1 = *
        management.tcp.idle_timeout = 120000
        management.ssl.certfile = other
        management.rates_mode = basic
        prometheus.authentication.enabled = false
        prometheus.return_per_object_metrics = true"
    );
    assert_eq!(read_conf(&text).1, "");
}

#[test]
fn named_data_directory_applies_also_inside_the_volume_of_the_image() {
    for variable in [
        ("RABBITMQ_MNESIA_BASE", "/var/lib/rabbitmq/data"),
        (
            "RABBITMQ_SERVER_ERL_ARGS",
            "-mnesia dir \"/var/lib/rabbitmq/data\"",
        ),
    ] {
        assert_sets(
            read_file("rabbitmq.conf", "", &[variable]),
            "data_dir = \"/var/lib/rabbitmq/data/warren\"",
        );
    }
}

#[test]
fn cluster_is_refused_unless_it_has_one_node() {
    for (key, value) in [
        ("cluster_formation.peer_discovery_backend", "k8s"),
        ("cluster_formation.classic_config.nodes.1", "rabbit@other"),
    ] {
        assert_refuses(read_conf(&format!("{key} = {value}")), key);
        let single = format!("{key} = {value}\ncluster_formation.target_cluster_size_hint = 1");
        assert_eq!(read_conf(&single).1, "");
    }
    let with_nodes = |nodes| {
        read_terms(
            "",
            &format!("[{{rabbit, [{{cluster_nodes, {{[{nodes}], disc}}}}]}}]."),
        )
    };
    assert_refuses(with_nodes("'rabbit@a', 'rabbit@b'"), "cluster_nodes.1");
    assert_eq!(with_nodes("").1, "");
}

#[test]
fn size_hint_does_not_excuse_two_listed_nodes() {
    let lines = "cluster_formation.classic_config.nodes.1 = rabbit@a\n\
                 cluster_formation.classic_config.nodes.2 = rabbit@b\n\
                 cluster_formation.target_cluster_size_hint = 1";
    assert_refuses(read_conf(lines), "cluster_formation.classic_config.nodes.1");
}

#[test]
fn definitions_replace_the_default_user() {
    for line in [
        "load_definitions = d",
        "management.load_definitions = d",
        "definitions.local.path = d",
    ] {
        assert_eq!(read_conf(line).0.first_user, FirstUser::Absent, "{line}");
        let variables = [("RABBITMQ_DEFAULT_USER", "app")];
        let (converted, invalid) = read_file("rabbitmq.conf", line, &variables);
        assert_eq!((&*invalid, converted.first_user), ("", FirstUser::Absent));
        let warning = &converted.unsupported[0];
        assert!(
            warning.starts_with("RABBITMQ_DEFAULT_USER does not apply"),
            "{warning}"
        );
    }
}

#[test]
fn password_of_bitnamis_image_disables_guest() {
    for (password, expected) in [("secret", FirstUser::Absent), ("guest", FirstUser::BuiltIn)] {
        let (converted, _) = read_file("rabbitmq.conf", "", &[("RABBITMQ_PASSWORD", password)]);
        assert_eq!(converted.first_user, expected);
    }
}

#[test]
fn default_user_has_its_tags_and_permissions() {
    let text = "default_user = $(NAME)\ndefault_pass = 'se#cret'\ndefault_user_tags.administrator = false\ndefault_user_tags.monitoring = true
                default_permissions.configure = ^$\ndefault_permissions.read = ^a\ndefault_permissions.write = ^a";
    let user = stored_user(read_file("rabbitmq.conf", text, &[("NAME", "app")]));
    assert_eq!(user.credentials.name, "app");
    assert_eq!(user.credentials.password(), b"se#cret");
    assert_eq!(user.tags, ["monitoring"]);
    assert_eq!(user.permissions, ["^$", "^a", "^a"]);

    let terms = r#"[{rabbit, [{default_user_tags, []}, {default_permissions, [<<"c">>, <<"w">>, <<"r">>]}]}]."#;
    let user = stored_user(read_terms("default_user_tags.administrator = true", terms));
    assert_eq!(user.tags, [""; 0]);
    assert_eq!(user.permissions, ["c", "w", "r"]);
}

#[test]
fn variable_replaces_the_password_of_a_file() {
    let text = "default_pass = old";
    let of_variable = read_file("rabbitmq.conf", text, &[("RABBITMQ_DEFAULT_PASS", "new")]);
    let of_secret = read_both(text, "RABBITMQ_DEFAULT_PASS_FILE", "new\n");
    let of_script = read_both(
        text,
        "RABBITMQ_CONF_ENV_FILE",
        "DEFAULT_PASS='new' # comment",
    );
    for result in [of_variable, of_secret, of_script] {
        assert_eq!(stored_user(result).credentials.password(), b"new");
    }
}

#[test]
fn guest_is_local_unless_the_defaults_of_the_image_would_apply() {
    let mount = |path| format!("651 640 254:0 /v {path} rw - ext4 /dev/vda rw\n");
    for (variable, mounted, is_local) in [
        ("PATH", "/etc/rabbitmq/rabbitmq.conf", false),
        ("PATH", "/etc/rabbitmq", true),
        ("PATH", "/etc/rabbitmq/conf.d", true),
        ("RABBITMQ_CONFIG_FILE", "/", true),
        ("RABBITMQ_CONFIG_FILES", "/", true),
    ] {
        let variables = [(variable.into(), "/nowhere".into())];
        let converted = read(&variables, &mount(mounted), &mut InvalidSettings::default());
        let lists_guest = converted.settings.iter().any(|(key, value, _)| {
            *key == "authentication.loopback_users" && *value == Value::from(vec!["guest"])
        });
        assert_eq!(lists_guest, is_local, "{variable} {mounted}");
    }
}

#[test]
fn amqp_ports_are_those_of_rabbitmq() {
    let local = r#"listeners.amqp = ["127.0.0.1:5672"]"#;
    assert_sets(
        read_conf("listeners.tcp.default = 5672\nlisteners.tcp = none"),
        "listeners.amqp = []",
    );
    assert_sets(
        read_conf("ssl_options.certfile = c"),
        "listeners.amqps = []",
    );
    let port = [("RABBITMQ_NODE_PORT", "5673")];
    assert_sets(
        read_file("rabbitmq.conf", "listeners.tcp.1 = 127.0.0.1:5672", &port),
        local,
    );
    let address = [("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")];
    assert_sets(read_file("rabbitmq.conf", "", &address), local);
    let script = "NODENAME=rabbit@$HOSTNAME\nexport NODE_IP_ADDRESS=127.0.0.1";
    assert_sets(read_both("", "RABBITMQ_CONF_ENV_FILE", script), local);
    let terms = r#"[{rabbit, [{tcp_listeners, [{"127.0.0.1", 5672}]}]}]."#;
    assert_sets(read_terms("listeners.tcp.default = 5673", terms), local);
}

/// RabbitMQ 4.2.5 listens on the loopback address in each case.
#[test]
fn prefix_of_a_variable_wins_and_then_its_last_assignment() {
    const LONG: &str = "RABBITMQ_NODE_IP_ADDRESS";
    const SHORT: &str = "NODE_IP_ADDRESS";
    for (variable, script) in [
        (("PATH", ""), format!("{LONG}=127.0.0.1\n{SHORT}=0.0.0.0")),
        ((LONG, "0.0.0.0"), format!("{LONG}=127.0.0.1")),
        ((LONG, "127.0.0.1"), format!("{SHORT}=0.0.0.0")),
        ((LONG, ""), format!("{SHORT}=127.0.0.1")),
        ((SHORT, "0.0.0.0"), format!("{SHORT}=127.0.0.1")),
        ((SHORT, "127.0.0.1"), String::new()),
    ] {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, script).expect("written");
        let path = file.path().to_str().expect("UTF-8");
        let variables = [
            variable,
            ("RABBITMQ_CONF_ENV_FILE", path),
            ("RABBITMQ_NODE_PORT", "1"),
        ];
        assert_sets(
            read_file("rabbitmq.conf", "", &variables),
            r#"listeners.amqp = ["127.0.0.1:1"]"#,
        );
    }
}

#[test]
fn http_ports_are_those_of_rabbitmq() {
    let no_management = r#"listeners.management = "none""#;
    let no_metrics = r#"listeners.metrics = "none""#;
    for (text, setting) in [
        ("management.ssl.port = 1", no_management),
        ("management.listener.ssl = true", no_management),
        (
            "management.listener.ssl = true\nssl_options.certfile = tls.pem",
            r#"listeners.management_https = ["[::]:15672"]"#,
        ),
        (
            "management.ssl.port = 1\nmanagement.tcp.port = 2",
            r#"listeners.management = "[::]:2""#,
        ),
        (
            "prometheus.ssl.port = 1\nprometheus.tcp.listener = none",
            no_metrics,
        ),
    ] {
        assert_sets(read_conf(text), setting);
    }
    let terms = "[{rabbitmq_management, [{tcp_config, [{ip, {127,0,0,1}}]}]}].";
    assert_sets(
        read_terms("", terms),
        r#"listeners.management = "127.0.0.1:15672""#,
    );
    for (plugins, setting) in [
        ("[rabbitmq_prometheus].", no_management),
        ("[rabbitmq_management].", no_metrics),
        (
            "[rabbitmq_shovel_management].",
            r#"listeners.management = "[::]:2""#,
        ),
    ] {
        let result = read_both(
            "management.tcp.port = 2",
            "RABBITMQ_ENABLED_PLUGINS_FILE",
            plugins,
        );
        assert_sets(result, setting);
    }
}

#[test]
fn client_certificates_are_required_on_each_listener() {
    assert_sets(read_conf(VERIFY), r#"tls.client_certificates = "required""#);
    let optional = format!("{VERIFY}ssl_options.fail_if_no_peer_cert = false");
    assert_sets(
        read_conf(&optional),
        r#"tls.client_certificates = "optional""#,
    );
    let https = r#"tls.https_client_certificates = "required""#;
    for section in [
        "management.ssl",
        "prometheus.ssl",
        "management.listener.ssl_opts",
    ] {
        let text = format!(
            "management.listener.ssl = true\n{}",
            VERIFY.replace("ssl_options", section)
        );
        assert_sets(read_conf(&text), https);
        assert_sets(read_conf(&text), r#"tls.ca = "ca""#);
    }
    let terms = r#"[{rabbitmq_prometheus, [{ssl_config, [{ssl_opts, [{verify, verify_peer}, {cacertfile, "ca"}]}]}]}]."#;
    assert_sets(
        read_terms("management.ssl.verify = verify_none", terms),
        https,
    );
}

#[test]
fn cipher_suites_are_those_that_all_listeners_allow() {
    let text = "ssl_options.ciphers.a = TLS_AES_256_GCM_SHA384\nssl_options.ciphers.b = ECDHE-RSA-AES256-GCM-SHA384
                ssl_options.ciphers.c = AES256-SHA\nmanagement.ssl.versions.only = tlsv1.3";
    assert_sets(
        read_conf(text),
        r#"tls.cipher_suites = ["TLS_AES_256_GCM_SHA384"]"#,
    );
}

#[test]
fn only_listed_mechanisms_log_in() {
    assert_sets(
        read_conf("auth_mechanisms.1 = PLAIN"),
        r#"password_mechanisms = ["PLAIN"]"#,
    );
    let text = format!("{VERIFY}auth_mechanisms.1 = PLAIN\nauth_mechanisms.2 = AMQPLAIN");
    let terms = "[{rabbit, [{auth_mechanisms, ['EXTERNAL']}]}].";
    assert_sets(read_terms(&text, terms), "tls.login_required = true");
    let text = format!("{VERIFY}auth_mechanisms.1 = EXTERNAL");
    let without_plugin = read_both(&text, "RABBITMQ_ENABLED_PLUGINS_FILE", "[].");
    assert_refuses(without_plugin, "auth_mechanisms.1");
}

#[test]
fn erlang_function_is_refused_by_name() {
    let terms = "[{rabbit, [{ssl_options, [{verify_fun, {fun my:check/3, []}}]}]}].";
    assert_refuses(read_terms("", terms), "fun");
}

#[test]
fn key_is_in_the_certificate_file_without_keyfile() {
    assert_sets(
        read_conf("ssl_options.certfile = both"),
        r#"tls.key = "both""#,
    );
    assert_sets(read_conf(AMQPS), r#"tls.key = "k""#);
}

#[test]
fn loopback_user_can_have_a_dot_in_its_name() {
    let conf = read_conf(r"loopback_users.first\.last = true");
    assert_sets(conf, r#"authentication.loopback_users = ["first.last"]"#);
}

#[test]
fn delivery_limit_of_a_default_policy_is_refused() {
    let key = "default_policies.operator.a.delivery_limit";
    assert_refuses(read_conf(&format!("{key} = -1")), key);
}

#[test]
fn erlang_map_is_read_like_a_list_of_pairs() {
    let terms =
        "[{kernel, [{logger, #{level => info, config => #{}}}]}, {rabbit, [{heartbeat, 5}]}].";
    assert_sets(read_terms("", terms), "heartbeat_seconds = 5");
    let terms = "[{rabbit, [{ssl_options, #{unknown => 1}}]}].";
    assert_refuses(read_terms("", terms), "ssl_options.unknown");
}

#[test]
fn verify_none_alone_needs_no_certificate() {
    let (converted, invalid) = read_conf("ssl_options.verify = verify_none");
    assert_eq!(invalid, "");
    assert!(!settings(&converted).iter().any(|it| it.starts_with("tls.")));
}

#[test]
fn settings_in_one_line_behind_a_comment_are_refused() {
    assert_refuses(
        read_conf(r"# Users\ndefault_user = app\ndefault_pass = canary"),
        r"\n",
    );
}

#[test]
fn directory_for_quorum_queues_is_named_as_unused() {
    let (converted, invalid) = read_file("rabbitmq.conf", "", &[("RABBITMQ_QUORUM_DIR", "/data")]);
    assert_eq!(invalid, "");
    assert!(
        converted
            .unsupported
            .concat()
            .contains("RABBITMQ_QUORUM_DIR does not apply")
    );
}

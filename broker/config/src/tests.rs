//! Tests of the settings: the documented example, layers, error messages and limits.

use std::path::Path;

use super::*;
use crate::layers::schema;

/// Loads the settings from a file with this text.
fn parse(text: &str) -> Result<Config, ConfigError> {
    load(text, &[], &[]).map(|settings| settings.config)
}

fn load(
    text: &str,
    variables: &[(&str, &str)],
    flags: &[(&str, &str)],
) -> Result<Settings, ConfigError> {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("warren.toml");
    std::fs::write(&file, text).expect("written");
    let flag = |(key, value): &(&str, &str)| Flag {
        name: "--set",
        key: key.to_string(),
        value: value.to_string(),
    };
    let variables = variables
        .iter()
        .map(|(name, value)| (name.into(), value.into()))
        .collect();
    Settings::load(&Sources {
        file: Some(file),
        variables,
        flags: flags.iter().map(flag).collect(),
    })
}

/// Returns the error message without the directory of the file, or an empty text.
fn invalid_settings(result: Result<Settings, ConfigError>) -> String {
    let error = result
        .err()
        .map(|error| error.to_string())
        .unwrap_or_default();
    let name = |line: &str| {
        line.find("warren.toml:")
            .map_or_else(|| line.to_owned(), |start| line[start..].to_owned())
    };
    error.lines().map(name).collect::<Vec<_>>().join("\n")
}

fn invalid_file(text: &str) -> String {
    invalid_settings(load(text, &[], &[]))
}

fn documented_example() -> &'static str {
    let text = include_str!("../../../docs/reference/configuration.md");
    text.split("```")
        .nth(1)
        .and_then(|block| block.strip_prefix("toml"))
        .expect("an example")
}

#[test]
fn empty_file_has_the_defaults() {
    assert_eq!(parse("").expect("valid"), Config::default());
}

#[test]
fn documented_example_has_all_settings_and_defaults() {
    let config = parse(documented_example()).expect("valid");
    let default = Config::default();
    assert_eq!(
        (
            &config.data_dir,
            config.max_message_bytes,
            config.max_header_bytes
        ),
        (
            &default.data_dir,
            default.max_message_bytes,
            default.max_header_bytes
        )
    );
    assert_eq!(
        config.listeners,
        ListenersConfig {
            amqps: config.listeners.amqps.clone(),
            metrics_https: config.listeners.metrics_https.clone(),
            management_https: config.listeners.management_https.clone(),
            ..default.listeners
        }
    );
    assert_eq!(config.logging, default.logging);
    assert_eq!(config.accept, default.accept);
    assert_eq!(config.management, default.management);
    let limits = LimitsConfig {
        user_bytes_per_second: None,
        topology_bytes: None,
        ..config.limits
    };
    assert_eq!(limits, default.limits);
    let loopback_users = &config.authentication.loopback_users;
    assert_eq!(*loopback_users, default.authentication.loopback_users);
    // A secret excludes certificates, so the valid example has it in a comment.
    let example: toml::Table = documented_example()
        .replace("# secret_file =", "secret_file =")
        .parse()
        .expect("TOML");
    for setting in schema::settings::<Config>() {
        assert!(
            layers::find(&example, &setting.key).is_some(),
            "{} is not documented",
            setting.key
        );
    }
}

#[test]
fn documented_issuer_has_the_defaults_and_invalid_ones_are_refused() {
    let documented = parse(documented_example())
        .expect("valid")
        .authentication
        .issuers;
    let plain = "[[authentication.issuers]]\nissuer = 'https://a.example'\naudience = 'rabbitmq'\n";
    let plain_issuer = parse(plain)
        .expect("valid")
        .authentication
        .issuers
        .remove(0);
    let IssuerConfig {
        algorithms,
        username_claims,
        scope_aliases,
        allow_http_on_loopback,
        ..
    } = &plain_issuer;
    assert_eq!(
        (algorithms, username_claims),
        (&documented[0].algorithms, &documented[0].username_claims)
    );
    assert_eq!(
        (scope_aliases, *allow_http_on_loopback),
        (&documented[0].scope_aliases, false)
    );
    assert_eq!(Some(plain_issuer.prefix()), documented[0].scope_prefix);
    for (text, expected) in [
        (
            plain.replace("https", "http"),
            "issuer: the URL must begin with https://",
        ),
        (
            format!("{plain}jwks_uri = 'http://127.0.0.1/'"),
            "jwks_uri: the URL must begin with https://",
        ),
        (
            plain.replace("'rabbitmq'", "''"),
            "audience must not be empty",
        ),
        (
            format!("{plain}algorithms = []"),
            "algorithms must not be empty",
        ),
        (plain.repeat(2), "is configured twice"),
        (format!("{plain}algorithms = ['none']"), "none"),
        (format!("{plain}algorithms = ['HS256']"), "HS256"),
    ] {
        let error = load(&text, &[], &[]).expect_err("wrong").to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn documented_examples_of_authentication_are_valid() {
    let text = include_str!("../../../docs/reference/authentication.md");
    let examples: Vec<_> = text
        .split("```toml\n")
        .skip(1)
        .filter_map(|rest| rest.split("```").next())
        .collect();
    let examples = examples
        .iter()
        .map(|example| parse(example).expect("valid").authentication);
    let [issuer, page, kubernetes] = &examples.collect::<Vec<_>>()[..] else {
        panic!("there are not three examples");
    };
    assert_eq!(issuer.issuers[0].prefix(), "rabbitmq.");
    assert_eq!(page.issuers[0].client_id.as_deref(), Some("warren-page"));
    let kubernetes = kubernetes.kubernetes.as_ref().expect("given");
    assert_eq!(kubernetes.audience, "warren");
}

#[test]
fn later_layers_override_earlier_ones() {
    let file =
        "# a comment\ndata_dir = 'file'\nmax_message_bytes = 1\n\n[log]\nsegment_bytes = 12288\n";
    let variables = [
        ("WARREN_MAX_MESSAGE_BYTES", "2"),
        ("WARREN_LOG_SEGMENT_BYTES", "16384"),
        ("PATH", "/bin"),
    ];
    let settings = load(file, &variables, &[("log.segment_bytes", "32768")]).expect("valid");
    let config = &settings.config;
    assert_eq!(
        (config.data_dir.as_path(), config.max_message_bytes),
        (Path::new("file"), 2)
    );
    assert_eq!(config.log.segment_bytes, Some(32_768));
    let origin = |key: &str| settings.origin(key).to_string();
    assert!(
        origin("data_dir").ends_with("warren.toml:2"),
        "{}",
        origin("data_dir")
    );
    assert_eq!(origin("max_message_bytes"), "WARREN_MAX_MESSAGE_BYTES");
    assert_eq!(
        (origin("log.segment_bytes"), origin("listeners.amqp")),
        ("--set".into(), "default".into())
    );
}

#[test]
fn commas_separate_list_elements_in_variables_and_flags() {
    let addresses = |text: &str| {
        text.split(' ')
            .map(|text| text.parse().expect("an address"))
            .collect::<Vec<_>>()
    };
    for text in [
        "127.0.0.1:1,[::1]:2",
        " 127.0.0.1:1 , [::1]:2,",
        "['127.0.0.1:1', '[::1]:2']",
    ] {
        let settings = load("", &[("WARREN_LISTENERS_AMQP", text)], &[]).expect("valid");
        assert_eq!(
            settings.config.listeners.amqp,
            addresses("127.0.0.1:1 [::1]:2"),
            "{text}"
        );
        let settings = load("", &[], &[("listeners.amqp", text)]).expect("valid");
        assert_eq!(
            settings.config.listeners.amqp,
            addresses("127.0.0.1:1 [::1]:2"),
            "{text}"
        );
    }
}

#[test]
fn unknown_key_is_refused_with_its_line_and_a_suggestion() {
    for (text, expected) in [
        (
            "\ndata_dri = 'x'",
            "warren.toml:2: data_dri: unknown setting; did you mean data_dir?",
        ),
        (
            "[log]\nsegment_byte = 1",
            "warren.toml:2: log.segment_byte: unknown setting; did you mean log.segment_bytes?",
        ),
        (
            "amqp = []",
            "warren.toml:1: amqp: unknown setting; did you mean listeners.amqp?",
        ),
        (
            "[listener]\namqp = []",
            "warren.toml:1: listener: unknown setting; did you mean listeners?",
        ),
        (
            "tls = 1",
            "warren.toml:1: tls: is a section; write its keys under a [section] header",
        ),
        (
            "colour = 1",
            "warren.toml:1: colour: unknown setting; docs/reference/configuration.md lists all settings",
        ),
    ] {
        assert_eq!(invalid_file(text), expected, "{text}");
    }
    let expected = "--set: log.segment: unknown setting; did you mean log.segment_bytes?";
    assert_eq!(
        invalid_settings(load("", &[], &[("log.segment", "1")])),
        expected
    );
}

#[test]
fn misspelled_variables_are_refused_and_unrelated_ones_are_ignored() {
    for (name, meant) in [
        ("WARREN_DATADIR", "WARREN_DATA_DIR"),
        ("WARREN_LISTENERS_AMPQ", "WARREN_LISTENERS_AMQP"),
        ("WARREN_LOG_FORMAT", "WARREN_LOGGING_FORMAT"),
        ("WARREN_DEFAULT_PASSWORD", "WARREN_DEFAULT_PASS"),
    ] {
        let expected = format!("{name}: unknown setting; did you mean {meant}?");
        assert_eq!(invalid_settings(load("", &[(name, "x")], &[])), expected);
    }
    let links = [
        ("WARREN_SERVICE_HOST", "10.0.0.1"),
        ("WARREN_PORT", "tcp://10.0.0.1:5672"),
        ("WARREN_LOG_PORT_1_TCP", ""),
    ];
    let others = [
        ("WARREN_BROKER", "x"),
        ("WARREN_CONFIG", "x"),
        ("OTHER_DATA_DIR", "x"),
    ];
    let settings = load("", &[&links[..], &others].concat(), &[]).expect("not ours");
    assert_eq!(settings.ignored_variables, ["WARREN_BROKER"]);
}

#[test]
fn error_lists_all_invalid_settings_with_their_origins() {
    let file = "max_message_bytes = 'x'\n[listeners]\namqp = ['here']\n[default_user]\nname_file = 'x'\n[log]\nfoo = 1";
    let variables = [
        ("WARREN_LOG_SEGMENT_BYTES", "many"),
        ("WARREN_TLS_CLIENT_CERTIFICATES", "maybe"),
    ];
    let said = invalid_settings(load(file, &variables, &[]));
    for expected in [
        "warren.toml:1: max_message_bytes: invalid type: string \"x\", expected u64",
        "warren.toml:3: listeners.amqp: \"here\" is not an IP address and a port, such as 127.0.0.1:5672 or [::1]:5672",
        "warren.toml:4: default_user: missing field `password_file`",
        "warren.toml:7: log.foo: unknown setting; docs/reference/configuration.md lists all settings",
        "WARREN_LOG_SEGMENT_BYTES: log.segment_bytes: is \"many\"; must be a whole number",
        "WARREN_TLS_CLIENT_CERTIFICATES: tls.client_certificates: is \"maybe\"; must be one of none, optional, required",
    ] {
        assert!(
            said.lines().any(|line| line == expected),
            "{expected} is not in:\n{said}"
        );
    }
    assert_eq!(said.lines().count(), 6, "{said}");
    let said = invalid_file(
        "data_dir = ''\nmax_message_bytes = 0\n[log]\nsegment_bytes = 1\ncheckpoint_bytes = 1",
    );
    let lines: Vec<_> = said
        .lines()
        .filter_map(|line| line.split(':').nth(1))
        .collect();
    assert_eq!(lines, ["1", "2", "4", "5"], "{said}");
}

#[test]
fn nodes_on_other_hosts_need_certificates() {
    let said = invalid_file("[cluster]\nlisten = '0.0.0.0:5680'\nnodes = ['orders-0']");
    assert!(said.contains("must be a loopback address"), "{said}");
    assert!(said.contains("contains \"orders-0\""), "{said}");
    let certificates = "certificate = 'a'\nkey = 'b'\n";
    let all = format!("[cluster]\nlisten = '0.0.0.0:5680'\n{certificates}ca = 'c'");
    assert!(parse(&all).is_ok());
    let some = format!("[cluster]\n{certificates}");
    assert!(invalid_file(&some).contains("cluster.ca"));
}

#[test]
fn section_from_variables_needs_its_required_keys() {
    let said = invalid_settings(load("", &[("WARREN_TLS_KEY", "k")], &[]));
    assert_eq!(said, "WARREN_TLS_KEY: tls: missing field `certificate`");
    assert_eq!(
        invalid_file("[tls]"),
        "warren.toml:1: tls: missing field `certificate`"
    );
}

#[test]
fn syntax_error_has_file_and_line() {
    let Err(ConfigError::Syntax { path, source }) = parse("\ndata_dir =") else {
        panic!("it was read")
    };
    assert!(
        path.ends_with("warren.toml") && source.to_string().contains("line 2"),
        "{source}"
    );
    let missing = Sources {
        file: Some("/nowhere/warren.toml".into()),
        ..Sources::default()
    };
    assert!(matches!(
        Settings::load(&missing),
        Err(ConfigError::Read { .. })
    ));
}

#[test]
fn shown_settings_are_an_equivalent_file() {
    let settings = load(
        documented_example(),
        &[("WARREN_LOGGING_FORMAT", "json")],
        &[],
    )
    .expect("valid");
    for origins in [false, true] {
        let shown = settings.show(origins).expect("TOML");
        assert_eq!(parse(&shown).expect("valid"), settings.config, "{shown}");
    }
    let shown = settings.show(true).expect("TOML");
    assert!(
        shown.contains("format = \"json\"  # WARREN_LOGGING_FORMAT\n"),
        "{shown}"
    );
    assert!(!settings.show(false).expect("TOML").contains('#'));
}

#[test]
fn contradictory_settings_are_refused() {
    let tls = "[tls]\ncertificate = \"c\"\nkey = \"k\"\n";
    for (text, expected) in [
        (
            "[listeners]\namqp = []",
            "warren.toml:2: listeners.amqp: must contain at least one address",
        ),
        (
            "[listeners]\namqps = [\"[::1]:5671\"]",
            "warren.toml:2: listeners.amqps: needs a [tls] section",
        ),
        (
            &format!("{tls}client_certificates = \"optional\""),
            "warren.toml:4: tls.client_certificates: needs tls.ca",
        ),
        (
            &format!("{tls}client_certificates = \"required\""),
            "warren.toml:4: tls.client_certificates: needs tls.ca",
        ),
        (
            "[logging]\nfilter = 'inof'",
            "warren.toml:2: logging.filter: is \"inof\": use a level",
        ),
    ] {
        assert!(
            invalid_file(text).starts_with(expected),
            "{text}: {}",
            invalid_file(text)
        );
    }
    let only_tls = parse(&format!("{tls}[listeners]\namqp = []")).expect("TLS alone is enough");
    assert_eq!(only_tls.amqps().len(), 2);
}

#[test]
fn data_dir_and_log_sizes_are_checked() {
    for good in [
        "log.segment_bytes = 12288",
        "log.segment_bytes = 1073741824",
        "log.checkpoint_bytes = 4096",
    ] {
        assert_eq!(invalid_file(good), "", "{good}");
    }
    for (bad, key) in [
        ("data_dir = ''", "data_dir"),
        ("log.segment_bytes = 8192", "log.segment_bytes"),
        ("log.segment_bytes = 12287", "log.segment_bytes"),
        ("log.segment_bytes = 1073745920", "log.segment_bytes"),
        ("log.checkpoint_bytes = 4095", "log.checkpoint_bytes"),
    ] {
        assert!(invalid_file(bad).contains(&format!(" {key}: ")), "{bad}");
    }
}

#[test]
fn message_sizes_are_checked() {
    for (bytes, taken) in [
        (0, false),
        (1, true),
        (128 << 20, true),
        ((128 << 20) + 1, false),
    ] {
        assert_eq!(
            parse(&format!("max_message_bytes = {bytes}")).is_ok(),
            taken,
            "{bytes}"
        );
    }
    for (bytes, is_valid) in [
        (4_095, false),
        (4_096, true),
        (131_072, true),
        (131_073, false),
    ] {
        let result = parse(&format!("max_header_bytes = {bytes}"));
        assert_eq!(result.is_ok(), is_valid, "{bytes}");
    }
}

#[test]
fn memory_watermark_is_a_fraction_or_bytes() {
    let watermark = |text: &str| {
        parse(&format!("memory.high_watermark = {text}")).map(|config| config.memory.high_watermark)
    };
    for (text, expected) in [
        ("0.4", MemoryWatermark::Thousandths(400)),
        ("0.001", MemoryWatermark::Thousandths(1)),
        ("0.8", MemoryWatermark::Thousandths(800)),
        ("16777216", MemoryWatermark::Bytes(16 << 20)),
    ] {
        assert_eq!(watermark(text).expect("valid"), expected);
    }
    for text in [
        "0.0", "0.801", "1.0", "-0.5", "nan", "16777215", "1", "-1", "'0.4'",
    ] {
        let error = watermark(text).expect_err("refused").to_string();
        assert!(
            error.contains("memory.high_watermark: invalid") && error.contains("from 0.001 to 0.8"),
            "{text}: {error}"
        );
    }
    let of_variable = load("", &[("WARREN_MEMORY_HIGH_WATERMARK", "0.25")], &[]).expect("valid");
    assert_eq!(
        of_variable.config.memory.high_watermark,
        MemoryWatermark::Thousandths(250)
    );
    assert!(
        of_variable
            .show(false)
            .expect("TOML")
            .contains("high_watermark = 0.25\n")
    );
}

#[test]
fn shutdown_takes_a_second_to_an_hour() {
    for (seconds, taken) in [(0, false), (1, true), (3_600, true), (3_601, false)] {
        assert_eq!(
            parse(&format!("shutdown.grace_seconds = {seconds}")).is_ok(),
            taken,
            "{seconds}"
        );
    }
}

const CONTAINER: (&str, &str) = (DEFAULTS_VARIABLE, "container");

#[test]
fn container_defaults_are_the_lowest_layer() {
    let settings = load("", &[CONTAINER], &[]).expect("valid");
    let ListenersConfig {
        amqp,
        amqps,
        metrics,
        management,
        ..
    } = &settings.config.listeners;
    assert_eq!(settings.config.data_dir, Path::new("/var/lib/warren"));
    assert_eq!(format!("{amqp:?} {amqps:?}"), "[[::]:5672] None");
    assert_eq!(metrics.expect("open").to_string(), "[::]:15692");
    assert_eq!(management.expect("open").to_string(), "[::]:15672");
    assert!(settings.config.authentication.loopback_users.is_empty());
    let shown = settings.show(true).expect("TOML");
    assert!(
        shown.contains("management = \"[::]:15672\"  # container defaults\n"),
        "{shown}"
    );

    let file = "data_dir = 'file'\n[authentication]\nloopback_users = ['guest']\n";
    let variables = [CONTAINER, ("WARREN_LISTENERS_AMQP", "127.0.0.1:1")];
    let flags = [("listeners.metrics", "127.0.0.1:2")];
    let settings = load(file, &variables, &flags).expect("valid");
    let listeners = &settings.config.listeners;
    assert_eq!(settings.config.data_dir, Path::new("file"));
    assert_eq!(
        settings.config.authentication,
        AuthenticationConfig::default()
    );
    assert_eq!(format!("{:?}", listeners.amqp), "[127.0.0.1:1]");
    assert_eq!(listeners.metrics, Some(([127, 0, 0, 1], 2).into()));
}

#[test]
fn container_with_tls_listens_on_all_addresses() {
    let tls = "[tls]\ncertificate = 'c'\nkey = 'k'\n";
    let settings = load(tls, &[CONTAINER], &[]).expect("valid");
    assert_eq!(format!("{:?}", settings.config.amqps()), "[[::]:5671]");
    let own = format!("{tls}[listeners]\namqps = ['127.0.0.1:1']\n");
    let settings = load(&own, &[CONTAINER], &[]).expect("valid");
    assert_eq!(format!("{:?}", settings.config.amqps()), "[127.0.0.1:1]");
}

#[test]
fn defaults_are_those_of_a_host_or_a_container() {
    let host = load("", &[(DEFAULTS_VARIABLE, "host")], &[]).expect("valid");
    assert_eq!(host.config, Config::default());
    for value in ["Container", ""] {
        assert_eq!(
            invalid_settings(load("", &[(DEFAULTS_VARIABLE, value)], &[])),
            "WARREN_DEFAULTS: must be host, container or rabbitmq-image"
        );
    }
}

#[test]
fn default_user_and_vhost_come_from_variables() {
    let names = |variables: &[(&str, &str)]| {
        let settings = load("", variables, &[]).expect("valid");
        for origins in [false, true] {
            let shown = settings.show(origins).expect("TOML");
            assert!(!shown.contains("canary"), "{shown}");
        }
        assert!(!format!("{settings:?}").contains("canary"));
        assert!(settings.ignored_variables.is_empty());
        let DefaultVariables {
            user,
            vhost,
            first_user,
        } = settings.config.default_variables;
        let user = match first_user {
            FirstUser::Stored(stored) => user.or(Some(stored.credentials)),
            FirstUser::BuiltIn | FirstUser::Absent => user,
        };
        let user = user.map(|user| {
            let password = String::from_utf8_lossy(user.password()).into_owned();
            format!("{}:{password}", user.name)
        });
        (user.unwrap_or_default(), vhost.unwrap_or_default())
    };
    let warren = [
        ("WARREN_DEFAULT_USER", "app"),
        ("WARREN_DEFAULT_PASS", "canary"),
        ("WARREN_DEFAULT_VHOST", "shop"),
    ];
    let rabbitmq = [
        ("RABBITMQ_DEFAULT_USER", "old"),
        ("RABBITMQ_DEFAULT_PASS", "canary-old"),
        ("RABBITMQ_DEFAULT_VHOST", "/old"),
    ];
    let both = [&warren[..], &rabbitmq].concat();
    let of_container = |variables: &[(&str, &str)]| names(&[&[CONTAINER], variables].concat());
    assert_eq!(names(&both), ("app:canary".into(), "shop".into()));
    assert_eq!(names(&rabbitmq), (String::new(), String::new()));
    assert_eq!(of_container(&both), ("app:canary".into(), "shop".into()));
    assert_eq!(
        of_container(&rabbitmq),
        ("old:canary-old".into(), "/old".into())
    );
    assert_eq!(
        of_container(&[("RABBITMQ_DEFAULT_USER", "guest")]).0,
        "guest:guest"
    );
    assert_eq!(names(&warren[1..]).0, "guest:canary");
    assert_eq!(of_container(&[("RABBITMQ_DEFAULT_VHOST", "")]).1, "");
}

#[test]
fn ambiguous_or_missing_credentials_of_the_default_user_are_refused() {
    let file = "[default_user]\nname_file = 'n'\npassword_file = 'p'\n";
    let variables = [
        ("WARREN_DEFAULT_USER", "app"),
        ("WARREN_DEFAULT_PASS", "canary"),
    ];
    assert_eq!(
        invalid_settings(load(file, &variables, &[])),
        "warren.toml:1: default_user: conflicts with the variable WARREN_DEFAULT_USER; remove the section or the \
         variable"
    );
    assert_eq!(
        invalid_settings(load("", &variables[..1], &[])),
        "WARREN_DEFAULT_USER: needs a password in WARREN_DEFAULT_PASS"
    );
    let of_rabbitmq = [CONTAINER, ("RABBITMQ_DEFAULT_USER", "app")];
    assert_eq!(
        invalid_settings(load("", &of_rabbitmq, &[])),
        "RABBITMQ_DEFAULT_USER: needs a password in RABBITMQ_DEFAULT_PASS"
    );
}

#[test]
fn empty_variable_of_rabbitmq_counts_as_not_set() {
    let with_user = |name| {
        let variables = [
            CONTAINER,
            ("RABBITMQ_DEFAULT_USER", name),
            ("RABBITMQ_DEFAULT_PASS", ""),
        ];
        load("", &variables, &[])
    };
    assert!(with_user("").is_ok());
    assert_eq!(
        invalid_settings(with_user("app")),
        "RABBITMQ_DEFAULT_USER: needs a password in RABBITMQ_DEFAULT_PASS"
    );
}

#[test]
fn variable_of_an_application_does_not_prevent_the_start() {
    for name in ["WARREN_URL", "WARREN_HOST", "WARREN_TOKEN"] {
        assert!(load("", &[(name, "x")], &[]).is_ok(), "{name}");
    }
}

#[test]
fn path_prefix_is_a_plain_path_that_the_broker_does_not_use() {
    for (prefix, is_valid) in [
        ("/", true),
        ("rabbitmq", true),
        ("/api/mq/", true),
        ("/api", false),
        ("/a//b", false),
        ("/a/../b", false),
        ("/a?b", false),
    ] {
        let error = invalid_file(&format!("management.path_prefix = {prefix:?}"));
        assert_eq!(error.is_empty(), is_valid, "{prefix}: {error}");
    }
}

#[test]
fn rabbitmq_setting_that_restricts_tokens_is_refused_beside_an_issuer() {
    const ISSUER: &str = "[[authentication.issuers]]\nissuer = 'https://a.example'\naudience = 'a'";
    const BOTH: &str = "auth_backends.1 = internal\nauth_backends.2 = oauth2";
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("rabbitmq.conf");
    let variables = [
        CONTAINER,
        ("RABBITMQ_CONFIG_FILE", path.to_str().expect("UTF-8")),
    ];
    for restriction in [
        "auth_oauth2.algorithms.1 = ES256",
        "http_dispatch.auth_backends.1 = internal",
        "auth_backends.2.authz = internal",
        "auth_backends.0.authn = oauth2\nauth_backends.0.authz = internal",
    ] {
        std::fs::write(&path, format!("{BOTH}\n{restriction}")).expect("written");
        load("", &variables, &[]).expect(restriction);
        let error = load(ISSUER, &variables, &[]).expect_err(restriction);
        assert!(error.to_string().contains("rabbitmq.conf:"), "{error}");
    }
    std::fs::write(&path, BOTH).expect("written");
    load(ISSUER, &variables, &[]).expect("no key restricts tokens");
}

#[test]
fn issuer_can_have_several_audiences_and_any_name_beside_the_url_of_its_keys() {
    let issuer = "[[authentication.issuers]]\nissuer = 'http://uaa:8080/oauth/token'\njwks_uri = 'https://uaa/keys'\n";
    parse(&format!("{issuer}audience = 'a'\n{issuer}audience = 'b'")).expect("valid");
    parse(&format!("{issuer}audience = 'a'\nclient_id = 'ui'"))
        .expect_err("browsers open the name");
}

#[test]
fn election_timeout_is_not_shorter_than_a_lease() {
    for (seconds, is_valid) in [(0, false), (1, true), (30, true), (31, false)] {
        let parsed = parse(&format!("cluster.election_timeout_seconds = {seconds}"));
        assert_eq!(parsed.is_ok(), is_valid, "{seconds}");
    }
}

//! A broker that teams share reveals no names of one team to another.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use warren_testkit::{
    Broker, Connection, DataDirectory, HTTP_OK, http_request, request_as, status_and_body, to_queue,
};

/// A part of all names of the other team, and the name of its virtual host.
const HIDDEN: &str = "hidden";

/// A virtual host that does not exist.
const ABSENT: &str = "absent";

/// The name of the own team's virtual host, user and password.
const OWN: &str = "own";

const NAMED_PAGES: [&str; 3] = [
    "/metrics/per-object",
    "/metrics/detailed?family=queue_metrics",
    "/metrics/detailed?family=vhost_status",
];

/// A broker with two teams. The other team has a connection and objects of each kind.
struct TwoTeams {
    broker: Broker,
    token_file: PathBuf,
    connection: Connection,
    _directory: DataDirectory,
}

impl TwoTeams {
    fn start() -> Result<Self> {
        let directory = DataDirectory::new()?;
        let token_file = directory.path().join("metrics-token");
        std::fs::write(&token_file, "first\n")?;
        let config = format!("[metrics]\ntoken_file = '{}'\n", token_file.display());
        let broker = Broker::start_with_config(&directory, &config)?;
        let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
        for team in [OWN, HIDDEN] {
            broker.put(
                &format!("/api/vhosts/{team}"),
                &json!({"tags": ["predeclared"]}),
            )?;
            let user = json!({"password": team, "tags": "policymaker"});
            broker.put(&format!("/api/users/{team}"), &user)?;
            broker.put(&format!("/api/permissions/{team}/{team}"), &all)?;
        }
        let policy =
            json!({"pattern": "", "definition": {"max-length": 1, "overflow": "reject-publish"}});
        for (path, body) in [
            ("queues/hidden/hidden-queue", json!({"durable": true})),
            ("exchanges/hidden/hidden-exchange", json!({"type": "topic"})),
            ("policies/hidden/hidden-policy", policy.clone()),
            ("operator-policies/hidden/hidden-policy", policy),
            (
                "vhost-limits/hidden/max-stored-bytes",
                json!({"value": 1_000}),
            ),
            (
                "global-parameters/warren_namespace_hidden",
                json!({"value": ["hidden-queue"]}),
            ),
        ] {
            broker.put(&format!("/api/{path}"), &body)?;
        }
        Ok(Self {
            connection: Connection::open_as(broker.address, HIDDEN, HIDDEN, HIDDEN)?,
            broker,
            token_file,
            _directory: directory,
        })
    }

    fn scrape(&self, path: &str, authorization: &str) -> Result<String> {
        http_request(
            self.broker.metrics,
            &format!("GET {path}"),
            authorization,
            "",
        )
    }

    /// Sends a request of the own team. Returns the status and the body.
    fn request(&self, method: &str, path: &str, body: &Value) -> Result<String> {
        let body = ["PUT", "POST"].contains(&method).then_some(body);
        let (status, answer) = request_as("own:own", self.broker.management, method, path, body)?;
        Ok(format!("{status} {answer}"))
    }

    /// The methods and paths of the management API.
    fn routes() -> Result<Vec<(String, String)>> {
        // A test of the API checks that this page has all routes.
        let mut routes = Vec::new();
        for line in include_str!("../../docs/reference/management-api.md").lines() {
            let cells: Vec<_> = line.split('|').map(str::trim).collect();
            if let ["", method @ ("GET" | "PUT" | "POST" | "DELETE"), path, ..] = cells[..] {
                routes.push((method.to_owned(), format!("/api{}", path.trim_matches('`'))));
            }
        }
        ensure!(routes.len() > 100, "{routes:?}");
        Ok(routes)
    }
}

/// Replaces the parameters of a path by the names of this team.
fn with_names(path: &str, team: &str) -> String {
    let segments = path.split('/').map(|segment| match segment {
        "{vhost}" | "{user}" => team.to_owned(),
        "{exchange}" | "{source}" | "{destination}" => format!("{team}-exchange"),
        "{policy}" => format!("{team}-policy"),
        "{component}" => "vhost-limits".to_owned(),
        "{name}" if path.contains("global-parameters") => format!("warren_namespace_{team}"),
        _ if segment.starts_with('{') => format!("{team}-queue"),
        _ => segment.to_owned(),
    });
    segments.collect::<Vec<_>>().join("/")
}

#[test]
fn metrics_have_names_only_with_the_token() -> Result<()> {
    let teams = TwoTeams::start()?;
    for path in NAMED_PAGES.into_iter().chain(["/metrics"]) {
        let page = teams.scrape(path, "Bearer first")?;
        ensure!(page.contains("vhost=\"hidden\""), "{path}: {page}");
        for wrong in ["Bearer firs", "Bearer ", "Basic first", "first"] {
            let page = teams.scrape(path, wrong)?;
            ensure!(
                page.starts_with("HTTP/1.1 401"),
                "{path} with {wrong}: {page}"
            );
        }
    }
    // The page with the token is still in the cache.
    for path in ["/metrics", "/startupz", "/readyz", "/livez"] {
        let (status, page) = teams.broker.http(path)?;
        ensure!(
            status == HTTP_OK && !page.contains(HIDDEN),
            "{path}: {page}"
        );
    }
    ensure!(teams.broker.metric("rabbitmq_queues")? > 0.0);
    for path in NAMED_PAGES {
        let (status, page) = teams.broker.http(path)?;
        ensure!(
            status.contains("401") && page.contains("metrics.token_file"),
            "{page}"
        );
    }
    Ok(())
}

#[test]
fn metrics_token_changes_with_its_file() -> Result<()> {
    let teams = TwoTeams::start()?;
    let status = |token: &str| -> Result<String> {
        let page = teams.scrape(NAMED_PAGES[0], &format!("Bearer {token}"))?;
        Ok(page.split(' ').nth(1).unwrap_or_default().to_owned())
    };
    std::fs::write(&teams.token_file, "second")?;
    ensure!(status("first")? == "401" && status("second")? == "200");
    let refusal = teams
        .broker
        .wait_for_line(|line| line["mechanism"] == "metrics-token")?;
    ensure!(refusal["outcome"] == "refused", "{refusal}");
    std::fs::write(&teams.token_file, "")?;
    ensure!(status("")? == "401");
    std::fs::remove_file(&teams.token_file)?;
    ensure!(status("second")? == "503");
    Ok(())
}

#[test]
fn connection_open_does_not_reveal_whether_a_virtual_host_exists() -> Result<()> {
    let teams = TwoTeams::start()?;
    let refusal = |user: &str, vhost: &str| -> Result<String> {
        let opened = Connection::open_as(teams.broker.address, user, user, vhost);
        let error = opened.err().context("it was allowed")?;
        Ok(format!("{error:#}").replace(vhost, "NAME"))
    };
    assert_eq!(refusal(OWN, HIDDEN)?, refusal(OWN, ABSENT)?);
    for team in [OWN, HIDDEN] {
        teams
            .broker
            .put(&format!("/api/vhosts/{team}"), &json!({"tags": []}))?;
    }
    let without_teams = refusal(OWN, ABSENT)?;
    ensure!(
        without_teams.contains("vhost NAME not found"),
        "{without_teams}"
    );
    Ok(())
}

#[test]
fn no_route_of_the_management_api_reveals_names_of_another_team() -> Result<()> {
    let teams = TwoTeams::start()?;
    for (method, path) in TwoTeams::routes()? {
        let request = |team| teams.request(&method, &with_names(&path, team), &json!({}));
        if method == "GET" {
            let own = request(OWN)?;
            ensure!(!own.contains(HIDDEN), "GET {path}: {own}");
        }
        if path.contains('{') {
            let hidden = request(HIDDEN)?;
            let absent = request(ABSENT)?;
            assert_eq!(hidden.replace(HIDDEN, ABSENT), absent, "{method} {path}");
        }
    }
    let queues = |vhost| {
        teams.request(
            "GET",
            &format!("/api/warren/queues?vhost={vhost}"),
            &Value::Null,
        )
    };
    assert_eq!(queues(HIDDEN)?, queues(ABSENT)?);
    let shovel = |vhost| {
        let value = json!({"src-uri": format!("amqp:///{vhost}"), "src-queue": "q", "dest-uri": "amqp:///own", "dest-queue": "q"});
        let path = format!("/api/parameters/shovel/own/{vhost}");
        teams.request("PUT", &path, &json!({"value": value}))
    };
    assert_eq!(shovel(HIDDEN)?.replace(HIDDEN, ABSENT), shovel(ABSENT)?);
    Ok(())
}

#[test]
fn sender_cannot_see_or_change_its_receiver_through_the_management_api() -> Result<()> {
    let mut teams = TwoTeams::start()?;
    teams.connection.confirm_select()?;
    teams
        .connection
        .publish(to_queue("hidden-queue"), true, b"secret")?;
    teams.connection.wait_for_confirms(1)?;
    let broker = &teams.broker;
    let publish_to = json!({"configure": "", "write": "^(orders)$", "read": ""});
    broker.put("/api/permissions/hidden/own", &publish_to)?;
    let definitions = broker.api("/api/definitions/hidden")?;
    let connections = broker.api("/api/connections")?;
    let name = connections[0]["name"].as_str().context("no connection")?;
    let connection = name.replace(' ', "%20").replace('>', "%3E");
    broker.api(&format!("/api/connections/{connection}"))?;
    let bodies = [
        json!({}),
        json!({"count": 1, "destination": "own-queue"}),
        json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}),
        json!({"pattern": "", "definition": {"message-ttl": 0}}),
    ];
    for (method, route) in TwoTeams::routes()? {
        let path = route
            .replace("{connection}", &connection)
            .replace("{channel}", &format!("{connection}%20(1)"));
        let path = with_names(&path, HIDDEN);
        for body in &bodies {
            // A health check repeats its parameter.
            let answer = teams
                .request(&method, &path, body)?
                .replace(r#""missing":["hidden-queue"]"#, "");
            let reveals = ["hidden-", "secret", name]
                .iter()
                .any(|it| answer.contains(it));
            ensure!(!reveals, "{method} {path}: {answer}");
        }
    }
    assert_eq!(broker.api("/api/definitions/hidden")?, definitions);
    ensure!(teams.connection.get("hidden-queue")?.is_some());
    Ok(())
}

#[test]
fn team_cannot_raise_its_own_limits_or_permissions() -> Result<()> {
    let teams = TwoTeams::start()?;
    let user = json!({"password": OWN, "tags": "management"});
    teams.broker.put("/api/users/own", &user)?;
    let limit = "/api/vhost-limits/own/max-queues";
    teams.broker.put(limit, &json!({"value": 1}))?;
    let parameter = "/api/parameters/vhost-limits/own/limits";
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    let policy =
        json!({"pattern": "", "definition": {"max-length": 1, "overflow": "reject-publish"}});
    for (method, path, body) in [
        ("PUT", limit, json!({"value": 9})),
        ("DELETE", limit, Value::Null),
        ("PUT", parameter, json!({"value": {"max-queues": 9}})),
        ("DELETE", parameter, Value::Null),
        ("PUT", "/api/vhosts/own", json!({"tags": []})),
        (
            "PUT",
            "/api/users/own",
            json!({"password": OWN, "tags": "administrator"}),
        ),
        ("PUT", "/api/permissions/hidden/own", all),
        ("PUT", "/api/operator-policies/own/all", policy),
        (
            "PUT",
            "/api/global-parameters/warren_namespace_own_0",
            json!({"value": {}}),
        ),
        ("POST", "/api/definitions/own", json!({})),
    ] {
        let answer = teams.request(method, path, &body)?;
        ensure!(answer.starts_with("401"), "{method} {path}: {answer}");
    }
    Ok(())
}

#[test]
fn limit_of_an_operator_policy_drops_no_message_of_a_team() -> Result<()> {
    let mut teams = TwoTeams::start()?;
    let queue = json!({"durable": true, "arguments": {"x-queue-type": "classic", "x-overflow": "drop-head"}});
    teams.broker.put("/api/queues/hidden/recent", &queue)?;
    let connection = &mut teams.connection;
    connection.publish_all([b"1", b"2"].map(|body| (to_queue("recent"), true, body.to_vec())))?;
    let first = connection.get("recent")?.context("a message")?;
    assert_eq!(first.body, b"1");
    Ok(())
}

#[test]
fn misspelt_argument_is_refused_on_request() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let declare = |arguments: Value| {
        let body = json!({"durable": true, "arguments": arguments});
        request_as(
            "guest:guest",
            broker.management,
            "PUT",
            "/api/queues/%2F/q?strict=true",
            Some(&body),
        )
    };
    let (status, answer) = declare(json!({"x-max-lenght": 1}))?;
    ensure!(
        status == 400 && answer.to_string().contains("x-max-lenght"),
        "{answer}"
    );
    assert_eq!(
        declare(json!({"x-max-length": 1, "x-managed-by": "me", "owner": "me"}))?.0,
        201
    );
    Ok(())
}

#[test]
fn team_reads_the_metrics_of_its_own_virtual_host_only() -> Result<()> {
    let teams = TwoTeams::start()?;
    teams
        .broker
        .put("/api/queues/own/own-queue", &json!({"durable": true}))?;
    let read = |vhost: &str| {
        let request = format!("GET /api/warren/vhosts/{vhost}/metrics");
        let login = crate::identity::basic("own", "own");
        status_and_body(&http_request(
            teams.broker.management,
            &request,
            &login,
            "",
        )?)
    };
    let (_, page) = read(OWN)?;
    for sample in [
        r#"rabbitmq_detailed_queue_messages{vhost="own",queue="own-queue"} 0"#,
        r#"warren_vhost_dropped_copies_total{vhost="own"} 0"#,
    ] {
        ensure!(page.contains(sample) && !page.contains(HIDDEN), "{page}");
    }
    assert_eq!(read(HIDDEN)?, read(ABSENT)?);
    Ok(())
}

#[test]
fn reached_limits_and_unready_declarations_have_warnings_and_metrics() -> Result<()> {
    let teams = TwoTeams::start()?;
    let broker = &teams.broker;
    let set_limits = |value: u32| {
        let limit = json!({ "value": value });
        broker.put("/api/vhost-limits/hidden/max-connections", &limit)?;
        broker.put("/api/vhost-limits/hidden/max-queues", &limit)
    };
    set_limits(2)?;
    assert_eq!(broker.api("/api/vhosts/hidden")?["warnings"], json!([]));

    set_limits(1)?;
    let tags = json!({"tags": ["predeclared", "declarations-not-ready"]});
    broker.put("/api/vhosts/hidden", &tags)?;
    let vhost = broker.api("/api/vhosts/hidden")?;
    let warnings = vhost["warnings"].as_array().context("no warnings")?;
    let kinds: Vec<_> = warnings.iter().map(|it| &it["kind"]).collect();
    assert_eq!(
        kinds,
        ["connection_limit", "queue_limit", "declarations_not_ready"]
    );
    let page = teams.scrape("/metrics", "Bearer first")?;
    for name in [
        "connections",
        "max_connections",
        "queues",
        "max_queues",
        "declarations_not_ready",
    ] {
        let sample = format!("warren_vhost_{name}{{vhost=\"hidden\"}} 1\n");
        ensure!(page.contains(&sample), "{name}: {page}");
    }
    Ok(())
}

#[test]
fn login_whose_token_cannot_be_reviewed_gets_the_reason_and_causes_a_problem() -> Result<()> {
    let directory = DataDirectory::new()?;
    let missing = directory.path().join("missing");
    let config =
        format!("[authentication.kubernetes]\naudience = 'warren'\ntoken_file = {missing:?}\n");
    let broker = Broker::start_with_config(&directory, &config)?;
    let claims = json!({"iss": "kubernetes", "sub": "system:serviceaccount:shop:app", "aud": "warren", "exp": u32::MAX, "kubernetes.io": {}});
    let parts = [json!({"alg": "RS256"}), claims, json!("signature")];
    let token = parts
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let refusal = Connection::open_as(broker.address, "", &token, "/")
        .err()
        .context("it was allowed")?;
    ensure!(
        format!("{refusal:#}").contains("cannot verify the token"),
        "{refusal:#}"
    );
    broker.wait_for_line(|line| line["kind"] == "token_review_failed")?;
    let log = json!(broker.log_lines()).to_string();
    ensure!(!log.contains("panic"), "{log}");
    Ok(())
}

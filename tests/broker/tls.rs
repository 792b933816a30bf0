//! TLS clients, plain clients on TLS ports, and logins with client certificates.

use std::io::{ErrorKind, Read, Write};

use anyhow::{Context, Result, ensure};
use rcgen::{DnType, DnValue, SanType};
use serde_json::{Value, json};
use warren_amqp::frame::PROTOCOL_HEADER;
use warren_testkit::pki::{self, Authority, Identity, TlsStream, Volume, client_config};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, http_request, wait_until};

use super::definitions::with_guest;
use super::identity::basic;

/// A CA with certificates of a server and a client.
struct Pki {
    authority: Authority,
    client: Identity,
    volume: Volume,
}

impl Pki {
    fn new() -> Result<Self> {
        let authority = Authority::new()?;
        let server = authority.sign(|_| ())?;
        let client = authority.sign(|_| ())?;
        let files = [
            ("ca.crt", authority.pem()),
            ("server.crt", server.certificate),
            ("server.key", server.key),
            ("client.key", client.key.clone()),
        ];
        let files: Vec<_> = files
            .iter()
            .map(|(name, text)| (*name, text.as_str()))
            .collect();
        Ok(Self {
            volume: Volume::new(&files)?,
            authority,
            client,
        })
    }

    /// A broker's configuration, with additional `lines` in `[tls]`.
    fn config(&self, lines: &str) -> String {
        let [certificate, key, ca] = ["server.crt", "server.key", "ca.crt"]
            .map(|file| self.volume.path(file).display().to_string());
        format!(
            r#"
            listeners.amqps = ["127.0.0.1:0"]
            listeners.metrics_https = ["127.0.0.1:0"]
            [tls]
            certificate = "{certificate}"
            key = "{key}"
            ca = "{ca}"
            {lines}
            "#
        )
    }

    fn broker(&self, lines: &str) -> Result<(DataDirectory, Broker)> {
        let directory = DataDirectory::new()?;
        let broker = Broker::start_with_config(&directory, &self.config(lines))?;
        Ok((directory, broker))
    }

    /// Connects with a client certificate, if `certificate` has one. The handshake starts with the first
    /// read or write.
    fn client(
        &self,
        broker: &Broker,
        certificate: Option<&Identity>,
    ) -> Result<Connection<TlsStream>> {
        let address = broker.tls_address.context("the broker has no TLS port")?;
        pki::connect(address, &client_config(&self.authority.pem(), certificate)?)
    }
}

#[test]
fn client_certificates_setting_decides_who_may_connect() -> Result<()> {
    let pki = Pki::new()?;
    let stranger = Authority::new()?.sign(|_| ())?;
    for (setting, without) in [("none", true), ("optional", true), ("required", false)] {
        let (_directory, broker) = pki.broker(&format!("client_certificates = \"{setting}\""))?;
        let asks = setting != "none";
        for (shown, expected) in [
            (Some(&pki.client), true),
            (None, without),
            (Some(&stranger), !asks),
        ] {
            let accepted = pki.client(&broker, shown)?.greet().is_ok();
            ensure!(
                accepted == expected,
                "{setting}, client certificate: {}, accepted: {accepted}",
                shown.is_some()
            );
        }
    }
    Ok(())
}

#[test]
fn metrics_over_https_can_require_a_client_certificate() -> Result<()> {
    let pki = Pki::new()?;
    let request = b"GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    for (setting, without) in [("none", true), ("required", false)] {
        let (_directory, broker) =
            pki.broker(&format!("https_client_certificates = \"{setting}\""))?;
        let address = broker.metrics_https.context("the broker takes HTTPS")?;
        for (shown, expected) in [(Some(&pki.client), true), (None, without)] {
            let config = client_config(&pki.authority.pem(), shown)?;
            let (mut stream, _) = pki::connect(address, &config)?.into_parts();
            let mut answer = String::new();
            stream.write_all(request)?;
            // The broker may close the connection without a TLS alert.
            stream.read_to_string(&mut answer).ok();
            ensure!(
                answer.starts_with("HTTP/1.1 200") == expected,
                "{setting}: {answer}"
            );
        }
        ensure!(broker.http("/livez")?.0.contains("200"), "plain HTTP fails");
    }
    Ok(())
}

#[test]
fn client_on_the_wrong_port_is_logged() -> Result<()> {
    let pki = Pki::new()?;
    let (_directory, broker) = pki.broker("")?;
    let mut plain = Connection::raw(broker.tls_address.context("the broker takes TLS")?)?;
    plain.send_bytes(&PROTOCOL_HEADER)?;
    plain.wait_for_end()?;
    let mut http = Connection::raw(broker.metrics_https.context("the broker takes HTTPS")?)?;
    http.send_bytes(b"GET / HTTP/1.1\r\n\r\n")?;
    http.wait_for_end()?;
    let mut tls = Connection::raw(broker.address)?;
    tls.send_bytes(b"\x16\x03\x01\x02\x00\x01")?;
    tls.wait_for_end()?;
    pki.client(&broker, None)?.greet()?;
    drop(Connection::with_channel(broker.address)?);
    broker.terminate()?;
    let (_, log) = broker.wait_for_exit_and_log()?;
    for words in [
        "the client does not speak TLS",
        "its URL begins with amqps: or https:",
        "the client speaks TLS",
    ] {
        ensure!(log.contains(words), "the log lacks {words}: {log}");
    }
    Ok(())
}

#[test]
fn broker_with_an_invalid_certificate_names_the_file_and_fails() -> Result<()> {
    let pki = Pki::new()?;
    let directory = DataDirectory::new()?;
    let config = directory.path().join("warren.toml");
    std::fs::write(&config, pki.config("").replace("server.key", "client.key"))?;
    let data = directory.path().join("data");
    let arguments = [
        "serve".as_ref(),
        "--config".as_ref(),
        config.as_os_str(),
        "--data-dir".as_ref(),
        data.as_os_str(),
    ];
    let output = Broker::output(&arguments)?;
    let log = String::from_utf8_lossy(&output.stderr);
    ensure!(
        !output.status.success() && log.contains("client.key"),
        "errors: {log}"
    );
    Ok(())
}

/// Users `alice`, `spiffe://cluster/alice`, and `CN=alice,O=example` with all permissions and no
/// password.
pub(super) fn definitions(directory: &DataDirectory) -> Result<String> {
    let users = ["alice", "spiffe://cluster/alice", "CN=alice,O=example"];
    let user = |name: &str| serde_json::json!({ "name": name, "password_hash": "", "tags": [] });
    let right = |name: &str| serde_json::json!({ "user": name, "vhost": "/", "configure": ".*", "write": ".*", "read": ".*" });
    let text = serde_json::json!({ "users": users.map(user), "permissions": users.map(right) })
        .to_string();
    let file = directory.path().join("definitions.json");
    std::fs::write(&file, with_guest(&text)?)?;
    Ok(format!("definitions = {:?}", file.display().to_string()))
}

#[test]
fn external_login_uses_the_configured_name_of_the_certificate() -> Result<()> {
    let pki = Pki::new()?;
    let alice = pki.authority.sign(|params| {
        params.distinguished_name = rcgen::DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::OrganizationName, "example");
        params.distinguished_name.push(DnType::CommonName, "alice");
        params.subject_alt_names = ["spiffe://cluster/alice", "spiffe://cluster/bob"]
            .map(|uri| SanType::URI(uri.try_into().expect("ASCII")))
            .to_vec();
    })?;
    let hostile = pki.authority.sign(|params| {
        params.distinguished_name.push(
            DnType::CommonName,
            DnValue::Utf8String("alice\0.evil".to_owned()),
        );
    })?;
    let bob = pki
        .authority
        .sign(|params| params.distinguished_name.push(DnType::CommonName, "bob"))?;
    let certificates = "client_certificates = \"optional\"\n";
    for (setting, is_offered) in [
        ("login_from = \"common_name\"", true),
        ("login_from = \"san_uri\"", true),
        ("login_from = \"distinguished_name\"", true),
        ("login_from = \"san_email\"", false),
        ("", false),
    ] {
        let directory = DataDirectory::new()?;
        let config = format!(
            "{}\n{}",
            definitions(&directory)?,
            pki.config(&format!("{certificates}{setting}"))
        );
        let broker = Broker::start_with_config(&directory, &config)?;
        let offered = pki.client(&broker, Some(&alice))?.greet()?;
        ensure!(
            offered.ends_with(" EXTERNAL") == is_offered,
            "{setting}: {offered}"
        );
        ensure!(
            pki.client(&broker, Some(&alice))?
                .log_in_with("EXTERNAL", "", "/")
                .is_ok()
                == is_offered,
            "{setting}"
        );
        ensure!(
            !pki.client(&broker, None)?.greet()?.contains("EXTERNAL"),
            "{setting}: without a certificate"
        );
        if setting.contains("common_name") {
            ensure!(
                pki.client(&broker, Some(&alice))?
                    .log_in_with("EXTERNAL", "alice", "/")
                    .is_ok()
            );
            ensure!(
                pki.client(&broker, Some(&alice))?
                    .log_in_with("EXTERNAL", "guest", "/")
                    .is_err(),
                "for somebody else"
            );
            ensure!(
                pki.client(&broker, Some(&bob))?
                    .log_in_with("EXTERNAL", "", "/")
                    .is_err(),
                "an unknown user logged in"
            );
            ensure!(
                !pki.client(&broker, Some(&hostile))?
                    .greet()?
                    .contains("EXTERNAL"),
                "a hostile name"
            );
            let mut plain = Connection::raw(broker.address)?;
            plain.send_bytes(&PROTOCOL_HEADER)?;
            let greeting = format!("{:?}", plain.receive()?);
            ensure!(
                !greeting.contains(&format!("{:?}", b"EXTERNAL").replace(['[', ']'], "")),
                "without TLS"
            );
        }
        // Password logins still work.
        pki.client(&broker, Some(&bob))?
            .log_in("guest", "guest", "/")?;
    }
    Ok(())
}

/// Starts a shovel to `site` with a client certificate, and returns its broker and its status when it runs or has failed.
fn start_shovel(
    site: &Broker,
    authorities: &str,
    client: &Identity,
    parameters: &str,
) -> Result<((DataDirectory, Broker), Value)> {
    let files = Volume::new(&[
        ("ca.crt", authorities),
        ("tls.crt", &client.certificate),
        ("tls.key", &client.key),
    ])?;
    let [ca, certificate, key] =
        ["ca.crt", "tls.crt", "tls.key"].map(|name| files.path(name).display().to_string());
    let port = site
        .tls_address
        .context("the broker has no TLS port")?
        .port();
    let uri = format!(
        "amqps://localhost:{port}?cacertfile={ca}&certfile={certificate}&keyfile={key}{parameters}"
    );
    let shovel =
        json!({"src-uri": "amqp://", "src-queue": "out", "dest-uri": uri, "dest-queue": "in"});
    let (directory, broker) = super::broker()?;
    broker.put("/api/parameters/shovel/%2F/site", &json!({"value": shovel}))?;
    let mut status = Value::Null;
    wait_until(HANG, || {
        status = broker.api("/api/shovels")?[0].clone();
        Ok(status["state"] == "running" || status["state"] == "terminated")
    })?;
    Ok(((directory, broker), status))
}

#[test]
fn shovel_logs_in_with_a_client_certificate() -> Result<()> {
    let pki = Pki::new()?;
    let alice = pki.authority.sign(|params| {
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "alice");
    })?;
    let directory = DataDirectory::new()?;
    let tls = pki.config("client_certificates = \"required\"\nlogin_from = \"common_name\"");
    let site =
        Broker::start_with_config(&directory, &format!("{}\n{tls}", definitions(&directory)?))?;
    let parameters = "&auth_mechanism=external&verify=verify_peer&server_name_indication=disable&versions=tlsv1.1,tlsv1.2&frame_max=8192";
    let (_broker, status) = start_shovel(&site, &pki.authority.pem(), &alice, parameters)?;
    ensure!(status["state"] == "running", "{status}");
    let connections = site.api("/api/connections?columns=user,ssl_protocol,frame_max")?;
    let expected = json!([{"user": "alice", "ssl_protocol": "tlsv1.2", "frame_max": 8192}]);
    ensure!(connections == expected, "{connections}");
    Ok(())
}

#[test]
fn shovel_completes_its_chain_from_the_ca_file() -> Result<()> {
    let pki = Pki::new()?;
    let (_directory, site) = pki.broker("client_certificates = \"required\"")?;
    let intermediate = Authority::new()?;
    let bundle = pki.authority.pem() + &pki.authority.certify(&intermediate)?;
    let (_broker, status) = start_shovel(&site, &bundle, &intermediate.sign(|_| ())?, "")?;
    ensure!(status["state"] == "running", "{status}");
    Ok(())
}

#[test]
fn shovel_names_the_alert_for_its_certificate() -> Result<()> {
    let pki = Pki::new()?;
    let (_directory, site) = pki.broker("client_certificates = \"required\"")?;
    let foreign = Authority::new()?.sign(|_| ())?;
    let (_broker, status) = start_shovel(&site, &pki.authority.pem(), &foreign, "")?;
    ensure!(
        status["reason"].to_string().contains("UnknownCA"),
        "{status}"
    );
    Ok(())
}

#[test]
fn silent_client_is_dropped_before_and_after_its_tls_handshake() -> Result<()> {
    let pki = Pki::new()?;
    let (_directory, broker) = pki.broker("")?;
    let mut before = Connection::raw(broker.tls_address.context("the broker takes TLS")?)?;
    let mut after = pki.client(&broker, None)?;
    // On a busy machine, the broker can drop the client before the handshake ends.
    after.greet().ok();
    before.wait_for_end()?;
    // The broker may close the connection with or without an AMQP method or a TLS alert.
    let end = after.into_parts().0.read_to_end(&mut Vec::new());
    ensure!(
        end.map_err(|error| error.kind()) != Err(ErrorKind::WouldBlock),
        "the broker keeps a client that has not logged in"
    );
    Ok(())
}

#[test]
fn certificate_expiration_check_fails_before_expiry() -> Result<()> {
    let pki = Pki::new()?;
    let (_directory, broker) = pki.broker("")?;
    let check = |within: &str| {
        let path = format!("GET /api/health/checks/certificate-expiration/{within}");
        http_request(broker.management, &path, &basic("guest", "guest"), "")
    };
    for within in ["4/weeks", "2/months", "1/years", "0/days", "-1/days"] {
        ensure!(check(within)?.ends_with(r#"{"status":"ok"}"#), "{within}");
    }
    // Certificates of these tests expire in the year 4096.
    let answer = check("3000/years")?;
    ensure!(
        answer.starts_with("HTTP/1.1 503") && answer.contains("Certificates expiring"),
        "{answer}"
    );
    let port = broker.tls_address.context("the broker takes TLS")?.port();
    ensure!(
        answer.contains(&format!("\"port\":{port}"))
            && answer.contains("amqp/ssl")
            && answer.contains("4096"),
        "{answer}"
    );
    for (within, reason) in [
        ("1/centuries", "Time unit not recognised"),
        ("x/days", "Invalid expiration value."),
        ("1.5/days", "Invalid"),
    ] {
        let answer = check(within)?;
        ensure!(
            answer.starts_with("HTTP/1.1 400") && answer.contains(reason),
            "{answer}"
        );
    }
    Ok(())
}

#[test]
fn failed_handshakes_are_logged_at_most_60_times_a_minute_for_each_source() -> Result<()> {
    let pki = Pki::new()?;
    let (_directory, broker) = pki.broker("")?;
    let ports = [broker.tls_address, broker.metrics_https];
    for number in 0..60 + 7 {
        let mut stream = std::net::TcpStream::connect(ports[number % 2].context("it takes TLS")?)?;
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n")?;
        // The broker sends an alert and closes the connection, cleanly or not.
        let _ = stream.read_to_end(&mut Vec::new());
    }
    broker.terminate()?;
    let (_, log) = broker.wait_for_exit_and_log()?;
    let single = log.matches("the client does not speak TLS").count();
    let together = log
        .lines()
        .filter(|line| line.contains("more TLS handshakes failed"))
        .collect::<Vec<_>>();
    ensure!(
        single == 60 && together.len() == 1 && together[0].contains("\"count\":7"),
        "{single} {together:?}"
    );
    Ok(())
}

#[test]
fn required_certificate_login_refuses_passwords_of_amqp_clients() -> Result<()> {
    let pki = Pki::new()?;
    let directory = DataDirectory::new()?;
    let lines =
        "client_certificates = \"optional\"\nlogin_from = \"common_name\"\nlogin_required = true";
    let config = definitions(&directory)? + &pki.config(lines);
    let broker = Broker::start_with_config(&directory, &config)?;
    let alice = pki.authority.sign(|params| {
        params.distinguished_name.push(DnType::CommonName, "alice");
    })?;
    pki.client(&broker, Some(&alice))?
        .log_in_with("EXTERNAL", "", "/")?;

    let mut client = Connection::raw(broker.address)?;
    ensure!(client.greet()? == "EXTERNAL");
    super::send_password_of_guest(&mut client)?;
    client.wait_for_end()?;
    wait_until(HANG, || Ok(broker.has_logged("tls.login_required")))?;
    // This check uses an AMQP client inside the broker.
    broker.api("/api/aliveness-test/%2F").map(drop)
}

#[test]
fn expired_ca_admits_no_client_and_fails_the_expiration_check() -> Result<()> {
    let pki = Pki::new()?;
    let expired = Authority::with(|params| params.not_after = rcgen::date_time_ymd(2020, 1, 1))?;
    std::fs::write(
        pki.volume.path("ca.crt"),
        pki.authority.pem() + &expired.pem(),
    )?;
    let (_directory, broker) = pki.broker("client_certificates = \"required\"")?;
    pki.client(&broker, Some(&pki.client))?.greet()?;
    let client = expired.sign(|_| ())?;
    ensure!(pki.client(&broker, Some(&client))?.greet().is_err());
    let path = "GET /api/health/checks/certificate-expiration/1/days";
    let answer = http_request(broker.management, path, &basic("guest", "guest"), "")?;
    ensure!(
        answer.starts_with("HTTP/1.1 503") && answer.contains("Jan 2020"),
        "{answer}"
    );
    Ok(())
}

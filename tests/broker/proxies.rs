//! A broker behind a load balancer or a reverse proxy.

use anyhow::{Result, ensure};
use warren_amqp::ToClient;
use warren_amqp::frame::PROTOCOL_HEADER;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, http_request, wait_until};

use super::identity::basic;

const VERSION_1: &[u8] = b"PROXY TCP4 192.0.2.7 192.0.2.1 4711 5672\r\n";

/// The same addresses, with an additional field of three bytes.
const VERSION_2: &[u8] =
    b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0f\xc0\0\x02\x07\xc0\0\x02\x01\x12\x67\x16\x28\x04\0\0";

const TRUSTED: &str = "accept.proxy_sources = [\"127.0.0.0/8\"]\n";

fn start(config: &str) -> Result<(DataDirectory, Broker)> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, config)?;
    Ok((directory, broker))
}

fn connect(broker: &Broker, header: &[u8]) -> Result<Connection> {
    let mut connection = Connection::raw(broker.address)?;
    connection.send_bytes(header)?;
    Ok(connection)
}

#[test]
fn connection_has_the_address_in_the_header() -> Result<()> {
    let (_directory, broker) = start(&format!("{TRUSTED}authentication.loopback_users = []"))?;
    // A connection without a header must not delay the others.
    let _silent = Connection::raw(broker.address)?;
    let mut connections = Vec::new();
    for header in [VERSION_1, VERSION_2] {
        for split in 0..header.len() {
            let mut connection = connect(&broker, &header[..split])?;
            connection.send_bytes(&header[split..])?;
            connections.push(connection.log_in("guest", "guest", "/")?);
        }
    }
    let shown = broker.api("/api/connections")?;
    for index in 0..connections.len() {
        let shown = &shown[index];
        let is_client = shown["peer_host"] == "192.0.2.7" && shown["peer_port"] == 4711;
        ensure!(is_client, "{shown}");
    }
    Ok(())
}

#[test]
fn bytes_directly_behind_the_header_reach_the_session() -> Result<()> {
    let (_directory, broker) = start(TRUSTED)?;
    for header in [VERSION_1, VERSION_2, b"PROXY UNKNOWN\r\n"] {
        let mut connection = connect(&broker, &[header, &PROTOCOL_HEADER].concat())?;
        connection.expect(0, |method| matches!(method, ToClient::ConnectionStart(_)))?;
    }
    Ok(())
}

#[test]
fn guest_cannot_log_in_through_a_local_proxy() -> Result<()> {
    let (_directory, broker) = start(TRUSTED)?;
    let login = connect(&broker, VERSION_1)?.log_in("guest", "guest", "/");
    let error = format!("{:?}", login.map(drop));
    ensure!(error.contains("ACCESS_REFUSED"), "{error}");
    Ok(())
}

#[test]
fn proxy_without_a_valid_header_is_disconnected() -> Result<()> {
    let (_directory, broker) = start(TRUSTED)?;
    let endless = [&VERSION_2[..14], &[0xff; 4_000]].concat();
    for header in [
        &PROTOCOL_HEADER[..],
        b"PROXY TCP4 a b c d\r\n",
        &endless,
        b"",
    ] {
        connect(&broker, header)?.wait_for_end()?;
    }
    wait_until(HANG, || Ok(broker.has_logged("accept.proxy_sources")))
}

#[test]
fn other_clients_cannot_send_a_header() -> Result<()> {
    let (_directory, broker) = start("accept.proxy_sources = [\"10.0.0.0/8\"]")?;
    ensure!(connect(&broker, VERSION_1)?.greet().is_err());
    Connection::open(broker.address)?.close()
}

#[test]
fn api_and_page_answer_with_and_without_the_path_prefix() -> Result<()> {
    let (_directory, broker) = start("management.path_prefix = \"/tools/mq/\"")?;
    for (path, status, text) in [
        (
            "/tools/mq/api/vhosts/%2F?columns=name",
            200,
            r#"{"name":"/"}"#,
        ),
        ("/api/whoami", 200, "guest"),
        ("/tools/mq/", 200, "<html"),
        ("/tools/mq/page/issuers", 200, "[]"),
        ("/tools/mq", 307, "location: /tools/mq/\r\n"),
        ("/tools/mqapi/whoami", 404, ""),
    ] {
        let request = format!("GET {path}");
        let login = basic("guest", "guest");
        let response = http_request(broker.management, &request, &login, "")?;
        let has_status = response.starts_with(&format!("HTTP/1.1 {status}"));
        ensure!(has_status && response.contains(text), "{path}: {response}");
    }
    Ok(())
}

/// Load balancers close connections that are idle for longer than their own timeout.
#[test]
fn broker_proposes_the_configured_heartbeat() -> Result<()> {
    let (_directory, broker) = start("heartbeat_seconds = 17")?;
    let mut client = Connection::raw(broker.address)?;
    client.greet()?;
    super::send_password_of_guest(&mut client)?;
    client.expect(
        0,
        |method| matches!(method, ToClient::ConnectionTune(tune) if tune.heartbeat == 17),
    )
}

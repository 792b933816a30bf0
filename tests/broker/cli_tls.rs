//! Commands that connect to a node over TLS, and their errors.

use anyhow::{Context, Result, ensure};
use warren_testkit::pki::{Authority, Identity};
use warren_testkit::{Broker, DataDirectory};

use super::cli::run;

/// A directory for files of a test, and brokers that serve the management API over TLS.
struct Files(DataDirectory);

impl Files {
    fn write(&self, name: &str, text: &str) -> Result<String> {
        let path = self.0.path().join(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    }

    fn broker(&self, data: &DataDirectory, server: &Identity, more: &str) -> Result<Broker> {
        let certificate = self.write("s.crt", &server.certificate)?;
        let key = self.write("s.key", &server.key)?;
        let config = format!(
            "[listeners]\namqps = ['127.0.0.1:0']\nmanagement_https = ['127.0.0.1:0']\n[tls]\ncertificate = {certificate:?}\nkey = {key:?}\n{more}"
        );
        Broker::start_with_config(data, &config)
    }
}

/// Returns the port of the management API over TLS.
fn https_port(broker: &Broker) -> Result<u16> {
    let ready = broker.wait_for_line(|line| line["message"] == "ready")?;
    let addresses = ready["management_https"]
        .as_str()
        .context("it says where")?
        .trim_matches(['[', ']']);
    Ok(addresses.parse::<std::net::SocketAddr>()?.port())
}

#[test]
fn tls_errors_have_a_reason_and_a_hint() -> Result<()> {
    let files = Files(DataDirectory::new()?);
    let data = DataDirectory::new()?;
    let authority = Authority::new()?;
    let stranger = Authority::new()?;
    let only_by_name = authority.sign(|params| drop(params.subject_alt_names.pop()))?;
    let broker = files.broker(&data, &only_by_name, "")?;
    let port = https_port(&broker)?;
    let ca = files.write("ca.crt", &authority.pem())?;
    let stranger = files.write("stranger.crt", &stranger.pem())?;
    let garbage = files.write("garbage", "x")?;
    let nowhere = "/nowhere".to_owned();
    let named = format!("https://localhost:{port}");
    let addressed = format!("https://127.0.0.1:{port}");
    let to_plain = format!("https://{}", broker.management);
    let plain = format!("http://localhost:{port}");
    let result = run(&["health", "--url", &named, "--ca", &ca], &[])?;
    ensure!(result.code == Some(0), "{}", result.errors);
    for (url, ca, code, why, hint) in [
        (&named, &garbage, 2, "no certificate", "pass a PEM file"),
        (&named, &nowhere, 2, "No such file", "pass a PEM file"),
        (&named, &stranger, 6, "UnknownIssuer", "check --ca"),
        (
            &addressed,
            &ca,
            6,
            "not valid for name",
            "the host in --url",
        ),
        (&to_plain, &ca, 6, "corrupt message", "use http:// if"),
        (&plain, &ca, 6, "no HTTP response", "uses TLS, use https://"),
    ] {
        let result = run(&["health", "--url", url, "--ca", ca], &[])?;
        ensure!(
            result.code == Some(code) && result.errors.contains(why),
            "{url} {ca}: {:?} {}",
            result.code,
            result.errors
        );
        let (_, given) = result.errors.split_once("\nhint: ").context("a hint")?;
        ensure!(given.contains(hint), "{url} {ca}: {}", result.errors);
    }
    Ok(())
}

#[test]
fn error_names_the_alert_of_a_server_that_requires_a_client_certificate() -> Result<()> {
    let files = Files(DataDirectory::new()?);
    let data = DataDirectory::new()?;
    let authority = Authority::new()?;
    let ca = files.write("ca.crt", &authority.pem())?;
    let broker = files.broker(
        &data,
        &authority.sign(|_| ())?,
        &format!("ca = {ca:?}\nhttps_client_certificates = 'required'\n"),
    )?;
    let url = format!("https://localhost:{}", https_port(&broker)?);
    let result = run(&["health", "--url", &url, "--ca", &ca], &[])?;
    ensure!(
        result.code == Some(6) && result.errors.contains("CertificateRequired"),
        "{}",
        result.errors
    );
    Ok(())
}

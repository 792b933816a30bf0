//! The broker's TLS port as `openssl s_client` sees it.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use warren_testkit::pki::{Authority, Volume};
use warren_testkit::{Broker, DataDirectory, PodFiles};

/// Output of `openssl s_client` for a connection on which it sends `input`.
fn openssl(address: SocketAddr, arguments: &[&str], input: &str) -> Result<String> {
    let mut client = Command::new("openssl")
        .args(["s_client", "-connect", &address.to_string()])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("start openssl, which is in the Debian package of that name")?;
    client
        .stdin
        .take()
        .context("openssl has no input")?
        .write_all(input.as_bytes())?;
    let output = client.wait_with_output()?;
    Ok(format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    ))
}

#[test]
fn openssl_client_agrees_and_cannot_renegotiate() -> Result<()> {
    let files = PodFiles::new()?;
    let directory = DataDirectory::new()?;
    let config = files.broker_config((Ipv4Addr::LOCALHOST, 0).into());
    let broker = Broker::start_with_config(&directory, &config)?;
    let address = broker.tls_address.context("the broker has no TLS port")?;
    for (arguments, cipher) in [
        (&["-tls1_2"][..], "Cipher is ECDHE-ECDSA-"),
        (&["-tls1_3"], "Cipher is TLS_"),
        (
            &["-tls1_1", "-cipher", "ALL:@SECLEVEL=0"],
            "Cipher is (NONE)",
        ),
        (&["-tls1", "-cipher", "ALL:@SECLEVEL=0"], "Cipher is (NONE)"),
        (
            &[
                "-tls1_2",
                "-cipher",
                "AES128-SHA:AES256-GCM-SHA384:@SECLEVEL=0",
            ],
            "Cipher is (NONE)",
        ),
        (
            &[
                "-tls1_2",
                "-cipher",
                "ECDHE-ECDSA-AES128-SHA256:@SECLEVEL=0",
            ],
            "Cipher is (NONE)",
        ),
    ] {
        let output = openssl(address, arguments, "")?;
        ensure!(output.contains(cipher), "{arguments:?}: {output}");
        ensure!(!output.contains("Compression: zlib"), "{output}");
    }
    // A line with an R makes openssl request a new handshake on the same connection.
    let output = openssl(address, &["-tls1_2"], "R\n")?;
    ensure!(
        output.contains("RENEGOTIATING") && output.contains("no renegotiation"),
        "{output}"
    );
    Ok(())
}

#[test]
fn openssl_verifies_a_server_certificate_of_version_1() -> Result<()> {
    let authority = Authority::new()?;
    let server = authority.sign_as_version_1(&authority.sign(|_| ())?)?;
    let chain = server.certificate + &authority.pem();
    let volume = Volume::new(&[
        ("tls.crt", &chain),
        ("tls.key", &server.key),
        ("ca.crt", &authority.pem()),
    ])?;
    let [certificate, key] = ["tls.crt", "tls.key"].map(|name| volume.path(name));
    let config = format!(
        "listeners.amqps = [\"127.0.0.1:0\"]\n[tls]\ncertificate = {certificate:?}\nkey = {key:?}\nallow_x509_version_1 = true\n"
    );
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, &config)?;
    let address = broker.tls_address.context("the broker has no TLS port")?;
    let client = Command::new("openssl")
        .args(["s_client", "-verify_return_error", "-connect"])
        .arg(address.to_string())
        .arg("-CAfile")
        .arg(volume.path("ca.crt"))
        .stdin(Stdio::null())
        .output()
        .context("start openssl")?;
    ensure!(client.status.success(), "{client:?}");
    Ok(())
}

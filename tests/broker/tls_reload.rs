//! Certificates, keys, CAs and CRLs that change while the broker runs.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rcgen::date_time_ymd;
use warren_testkit::pki::{self, Authority, Identity, Volume, client_config};
use warren_testkit::{Broker, DataDirectory, HANG, wait_until};

/// The TLS files of a Secret.
struct Files {
    ca: String,
    certificate: String,
    key: String,
    crl: String,
}

impl Files {
    fn list(&self) -> [(&str, &str); 4] {
        [
            ("ca.crt", &self.ca),
            ("tls.crt", &self.certificate),
            ("tls.key", &self.key),
            ("crl.pem", &self.crl),
        ]
    }

    fn serving(authority: &Authority, server: &Identity) -> Result<Self> {
        Ok(Self {
            ca: authority.pem(),
            certificate: server.certificate.clone(),
            key: server.key.clone(),
            crl: authority.revoke(&[], 4_000)?,
        })
    }
}

fn start(volume: &Volume, lines: &str) -> Result<(DataDirectory, Broker)> {
    let [ca, certificate, key, crl] = ["ca.crt", "tls.crt", "tls.key", "crl.pem"]
        .map(|name| volume.path(name).display().to_string());
    let config = format!(
        "listeners.amqps = [\"127.0.0.1:0\"]\n[tls]\nca = {ca:?}\ncertificate = {certificate:?}\nkey = {key:?}\n{}",
        lines.replace("CRL", &format!("{crl:?}"))
    );
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, &config)?;
    Ok((directory, broker))
}

fn rejected_reloads(broker: &Broker) -> Result<f64> {
    broker.metric("warren_tls_reloads_total{result=\"refused\"}")
}

fn der(identity: &Identity) -> Result<Vec<u8>> {
    use rustls::pki_types::{CertificateDer, pem::PemObject};
    Ok(CertificateDer::from_pem_slice(identity.certificate.as_bytes())?.to_vec())
}

/// Connects a new client, logs in, and returns the server's certificate.
fn served_certificate(broker: &Broker, authority: &Authority) -> Result<Vec<u8>> {
    let address = broker.tls_address.context("the broker has no TLS port")?;
    let client = pki::connect(address, &client_config(&authority.pem(), None)?)?;
    let client = client.log_in("guest", "guest", "/")?;
    let (stream, _) = client.into_parts();
    let chain = stream.conn.peer_certificates();
    let certificate = chain.and_then(|chain| chain.first());
    Ok(certificate
        .context("the server sent no certificate")?
        .to_vec())
}

#[test]
fn renewed_certificate_keeps_a_thousand_connections_open() -> Result<()> {
    const CONNECTIONS: usize = 1_000;
    let authority = Authority::new()?;
    let old = authority.sign(|_| ())?;
    let new = authority.sign(|_| ())?;
    let volume = Volume::new(&Files::serving(&authority, &old)?.list())?;
    let (_directory, broker) = start(&volume, "")?;
    let address = broker.tls_address.context("the broker takes TLS")?;
    let config = client_config(&authority.pem(), None)?;
    let connect = || pki::connect(address, &config)?.log_in("guest", "guest", "/");
    let mut live = (0..CONNECTIONS)
        .map(|_| connect())
        .collect::<Result<Vec<_>>>()?;
    let closed_before = broker.metric("rabbitmq_connections_closed_total")?;
    ensure!(served_certificate(&broker, &authority)? == der(&old)?);
    volume.publish(&Files::serving(&authority, &new)?.list())?;
    let published = Instant::now();
    let new = der(&new)?;
    let mut handshakes = 0;
    wait_until(HANG, || {
        handshakes += 1;
        Ok(served_certificate(&broker, &authority)? == new)
    })
    .context("the broker does not use the new certificate")?;
    println!(
        "the new certificate was in use after {:?}, in handshake {handshakes}",
        published.elapsed()
    );
    for client in &mut live {
        client.open_channel(2)?;
    }
    let closed = broker.metric("rabbitmq_connections_closed_total")? - closed_before;
    // The test has also closed the connection that showed the old certificate.
    let closed_by_test = handshakes + 1;
    ensure!(
        closed <= f64::from(closed_by_test),
        "{closed} connections have ended, of which the test closed {closed_by_test}"
    );
    // The broker counts the reload after it has started to use the certificate.
    wait_until(HANG, || {
        Ok(broker.metric("warren_tls_reloads_total{result=\"taken\"}")? == 1.0)
    })?;
    broker.wait_for_metric("warren_tls_material_refused", |value| value == 0.0)?;
    Ok(())
}

#[test]
fn invalid_files_are_rejected_and_the_old_certificate_stays() -> Result<()> {
    let authority = Authority::new()?;
    let other = Authority::new()?;
    let server = authority.sign(|params| params.not_after = date_time_ymd(3_000, 1, 1))?;
    let good = || Files::serving(&authority, &server);
    let of = |other: &Identity| {
        Ok(Files {
            certificate: other.certificate.clone(),
            key: other.key.clone(),
            ..good()?
        })
    };
    let expired = authority.sign(|params| params.not_after = date_time_ymd(2_020, 1, 1))?;
    let early = authority.sign(|params| params.not_before = date_time_ymd(3_000, 1, 1))?;
    let foreign_chain = format!("{}{}", server.certificate, other.pem());
    let no_list = "-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n";
    let bad: [(Result<Files>, &str); 8] = [
        (of(&expired), "is valid from"),
        (of(&early), "is valid from"),
        (
            Ok(Files {
                key: expired.key.clone(),
                ..good()?
            }),
            "does not match the first",
        ),
        (
            Ok(Files {
                certificate: foreign_chain,
                ..good()?
            }),
            "is not signed by",
        ),
        (
            Ok(Files {
                ca: server.certificate.clone(),
                ..good()?
            }),
            "no CA certificate in",
        ),
        (
            Ok(Files {
                ca: String::new(),
                ..good()?
            }),
            "has no certificate",
        ),
        (
            Ok(Files {
                crl: authority.revoke(&[], 2_021)?,
                ..good()?
            }),
            "expired at",
        ),
        (
            Ok(Files {
                crl: no_list.to_owned(),
                ..good()?
            }),
            "is invalid: ",
        ),
    ];
    thread::scope(|scope| {
        let running = bad.map(|(files, word)| {
            let good = good();
            let authority = &authority;
            let server = &server;
            scope.spawn(move || {
                check_rejection(&good?, &files?, word, authority, server).context(word)
            })
        });
        running
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|_| bail!("a thread panicked")))
    })
}

/// Checks that a broker with the `good` files rejects the `bad` ones, logs `word`, keeps the old
/// certificate, and accepts the `good` files again.
fn check_rejection(
    good: &Files,
    bad: &Files,
    word: &str,
    authority: &Authority,
    server: &Identity,
) -> Result<()> {
    let volume = Volume::new(&good.list())?;
    let (_directory, broker) = start(&volume, "client_certificates = \"optional\"\ncrl = CRL")?;
    volume.publish(&bad.list())?;
    wait_until(HANG, || Ok(rejected_reloads(&broker)? == 1.0))?;
    wait_until(HANG, || Ok(broker.has_logged(word))).context("the broker did not log the error")?;
    broker.wait_for_metric("warren_tls_material_refused", |value| value == 1.0)?;
    broker.wait_for_metric("warren_problem{kind=\"tls_reload_failed\"}", |value| {
        value == 1.0
    })?;
    ensure!(
        served_certificate(&broker, authority)? == der(server)?,
        "the broker uses another certificate"
    );
    ensure!(broker.metric("warren_tls_certificate_not_after_seconds")? == 32_503_680_000.0);
    volume.publish(&good.list())?;
    wait_until(HANG, || {
        Ok(broker.metric("warren_tls_material_refused")? == 0.0)
    })
    .context("good again")?;
    ensure!(
        rejected_reloads(&broker)? == 1.0,
        "the error was not logged once"
    );
    Ok(())
}

/// Returns whether a client can log in. With the same `config` it may resume its last session.
fn can_log_in(broker: &Broker, config: &std::sync::Arc<rustls::ClientConfig>) -> Result<bool> {
    let address = broker.tls_address.context("the broker has no TLS port")?;
    Ok(pki::connect(address, config)?
        .log_in("guest", "guest", "/")
        .is_ok())
}

#[test]
fn revoked_client_cannot_log_in_or_resume_its_session() -> Result<()> {
    let authority = Authority::new()?;
    let server = authority.sign(|_| ())?;
    let alice = authority.sign(|_| ())?;
    let bob = authority.sign(|_| ())?;
    let good = || Files::serving(&authority, &server);
    let volume = Volume::new(&good()?.list())?;
    let (_directory, broker) = start(&volume, "client_certificates = \"required\"\ncrl = CRL")?;
    let [alice_connects, bob_connects] =
        [&alice, &bob].map(|client| client_config(&authority.pem(), Some(client)));
    let alice_connects = alice_connects?;
    let bob_connects = bob_connects?;
    ensure!(can_log_in(&broker, &alice_connects)? && can_log_in(&broker, &bob_connects)?);
    volume.publish(
        &Files {
            crl: authority.revoke(&[&alice], 4_000)?,
            ..good()?
        }
        .list(),
    )?;
    wait_until(HANG, || Ok(!can_log_in(&broker, &alice_connects)?)).context("alice is revoked")?;
    ensure!(can_log_in(&broker, &bob_connects)?, "bob is not");
    Ok(())
}

#[test]
fn new_ca_replaces_the_old_one_for_client_certificates() -> Result<()> {
    let old = Authority::new()?;
    let new = Authority::new()?;
    let server = old.sign(|_| ())?;
    let volume = Volume::new(&Files::serving(&old, &server)?.list())?;
    let (_directory, broker) = start(&volume, "client_certificates = \"required\"")?;
    let connects =
        |authority: &Authority| client_config(&old.pem(), Some(&authority.sign(|_| ())?));
    let of_old = connects(&old)?;
    let of_new = connects(&new)?;
    ensure!(can_log_in(&broker, &of_old)? && !can_log_in(&broker, &of_new)?);
    let both = format!("{}{}", old.pem(), new.pem());
    for (ca, old_is_in) in [(both, true), (new.pem(), false)] {
        volume.publish(
            &Files {
                ca,
                ..Files::serving(&old, &server)?
            }
            .list(),
        )?;
        wait_until(HANG, || {
            Ok(can_log_in(&broker, &of_new)? && can_log_in(&broker, &of_old)? == old_is_in)
        })?;
    }
    Ok(())
}

#[test]
fn broker_starts_with_an_expired_certificate_and_logs_it() -> Result<()> {
    let authority = Authority::new()?;
    let expired = authority.sign(|params| params.not_after = date_time_ymd(2_020, 1, 1))?;
    let renewed = authority.sign(|_| ())?;
    let volume = Volume::new(&Files::serving(&authority, &expired)?.list())?;
    let (_directory, broker) = start(&volume, "")?;
    wait_until(HANG, || {
        Ok(broker.has_logged("handshakes that depend on the invalid part will fail"))
    })
    .context("the broker did not log the expired certificate")?;
    broker.wait_for_metric("warren_tls_material_refused", |value| value == 1.0)?;
    ensure!(broker.metric("warren_tls_certificate_not_after_seconds")? == 1_577_836_800.0);
    ensure!(
        served_certificate(&broker, &authority).is_err(),
        "a client accepted the expired certificate"
    );
    volume.publish(&Files::serving(&authority, &renewed)?.list())?;
    wait_until(HANG, || Ok(served_certificate(&broker, &authority).is_ok()))?;
    wait_until(HANG, || {
        Ok(broker.metric("warren_tls_material_refused")? == 0.0)
    })
}

#[test]
fn clients_get_the_old_or_the_new_certificate_during_a_change() -> Result<()> {
    let authority = Authority::new()?;
    let servers = (0..3)
        .map(|_| authority.sign(|_| ()))
        .collect::<Result<Vec<_>>>()?;
    let ders = servers.iter().map(der).collect::<Result<Vec<_>>>()?;
    let volume = Volume::new(&Files::serving(&authority, &servers[0])?.list())?;
    let (_directory, broker) = start(&volume, "")?;
    thread::scope(|scope| -> Result<()> {
        let changes = scope.spawn(|| -> Result<()> {
            for (server, der) in servers.iter().zip(&ders).skip(1) {
                volume.publish(&Files::serving(&authority, server)?.list())?;
                wait_until(
                    HANG,
                    || Ok(served_certificate(&broker, &authority)? == *der),
                )?;
            }
            Ok(())
        });
        let mut handshakes = 0;
        while !changes.is_finished() {
            ensure!(
                ders.contains(&served_certificate(&broker, &authority)?),
                "an unknown certificate"
            );
            handshakes += 1;
            // Files change every ten seconds, so more handshakes would only use CPU time.
            thread::sleep(Duration::from_millis(5));
        }
        println!("{handshakes} handshakes while files changed twice");
        let Ok(changed) = changes.join() else {
            bail!("a thread panicked")
        };
        changed
    })
}

#[test]
fn expired_file_is_a_problem_until_it_is_replaced() -> Result<()> {
    let valid = Authority::new()?;
    let expired = Authority::with(|params| params.not_after = date_time_ymd(2_020, 1, 1))?;
    let server = valid.sign(|_| ())?;
    let volume = Volume::new(&Files::serving(&expired, &server)?.list())?;
    let (_directory, broker) = start(&volume, "client_certificates = \"required\"")?;
    let problem = "warren_problem{kind=\"tls_expired\"}";
    broker.wait_for_metric(problem, |value| value == 1.0)?;
    wait_until(HANG, || Ok(broker.has_logged("tls.ca has expired")))?;
    volume.publish(&Files::serving(&valid, &server)?.list())?;
    broker.wait_for_metric(problem, |value| value == 0.0)?;
    Ok(())
}

#[test]
fn full_chain_in_the_ca_file_is_valid_and_completes_the_server_certificate() -> Result<()> {
    let root = Authority::new()?;
    let upper = Authority::new()?;
    let lower = Authority::new()?;
    let server = lower.sign(|_| ())?;
    let mut files = Files::serving(&root, &server)?;
    files.ca += &root.certify(&upper)?;
    files.ca += &upper.certify(&lower)?;
    files.ca += &server.certificate;
    let volume = Volume::new(&files.list())?;
    let (_directory, broker) = start(&volume, "")?;
    ensure!(served_certificate(&broker, &root)? == der(&server)?);
    ensure!(broker.metric("warren_tls_material_refused")? == 0.0);
    Ok(())
}

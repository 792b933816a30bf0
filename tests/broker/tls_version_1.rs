//! Certificates of X.509 version 1, which old installations have.

use anyhow::{Context, Result, ensure};
use rcgen::{CertificateParams, DnType, date_time_ymd};
use warren_testkit::pki::{self, Authority, Identity, Volume, client_config};
use warren_testkit::{Broker, DataDirectory, HANG, wait_until};

const ALLOW: &str = "allow_x509_version_1 = true";

fn version_1(authority: &Authority, change: fn(&mut CertificateParams)) -> Result<Identity> {
    authority.sign_as_version_1(&authority.sign(change)?)
}

/// Returns the settings of a broker with the files `tls.crt` and `tls.key`. `[tls]` is the last section.
fn config(volume: &Volume) -> String {
    let certificate = volume.path("tls.crt");
    let key = volume.path("tls.key");
    format!(
        "listeners.amqps = [\"127.0.0.1:0\"]\n[tls]\ncertificate = {certificate:?}\nkey = {key:?}\n{ALLOW}\n"
    )
}

#[test]
fn server_certificate_of_version_1_needs_the_setting_its_key_and_its_issuer() -> Result<()> {
    let authority = Authority::new()?;
    let other = Authority::new()?;
    let server = version_1(&authority, |_| ())?;
    let other_key = other.sign(|_| ())?.key;
    for (chain, key, setting, reason) in [
        (server.certificate.clone(), &server.key, "", "-extfile"),
        (server.certificate.clone(), &other_key, ALLOW, "tls.key"),
        (
            server.certificate + &other.pem(),
            &server.key,
            ALLOW,
            "UnknownIssuer",
        ),
    ] {
        let volume = Volume::new(&[("tls.crt", &chain), ("tls.key", key)])?;
        let directory = DataDirectory::new()?;
        let file = directory.path().join("warren.toml");
        std::fs::write(&file, config(&volume).replace(ALLOW, setting))?;
        let [config, check, flag] = ["config", "check", "--config"].map(AsRef::as_ref);
        let output = Broker::output(&[config, check, flag, file.as_os_str()])?;
        let errors = String::from_utf8_lossy(&output.stderr);
        let is_refused = !output.status.success() && errors.contains(reason);
        ensure!(is_refused, "{reason}: {output:?}");
    }
    Ok(())
}

/// Returns certificates that a broker must refuse, with the reason.
fn invalid_clients(authority: &Authority) -> Result<Vec<(&'static str, Identity)>> {
    let valid = version_1(authority, |_| ())?;
    let stranger = Authority::new()?;
    let expired = version_1(authority, |params| {
        params.not_after = date_time_ymd(2020, 1, 1);
    })?;
    let other_key = Identity {
        key: expired.key.clone(),
        ..valid
    };
    Ok(vec![
        ("another CA", version_1(&stranger, |_| ())?),
        (
            "a forged signature",
            stranger.sign_as_version_1(&authority.sign(|_| ())?)?,
        ),
        ("another key", other_key),
        ("an expired certificate", expired),
        (
            "an issuer of version 1",
            authority.sign_through_version_1()?,
        ),
    ])
}

#[test]
fn client_certificate_of_version_1_is_verified_and_logs_in() -> Result<()> {
    let authority = Authority::new()?;
    let server = authority.sign(|_| ())?;
    let revoked = version_1(&authority, |_| ())?;
    let volume = Volume::new(&[
        ("tls.crt", &server.certificate),
        ("tls.key", &server.key),
        ("ca.crt", &authority.pem()),
        ("ca.crl", &authority.revoke(&[&revoked], 2999)?),
    ])?;
    let (ca, crl) = (volume.path("ca.crt"), volume.path("ca.crl"));
    let config = config(&volume)
        + &format!(
            "ca = {ca:?}\nclient_certificates = \"required\"\nlogin_from = \"common_name\"\n"
        );
    let directories = [
        DataDirectory::new()?,
        DataDirectory::new()?,
        DataDirectory::new()?,
    ];
    let config = super::tls::definitions(&directories[0])? + "\n" + &config;
    let broker = Broker::start_with_config(&directories[0], &config)?;
    let with_list = Broker::start_with_config(&directories[1], &format!("{config}crl = {crl:?}"))?;
    let connect = |broker: &Broker, client: &Identity| {
        let address = broker.tls_address.context("the broker has no TLS port")?;
        pki::connect(address, &client_config(&authority.pem(), Some(client))?)
    };

    let alice = version_1(&authority, |params| {
        params.distinguished_name.push(DnType::CommonName, "alice");
    })?;
    connect(&broker, &alice)?.log_in_with("EXTERNAL", "", "/")?;
    for (fault, client) in invalid_clients(&authority)? {
        let is_refused = connect(&broker, &client)?.greet().is_err();
        ensure!(is_refused, "a client with {fault} is accepted");
    }
    connect(&with_list, &alice)?.greet()?;
    ensure!(connect(&with_list, &revoked)?.greet().is_err());

    let by_default = Broker::start_with_config(&directories[2], &config.replace(ALLOW, ""))?;
    ensure!(connect(&by_default, &alice)?.greet().is_err());
    wait_until(HANG, || Ok(by_default.has_logged("X.509 version 1; issue")))
}

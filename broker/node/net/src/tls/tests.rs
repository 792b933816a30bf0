//! Checks valid and invalid TLS files.

use warren_config::{ClientCertificates, TlsConfig, TlsVersion};

use super::error::TlsError;
use super::material::Material;

fn load(config: &TlsConfig) -> Result<(), TlsError> {
    Material::read(config)?
        .server_configs(config, None)
        .map(drop)
}

struct Files {
    directory: tempfile::TempDir,
}

impl Files {
    fn new() -> Self {
        let files = Self {
            directory: tempfile::tempdir().expect("a directory for the files"),
        };
        let signed =
            rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
        files.write("good.crt", &signed.cert.pem());
        files.write("good.key", &signed.signing_key.serialize_pem());
        let other = rcgen::KeyPair::generate().expect("a key");
        files.write("other.key", &other.serialize_pem());
        files.write("empty", "");
        // PEM sections with zeros instead of DER.
        for (name, label) in [
            ("garbage.crt", "CERTIFICATE"),
            ("garbage.key", "PRIVATE KEY"),
        ] {
            files.write(
                name,
                &format!("-----BEGIN {label}-----\nAAAAAAAA\n-----END {label}-----\n"),
            );
        }
        files.write(
            "broken",
            "-----BEGIN CERTIFICATE-----\n!!!\n-----END CERTIFICATE-----\n",
        );
        files
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.directory.path().join(name), text).expect("written");
    }

    fn config(&self, certificate: &str, key: &str, ca: &str) -> TlsConfig {
        let path = |name: &str| self.directory.path().join(name);
        TlsConfig {
            certificate: path(certificate),
            key: path(key),
            ca: Some(path(ca)),
            crl: None,
            client_certificates: ClientCertificates::Required,
            https_client_certificates: ClientCertificates::None,
            min_version: TlsVersion::default(),
            cipher_suites: warren_config::CipherSuite::ALL.to_vec(),
            login_from: None,
            login_required: false,
            require_root_ca: false,
            allow_x509_version_1: false,
        }
    }
}

#[test]
fn error_names_the_invalid_file_and_its_setting() {
    let files = Files::new();
    assert!(load(&files.config("good.crt", "good.key", "good.crt")).is_ok());
    for (config, file, setting, reason) in [
        (
            files.config("absent", "good.key", "good.crt"),
            "absent",
            "tls.certificate",
            "cannot read",
        ),
        (
            files.config("good.crt", "absent", "good.crt"),
            "absent",
            "tls.key",
            "cannot read",
        ),
        (
            files.config("good.crt", "good.key", "absent"),
            "absent",
            "tls.ca",
            "cannot read",
        ),
        (
            files.config("empty", "good.key", "good.crt"),
            "empty",
            "tls.certificate",
            "has no certificate",
        ),
        (
            files.config("good.key", "good.key", "good.crt"),
            "good.key",
            "tls.certificate",
            "has no certificate",
        ),
        (
            files.config("good.crt", "good.crt", "good.crt"),
            "good.crt",
            "tls.key",
            "has no private key",
        ),
        (
            files.config("good.crt", "good.key", "empty"),
            "empty",
            "tls.ca",
            "has no certificate",
        ),
        (
            files.config("broken", "good.key", "good.crt"),
            "broken",
            "tls.certificate",
            "not a PEM file",
        ),
        (
            files.config("garbage.crt", "good.key", "good.crt"),
            "garbage.crt",
            "tls.certificate",
            "BadEncoding",
        ),
        (
            files.config("good.crt", "garbage.key", "good.crt"),
            "garbage.key",
            "tls.key",
            "has an invalid private key",
        ),
        (
            files.config("good.crt", "good.key", "garbage.crt"),
            "garbage.crt",
            "tls.ca",
            "BadEncoding",
        ),
        (
            files.config("good.crt", "other.key", "good.crt"),
            "other.key",
            "tls.key",
            "does not match the first",
        ),
    ] {
        let error = load(&config).expect_err(file).to_string();
        let path = files.directory.path().join(file).display().to_string();
        assert_eq!(
            error.matches(&format!("{path} ({setting})")).count(),
            1,
            "{error}"
        );
        assert_eq!(error.matches(reason).count(), 1, "{error}");
    }
}

#[test]
fn error_about_an_encrypted_key_names_the_remedy() {
    let files = Files::new();
    for (label, header) in [
        ("ENCRYPTED PRIVATE KEY", ""),
        ("RSA PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\n\n"),
    ] {
        let text = format!("-----BEGIN {label}-----\n{header}AAAA\n-----END {label}-----\n");
        files.write("locked.key", &text);
        let error = load(&files.config("good.crt", "locked.key", "good.crt")).expect_err(label);
        assert!(error.to_string().contains("openssl pkey"), "{error}");
    }
}

#[test]
fn error_about_a_key_does_not_contain_the_key() {
    const SECRET: &str = "MC4CAQAwBQYDK2VwBCIEIcanary";
    let files = Files::new();
    let as_bytes_text = format!("{:?}", SECRET.as_bytes());
    for (name, text) in [
        (
            "one line",
            format!("-----BEGIN PRIVATE KEY----- {SECRET} -----END PRIVATE KEY-----"),
        ),
        ("no end", format!("-----BEGIN PRIVATE KEY-----\n{SECRET}\n")),
        (
            "other end",
            format!("-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END {SECRET}-----\n"),
        ),
        ("cut off", format!("-----BEGIN {SECRET}\n")),
        (
            "no base64",
            format!("-----BEGIN PRIVATE KEY-----\n{SECRET}!\n-----END PRIVATE KEY-----\n"),
        ),
    ] {
        files.write(name, &text);
        let error = load(&files.config("good.crt", name, "good.crt"))
            .expect_err(name)
            .to_string();
        assert!(
            error.contains("tls.key") && !error.contains("canary"),
            "{error}"
        );
        assert!(
            !error.contains(as_bytes_text.trim_matches(['[', ']'])),
            "{error}"
        );
    }
}

#[test]
fn error_text_contains_its_cause_only_once() {
    let files = Files::new();
    for config in [
        files.config("absent", "good.key", "good.crt"),
        files.config("broken", "good.key", "good.crt"),
        files.config("good.crt", "good.key", "garbage.crt"),
        files.config("good.crt", "garbage.key", "good.crt"),
    ] {
        let error = load(&config).expect_err("a bad file");
        assert!(
            std::error::Error::source(&error).is_none(),
            "the cause is in the text: {error}"
        );
    }
}

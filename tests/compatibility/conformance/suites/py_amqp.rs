//! py-amqp, the client of kombu and Celery, with the tests in its source distribution.

use std::time::Duration;

use anyhow::{Context, Result};
use warren_testkit::pki::certificates::{CA, CLIENT};
use warren_testkit::third_party::case::{Case, CaseCounts};
use warren_testkit::third_party::python::{self, Pytest};
use warren_testkit::third_party::suite::{Exception, Installation, Quick, Run, Suite};

pub(crate) const SUITE: Suite = Suite {
    name: "py-amqp",
    version: "5.4.2",
    covers: "plain and TLS connections, broken certificates, publish, get and consume, confirms",
    rabbitmq: CaseCounts {
        passed: 61,
        failed: 0,
        skipped: 0,
    },
    left_out: &LEFT_OUT,
    limit: Duration::from_secs(120),
    quick: Quick::All,
    manages: false,
    install,
    recipe: PACKAGES,
    run,
};

const PACKAGES: &[&str] = &["amqp==5.4.2", "pytest==8.4.2", "pytest-timeout==2.4.0"];

const LEFT_OUT: [Exception; 2] = [
    Exception {
        case: "t/integration/test_rmq.py::test_tls_default_certs",
        reason: "it connects to a website, not to a broker",
    },
    Exception {
        case: "t/integration/test_rmq.py::test_tls_no_default_certs_fails",
        reason: "it connects to a website, not to a broker",
    },
];

fn install(installation: &Installation<'_>) -> Result<()> {
    python::environment(installation, PACKAGES)?;
    python::source(installation, "amqp")
}

fn run(run: &Run<'_>) -> Result<Vec<Case>> {
    let certificates = run.directory.join("source/t/certs");
    std::fs::create_dir_all(&certificates).context("make a directory for certificates")?;
    let copy = |from: &str, to: &str| {
        std::fs::copy(run.certificates.join(from), certificates.join(to))
            .with_context(|| format!("copy {from}"))
    };
    copy(CA, "ca_certificate.pem")?;
    copy(CLIENT.certificate, "client_certificate.pem")?;
    copy(CLIENT.key, "client_key.pem")?;
    // A certificate with the key of another one.
    copy(CA, "client_certificate_broken.pem")?;
    copy(CLIENT.key, "client_key_broken.pem")?;
    let pytest = Pytest::new(run)?
        .args(&["t/integration", "--timeout=60"])
        .env("RABBITMQ_HOST", "localhost");
    pytest.without(&LEFT_OUT).cases()
}

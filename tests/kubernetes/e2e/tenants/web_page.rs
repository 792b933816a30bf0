//! People log in with OAuth on the management UI behind Traefik, and see only the virtual hosts of their tokens.

use std::fs::File;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use warren_testkit::command::{output_of, tail};
use warren_testkit::conda::CondaPackage;
use warren_testkit::installation::{self, KUBERNETES_HANG, TIMEOUT};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::machine::process::retry;
use warren_testkit::machine::programs::gateway_api_definitions;
use warren_testkit::machine::reserved_port::ReservedPort;
use warren_testkit::release::workspace;
use warren_testkit::{AUDIENCE, Browser, IdentityProvider, Key};

use super::{PLATFORM, Tenant, apply_broker, object};
use crate::step;

/// Chromium and curl resolve such names to this machine.
const HOSTNAME: &str = "mq.localhost";

const TRAEFIK: CondaPackage = CondaPackage {
    name: "traefik",
    version: "3.7.1",
    program: "traefik",
};

/// Namespaces, each with the name of its queue.
const TENANTS: [(&str, &str); 2] = [("sales", "invoices"), ("stock", "parts")];

/// Traefik as a process of this machine, which serves the Gateways of a cluster. Dropping the value ends it.
struct Traefik {
    process: Child,
    port: ReservedPort,
    log: NamedTempFile,
}

pub(crate) fn check_web_page(kubernetes: &Kubernetes) -> Result<()> {
    allow_routes(kubernetes)?;
    let traefik = Traefik::start(kubernetes)?;
    let key = Key::ed25519("key")?;
    let provider = IdentityProvider::start_at(kubernetes.host_address()?, &[&key])?;
    apply_broker(kubernetes, &json!({}))?;
    kubernetes.apply(&gateway(&traefik)?.to_string())?;
    publish_page(kubernetes, &provider)?;
    for (name, queue) in TENANTS {
        let tenant = Tenant { kubernetes, name };
        tenant.create()?;
        tenant.apply(&object("Queue", queue, json!({})))?;
        tenant.wait_for(&format!("queue/{queue}"), "Declared")?;
    }
    step("the Gateway serves the page", || {
        traefik.wait_for_issuer(&provider)
    })?;
    let browser = Browser::start()?;
    for (own, other) in [(TENANTS[0], TENANTS[1]), (TENANTS[1], TENANTS[0])] {
        let scope = format!("{AUDIENCE}.tag:management {AUDIENCE}.read:{}/*", own.0);
        provider.set_token(key.token(&provider.claims(KUBERNETES_HANG * 10, &scope))?);
        browser.open(&format!("{}/#/queues", traefik.url()))?;
        step("a person sees one virtual host", || {
            log_in_and_look(&browser, &provider, own, other)
        })?;
    }
    Ok(())
}

/// Installs the Gateway API, and gives the operator its permissions for routes.
fn allow_routes(kubernetes: &Kubernetes) -> Result<()> {
    let definitions = gateway_api_definitions()?.display().to_string();
    kubernetes.kubectl(&["apply", "--server-side", "-f", &definitions])?;
    let chart = workspace().join("charts/warren").display().to_string();
    let upgrade = ["upgrade", "warren", &chart, "-n", installation::NAMESPACE];
    let settings = [
        "--reuse-values",
        "--set=rbac.routes=true",
        "--wait",
        TIMEOUT,
    ];
    kubernetes
        .helm(&[&upgrade[..], &settings].concat())
        .map(drop)
}

/// A Gateway with one listener for HTTPS, its class and its certificate.
fn gateway(traefik: &Traefik) -> Result<Value> {
    let api = "gateway.networking.k8s.io/v1";
    let metadata = json!({"name": "internal", "namespace": PLATFORM});
    let pair = rcgen::generate_simple_self_signed([HOSTNAME.to_owned()])?;
    let files = json!({"tls.crt": pair.cert.pem(), "tls.key": pair.signing_key.serialize_pem()});
    let listener = json!({
        "name": "https",
        "protocol": "HTTPS",
        "port": traefik.port.address.port(),
        "tls": {"certificateRefs": [{"name": "internal"}]},
    });
    let controller = json!({"controllerName": "traefik.io/gateway-controller"});
    let gateway = json!({"gatewayClassName": "traefik", "listeners": [listener]});
    let items = json!([
        {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "kubernetes.io/tls", "stringData": files},
        {"apiVersion": api, "kind": "GatewayClass", "metadata": {"name": "traefik"}, "spec": controller},
        {"apiVersion": api, "kind": "Gateway", "metadata": metadata, "spec": gateway},
    ]);
    Ok(json!({"apiVersion": "v1", "kind": "List", "items": items}))
}

/// Adds the route and the issuer to the MessageQueue.
fn publish_page(kubernetes: &Kubernetes, provider: &IdentityProvider) -> Result<()> {
    let metadata = json!({"name": "issuer", "namespace": PLATFORM});
    let authority = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"ca.crt": provider.authority}});
    kubernetes.apply(&authority.to_string())?;
    let issuer = json!({"issuer": provider.issuer, "audience": AUDIENCE, "clientId": "page", "caConfigMapRef": {"name": "issuer"}});
    let route =
        json!({"hostname": HOSTNAME, "gateway": {"name": "internal", "sectionName": "https"}});
    let patch =
        json!({"spec": {"auth": {"oauth": [issuer]}, "management": {"route": route}}}).to_string();
    let patch = ["patch", "mq/shared", "--type=merge", "-p", &patch];
    kubernetes
        .kubectl(&[&["-n", PLATFORM], &patch[..]].concat())
        .map(drop)
}

/// Begins and ends at the login form. `own` and `other` are entries of [`TENANTS`].
fn log_in_and_look(
    browser: &Browser,
    provider: &IdentityProvider,
    own: (&str, &str),
    other: (&str, &str),
) -> Result<()> {
    let host = provider.issuer.split('/').nth(2).context("a host")?;
    browser.click(&format!("Log in with {host}"))?;
    for (view, expected) in [("Queues", own.1), ("Exchanges", "amq.topic")] {
        browser.click(view)?;
        browser.wait_for(expected)?;
        let page = browser.run("return document.body.innerHTML")?.to_string();
        ensure!(!page.contains(other.0) && !page.contains(other.1), "{page}");
    }
    browser.run(&format!("location.hash = '#/queues/{}/{}'", own.0, own.1))?;
    browser.wait_for("Read messages")?;
    browser.run(&format!(
        "location.hash = '#/queues/{}/{}'",
        other.0, other.1
    ))?;
    browser.wait_for("This object does not exist")?;
    browser.click("Log out alice")?;
    browser.wait_for("Log in with")
}

impl Traefik {
    fn start(kubernetes: &Kubernetes) -> Result<Self> {
        let port = ReservedPort::new()?;
        let log = NamedTempFile::new()?;
        let process = Command::new(TRAEFIK.install()?)
            .arg(format!("--entrypoints.https.address={}", port.address))
            .args([
                "--providers.kubernetesgateway",
                "--global.checknewversion=false",
            ])
            .env("KUBECONFIG", kubernetes.kubeconfig())
            .stdin(Stdio::null())
            .stdout(File::create(log.path())?)
            .spawn()
            .context("start Traefik")?;
        Ok(Self { process, port, log })
    }

    fn url(&self) -> String {
        format!("https://{HOSTNAME}:{}", self.port.address.port())
    }

    /// Waits until the route works, and the broker has read its new configuration.
    fn wait_for_issuer(&self, provider: &IdentityProvider) -> Result<()> {
        let url = format!("{}/page/issuers", self.url());
        let attempt = || {
            let issuers =
                output_of(Command::new("curl").args(["-sSk", "--max-time", "120", &url]))?;
            ensure!(issuers.contains(&provider.issuer), "{url}: {issuers}");
            Ok(())
        };
        retry(KUBERNETES_HANG, attempt).with_context(|| tail(self.log.path()))
    }
}

impl Drop for Traefik {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

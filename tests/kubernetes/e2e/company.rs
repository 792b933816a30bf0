//! A MessageQueue as a company runs it: with its own certificate, credentials and definitions, and a person on call.

use anyhow::{Result, ensure};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use warren_testkit::applications::client::{Program, Sidecar, sidecar_template};
use warren_testkit::command::output_of;
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT, state_of, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::machine::process::retry;

use crate::orders::{NAMESPACE, manifest};
use crate::plugin::warren;

const NAME: &str = "company";
const QUEUE: &str = "mq/company";

const WORKER: &str = r#"
import pika
channel = pika.BlockingConnection().channel()
for method, _, _ in channel.consume("imported"):
    channel.basic_ack(method.delivery_tag)
"#;

pub(crate) fn check(kubernetes: &Kubernetes) -> Result<()> {
    let company = Company(kubernetes);
    company.starts_without_a_warning()?;
    company.paused_workers_leave_messages_waiting()?;
    company.follows_its_secret_and_definitions()?;
    company
        .kubectl(&["delete", QUEUE, "deployment/company", TIMEOUT])
        .map(drop)
}

struct Company<'a>(&'a Kubernetes);

impl Company<'_> {
    fn starts_without_a_warning(&self) -> Result<()> {
        self.apply(
            "Secret",
            "company-certificate",
            "stringData",
            public_certificate()?,
        )?;
        self.set_password("first")?;
        self.set_queues(&[("/", "imported"), ("/", "converted")])?;
        let sidecar = Sidecar {
            queue: NAME,
            account: "default",
        };
        let program = Program {
            name: NAME,
            source: WORKER,
            arguments: &[],
        };
        let mut template = sidecar_template(sidecar, program);
        template["metadata"]["labels"]["app"] = json!(NAME);
        template["spec"]["restartPolicy"] = json!("Always");
        template["spec"]["terminationGracePeriodSeconds"] = json!(5);
        let workers = json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": NAME, "namespace": NAMESPACE},
            "spec": {"replicas": 0, "selector": {"matchLabels": {"app": NAME}}, "template": template},
        });
        self.0.apply(&workers.to_string())?;
        let spec = json!({
            "storage": {"size": "1Gi", "deletionPolicy": "Delete"},
            "tls": {"mode": "Secret", "secretName": "company-certificate"},
            "auth": {
                "defaultUserSecretRef": {"name": "company-admin"},
                "serviceAccounts": [{"name": "default", "permissions": [{"read": ".*"}]}],
            },
            "topology": {
                "definitionsConfigMapRef": {"name": "company-definitions"},
                // The file has this queue as a classic one.
                "queues": [{"name": "converted", "type": "quorum"}],
            },
            "consumers": [{
                "name": "workers", "queue": "imported", "target": {"kind": "Deployment", "name": NAME},
                "minReplicas": 1, "maxReplicas": 1, "depthPerReplica": 1,
            }],
        });
        self.0.apply(&manifest(NAME, spec))?;
        wait_until_ready(self.0, NAMESPACE, QUEUE)?;
        self.wait_for(
            QUEUE,
            "{.status.consumerTotals}",
            r#"{"messages":0,"workers":1}"#,
        )?;
        let selector = "involvedObject.kind=MessageQueue,involvedObject.name=company,type=Warning";
        let warnings = self.kubectl(&["get", "events", "--field-selector", selector])?;
        ensure!(warnings.trim().is_empty(), "{warnings}");
        Ok(())
    }

    /// The resumed worker also shows that its sidecar verifies the public name.
    fn paused_workers_leave_messages_waiting(&self) -> Result<()> {
        self.warren(&["pause", "workers"])?;
        self.wait_for("deployment/company", "{.spec.replicas}", "0")?;
        self.kubectl(&["wait", "--for=delete", "pod", "-l", "app=company", TIMEOUT])?;
        self.warren(&["publish", "imported", "--body=job"])?;
        self.wait_for(
            QUEUE,
            "{.status.consumerTotals}",
            r#"{"messages":1,"workers":0}"#,
        )?;
        self.warren(&["resume", "workers"])?;
        self.wait_for(
            QUEUE,
            "{.status.consumerTotals}",
            r#"{"messages":0,"workers":1}"#,
        )
    }

    fn follows_its_secret_and_definitions(&self) -> Result<()> {
        let uid = ["get", "pod/company-0", "-o", "jsonpath={.metadata.uid}"];
        let before = self.kubectl(&uid)?;
        let reason = r#"{.status.conditions[?(@.type=="TopologyReady")].reason}"#;
        self.set_definitions("{not json")?;
        self.set_password("second")?;
        self.wait_for(QUEUE, reason, "Refused")?;
        // The operator publishes a password only after it has logged in with it. This is "second" in Base64.
        self.wait_for(
            "secret/company-default-user",
            "{.data.password}",
            "c2Vjb25k",
        )?;
        // A file that was refused in part is not imported again, so a deleted queue stays deleted.
        self.set_queues(&[("/", "deleted"), ("missing", "refused")])?;
        self.wait_for_queue("deleted")?;
        self.kubectl(&[
            "exec",
            "company-0",
            "--",
            "/warren",
            "delete",
            "queue",
            "deleted",
            "--yes",
        ])?;
        let marker =
            json!([{"op": "add", "path": "/spec/topology/queues/-", "value": {"name": "marker"}}]);
        self.kubectl(&["patch", QUEUE, "--type=json", "-p", &marker.to_string()])?;
        self.wait_for_queue("marker")?;
        self.set_queues(&[("/", "later")])?;
        self.wait_for(
            QUEUE,
            r#"{.status.conditions[?(@.type=="TopologyReady")].status}"#,
            "True",
        )?;
        let queues = self.warren(&["queues", "name"])?;
        ensure!(
            queues.contains("later") && queues.contains("imported") && !queues.contains("deleted"),
            "{queues}"
        );
        ensure!(self.kubectl(&uid)? == before, "the broker has restarted");
        Ok(())
    }

    fn set_password(&self, password: &str) -> Result<()> {
        let entries = json!({"username": "admin", "password": password});
        self.apply("Secret", "company-admin", "stringData", entries)
    }

    fn wait_for_queue(&self, name: &str) -> Result<()> {
        retry(KUBERNETES_HANG, || {
            let queues = self.warren(&["queues", "name"])?;
            ensure!(queues.contains(name), "{queues}");
            Ok(())
        })
    }

    /// Sets the definitions to these queues, each given as its virtual host and name.
    fn set_queues(&self, queues: &[(&str, &str)]) -> Result<()> {
        let queue = |(vhost, name): &_| json!({"vhost": vhost, "name": name, "durable": true});
        let queues: Vec<Value> = queues.iter().map(queue).collect();
        self.set_definitions(&json!({ "queues": queues }).to_string())
    }

    fn set_definitions(&self, text: &str) -> Result<()> {
        let entries = json!({ "definitions.json": text });
        self.apply("ConfigMap", "company-definitions", "data", entries)
    }

    fn apply(&self, kind: &str, name: &str, field: &str, entries: Value) -> Result<()> {
        let metadata = json!({"name": name, "namespace": NAMESPACE});
        let object =
            json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, field: entries});
        self.0.apply(&object.to_string()).map(drop)
    }

    fn wait_for(&self, object: &str, path: &str, expected: &str) -> Result<()> {
        let output = format!("jsonpath={path}");
        let waited = retry(KUBERNETES_HANG, || {
            let found = self.kubectl(&["get", object, "-o", &output])?;
            ensure!(
                found == expected,
                "{path} of {object} is {found}, not {expected}"
            );
            Ok(())
        });
        waited.map_err(|error| error.context(state_of(self.0, NAMESPACE, QUEUE)))
    }

    fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.0.kubectl_in(NAMESPACE, arguments)
    }

    fn warren(&self, arguments: &[&str]) -> Result<String> {
        output_of(warren(self.0, arguments)?.args(["--message-queue", NAME]))
    }
}

/// Returns the entries of a Secret whose certificate has only a public name.
fn public_certificate() -> Result<Value> {
    let mut params = CertificateParams::new([])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
        .distinguished_name
        .push(DnType::CommonName, "company");
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    let key = KeyPair::generate()?;
    let certificate =
        CertificateParams::new(["mq.example.com".to_owned()])?.signed_by(&key, &ca)?;
    Ok(json!({"tls.crt": certificate.pem(), "tls.key": key.serialize_pem(), "ca.crt": ca.pem()}))
}

//! Python programs that connect to a broker with pika, in a pod or on this machine.
//!
//! Each program reads the broker's URI from the environment variable `AMQP_URI`. OpenSSL reads the
//! CA from the file that `SSL_CERT_FILE` names, so programs need no code for TLS.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::applications::pika_image;
use crate::cache::{Lock, cache_directory};
use crate::command::output_of;
use crate::installation::{KUBERNETES_HANG, TIMEOUT};
use crate::kubernetes::Kubernetes;
use crate::machine::packages::install_missing;

/// The variable from which OpenSSL, and so Python, reads the path of the CA file.
const CA_VARIABLE: &str = "SSL_CERT_FILE";

/// Name of the container that runs the program.
const CONTAINER: &str = "python";

/// Version of pika on this machine. Pods use Debian's version.
const PIKA: &str = "pika==1.5.2";

/// A Python program to run.
#[derive(Debug, Clone, Copy)]
pub struct Program<'a> {
    /// Name, a DNS label.
    pub name: &'a str,
    /// Source text.
    pub source: &'a str,
    /// Command-line arguments after the program's name.
    pub arguments: &'a [&'a str],
}

/// The ServiceAccount of a pod.
#[derive(Debug, Clone, Copy)]
pub struct Account<'a> {
    /// Name.
    pub name: &'a str,
    /// Audience of the token.
    pub audience: &'a str,
    /// Name of the ConfigMap with the CA in `ca.crt`.
    pub authorities: &'a str,
}

/// The MessageQueue that a pod reaches on localhost, through its sidecar.
#[derive(Debug, Clone, Copy)]
pub struct Sidecar<'a> {
    /// Name of the MessageQueue, in the namespace of the pod.
    pub queue: &'a str,
    /// Name of the pod's ServiceAccount.
    pub account: &'a str,
}

/// The URI and the CA with which a client on this machine connects to a broker.
#[derive(Debug, Clone)]
pub struct Access {
    /// AMQP URI with credentials.
    pub uri: String,
    /// CA certificates in PEM, if the URI uses TLS.
    authorities: Option<Arc<NamedTempFile>>,
}

impl Access {
    /// An address without TLS.
    pub fn plain(uri: String) -> Self {
        Self {
            uri,
            authorities: None,
        }
    }
}

/// A running program. Dropping the value stops it.
#[derive(Debug)]
pub struct Client<'a> {
    name: String,
    /// The program, or the kubectl that follows its output.
    process: Child,
    lines: Receiver<std::io::Result<String>>,
    pod: Option<Pod<'a>>,
    /// Keeps the CA file until the program ends.
    _access: Option<Access>,
}

/// A pod that runs one program to its end.
#[derive(Debug)]
struct Pod<'a> {
    kubernetes: &'a Kubernetes,
    namespace: String,
    name: String,
}

impl<'a> Client<'a> {
    /// Runs `program` in a new pod of `namespace`, with the URI from the Secret `binding`.
    ///
    /// # Errors
    /// The API server rejects the pod, or its container does not start.
    pub fn in_pod(
        kubernetes: &'a Kubernetes,
        namespace: &str,
        binding: &str,
        program: Program<'_>,
    ) -> Result<Self> {
        let template = json!({"spec": pod_spec(binding, program)});
        Self::in_pod_of_template(kubernetes, namespace, program.name, template)
    }

    /// Runs `program` in a new pod of `namespace` with a sidecar, see [`sidecar_template`].
    ///
    /// # Errors
    /// The API server rejects the pod, or its container does not start.
    pub fn beside_sidecar(
        kubernetes: &'a Kubernetes,
        namespace: &str,
        sidecar: Sidecar<'_>,
        program: Program<'_>,
    ) -> Result<Self> {
        let template = sidecar_template(sidecar, program);
        Self::in_pod_of_template(kubernetes, namespace, program.name, template)
    }

    /// Runs `program` in a new pod of `namespace` that has only a ServiceAccount token and the CA.
    ///
    /// The token is in `/var/run/secrets/warren/token`.
    ///
    /// # Errors
    /// The API server rejects the pod, or its container does not start.
    pub fn in_pod_of(
        kubernetes: &'a Kubernetes,
        namespace: &str,
        account: Account<'_>,
        program: Program<'_>,
    ) -> Result<Self> {
        let Account {
            name,
            audience,
            authorities,
        } = account;
        let mut spec = spec_with_ca(program);
        spec["serviceAccountName"] = name.into();
        let token = json!({"path": "token", "audience": audience, "expirationSeconds": 600});
        list(&mut spec["volumes"]).extend([
            json!({"name": "broker", "configMap": {"name": authorities}}),
            json!({"name": "token", "projected": {"sources": [{"serviceAccountToken": token}]}}),
        ]);
        let mount = json!({"name": "token", "mountPath": "/var/run/secrets/warren"});
        list(&mut spec["containers"][0]["volumeMounts"]).push(mount);
        Self::in_pod_of_template(kubernetes, namespace, program.name, json!({"spec": spec}))
    }

    /// Runs a pod to its end. `template` has its `spec` and `metadata`, as from [`sidecar_template`].
    ///
    /// # Errors
    /// The API server rejects the pod, or its container does not start.
    pub fn in_pod_of_template(
        kubernetes: &'a Kubernetes,
        namespace: &str,
        name: &str,
        template: Value,
    ) -> Result<Self> {
        let pod = Pod {
            kubernetes,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        };
        pod.delete()?;
        pod.kubernetes
            .apply(&manifest(&pod, template).to_string())?;
        pod.wait_until("{.status.containerStatuses[0].containerID}")?;
        let mut kubectl = pod.kubernetes.client("kubectl");
        kubectl.args(["-n", &pod.namespace, "logs", "--follow", &pod.name]);
        kubectl.args(["-c", CONTAINER]);
        Self::start(name, &mut kubectl, Some(pod), None)
    }

    /// Runs `program` on this machine, outside Kubernetes.
    ///
    /// # Errors
    /// Python or pika is missing and cannot be installed.
    pub fn here(access: &Access, program: Program<'_>) -> Result<Self> {
        let mut python = Command::new(python()?);
        python
            // The programs stand for existing applications, so they use pika's deprecated class on purpose.
            .args(["-W", "ignore:BlockingConnection", "-c", program.source])
            .args(program.arguments)
            .env("AMQP_URI", &access.uri);
        if let Some(authorities) = &access.authorities {
            python.env(CA_VARIABLE, authorities.path());
        }
        Self::start(program.name, &mut python, None, Some(access.clone()))
    }

    fn start(
        name: &str,
        command: &mut Command,
        pod: Option<Pod<'a>>,
        access: Option<Access>,
    ) -> Result<Self> {
        let (reader, writer) = std::io::pipe().context("make a pipe")?;
        let errors = writer.try_clone().context("make a pipe")?;
        let process = command
            .stdin(Stdio::null())
            .stdout(writer)
            .stderr(errors)
            .spawn()
            .with_context(|| format!("cannot start {}", command.get_program().display()))?;
        // The command holds a writing end of the pipe. After this, only the process holds one, so
        // the output ends with the process.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self {
            name: name.to_owned(),
            process,
            lines: lines_of(reader),
            pod,
            _access: access,
        })
    }

    /// Returns the next line that the program prints, or `None` after it has ended.
    ///
    /// # Errors
    /// The program prints no line within [`KUBERNETES_HANG`].
    pub fn next_line(&self) -> Result<Option<String>> {
        match self.lines.recv_timeout(KUBERNETES_HANG) {
            Ok(line) => line
                .map(Some)
                .with_context(|| format!("read what {} prints", self.name)),
            Err(RecvTimeoutError::Disconnected) => Ok(None),
            Err(RecvTimeoutError::Timeout) => bail!(
                "the client {} prints no line for {} s{}",
                self.name,
                KUBERNETES_HANG.as_secs(),
                self.pod.as_ref().map(Pod::describe).unwrap_or_default()
            ),
        }
    }

    /// Returns the lines that have arrived since the last call, without waiting for more.
    ///
    /// # Errors
    /// The output cannot be read.
    pub fn lines_so_far(&self) -> Result<Vec<String>> {
        let lines: std::io::Result<_> = self.lines.try_iter().collect();
        lines.with_context(|| format!("read what {} prints", self.name))
    }

    /// Kills a program that runs [here](Self::here), and returns its unread lines.
    ///
    /// # Errors
    /// The lines cannot be read.
    pub fn kill(mut self) -> Result<Vec<String>> {
        self.process.kill().context("kill a client")?;
        std::iter::from_fn(|| self.next_line().transpose()).collect()
    }

    /// Waits until the program ends and returns its unread lines.
    ///
    /// # Errors
    /// The program fails or hangs. The error contains its output.
    pub fn finish(mut self) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        while let Some(line) = self.next_line()? {
            lines.push(line);
        }
        let succeeded = match &self.pod {
            Some(pod) => pod.exit_code()? == "0",
            None => self.process.wait().context("wait for a client")?.success(),
        };
        let last = &lines[lines.len().saturating_sub(20)..];
        ensure!(
            succeeded,
            "the client {} failed; its output:\n    {}",
            self.name,
            last.join("\n    ")
        );
        Ok(lines)
    }
}

impl Drop for Client<'_> {
    /// Kills the program. It cannot close its connection first.
    fn drop(&mut self) {
        if let Some(Err(error)) = self.pod.as_ref().map(Pod::delete) {
            eprintln!("cannot delete the pod {}: {error:#}", self.name);
        }
        // Both calls fail only if the process has ended already.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

impl Pod<'_> {
    /// Deletes the pod without a grace period, because Python ignores SIGTERM as the first process
    /// of a container.
    fn delete(&self) -> Result<()> {
        let delete = [
            "delete",
            "pod",
            &self.name,
            "--now",
            "--ignore-not-found",
            TIMEOUT,
        ];
        self.kubernetes
            .kubectl(&[&["-n", &self.namespace], &delete[..]].concat())
            .map(drop)
    }

    fn wait_until(&self, exists: &str) -> Result<()> {
        let condition = format!("--for=jsonpath={exists}");
        let pod = format!("pod/{}", self.name);
        self.kubernetes
            .kubectl(&["-n", &self.namespace, "wait", &condition, &pod, TIMEOUT])
            .map(drop)
    }

    /// Describes the state of the pod, as the end of an error.
    fn describe(&self) -> String {
        let described =
            self.kubernetes
                .kubectl(&["-n", &self.namespace, "describe", "pod", &self.name]);
        described.map_or_else(
            |error| format!("; the pod cannot be described: {error:#}"),
            |text| format!("; its pod:\n{text}"),
        )
    }

    fn exit_code(&self) -> Result<String> {
        const EXIT_CODE: &str = "{.status.containerStatuses[0].state.terminated.exitCode}";
        self.wait_until(EXIT_CODE)?;
        let path = format!("jsonpath={EXIT_CODE}");
        self.kubernetes
            .kubectl(&["-n", &self.namespace, "get", "pod", &self.name, "-o", &path])
    }
}

fn manifest(pod: &Pod<'_>, mut template: Value) -> Value {
    template["apiVersion"] = "v1".into();
    template["kind"] = "Pod".into();
    template["metadata"]["name"] = pod.name.as_str().into();
    template["metadata"]["namespace"] = pod.namespace.as_str().into();
    template["spec"]["restartPolicy"] = "Never".into();
    template
}

/// A pod template that runs `program` beside a sidecar, without credentials and CA.
///
/// `AMQP_URI` is `amqp://localhost`. The chart adds the sidecar because of the label.
pub fn sidecar_template(sidecar: Sidecar<'_>, program: Program<'_>) -> Value {
    let mut spec = bare_pod_spec(program);
    spec["serviceAccountName"] = sidecar.account.into();
    // A sidecar that does not end is still there when a test stops waiting for its pod.
    spec["terminationGracePeriodSeconds"] = (2 * KUBERNETES_HANG.as_secs()).into();
    list(&mut spec["containers"][0]["env"])
        .push(json!({"name": "AMQP_URI", "value": "amqp://localhost"}));
    json!({"metadata": {"labels": {"warrenmq.dev/connect": sidecar.queue}}, "spec": spec})
}

/// A pod that runs `program` with the URI of the Secret `binding`, also in the file
/// `/etc/broker/uri`.
pub(crate) fn pod_spec(binding: &str, program: Program<'_>) -> Value {
    let mut spec = spec_with_ca(program);
    let file = |name: &str| json!({"key": name, "path": name});
    let files = json!({"name": binding, "items": [file("ca.crt"), file("uri")]});
    let uri =
        json!({"name": "AMQP_URI", "valueFrom": {"secretKeyRef": {"name": binding, "key": "uri"}}});
    list(&mut spec["volumes"])
        .push(json!({"name": "broker", "projected": {"sources": [{"secret": files}]}}));
    list(&mut spec["containers"][0]["env"]).push(uri);
    spec
}

/// A pod whose program trusts the CA in `ca.crt` of the volume `broker`, which the caller adds.
fn spec_with_ca(program: Program<'_>) -> Value {
    let mut spec = bare_pod_spec(program);
    let container = &mut spec["containers"][0];
    list(&mut container["env"]).push(json!({"name": CA_VARIABLE, "value": "/etc/broker/ca.crt"}));
    list(&mut container["volumeMounts"])
        .push(json!({"name": "broker", "mountPath": "/etc/broker"}));
    spec
}

/// A pod that meets the Pod Security Standard "restricted".
fn bare_pod_spec(program: Program<'_>) -> Value {
    let arguments: Vec<_> = ["-c", program.source]
        .into_iter()
        .chain(program.arguments.iter().copied())
        .collect();
    json!({
        "automountServiceAccountToken": false,
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        "volumes": [],
        "containers": [{
            "name": CONTAINER,
            "image": pika_image::NAME,
            "args": arguments,
            "env": [],
            "volumeMounts": [],
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"]},
            },
        }],
    })
}

/// Returns a list of a manifest.
fn list(value: &mut Value) -> &mut Vec<Value> {
    value.as_array_mut().expect("it is one in the manifest")
}

/// Reads lines in a thread, so that the receiver can time out.
fn lines_of(reader: impl Read + Send + 'static) -> Receiver<std::io::Result<String>> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        for line in BufReader::new(reader).lines() {
            if sender.send(line).is_err() {
                break;
            }
        }
    });
    receiver
}

/// Reads the Secret `binding` and replaces the Service's address in its URI.
///
/// # Errors
/// The Secret does not exist, or lacks an entry.
pub fn access_at(
    kubernetes: &Kubernetes,
    namespace: &str,
    binding: &str,
    address: &str,
) -> Result<Access> {
    let read = |entry: &str| {
        let template = format!("go-template={{{{index .data \"{entry}\" | base64decode}}}}");
        kubernetes.kubectl(&["-n", namespace, "get", "secret", binding, "-o", &template])
    };
    let uri = read("uri")?;
    let mut authorities = NamedTempFile::new().context("make a file for certificates")?;
    authorities
        .write_all(read("ca.crt")?.as_bytes())
        .context("write certificates")?;
    let (credentials, rest) = uri
        .rsplit_once('@')
        .context("the URI of a binding has credentials")?;
    let (_, virtual_host) = rest
        .rsplit_once('/')
        .context("the URI of a binding has a virtual host")?;
    Ok(Access {
        uri: format!("{credentials}@{address}/{virtual_host}"),
        authorities: Some(Arc::new(authorities)),
    })
}

/// Returns a Python that can `import pika`, from the cache with pika from PyPI or from Debian's
/// package.
///
/// # Errors
/// Neither PyPI nor Debian's archive can be reached.
pub fn python() -> Result<PathBuf> {
    let directory = cache_directory()?.join("pika-client");
    let _lock = Lock::of(
        &directory.with_extension("lock"),
        "another run installs pika",
    )?;
    let python = directory.join("bin/python");
    let cached = || has_pika(&python).then(|| python.clone());
    if let Some(python) = cached() {
        return Ok(python);
    }
    eprintln!("installing pika for Python");
    let virtual_environment = Command::new("python3")
        .args(["-m", "venv", "--clear"])
        .arg(&directory)
        .status();
    if virtual_environment.is_ok_and(|status| status.success()) {
        output_of(Command::new(&python).args(["-m", "pip", "install", "--quiet", PIKA])).ok();
    }
    match cached() {
        Some(python) => Ok(python),
        None => {
            install_missing(&[("/usr/lib/python3/dist-packages/pika", "python3-pika")])?;
            let python = PathBuf::from("/usr/bin/python3");
            ensure!(
                has_pika(&python),
                "Debian's python3 cannot import pika, and PyPI was not reached"
            );
            Ok(python)
        }
    }
}

fn has_pika(python: &Path) -> bool {
    Command::new(python)
        .args(["-c", "import pika"])
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

/// A local port that `kubectl port-forward` forwards to a Service until the value is dropped.
#[derive(Debug)]
pub struct PortForward {
    kubectl: Child,
    /// Host and port.
    pub address: String,
}

impl PortForward {
    /// Forwards a free local port to `port` of a pod behind `service`.
    ///
    /// # Errors
    /// kubectl does not listen.
    pub fn to(kubernetes: &Kubernetes, namespace: &str, service: &str, port: u16) -> Result<Self> {
        Self::to_object(kubernetes, namespace, &format!("service/{service}"), port)
    }

    /// Like [`Self::to`], for an `object` such as `pod/orders-0`.
    ///
    /// # Errors
    /// kubectl does not listen.
    pub fn to_object(
        kubernetes: &Kubernetes,
        namespace: &str,
        object: &str,
        port: u16,
    ) -> Result<Self> {
        let mut kubectl = kubernetes
            .client("kubectl")
            .args(["-n", namespace, "port-forward", "--address=127.0.0.1"])
            .args([object, &format!(":{port}")])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            // kubectl reports each connection that a client drops without closing it.
            .stderr(Stdio::null())
            .spawn()
            .context("cannot start kubectl")?;
        let lines = lines_of(kubectl.stdout.take().context("kubectl has an output")?);
        let mut forward = Self {
            kubectl,
            address: String::new(),
        };
        let start = Instant::now();
        while forward.address.is_empty() {
            let left = KUBERNETES_HANG.saturating_sub(start.elapsed());
            let line = lines
                .recv_timeout(left)
                .context("kubectl port-forward does not listen")??;
            let words = line
                .strip_prefix("Forwarding from ")
                .and_then(|rest| rest.split_whitespace().next());
            forward.address = words.unwrap_or_default().to_owned();
        }
        // kubectl prints a line for each connection and would block on a full pipe.
        std::thread::spawn(move || lines.iter().for_each(drop));
        Ok(forward)
    }
}

impl Drop for PortForward {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        self.kubectl.kill().ok();
        self.kubectl.wait().ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Client<'static> {
        Client::start("shell", Command::new("sh").args(["-c", script]), None, None).unwrap()
    }

    #[test]
    fn client_returns_lines_as_they_are_printed() {
        let client = shell("echo one; echo two; echo three >&2");
        assert_eq!(client.next_line().unwrap().as_deref(), Some("one"));
        assert_eq!(client.finish().unwrap(), ["two", "three"]);
    }

    #[test]
    fn error_of_a_failed_program_contains_its_output() {
        let error = shell("echo reason; exit 3")
            .finish()
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("shell failed") && error.ends_with("reason"),
            "{error}"
        );
    }

    #[test]
    fn dropping_a_client_kills_its_program() {
        let client = shell("echo started; exec sleep 600");
        assert_eq!(client.next_line().unwrap().as_deref(), Some("started"));
        let process = Path::new("/proc").join(client.process.id().to_string());
        assert!(process.exists());
        drop(client);
        assert!(!process.exists());
    }
}

//! The Kubernetes of the tests starts, runs a pod with a volume, and stops without a trace.
//!
//! [`tokens`] and [`older_kubernetes`] are here because they need a Kubernetes of their own, and no images of Warren.

mod older_kubernetes;
mod tokens;

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use warren_testkit::applications::pika_image;
use warren_testkit::cache::cache_directory;
use warren_testkit::kubernetes::{Kubernetes, KubernetesGuard, Options};

/// The address of the program in test.yaml.
struct NotesClient(SocketAddr);

impl NotesClient {
    /// Repeats a request until it succeeds. kube-proxy handles a new pod slightly later than the
    /// StatefulSet.
    fn http_request(&self, request: &str) -> Result<String> {
        const LIMIT: Duration = Duration::from_secs(30);
        let start = Instant::now();
        loop {
            match self.request_once(request) {
                Err(error) if start.elapsed() < LIMIT => eprintln!("{error:#}; asking again"),
                result => return result.with_context(|| format!("{request:?}")),
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn request_once(&self, request: &str) -> Result<String> {
        let mut stream = TcpStream::connect_timeout(&self.0, Duration::from_secs(5))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(request.as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let (head, body) = answer
            .split_once("\r\n\r\n")
            .with_context(|| format!("incomplete answer: {answer:?}"))?;
        ensure!(head.starts_with("HTTP/1.0 200"), "{head}");
        Ok(body.to_owned())
    }

    fn store(&self, note: &str) -> Result<String> {
        self.http_request(&format!(
            "PUT / HTTP/1.0\r\nContent-Length: {}\r\n\r\n{note}",
            note.len()
        ))
    }

    fn read(&self) -> Result<String> {
        self.http_request("GET / HTTP/1.0\r\n\r\n")
    }

    fn resolve(&self, name: &str) -> Result<String> {
        self.http_request(&format!("GET /resolve/{name} HTTP/1.0\r\n\r\n"))
    }
}

fn wait_until_rolled_out(kubernetes: &Kubernetes) -> Result<()> {
    kubernetes
        .kubectl(&[
            "-n",
            "notes",
            "rollout",
            "status",
            "statefulset/notes",
            "--timeout=120s",
        ])
        .map(drop)
}

fn field(kubernetes: &Kubernetes, object: &str, path: &str) -> Result<String> {
    kubernetes.kubectl(&[
        "-n",
        "notes",
        "get",
        object,
        "-o",
        &format!("jsonpath={path}"),
    ])
}

/// Returns the containers of kind's nodes, also stopped ones. A machine without Docker has none.
fn node_containers(kubernetes: &str) -> Vec<String> {
    let label = format!("label=io.x-k8s.kind.cluster=warren-{kubernetes}");
    let list = ["ps", "--all", "--format", "{{.Names}}", "--filter", &label];
    let output = Command::new("docker").args(list).output();
    let names = output.map(|output| output.stdout).unwrap_or_default();
    let names = String::from_utf8_lossy(&names);
    names.lines().map(str::to_owned).collect()
}

/// Traces of the cluster outside its directory: containers, processes that use its files, mounts,
/// control groups, interfaces.
fn traces(name: &str, node: Ipv4Addr) -> Result<Vec<String>> {
    let directory = cache_directory()?
        .join("cluster")
        .join(name)
        .display()
        .to_string();
    let list = |directory: &Path| {
        std::fs::read_dir(directory)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    let commands = list(Path::new("/proc"))
        .filter_map(|path| std::fs::read_to_string(path.join("cmdline")).ok());
    let mut traces: Vec<String> = commands
        .filter(|command| command.contains(&directory))
        .collect();
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    traces.extend(
        mounts
            .lines()
            .filter(|mount| mount.contains(&directory))
            .map(str::to_owned),
    );
    let root = Path::new("/sys/fs/cgroup");
    let groups = list(root).chain(list(root).flat_map(|hierarchy| list(&hierarchy)));
    let groups = groups.filter(|group| group.ends_with(format!("warren-{name}")));
    traces.extend(groups.map(|group| group.display().to_string()));
    let ip = Command::new("ip")
        .args([
            "-oneline",
            "-4",
            "address",
            "show",
            "to",
            &format!("{node}/16"),
        ])
        .output()?;
    // Docker keeps its network `kind`, a bridge `br-…`, after kind has removed its clusters.
    let addresses = String::from_utf8(ip.stdout)?;
    traces.extend(
        addresses
            .lines()
            .filter(|line| !line.contains(": br-"))
            .map(str::to_owned),
    );
    traces.extend(node_containers(name));
    Ok(traces)
}

#[test]
fn volume_survives_its_pod_and_cluster_leaves_no_trace() -> Result<()> {
    let name = format!("test-{}", std::process::id());
    let taken_down = KubernetesGuard::new(&name)?;
    let options = Options {
        name: name.clone(),
        nodes: 2,
        ..Options::default()
    };
    let kubernetes = Kubernetes::up(&options)?;
    kubernetes.load_image(&pika_image::archive()?)?;

    kubernetes.apply(include_str!("test.yaml"))?;
    wait_until_rolled_out(&kubernetes)?;
    let port = field(&kubernetes, "service/notes", "{.spec.ports[0].nodePort}")?.parse()?;
    let node = kubernetes.node_address()?;
    let notes = NotesClient((node, port).into());

    let pod = field(&kubernetes, "pod/notes-0", "{.status.podIP}")?;
    assert_eq!(
        notes.resolve("notes-0.notes-headless.notes.svc.cluster.local")?,
        pod
    );
    assert_eq!(
        notes.resolve("notes")?,
        field(&kubernetes, "service/notes", "{.spec.clusterIP}")?
    );

    assert_eq!(notes.store("kept")?, "stored");
    let first = field(&kubernetes, "pod/notes-0", "{.metadata.uid}")?;
    kubernetes.kubectl(&["-n", "notes", "delete", "pod", "notes-0"])?;
    wait_until_rolled_out(&kubernetes)?;
    assert_ne!(field(&kubernetes, "pod/notes-0", "{.metadata.uid}")?, first);
    assert_eq!(notes.read()?, "kept");

    // Connecting again finds the running cluster, and a second `up` does not change it.
    assert_eq!(
        Kubernetes::connect(&name)?.kubeconfig(),
        kubernetes.kubeconfig()
    );
    Kubernetes::up(&options)?;
    assert_eq!(notes.read()?, "kept");

    // The StorageClass "standard" has the reclaim policy Delete.
    kubernetes.kubectl(&["delete", "namespace", "notes"])?;
    kubernetes.kubectl(&[
        "wait",
        "--for=delete",
        "persistentvolume",
        "--all",
        "--timeout=60s",
    ])?;

    assert_ne!(traces(&name, node)?, Vec::<String>::new());
    drop(taken_down);
    assert!(Kubernetes::connect(&name).is_err());
    assert_eq!(traces(&name, node)?, Vec::<String>::new());
    Ok(())
}

//! The control plane of a local cluster, in one namespace: etcd, the API server, controllers,
//! scheduler and DNS.

use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::namespace::Namespace;
use super::network::AddressPlan;
use super::pki::{Pki, Subject};
use crate::machine::process::{HANG, wait_until};
use crate::machine::programs::Programs;

/// Name of the control plane's directory in the directory of a cluster.
pub(super) const DIRECTORY: &str = "control";

/// Programs of a cluster without nodes.
pub(super) const WITHOUT_NODES: [&str; 3] = ["etcd", "kube-apiserver", "kube-controller-manager"];

/// Programs of the control plane.
pub(super) const PROGRAMS: [&str; 6] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "coredns",
    "provisioner",
];

/// The control plane during its start.
pub(super) struct ControlPlane<'a> {
    pub(super) directory: &'a Path,
    pub(super) plan: AddressPlan,
    pub(super) pki: &'a Pki,
    pub(super) programs: &'a Programs,
    pub(super) namespace: &'a Namespace,
}

impl ControlPlane<'_> {
    /// Starts etcd and the API server. `mutating_policies` enables an API that is off by default before Kubernetes 1.36.
    pub(super) fn start_apiserver(&self, mutating_policies: bool) -> Result<()> {
        self.spawn("etcd", self.etcd_flags())?;
        let mut flags = self.apiserver_flags()?;
        if mutating_policies {
            flags.push(flag("feature-gates", "MutatingAdmissionPolicy=true"));
            flags.push(flag(
                "runtime-config",
                "admissionregistration.k8s.io/v1beta1=true",
            ));
        }
        self.spawn("kube-apiserver", flags)
    }

    /// Starts the controllers. Call it after the API server answers, because they retry only after
    /// seconds.
    pub(super) fn start_controller_manager(&self) -> Result<()> {
        self.spawn("kube-controller-manager", self.controller_manager_flags()?)
    }

    /// Starts the scheduler.
    pub(super) fn start_scheduler(&self) -> Result<()> {
        let scheduler = self.kubeconfig("kube-scheduler", "system:kube-scheduler")?;
        let leader = flag("leader-elect", "false");
        self.spawn(
            "kube-scheduler",
            vec![flag("kubeconfig", scheduler.display()), leader],
        )
    }

    /// Waits until the API server is ready.
    pub(super) fn wait_until_ready(
        &self,
        kubectl: impl Fn(&[&str]) -> Result<String>,
    ) -> Result<()> {
        wait_until(HANG, || {
            self.namespace.check("etcd")?;
            self.namespace.check("kube-apiserver")?;
            // Checking the port is cheap. Starting kubectl takes CPU time from the API
            // server.
            let is_open = TcpStream::connect((self.plan.control(), 6443)).is_ok();
            Ok(is_open && kubectl(&["get", "--raw", "/readyz"]).is_ok())
        })
        .with_context(|| {
            format!(
                "the API server is not ready:{}",
                self.namespace.tail("kube-apiserver")
            )
        })
    }

    /// Starts CoreDNS and the volume provisioner.
    pub(super) fn start_addons(&self) -> Result<()> {
        let kubeconfig = self.kubeconfig("coredns", "coredns")?;
        let corefile = self.directory.join("Corefile");
        std::fs::write(&corefile, self.corefile(&kubeconfig)).context("write the Corefile")?;
        self.spawn(
            "coredns",
            vec!["-conf".into(), corefile.display().to_string()],
        )?;

        let kubeconfig = self.kubeconfig("provisioner", "provisioner")?;
        let volumes = self.directory.join("volumes");
        std::fs::create_dir_all(&volumes).context("create the directory of the volumes")?;
        self.spawn(
            "provisioner",
            vec![
                flag("kubeconfig", kubeconfig.display()),
                flag("folder", volumes.display()),
            ],
        )
    }

    /// etcd uses plain HTTP on the loopback interface of this namespace, where only the API server
    /// runs. It does not wait for the disk, because its data is temporary.
    fn etcd_flags(&self) -> Vec<String> {
        let clients = "http://127.0.0.1:2379";
        let peers = "http://127.0.0.1:2380";
        vec![
            flag("data-dir", self.directory.join("etcd").display()),
            flag("listen-client-urls", clients),
            flag("advertise-client-urls", clients),
            flag("listen-peer-urls", peers),
            flag("initial-advertise-peer-urls", peers),
            flag("initial-cluster", format!("default={peers}")),
            "--unsafe-no-fsync".into(),
        ]
    }

    fn apiserver_flags(&self) -> Result<Vec<String>> {
        let names = [
            "kubernetes",
            "kubernetes.default",
            "kubernetes.default.svc",
            "kubernetes.default.svc.cluster.local",
            "localhost",
        ];
        let addresses = [
            self.plan.control(),
            self.plan.kubernetes_service(),
            Ipv4Addr::LOCALHOST,
        ];
        self.pki.server("kube-apiserver", &names, &addresses)?;
        self.pki.client(
            "kube-apiserver-kubelet-client",
            Subject {
                user: "kube-apiserver-kubelet-client",
                group: None,
            },
        )?;
        self.pki.front_proxy_client()?;
        let file = |name: &str| self.pki.path(name).display().to_string();
        Ok(vec![
            flag("etcd-servers", "http://127.0.0.1:2379"),
            flag("advertise-address", self.plan.control()),
            flag("service-cluster-ip-range", self.plan.services()),
            flag("authorization-mode", "Node,RBAC"),
            flag("enable-admission-plugins", "NodeRestriction"),
            flag("allow-privileged", "true"),
            flag("client-ca-file", file("ca.crt")),
            flag("tls-cert-file", file("kube-apiserver.crt")),
            flag("tls-private-key-file", file("kube-apiserver.key")),
            flag("kubelet-certificate-authority", file("ca.crt")),
            flag(
                "kubelet-client-certificate",
                file("kube-apiserver-kubelet-client.crt"),
            ),
            flag(
                "kubelet-client-key",
                file("kube-apiserver-kubelet-client.key"),
            ),
            flag("kubelet-preferred-address-types", "InternalIP"),
            flag(
                "service-account-issuer",
                "https://kubernetes.default.svc.cluster.local",
            ),
            flag("service-account-key-file", file("service-accounts.pub")),
            flag(
                "service-account-signing-key-file",
                file("service-accounts.key"),
            ),
            flag("requestheader-client-ca-file", file("front-proxy-ca.crt")),
            flag("requestheader-allowed-names", "front-proxy-client"),
            flag("requestheader-username-headers", "X-Remote-User"),
            flag("requestheader-group-headers", "X-Remote-Group"),
            flag("requestheader-extra-headers-prefix", "X-Remote-Extra-"),
            flag("proxy-client-cert-file", file("front-proxy-client.crt")),
            flag("proxy-client-key-file", file("front-proxy-client.key")),
            // This namespace has no kube-proxy, so the API server calls aggregated APIs and
            // webhooks by their endpoints.
            flag("enable-aggregator-routing", "true"),
        ])
    }

    fn controller_manager_flags(&self) -> Result<Vec<String>> {
        let kubeconfig =
            self.kubeconfig("kube-controller-manager", "system:kube-controller-manager")?;
        Ok(vec![
            flag("kubeconfig", kubeconfig.display()),
            flag("leader-elect", "false"),
            // The default limit of 20 requests per second delays the start by three seconds.
            flag("kube-api-qps", 300),
            flag("kube-api-burst", 600),
            flag("use-service-account-credentials", "true"),
            flag(
                "service-account-private-key-file",
                self.pki.path("service-accounts.key").display(),
            ),
            flag("root-ca-file", self.pki.path("ca.crt").display()),
            flag(
                "flex-volume-plugin-dir",
                self.directory.join("volume-plugins").display(),
            ),
            // The address plan contains the pod range of each node.
            flag("allocate-node-cidrs", "false"),
        ])
    }

    /// CoreDNS does not cache, because pods change often. Clients may cache an answer for one
    /// second.
    fn corefile(&self, kubeconfig: &Path) -> String {
        format!(
            ".:53 {{\n    bind {control}\n    errors\n    health 127.0.0.1:8080\n    ready 127.0.0.1:8181\n    \
             kubernetes cluster.local in-addr.arpa {{\n        kubeconfig {kubeconfig}\n        ttl 1\n    }}\n}}\n",
            control = self.plan.control(),
            kubeconfig = kubeconfig.display(),
        )
    }

    fn kubeconfig(&self, name: &str, user: &str) -> Result<PathBuf> {
        self.pki
            .kubeconfig(name, Subject { user, group: None }, self.plan.control())
    }

    fn spawn(&self, name: &str, flags: Vec<String>) -> Result<()> {
        self.namespace.spawn(&self.programs.path(name), &flags)
    }
}

fn flag(name: &str, value: impl std::fmt::Display) -> String {
    format!("--{name}={value}")
}

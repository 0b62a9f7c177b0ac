//! The control plane: etcd, API server, controller manager and scheduler, on a separate node.
use std::fs;
use std::time::Duration;

use super::certificates::{Certificates, kubeconfig, token_file};
use super::{API_SERVER_IP, CONFIG_DIR, Kubectl, Programs};
use crate::inspect::sh;
use crate::{Authority, Daemon, Disk, Fabric, Node, Result, find, wait};

const API_SERVER_TIMEOUT: Duration = Duration::from_secs(120);

const API_SERVER_FLAGS: [&str; 15] = [
    "--etcd-servers=http://127.0.0.1:2379",
    "--bind-address=0.0.0.0",
    "--secure-port=6443",
    "--tls-cert-file=/etc/kubernetes/server.crt",
    "--tls-private-key-file=/etc/kubernetes/server.key",
    "--token-auth-file=/etc/kubernetes/tokens.csv",
    "--authorization-mode=Node,RBAC",
    "--enable-admission-plugins=NodeRestriction",
    "--service-cluster-ip-range=10.96.0.0/16,fd00:10:96::/112",
    "--service-account-issuer=https://kubernetes.default.svc",
    "--service-account-signing-key-file=/etc/kubernetes/service-accounts.key",
    "--service-account-key-file=/etc/kubernetes/service-accounts.pub",
    "--allow-privileged=true",
    // Node names do not resolve in the lab, so `kubectl exec` and `kubectl logs` need the nodes'
    // addresses.
    "--kubelet-preferred-address-types=InternalIP",
    "--event-ttl=10m",
];

const CONTROLLER_MANAGER_FLAGS: [&str; 9] = [
    "--cluster-cidr=10.244.0.0/16,fd00:10:244::/56",
    "--service-cluster-ip-range=10.96.0.0/16,fd00:10:96::/112",
    "--service-account-private-key-file=/etc/kubernetes/service-accounts.key",
    "--root-ca-file=/etc/kubernetes/ca.crt",
    "--use-service-account-credentials",
    "--leader-elect=false",
    "--node-monitor-period=2s",
    "--node-monitor-grace-period=20s",
    "--concurrent-gc-syncs=4",
];

#[derive(Debug)]
pub struct ControlPlane {
    /// Whether Nodes get pod CIDRs. A change applies from the next restart on.
    pub allocates_node_cidrs: bool,
    node: Node,
    programs: Programs,
    certificates: Certificates,
    etcd: Option<Daemon>,
    api_server: Option<Daemon>,
    controllers: Vec<Daemon>,
}

impl ControlPlane {
    /// Starts the control plane as host 10 of switch 1, with credentials for these worker nodes.
    pub(super) fn start(
        fabric: &Fabric,
        programs: &Programs,
        workers: &[&str],
    ) -> Result<ControlPlane> {
        let mut control_plane = Self::configure(fabric, programs, workers)?;
        control_plane.start_all()?;
        Ok(control_plane)
    }

    /// Starts only etcd and the API server, so that objects stay as they are created.
    pub fn without_controllers(fabric: &Fabric) -> Result<ControlPlane> {
        let programs = Programs {
            dir: find::kubernetes()?,
        };
        let mut control_plane = Self::configure(fabric, &programs, &[])?;
        control_plane.start_etcd()?;
        control_plane.start_api_server()?;
        Ok(control_plane)
    }

    fn configure(fabric: &Fabric, programs: &Programs, workers: &[&str]) -> Result<ControlPlane> {
        let node = Node::on_disk("control", &Disk::new()?)?;
        fabric.join(&node, 1, 10)?;
        let certificates = Certificates::generate()?;
        let users = users(workers);
        node.run(|| write_config(&certificates, &users))?;
        Ok(ControlPlane {
            allocates_node_cidrs: true,
            node,
            programs: programs.clone(),
            certificates,
            etcd: None,
            api_server: None,
            controllers: Vec::new(),
        })
    }

    fn start_etcd(&mut self) -> Result {
        let flags = ["--data-dir=/var/lib/etcd", "--unsafe-no-fsync"];
        self.etcd = Some(self.start_program("etcd", flags)?);
        Ok(())
    }

    fn start_all(&mut self) -> Result {
        self.start_etcd()?;
        self.start_api_server()?;
        let allocation = format!("--allocate-node-cidrs={}", self.allocates_node_cidrs);
        let mut manager_flags = CONTROLLER_MANAGER_FLAGS.to_vec();
        manager_flags.push(&allocation);
        for (program, user, flags) in [
            (
                "kube-controller-manager",
                "system:kube-controller-manager",
                &manager_flags[..],
            ),
            (
                "kube-scheduler",
                "system:kube-scheduler",
                &["--leader-elect=false"],
            ),
        ] {
            let kubeconfigs = ["", "authentication-", "authorization-"]
                .map(|kind| format!("--{kind}kubeconfig={CONFIG_DIR}/{user}.kubeconfig"));
            let kubeconfigs = kubeconfigs.iter().map(String::as_str);
            let flags = kubeconfigs.chain(flags.iter().copied());
            let daemon = self.start_program(program, flags)?;
            self.controllers.push(daemon);
        }
        Ok(())
    }

    /// Restarts the control plane, with a new certificate for the API server from the same
    /// authority. In the meantime a shell script changes the data of etcd in `/var/lib/etcd`.
    pub fn restart_with(&mut self, script: &str) -> Result {
        self.controllers.clear();
        self.api_server = None;
        self.etcd = None;
        sh(self.node.space(), script)?;
        self.certificates.renew_server()?;
        let certificates = &self.certificates;
        self.node.run(|| write_server_certificate(certificates))?;
        self.start_all()
    }

    /// The node that runs the control plane and `kubectl`.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// `kubectl` with the credentials of the cluster's administrator.
    pub fn kubectl(&self) -> Kubectl {
        Kubectl::new(&self.node, &self.programs)
    }

    /// The certificate of the authority that signed the API server's certificate, as PEM.
    pub fn ca_certificate(&self) -> Result<String> {
        let file = format!("{CONFIG_DIR}/ca.crt");
        Ok(self.node.run(|| fs::read_to_string(file))?)
    }

    /// Starts the API server and waits until it is ready.
    pub fn start_api_server(&mut self) -> Result {
        self.api_server = Some(self.api_server_at(6443, "--endpoint-reconciler-type=lease")?);
        Ok(())
    }

    /// A further API server at another port, which is no endpoint of the Service `kubernetes`. It
    /// stops when dropped.
    pub fn further_api_server(&self, port: u16) -> Result<Daemon> {
        self.api_server_at(port, "--endpoint-reconciler-type=none")
    }

    /// The same for a server that also accepts the client certificates of an authority.
    pub fn api_server_for_clients_of(&self, authority: &Authority, port: u16) -> Result<Daemon> {
        let file = format!("{CONFIG_DIR}/clients.crt");
        self.node.run(|| fs::write(&file, &authority.certificate))?;
        let flags = format!("--endpoint-reconciler-type=none --client-ca-file={file}");
        self.api_server_at(port, &flags)
    }

    fn api_server_at(&self, port: u16, flags: &str) -> Result<Daemon> {
        let own = format!("--advertise-address={API_SERVER_IP} --secure-port={port} {flags}");
        let server = self.start_program(
            "kube-apiserver",
            API_SERVER_FLAGS.into_iter().chain(own.split(' ')),
        )?;
        let request = format!("--server=https://{API_SERVER_IP}:{port} get --raw /readyz");
        wait::until(API_SERVER_TIMEOUT, "ready API server", || {
            self.kubectl().run(&request)
        })
        .map_err(|error| error.context(self.logs() + &super::log_tail(&server, 3)))?;
        Ok(server)
    }

    /// Kills the API server. etcd keeps running, so all objects survive.
    pub fn kill_api_server(&mut self) {
        self.api_server = None;
    }

    /// The last lines of each program's log.
    pub fn logs(&self) -> String {
        self.daemons()
            .map(|daemon| super::log_tail(daemon, 3))
            .collect()
    }

    pub(super) fn daemons(&self) -> impl Iterator<Item = &Daemon> {
        self.etcd
            .iter()
            .chain(&self.api_server)
            .chain(&self.controllers)
    }

    fn start_program<'a>(
        &self,
        name: &str,
        flags: impl IntoIterator<Item = &'a str>,
    ) -> Result<Daemon> {
        let words = self.programs.command_line(name, flags);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        Daemon::start(self.node.space(), &words)
    }
}

/// All users of the API server, with their groups.
fn users(workers: &[&str]) -> Vec<(String, &'static str)> {
    let all = [
        ("admin", "system:masters"),
        ("system:kube-controller-manager", ""),
        ("system:kube-scheduler", ""),
        ("system:kube-proxy", ""),
        // For daemons that a test starts outside of Kubernetes.
        ("heddle-host", "system:masters"),
    ];
    let nodes = workers
        .iter()
        .map(|name| (format!("system:node:{name}"), "system:nodes"));
    all.into_iter()
        .map(|(user, group)| (user.to_owned(), group))
        .chain(nodes)
        .collect()
}

/// Writes certificates, keys, tokens and kubeconfigs to [`CONFIG_DIR`].
fn write_config(certificates: &Certificates, users: &[(String, &str)]) -> Result {
    fs::create_dir_all(CONFIG_DIR)?;
    write_server_certificate(certificates)?;
    for (file, text) in [
        ("ca.crt", &certificates.ca),
        ("service-accounts.key", &certificates.service_account_key),
        (
            "service-accounts.pub",
            &certificates.service_account_public_key,
        ),
        ("tokens.csv", &token_file(users)),
    ] {
        fs::write(format!("{CONFIG_DIR}/{file}"), text)?;
    }
    for (user, _) in users {
        fs::write(format!("{CONFIG_DIR}/{user}.kubeconfig"), kubeconfig(user))?;
    }
    Ok(())
}

fn write_server_certificate(certificates: &Certificates) -> Result {
    fs::write(format!("{CONFIG_DIR}/server.crt"), &certificates.server)?;
    fs::write(format!("{CONFIG_DIR}/server.key"), &certificates.server_key)?;
    Ok(())
}

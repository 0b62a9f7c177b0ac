//! A Kubernetes cluster on the fabric: a control plane, and nodes that run containerd, kubelet and
//! kube-proxy. Nodes, pods and Services have addresses of both families.
//!
//! The programs come from the directory `HEDDLE_K8S_BIN`, also etcd, containerd and runc.
//! Kubernetes 1.30 and containerd 1.6 are the earliest versions that accept the configurations. The
//! nodes have no CNI plugin and no network configuration, like new nodes before `kubectl apply`.
mod certificates;
mod control_plane;
mod daemon_pod;
mod fake_api_server;
mod fake_cluster;
mod fake_objects;
pub mod flannel;
mod image;
pub mod kubeadm;
mod kubectl;
mod worker;

use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

pub use control_plane::ControlPlane;
pub use daemon_pod::{DaemonPod, PodTemplate};
pub use fake_api_server::{ApiResponse, FakeApiServer, RequestCounts, new_node, node};
pub use fake_objects::{FakeObjects, ObjectRequest};
pub use image::BUSYBOX;
pub use kubectl::Kubectl;
pub use worker::Worker;

use crate::{Daemon, Fabric, Need, Result, find};

/// The address of the API server, which listens on port 6443.
pub const API_SERVER_IP: &str = "192.0.1.10";
/// The cluster IP of the Service `kubernetes`: the first address of the service range.
pub const API_SERVICE_IP: &str = "10.96.0.1";
/// The directory of certificates, kubeconfigs and component configurations on every node.
const CONFIG_DIR: &str = "/etc/kubernetes";
/// The ranges of the pods' addresses.
pub const CLUSTER_CIDRS: [&str; 2] = ["10.244.0.0/16", "fd00:10:244::/56"];
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(120);

/// The requirements of a case that starts a cluster.
pub const NEEDS: [Need; 10] = [
    Need::Kubernetes,
    Need::Heddle,
    Need::HeddleCni,
    Need::Program("iptables"),
    Need::Program("conntrack"),
    Need::Program("busybox"),
    Need::Program("setpriv"),
    Need::Program("nsenter"),
    Need::Program("nft"),
    Need::Link("vxlan"),
];

/// A running cluster. Dropping it stops all programs and removes all namespaces.
#[derive(Debug)]
pub struct Cluster {
    /// Two switches and the router between them.
    pub fabric: Fabric,
    /// The control plane, on switch 1.
    pub control_plane: ControlPlane,
    pub workers: Vec<Worker>,
}

impl Cluster {
    /// Starts a cluster with these nodes, given as (name, switch, host number on that switch), and
    /// waits until all of them are registered. They are not ready: they have no pod network.
    pub fn start(nodes: &[(&str, u8, u8)]) -> Result<Cluster> {
        Self::start_prepared(nodes, |_| Ok(()))
    }

    /// As [`Cluster::start`]; `prepare` changes each node before its first boot.
    pub fn start_prepared(
        nodes: &[(&str, u8, u8)],
        prepare: impl Fn(&mut Worker) -> Result,
    ) -> Result<Cluster> {
        let first = Self::boot(nodes, &prepare)?;
        let Err(error) = first.wait_for_pod_cidrs() else {
            return Ok(first);
        };
        // This is rare, and its cause is unknown. Heddle doesn't run yet, so a retry cannot hide a
        // bug in it. The scripts in `.ci` repeat the line below in their summary.
        let logs = first.save_logs()?;
        println!(
            "\nretried: the start of Kubernetes, because a node got no pod CIDR; the logs are in {}\n{error:#}",
            logs.display()
        );
        drop(first);
        let second = Self::boot(nodes, &prepare)?;
        second.wait_for_pod_cidrs()?;
        Ok(second)
    }

    fn boot(nodes: &[(&str, u8, u8)], prepare: impl Fn(&mut Worker) -> Result) -> Result<Cluster> {
        let programs = Programs {
            dir: find::kubernetes()?,
        };
        let fabric = Fabric::new()?;
        fabric.switch(1)?;
        fabric.switch(2)?;
        let names: Vec<&str> = nodes.iter().map(|(name, ..)| *name).collect();
        let control_plane = ControlPlane::start(&fabric, &programs, &names)?;
        let ca = control_plane.ca_certificate()?;
        let workers = nodes.iter().map(|(name, switch, host)| {
            let mut worker = Worker::new(&fabric, &programs, name, (*switch, *host), &ca)?;
            prepare(&mut worker)?;
            worker.boot()?;
            Ok(worker)
        });
        Ok(Cluster {
            workers: workers.collect::<Result<_>>()?,
            fabric,
            control_plane,
        })
    }

    fn wait_for_pod_cidrs(&self) -> Result {
        let expected = self.workers.len();
        let kubectl = self.kubectl();
        let registered = Kubectl::retry(REGISTRATION_TIMEOUT, "pod CIDR of each node", || {
            let columns = "custom-columns=NAME:.metadata.name,CIDR:.spec.podCIDR";
            let table = kubectl.run(&format!("get nodes --no-headers -o {columns}"))?;
            ensure!(table.matches('/').count() == expected, "{table}");
            Ok(())
        });
        registered.map_err(|error| error.context(self.logs()))
    }

    /// Writes the complete log of every program to a new file in `target`, and returns its path.
    fn save_logs(&self) -> Result<PathBuf> {
        let (mut file, path) = tempfile::Builder::new()
            .prefix("kubernetes-start-")
            .suffix(".log")
            .permissions(Permissions::from_mode(0o644))
            .tempfile_in(find::workspace().join("target"))?
            .keep()?;
        let of_workers = self.workers.iter().flat_map(Worker::daemons);
        for daemon in self.control_plane.daemons().chain(of_workers) {
            writeln!(file, "{}", log_tail(daemon, usize::MAX))?;
        }
        Ok(path)
    }

    /// `kubectl` with the credentials of the cluster's administrator.
    pub fn kubectl(&self) -> Kubectl {
        self.control_plane.kubectl()
    }

    /// The node with this name. Panics if there is none.
    pub fn worker(&self, name: &str) -> &Worker {
        let found = self.workers.iter().find(|worker| worker.name() == name);
        found.unwrap_or_else(|| panic!("no node {name}"))
    }

    /// The same, to power it off or on, or to restart its programs.
    pub fn worker_mut(&mut self, name: &str) -> &mut Worker {
        let found = self.workers.iter_mut().find(|worker| worker.name() == name);
        found.unwrap_or_else(|| panic!("no node {name}"))
    }

    /// The last lines of every program's log.
    pub fn logs(&self) -> String {
        let workers = self.workers.iter().map(Worker::logs);
        std::iter::once(self.control_plane.logs())
            .chain(workers)
            .collect()
    }
}

/// The directory that contains the programs of Kubernetes.
#[derive(Clone, Debug)]
pub(crate) struct Programs {
    dir: PathBuf,
}

impl Programs {
    fn path(&self, name: &str) -> String {
        self.dir.join(name).to_string_lossy().into_owned()
    }

    /// The command line of a program, with HTTP proxies disabled. The programs find each other on
    /// the `PATH`.
    fn command_line<'a>(
        &self,
        name: &str,
        flags: impl IntoIterator<Item = &'a str>,
    ) -> Vec<String> {
        let path = std::env::var("PATH").unwrap_or_default();
        let path = format!("PATH={}:{path}", self.dir.display());
        let program = [
            "env".to_owned(),
            "NO_PROXY=*".to_owned(),
            path,
            self.path(name),
        ];
        let flags = flags.into_iter().map(str::to_owned);
        program.into_iter().chain(flags).collect()
    }
}

/// The last lines of a program's log, with its name as heading.
fn log_tail(daemon: &Daemon, lines: usize) -> String {
    let log = daemon.log().unwrap_or_default();
    let all = log.lines().filter(|line| !line.contains("perf_event"));
    let all: Vec<&str> = all.collect();
    let last = all[all.len().saturating_sub(lines)..].join("\n");
    let state = if daemon.is_running() {
        ""
    } else {
        "has exited: "
    };
    format!("\n--- {state}{}\n{last}", daemon.name())
}

/// The first of the objects that has this kind.
pub fn find_kind<'a>(objects: &'a [Value], kind: &str) -> Result<&'a Value> {
    let found = objects.iter().find(|object| object["kind"] == kind);
    found.with_context(|| format!("no {kind}"))
}

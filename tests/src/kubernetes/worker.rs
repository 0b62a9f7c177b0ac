//! A worker node: kubelet, containerd and kube-proxy in separate namespaces, with a disk that
//! persists over reboots.
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::Context;
use nix::sys::signal::Signal;

use super::certificates::kubeconfig;
use super::image::{self, BUSYBOX};
use super::{CLUSTER_CIDRS, CONFIG_DIR, Programs};
use crate::cgroups::Cgroups;
use crate::{Command, Daemon, Disk, Fabric, Node, Processes, Result, Space, Trust, find, wait};

const CONTAINERD_CONFIG: &str = r#"
version = 3
disabled_plugins = ["io.containerd.snapshotter.v1.blockfile", "io.containerd.snapshotter.v1.btrfs",
    "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.erofs", "io.containerd.snapshotter.v1.zfs"]
[plugins."io.containerd.cri.v1.images".pinned_images]
  sandbox = "localhost/busybox:lab"
[plugins."io.containerd.cri.v1.runtime"]
  restrict_oom_score_adj = true
  disable_apparmor = true
  [plugins."io.containerd.cri.v1.runtime".cni]
    bin_dirs = ["/opt/cni/bin"]
    conf_dir = "/etc/cni/net.d"
  [plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
    options = { BinaryName = "/etc/kubernetes/runc" }
"#;

/// The same for containerd 1, which Debian has.
const CONTAINERD_1_CONFIG: &str = r#"
version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.btrfs",
    "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "localhost/busybox:lab"
  restrict_oom_score_adj = true
  disable_apparmor = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/opt/cni/bin"
    conf_dir = "/etc/cni/net.d"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
    options = { BinaryName = "/etc/kubernetes/runc" }
"#;

const KUBELET_CONFIG: &str = r#"
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
failCgroupV1: false
readOnlyPort: 0
healthzPort: 0
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
evictionHard: {memory.available: "1Mi", nodefs.available: "1%", imagefs.available: "1%"}
nodeStatusUpdateFrequency: 2s
clusterDNS: ["10.96.0.10"]
clusterDomain: cluster.local
staticPodPath: /etc/kubernetes/manifests
maxPods: 250
"#;

const KUBE_PROXY_CONFIG: &str = r#"
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: iptables
clusterCIDR: 10.244.0.0/16,fd00:10:244::/56
clientConnection: {kubeconfig: /etc/kubernetes/proxy.kubeconfig}
conntrack: {maxPerCore: 0, min: 0}
"#;

/// The values that kubelet requires. They are global, not per namespace, so each node gets files
/// with these values mounted over them: kubelet then has no reason to change the machine's.
const SYSCTLS: [&str; 4] = [
    "vm/overcommit_memory=1",
    "vm/panic_on_oom=0",
    "kernel/panic=10",
    "kernel/panic_on_oops=1",
];

/// The pods of kubeadm create directories in `/usr`, such as `/lib/modules`.
const PRIVATE_USR: &str = "mkdir -p /run/usr/upper /run/usr/work
mount -t overlay -o lowerdir=/usr,upperdir=/run/usr/upper,workdir=/run/usr/work lab /usr";

const HEDDLE_PROGRAM: &str = "/opt/heddle/heddle";
const CONTAINERD_SOCKET: &str = "/run/containerd/containerd.sock";
const CONTAINERD_TIMEOUT: Duration = Duration::from_secs(60);
const LINK_REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// A worker node. Dropping it kills all of its processes and removes its namespaces.
#[derive(Debug)]
pub struct Worker {
    name: String,
    /// Switch, and host number on that switch.
    port: (u8, u8),
    fabric: Fabric,
    programs: Programs,
    disk: Disk,
    has_kube_proxy: bool,
    trust: Trust,
    /// The command line that runs kubelet, if it is not the lab's own.
    kubelet_service: Option<Vec<String>>,
    running: Option<Running>,
}

/// The parts of a node that exist while it is powered on. They are dropped in this order.
#[derive(Debug)]
struct Running {
    kube_proxy: Option<Daemon>,
    kubelet: Daemon,
    containerd: Daemon,
    processes: Processes,
    node: Node,
    _cgroups: Cgroups,
}

impl Worker {
    /// A node that is powered off. Its disk contains the credentials and configurations that it
    /// needs to join.
    pub(super) fn new(
        fabric: &Fabric,
        programs: &Programs,
        name: &str,
        port: (u8, u8),
        ca_certificate: &str,
    ) -> Result<Worker> {
        let disk = Disk::new()?;
        let node = Node::on_disk(name, &disk)?;
        let containerd = containerd_config(programs, &node)?;
        node.run(|| -> Result {
            fs::create_dir_all(format!("{CONFIG_DIR}/manifests"))?;
            let kubelet = kubeconfig(&format!("system:node:{name}"));
            let heddle = kubeconfig("heddle-host");
            for (file, text) in [
                ("ca.crt", ca_certificate),
                ("kubelet.kubeconfig", &kubelet),
                ("proxy.kubeconfig", &kubeconfig("system:kube-proxy")),
                ("heddle.kubeconfig", &heddle),
                ("containerd.toml", containerd),
                ("kubelet.yaml", KUBELET_CONFIG),
                ("proxy.yaml", KUBE_PROXY_CONFIG),
                ("runc", include_str!("runc.sh")),
            ] {
                fs::write(format!("{CONFIG_DIR}/{file}"), text)?;
            }
            let executable = fs::Permissions::from_mode(0o755);
            fs::set_permissions(format!("{CONFIG_DIR}/runc"), executable)?;
            image::write_busybox(format!("{CONFIG_DIR}/busybox.tar").as_ref())
        })?;
        Ok(Worker {
            name: name.to_owned(),
            port,
            fabric: fabric.clone(),
            programs: programs.clone(),
            disk,
            has_kube_proxy: true,
            trust: Trust::default(),
            kubelet_service: None,
            running: None,
        })
    }

    /// Powers the node on: creates its namespaces, connects it to the fabric, and starts
    /// containerd, kubelet and kube-proxy.
    pub fn boot(&mut self) -> Result {
        let node = Node::on_disk(&self.name, &self.disk)?;
        node.space().set_trust(self.trust);
        let (switch, host) = self.port;
        // The kernel removes network namespaces asynchronously: the link from before the last
        // power-off may still exist.
        wait::until(LINK_REMOVAL_TIMEOUT, "free switch port", || {
            self.fabric.join(&node, switch, host)
        })?;
        let cgroups = Cgroups::new(&self.name)?;
        let processes = cgroups.processes(&node)?;
        if self.kubelet_service.is_some() {
            processes.sh(PRIVATE_USR)?;
        }
        processes.sh("mount --make-rshared /\nmkdir /run/sysctls")?;
        for sysctl in SYSCTLS {
            let (name, value) = sysctl.split_once('=').unwrap_or_default();
            let file = format!("/run/sysctls/{}", name.replace('/', "."));
            processes.sh(&format!(
                "printf {value} >{file}\nmount --bind {file} /proc/sys/{name}"
            ))?;
        }
        let containerd = start_containerd(&self.programs, &processes)?;
        let kubelet = self.launch_kubelet(&processes)?;
        let kube_proxy = self
            .has_kube_proxy
            .then(|| self.launch_kube_proxy(&processes))
            .transpose()?;
        self.running = Some(Running {
            kube_proxy,
            kubelet,
            containerd,
            processes,
            node,
            _cgroups: cgroups,
        });
        Ok(())
    }

    /// Powers the node off without a shutdown: kills all processes and removes the namespaces. The
    /// disk remains.
    pub fn power_off(&mut self) {
        self.running = None;
    }

    /// Writes a file in `/etc` of a node that is powered off.
    pub fn write_to_disk(&self, path: &str, content: &str) -> Result {
        let node = Node::on_disk(&self.name, &self.disk)?;
        Ok(node.run(|| fs::write(path, content))?)
    }

    /// Runs kubelet by this command line from the next boot on.
    pub(super) fn set_kubelet_service(&mut self, words: Vec<String>) {
        self.kubelet_service = Some(words);
    }

    /// Sets the [`Trust`] of the node and its pods. It takes effect at the next boot.
    pub fn set_trust(&mut self, trust: Trust) {
        self.trust = trust;
    }

    /// Changes the switch port, and with it the node's address, from the next boot on.
    pub fn set_port(&mut self, switch: u8, host: u8) {
        self.port = (switch, host);
    }

    /// The node's IPv4 address on the underlay.
    pub fn address(&self) -> String {
        format!("192.0.{}.{}", self.port.0, self.port.1)
    }

    /// The node's addresses on the underlay, IPv4 first.
    pub fn addresses(&self) -> [String; 2] {
        let (switch, host) = self.port;
        [self.address(), format!("fd00:{switch}::{host}")]
    }

    /// The name of its Node object.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The node's namespaces. Panics while the node is powered off.
    pub fn node(&self) -> &Node {
        &self.running().node
    }

    /// The node's process namespace. Panics while the node is powered off.
    pub fn processes(&self) -> &Processes {
        &self.running().processes
    }

    /// Kills containerd and starts it again. The containers keep running.
    pub fn restart_containerd(&mut self) -> Result {
        let programs = self.programs.clone();
        let running = self.running_mut()?;
        kill(&mut running.containerd)?;
        running.containerd = start_containerd(&programs, &running.processes)?;
        Ok(())
    }

    /// Kills kubelet. The containers keep running.
    pub fn stop_kubelet(&mut self) -> Result {
        kill(&mut self.running_mut()?.kubelet)
    }

    /// Starts kubelet after [`Worker::stop_kubelet`].
    pub fn start_kubelet(&mut self) -> Result {
        let kubelet = self.launch_kubelet(self.processes())?;
        self.running_mut()?.kubelet = kubelet;
        Ok(())
    }

    /// Restarts kube-proxy in this mode, `iptables` or `nftables`. It removes the rules of the
    /// other mode.
    pub fn set_proxy_mode(&mut self, mode: &str) -> Result {
        // First, because it ends by itself when its file changes.
        self.disable_kube_proxy()?;
        let config = KUBE_PROXY_CONFIG.replace("mode: iptables", &format!("mode: {mode}"));
        self.node()
            .run(|| fs::write(format!("{CONFIG_DIR}/proxy.yaml"), config))?;
        let kube_proxy = self.launch_kube_proxy(self.processes())?;
        self.running_mut()?.kube_proxy = Some(kube_proxy);
        self.has_kube_proxy = true;
        Ok(())
    }

    /// Kills kube-proxy, which also stays off after a reboot. Its rules remain.
    pub fn disable_kube_proxy(&mut self) -> Result {
        self.has_kube_proxy = false;
        let running = self
            .running
            .as_mut()
            .and_then(|running| running.kube_proxy.take());
        running.map_or(Ok(()), |mut kube_proxy| kill(&mut kube_proxy))
    }

    /// Whether kube-proxy runs as a service of the node.
    pub fn has_kube_proxy(&self) -> bool {
        self.has_kube_proxy
    }

    /// Runs `ctr`, containerd's command line client, with these arguments.
    pub fn ctr(&self, args: &str) -> Result<String> {
        ctr(&self.programs, self.processes(), args)
    }

    /// The network namespace of a running container.
    pub fn container(&self, id: &str) -> Result<Space> {
        let tasks = self.ctr("task list")?;
        let mut rows = tasks.lines().map(|row| row.split_whitespace());
        let pid = rows.find_map(|mut row| (row.next() == Some(id)).then(|| row.next())?);
        let pid =
            pid.with_context(|| format!("container {id} does not run on {}:\n{tasks}", self.name))?;
        let file = self.processes().path(&format!("/proc/{pid}/ns/net"));
        let net = fs::File::open(&file).context(file)?;
        Ok(self
            .node()
            .space()
            .with_net(id.get(..12).unwrap_or(id), net))
    }

    /// The network namespace of the first running container with this name in its pod's
    /// specification. Works without an API server.
    pub fn container_named(&self, name: &str) -> Result<Space> {
        let filter = format!("labels.\"io.kubernetes.container.name\"=={name}");
        let ids = self.ctr(&format!("containers list --quiet {filter}"))?;
        let mut found = ids.lines().filter_map(|id| self.container(id).ok());
        found
            .next()
            .with_context(|| format!("no container {name} runs on {}: {ids}", self.name))
    }

    pub fn has_image(&self, name: &str) -> Result<bool> {
        Ok(self
            .ctr("image list --quiet")?
            .lines()
            .any(|line| line == name))
    }

    /// Imports an image into containerd from an archive on the host.
    pub fn import_image(&self, archive: &std::path::Path) -> Result {
        let bytes = fs::read(archive).with_context(|| format!("{}", archive.display()))?;
        self.node().run(|| fs::write("/run/image.tar", bytes))?;
        self.ctr("image import /run/image.tar")?;
        Ok(self.node().run(|| fs::remove_file("/run/image.tar"))?)
    }

    /// Copies these reference plugins to `/opt/cni/bin`.
    pub fn install_reference_plugins(&self, names: &[&str]) -> Result {
        self.node().run(|| -> Result {
            fs::create_dir_all("/opt/cni/bin")?;
            for name in names {
                fs::copy(
                    find::reference_dir().join(name),
                    format!("/opt/cni/bin/{name}"),
                )?;
            }
            Ok(())
        })
    }

    /// Installs `heddle` in `/opt/heddle`, with a configuration for this cluster, to run it outside
    /// of Kubernetes.
    pub fn install_heddle(&self) -> Result {
        let program = fs::read(find::heddle()?)?;
        let config = format!(
            "node_name = \"{}\"\n\
             membership = \"kubernetes\"\n\
             cluster_cidrs = {CLUSTER_CIDRS:?}\n\
             kubeconfig = \"{CONFIG_DIR}/heddle.kubeconfig\"\n",
            self.name
        );
        self.node().run(|| -> Result {
            fs::create_dir_all("/etc/heddle")?;
            fs::create_dir_all("/opt/heddle")?;
            fs::write("/etc/heddle/heddle.toml", config)?;
            fs::write(HEDDLE_PROGRAM, program)?;
            let executable = fs::Permissions::from_mode(0o755);
            Ok(fs::set_permissions(HEDDLE_PROGRAM, executable)?)
        })
    }

    /// The installed `heddle` with these arguments. It runs on the node, not in a pod.
    pub fn heddle(&self, args: &str) -> Command {
        let mut command = self.processes().command(HEDDLE_PROGRAM);
        command.args(args.split_whitespace());
        command
    }

    /// The last lines of each program's log.
    pub fn logs(&self) -> String {
        if self.running.is_none() {
            return format!("\n{} is powered off", self.name);
        }
        self.daemons()
            .map(|daemon| super::log_tail(daemon, 3))
            .collect()
    }

    pub(super) fn daemons(&self) -> impl Iterator<Item = &Daemon> {
        self.running.iter().flat_map(|running| {
            [&running.containerd, &running.kubelet]
                .into_iter()
                .chain(&running.kube_proxy)
        })
    }

    /// The log of containerd since its start.
    pub fn containerd_log(&self) -> Result<String> {
        self.running().containerd.log()
    }

    fn running(&self) -> &Running {
        let running = self.running.as_ref();
        running.unwrap_or_else(|| panic!("{} is powered off", self.name))
    }

    fn running_mut(&mut self) -> Result<&mut Running> {
        self.running.as_mut().context("the node is powered off")
    }

    fn launch_kube_proxy(&self, processes: &Processes) -> Result<Daemon> {
        let flags = [
            "--config=/etc/kubernetes/proxy.yaml",
            &format!("--hostname-override={}", self.name),
        ];
        start(processes, &self.programs.command_line("kube-proxy", flags))
    }

    fn launch_kubelet(&self, processes: &Processes) -> Result<Daemon> {
        if let Some(words) = &self.kubelet_service {
            return start(processes, words);
        }
        let flags = [
            "--config=/etc/kubernetes/kubelet.yaml",
            "--kubeconfig=/etc/kubernetes/kubelet.kubeconfig",
            &format!("--hostname-override={}", self.name),
            &format!("--node-ip={}", self.addresses().join(",")),
            // Tests of Kubernetes require three zones.
            &format!("--node-labels=topology.kubernetes.io/zone={}", self.name),
            "--runtime-cgroups=/",
            "--kubelet-cgroups=/",
        ];
        start(processes, &self.programs.command_line("kubelet", flags))
    }
}

fn start(processes: &Processes, words: &[String]) -> Result<Daemon> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    processes.daemon(&words)
}

/// Kills a program in the node's process namespace and waits until it has exited.
fn kill(daemon: &mut Daemon) -> Result {
    Processes::signal(daemon, Signal::SIGKILL)?;
    daemon.wait();
    Ok(())
}

fn containerd_config(programs: &Programs, node: &Node) -> Result<&'static str> {
    let mut command = node.command(programs.path("containerd"));
    let output = command.arg("--version").ok()?;
    let version = output.split_whitespace().nth(2).unwrap_or_default();
    Ok(if version.trim_start_matches('v').starts_with("1.") {
        CONTAINERD_1_CONFIG
    } else {
        CONTAINERD_CONFIG
    })
}

/// Starts containerd, waits until it responds, and imports the image of the sandboxes.
fn start_containerd(programs: &Programs, processes: &Processes) -> Result<Daemon> {
    let flags = ["--config", "/etc/kubernetes/containerd.toml"];
    let daemon = start(processes, &programs.command_line("containerd", flags))?;
    let version = wait::until(CONTAINERD_TIMEOUT, "response of containerd", || {
        ctr(programs, processes, "version")
    });
    version.with_context(|| super::log_tail(&daemon, 10))?;
    if !ctr(programs, processes, "image list --quiet")?.contains(BUSYBOX) {
        ctr(
            programs,
            processes,
            "image import /etc/kubernetes/busybox.tar",
        )?;
    }
    Ok(daemon)
}

fn ctr(programs: &Programs, processes: &Processes, args: &str) -> Result<String> {
    let mut command = processes.command(programs.path("ctr"));
    command.args(["--address", CONTAINERD_SOCKET, "--namespace", "k8s.io"]);
    command.args(args.split_whitespace()).ok()
}

//! Runs a pod of Heddle's DaemonSet without kubelet and containerd, which are too slow for an
//! emulated machine. runc starts the containers with their arguments, variables, capabilities and
//! mounts, but without the runtime's seccomp profile.
use std::fs;
use std::path::Path;

use anyhow::Context;
use serde_json::{Value, json};

use super::{API_SERVER_IP, ControlPlane};
use crate::cgroups::Cgroups;
use crate::{Command, Daemon, Node, Processes, Result, find};

/// Holds the image, a bundle for each container, and the volumes that kubelet would create.
const POD_DIR: &str = "/run/pod";

/// The pod's spec and the contents of its volumes, which kubelet would read from the API server.
#[derive(Debug)]
pub struct PodTemplate {
    spec: Value,
    /// The files to create, each as a path relative to [`POD_DIR`] and its content.
    files: [(&'static str, String); 4],
}

impl PodTemplate {
    /// Reads the installed DaemonSet and ConfigMap, and creates the daemon's Pod object on `node`.
    /// The service account token is bound to that Pod, as the admission policy requires.
    pub fn for_node(control_plane: &ControlPlane, node: &str) -> Result<PodTemplate> {
        let kubectl = control_plane.kubectl();
        let objects = kubectl.list("-n heddle daemonset/heddle configmap/heddle")?;
        let spec = objects[0]["spec"]["template"]["spec"].clone();
        let account = text(&spec["serviceAccountName"]);
        let mut pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": node}, "spec": spec});
        pod["spec"]["nodeName"] = node.into();
        let mut create = kubectl.command("-n heddle create --validate=false -f -");
        create.stdin(pod.to_string()).ok()?;
        let token = kubectl.run(&format!(
            "-n heddle create token {account} --bound-object-kind=Pod --bound-object-name={node}"
        ))?;
        let config = text(&objects[1]["data"]["heddle.toml"]);
        let files = [
            ("config/heddle.toml", config.to_owned()),
            ("api-access/token", token.trim().to_owned()),
            ("api-access/ca.crt", control_plane.ca_certificate()?),
            ("api-access/namespace", "heddle".to_owned()),
        ];
        Ok(PodTemplate { spec, files })
    }

    /// Runs the init container, and starts the daemon.
    pub fn start(&self, node: &Node) -> Result<DaemonPod> {
        node.run(|| self.write_files(node.name()))?;
        node.add_program(&find::heddle()?, &format!("{POD_DIR}/image/heddle"))?;
        node.add_program(&find::heddle_cni()?, &format!("{POD_DIR}/image/heddle-cni"))?;
        let cgroups = Cgroups::new(node.name())?;
        let processes = cgroups.processes(node)?;
        let runc = find::kubernetes()?.join("runc").display().to_string();
        let run = |name| format!("{runc} run --no-pivot --bundle {POD_DIR}/{name} {name}");
        processes.sh(&run("install"))?;
        let daemon = processes.daemon(&Vec::from_iter(run("heddle").split(' ')))?;
        Ok(DaemonPod {
            runc,
            daemon,
            processes,
            _cgroups: cgroups,
        })
    }

    fn write_files(&self, node: &str) -> Result {
        let write = |file: &str, content: &str| -> Result {
            let path = Path::new(POD_DIR).join(file);
            fs::create_dir_all(path.parent().context("no directory")?)?;
            Ok(fs::write(path, content)?)
        };
        for (file, content) in &self.files {
            write(file, content)?;
        }
        fs::create_dir_all(format!("{POD_DIR}/image"))?;
        for volume in items(&self.spec["volumes"]) {
            if volume["hostPath"]["type"] == "DirectoryOrCreate" {
                fs::create_dir_all(text(&volume["hostPath"]["path"]))?;
            }
        }
        for container in items(&self.spec["initContainers"]).chain(items(&self.spec["containers"]))
        {
            let file = format!("{}/config.json", text(&container["name"]));
            write(&file, &self.runtime_config(container, node).to_string())?;
        }
        Ok(())
    }

    /// Builds a container's `config.json`, as defined by the OCI runtime specification.
    fn runtime_config(&self, container: &Value, node: &str) -> Value {
        let security = &container["securityContext"];
        let added = items(&security["capabilities"]["add"]);
        let capabilities = Vec::from_iter(added.map(|name| format!("CAP_{}", text(name))));
        let mut env = vec![
            format!("KUBERNETES_SERVICE_HOST={API_SERVER_IP}"),
            "KUBERNETES_SERVICE_PORT=6443".to_owned(),
        ];
        for variable in items(&container["env"]) {
            // The only variable that uses `valueFrom` is the node's name.
            let value = variable["value"].as_str().unwrap_or(node);
            env.push(format!("{}={value}", text(&variable["name"])));
        }
        let args = std::iter::once("/heddle").chain(items(&container["args"]).map(text));
        json!({
            "ociVersion": "1.0.2",
            "root": {"path": format!("{POD_DIR}/image"), "readonly": security["readOnlyRootFilesystem"]},
            "process": {
                "cwd": "/", "args": Vec::from_iter(args), "env": env,
                "noNewPrivileges": security["allowPrivilegeEscalation"] == false,
                "capabilities": {"bounding": capabilities, "effective": capabilities, "permitted": capabilities},
            },
            "mounts": self.mounts(container),
            "linux": {
                "cgroupsPath": format!("/{}", text(&container["name"])),
                "namespaces": [{"type": "pid"}, {"type": "mount"}, {"type": "ipc"}],
                "readonlyPaths": ["/proc/sys"],
            },
        })
    }

    fn mounts(&self, container: &Value) -> Vec<Value> {
        let bind = |source: &str, destination: &str, is_read_only: bool| {
            let access = if is_read_only { "ro" } else { "rw" };
            json!({"type": "bind", "source": source, "destination": destination, "options": ["rbind", access]})
        };
        let mut mounts = vec![
            json!({"type": "proc", "source": "proc", "destination": "/proc"}),
            json!({"type": "tmpfs", "source": "tmpfs", "destination": "/dev"}),
            json!({"type": "sysfs", "source": "sysfs", "destination": "/sys", "options": ["ro"]}),
        ];
        // Test builds are linked dynamically, unlike the shipped ones, so they need the host's
        // libraries.
        for libraries in ["/lib", "/lib64"] {
            if Path::new(libraries).exists() {
                mounts.push(bind(libraries, libraries, true));
            }
        }
        for mount in items(&container["volumeMounts"]) {
            let name = text(&mount["name"]);
            let volume = items(&self.spec["volumes"]).find(|volume| volume["name"] == name);
            let host_path = volume.and_then(|volume| volume["hostPath"]["path"].as_str());
            let source = host_path.map_or_else(|| format!("{POD_DIR}/{name}"), str::to_owned);
            let is_read_only = mount["readOnly"] == true;
            mounts.push(bind(&source, text(&mount["mountPath"]), is_read_only));
        }
        mounts
    }
}

/// The running pod. Its processes are killed when this is dropped.
#[derive(Debug)]
pub struct DaemonPod {
    runc: String,
    daemon: Daemon,
    processes: Processes,
    _cgroups: Cgroups,
}

impl DaemonPod {
    /// Builds a command that runs `heddle` with these arguments in the daemon's container, as
    /// `kubectl exec` would.
    pub fn heddle(&self, words: &str) -> Command {
        let mut command = self.processes.command(&self.runc);
        command.args(["exec", "heddle", "/heddle"]);
        command.args(words.split_whitespace());
        command
    }

    pub fn log(&self) -> String {
        super::log_tail(&self.daemon, 30)
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

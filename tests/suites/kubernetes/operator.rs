//! The user of `kubectl heddle`.
use std::fs;
use std::net::SocketAddr;

use anyhow::{Context, ensure};
use lab::{Command, Daemon, Node, Result, find, wait};

use crate::refusal::expect_refused;
use crate::shared_cluster::{Pod, SharedCluster, TIMEOUT};

pub const DIRECTORY: &str = "/run/operator";
pub const PLUGIN: &str = "/run/operator/kubectl-heddle";
pub const PRIVILEGED_PODS: &str = "pods -n heddle -l app.kubernetes.io/name=heddle-diagnosis";

/// The machine of the control plane, with the plugin.
pub struct Operator<'a> {
    pub cluster: &'a SharedCluster,
    pub node: &'a Node,
}

impl<'a> Operator<'a> {
    pub fn new(cluster: &'a SharedCluster) -> Result<Self> {
        let node = cluster.kubernetes.control_plane.node();
        if !node.run(|| fs::exists(PLUGIN))? {
            node.run(|| fs::create_dir_all(DIRECTORY))?;
            node.add_program(&find::heddle()?, PLUGIN)?;
        }
        Ok(Self { cluster, node })
    }

    pub fn write(&self, name: &str, text: &str) -> Result {
        Ok(self
            .node
            .run(|| fs::write(format!("{DIRECTORY}/{name}"), text))?)
    }

    pub fn command(&self, line: &str) -> Command {
        let script = format!("PATH={DIRECTORY}:$PATH exec kubectl heddle {line}");
        let mut command = self.cluster.kubectl().script(&script);
        command.deadline(TIMEOUT);
        command
    }

    /// The standard output of a command that has this exit code.
    pub fn expect(&self, line: &str, code: i32) -> Result<String> {
        let output = self.command(line).output()?;
        ensure!(output.status.code() == Some(code), "{output:?}");
        Ok(output.stdout)
    }

    pub fn start(&self, line: &str) -> Result<Daemon> {
        let line =
            format!("env NO_PROXY=* {PLUGIN} --kubeconfig /etc/kubernetes/admin.kubeconfig {line}");
        Daemon::start(self.node.space(), &line.split(' ').collect::<Vec<_>>())
    }

    pub fn wait_for_refusal(&self, client: &Pod, server: &Pod, port: u16) -> Result {
        let to = SocketAddr::new(server.ip, port);
        wait::until(TIMEOUT, "recorded refusal", || {
            expect_refused(&client.space, to)?;
            let flows = self.expect(&format!("flows --refused -n default --port {port}"), 0)?;
            contains(&flows, &server.name)
        })
    }

    /// Also returns the address and the secret path of the URL.
    pub fn start_ui(&self, options: &str) -> Result<(Daemon, String, String)> {
        let plugin = self.start(&format!("ui {options}"))?;
        let (address, secret) = wait::until(TIMEOUT, "the URL", || {
            let log = plugin.log()?;
            let url = log
                .strip_prefix("http://")
                .and_then(|it| it.strip_suffix("/#map\n"));
            let (address, secret) = url
                .and_then(|url| url.split_once('/'))
                .context(log.clone())?;
            Ok((address.to_owned(), secret.to_owned()))
        })?;
        Ok((plugin, address, secret))
    }

    pub fn expect_no_privileged_pod(&self) -> Result {
        let pods = self.cluster.kubectl().list(PRIVILEGED_PODS)?;
        ensure!(pods.is_empty(), "{pods:?}");
        Ok(())
    }
}

pub fn contains(text: &str, part: &str) -> Result {
    ensure!(text.contains(part), "no {part:?} in:\n{text}");
    Ok(())
}

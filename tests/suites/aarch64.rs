//! The programs for aarch64, which `make release` builds on other machines, run in qemu-user.

use anyhow::ensure;
use lab::{Case, Command, Need, Node, Result, cases, find};
use serde_json::{Value, json};

const QEMU: &str = "qemu-aarch64-static";
const PLUGINS: &str = "aarch64/heddle-cni";
const DAEMON: &str = "aarch64/heddle";

pub fn cases() -> Vec<Case> {
    cases![
        [Need::Program(QEMU)];
        plugins_lease_addresses: [Need::Shipped(PLUGINS)],
        configuration_is_created_and_checked: [Need::Shipped(DAEMON)],
    ]
}

/// VERSION, ADD and DEL of `host-local`.
fn plugins_lease_addresses() -> Result {
    let node = Node::new("n1")?;
    let call = |command: &str| -> Result<Command> {
        let mut plugin = node.command(QEMU);
        plugin.args(["-0", "/opt/cni/bin/host-local"]);
        plugin.args([find::shipped(PLUGINS)?]);
        let variables = [
            ("CNI_COMMAND", command),
            ("CNI_CONTAINERID", "c1"),
            ("CNI_NETNS", "/run/netns/c1"),
            ("CNI_IFNAME", "eth0"),
            ("CNI_PATH", "/opt/cni/bin"),
        ];
        for (name, value) in variables {
            plugin.env(name, value);
        }
        let ipam = json!({"type": "host-local", "ranges": [[{"subnet": "10.1.0.0/24"}]]});
        let conf = json!({"cniVersion": "1.0.0", "name": "lab", "type": "bridge", "ipam": ipam});
        plugin.stdin(conf.to_string());
        Ok(plugin)
    };
    let versions: Value = serde_json::from_str(&call("VERSION")?.ok()?)?;
    let versions = versions["supportedVersions"].to_string();
    ensure!(versions.contains("1.1.0"), "{versions}");
    let added: Value = serde_json::from_str(&call("ADD")?.ok()?)?;
    ensure!(added["ips"][0]["address"] == "10.1.0.2/24", "{added}");
    let is_leased = || node.run(|| std::fs::exists("/var/lib/cni/networks/lab/10.1.0.2"));
    ensure!(is_leased()?, "there is no lease");
    call("DEL")?.ok()?;
    ensure!(!is_leased()?, "the lease remains");
    Ok(())
}

fn configuration_is_created_and_checked() -> Result {
    let node = Node::new("n1")?;
    let heddle = |arguments: &str| {
        let mut command = node.command(QEMU);
        command.args([find::shipped(DAEMON)?]);
        command.args(arguments.split(' ')).ok()
    };
    heddle("config init")?;
    let config = heddle("config check")?;
    ensure!(config.contains("vxlan_port = 8472"), "{config}");
    Ok(())
}

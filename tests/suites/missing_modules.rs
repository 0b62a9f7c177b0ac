//! A kernel that does not load its modules automatically: the errors of the plugins name the
//! missing ones.
//!
//! The cases change the kernel that all namespaces share, so they run only in a virtual machine, in
//! order.
use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Internet};
use lab::{Case, Need, Node, Plugins, Result, cases, conf, wait, with_prev};
use serde_json::{Value, json};

use crate::flows::command::listing;
use crate::join::expect_refusal;
use crate::network_policy::attempt::Outcome;
use crate::network_policy::testbed::{Testbed, policy};

pub fn cases() -> Vec<Case> {
    cases![
        [Need::HeddleCni, Need::VirtualMachine];
        errors_name_the_modules_of_links,
        errors_name_the_modules_of_rules,
        required_encryption_names_its_module: [Need::Heddle],
        init_and_join_stop_without_a_module: [Need::Heddle],
        doctor_and_status_name_missing_modules: [Need::Heddle],
        policies_work_without_the_modules_for_flows: [Need::Heddle],
    ]
}

fn errors_name_the_modules_of_links() -> Result {
    let uplink = json!({"master": "uplink", "vlanId": 100});
    for (kind, keys) in [
        ("dummy", json!({})),
        ("tap", json!({})),
        ("bridge", json!({})),
        ("ptp", json!({})),
        ("macvlan", uplink.clone()),
        ("ipvlan", uplink.clone()),
        ("vlan", uplink),
    ] {
        let ipam = json!({"ipam": {"type": "host-local", "subnet": "10.88.0.0/24"}});
        add_after_loading_modules(&conf::with(conf::plugin(kind, keys), ipam))?;
    }
    add_after_loading_modules(&conf::plugin("vrf", json!({"vrfname": "blue"})))
}

fn errors_name_the_modules_of_rules() -> Result {
    let ports = json!([{"hostPort": 80, "containerPort": 80, "protocol": "tcp"}]);
    add_after_loading_modules(&conf::bridge(json!({"ipMasq": true})))?;
    add_after_loading_modules(&conf::plugin(
        "portmap",
        json!({"runtimeConfig": {"portMappings": ports}}),
    ))?;
    add_after_loading_modules(&conf::plugin("firewall", json!({})))
}

/// The daemon does not start, but the node is closed. `heddle init` refuses to write such a
/// configuration.
fn required_encryption_names_its_module() -> Result {
    fs::write("/proc/sys/kernel/modprobe", "\n")?;
    sh(
        Node::new("modules")?.space(),
        "modprobe -a veth bridge nft_ct nft_fib_inet",
    )?;
    let cluster = Cluster::new("membership = \"static\"\nencryption = \"required\"")?;
    let member = &cluster.members[0];
    let output = member.heddle("daemon").output()?;
    ensure!(output.stderr.contains("modprobe wireguard"), "{output:?}");
    sh(member.node.space(), "nft list table inet heddle_encryption")?;

    let host = &cluster.members[1];
    host.node.run(|| fs::remove_dir_all("/etc/heddle"))?;
    let init = "init --no-install --node-name n2 --encrypt";
    expect_refusal(host, init, "this kernel has no WireGuard")
}

/// The issuer is gone, so `join` names the module only if it checks before it asks.
fn init_and_join_stop_without_a_module() -> Result {
    fs::write("/proc/sys/kernel/modprobe", "\n")?;
    let load = "modprobe -a veth bridge vxlan nft_ct nft_chain_nat nft_masq nft_nat nft_fib_inet";
    sh(Node::new("modules")?.space(), load)?;
    let internet = Internet::new()?;
    let mut issuer = internet.server("n1", 11)?;
    let host = internet.server("n2", 12)?;
    issuer.heddle("init --no-install --node-name n1").ok()?;
    sh(
        issuer.node.space(),
        "sed -i 's/^names = true/names = false/' /etc/heddle/heddle.toml",
    )?;
    issuer.start()?;
    issuer.wait_ready(0)?;
    let join = host.join_command(&issuer)?;
    let init = "init --no-install --node-name n2";
    let unload = |module| {
        // The kernel deletes the namespaces of earlier cases and probes in the background.
        wait::until(Duration::from_secs(120), module, || {
            sh(host.node.space(), &format!("rmmod {module}"))
        })
    };
    drop(issuer);
    unload("nft_nat")?;
    expect_refusal(&host, init, "nft_nat")?;
    unload("vxlan")?;
    expect_refusal(&host, init, "modprobe -a vxlan")?;
    expect_refusal(&host, &join, "modprobe -a vxlan")
}

/// The daemon's tables need the first one, and `portmap` both.
fn doctor_and_status_name_missing_modules() -> Result {
    fs::write("/proc/sys/kernel/modprobe", "\n")?;
    let load = "modprobe -a veth bridge vxlan nft_ct nft_chain_nat nft_masq nft_nat nft_fib_inet";
    sh(Node::new("modules")?.space(), load)?;
    let cluster = Cluster::new("membership = \"static\"")?;
    let member = &cluster.members[0];
    let node = member.node.space();
    sh(node, "echo {} >/run/ready")?;
    let bridge = conf::bridge(json!({"sourceCheck": true, "statusFile": "/run/ready"}));
    for (module, conf) in [
        ("nft_fib_inet", bridge),
        ("nft_nat", conf::plugin("portmap", json!({}))),
    ] {
        // The kernel deletes the namespaces of earlier cases and probes in the background.
        wait::until(Duration::from_secs(120), module, || {
            sh(node, &format!("rmmod {module}"))
        })?;
        let (code, message) = member.plugins.status(&conf)?.failure()?;
        ensure!(code == 50 && message.contains(module), "{message}");
        let findings = member.heddle("doctor --json").output()?.stdout;
        ensure!(findings.contains(module), "{findings}");
        sh(node, &format!("modprobe {module}"))?;
        member.plugins.status(&conf)?.done()?;
    }
    Ok(())
}

/// The remedy in the warning is enough to get the flows.
fn policies_work_without_the_modules_for_flows() -> Result {
    fs::write("/proc/sys/kernel/modprobe", "\n")?;
    let modules = Node::new("modules")?;
    let load = "modprobe -a veth bridge vxlan br_netfilter nft_ct nft_chain_nat nft_masq nft_nat nft_fib_inet nft_reject_inet \
        nft_meta_bridge nf_conntrack_netlink; ! grep -E '^(nft|nfnetlink)_log ' /proc/modules";
    sh(modules.space(), load)?;
    let mut testbed = Testbed::with(24, "flow_history = true")?;
    let client = testbed.add(0, "client", "app=client")?;
    let server = testbed.add(0, "server", "app=server")?;
    let _servers = testbed.serve(&server, &[80, 81])?;
    let spec = json!({"podSelector": {}, "ingress": [{"ports": [{"port": 80}]}]});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.wait_until_applied()?;
    testbed.expect(&client, &server, 80, Outcome::Connected)?;
    testbed.expect(&client, &server, 81, Outcome::Refused)?;

    let member = &mut testbed.members[0];
    let has_warning = |status: &Value| status["warnings"].to_string().contains("nfnetlink_log");
    member.wait_for("the warning", has_warning)?;
    sh(
        modules.space(),
        "modprobe -a nft_log nfnetlink_log nft_limit",
    )?;
    member.stop(false)?;
    member.start()?;
    let member = &testbed.members[0];
    member.wait_for("the end of the warning", |status| !has_warning(status))?;
    wait::until(Duration::from_secs(120), "a recorded refusal", || {
        testbed.expect(&client, &server, 81, Outcome::Refused)?;
        ensure!(!listing(member, "--refused")?.flows.is_empty());
        Ok(())
    })
}

/// Repeats ADD, and runs the command that each error contains, until ADD succeeds.
fn add_after_loading_modules(conf: &Value) -> Result {
    fs::write("/proc/sys/kernel/modprobe", "\n")?;
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    let pod = node.pod("pod")?;
    let kind = conf["type"].as_str().unwrap_or_default();
    // A chained plugin changes the interface that `bridge` has created.
    let conf = match conf.get("ipam") {
        Some(_) => conf.clone(),
        None => with_prev(
            conf,
            &plugins.add(&conf::bridge(json!({})), &pod)?.result()?,
        ),
    };
    if conf.get("master").is_some() {
        sh(
            node.space(),
            "ip link add uplink type veth peer name other; ip link set uplink up",
        )?;
    }
    let mut commands = Vec::new();
    loop {
        let reply = plugins.add(&conf, &pod)?;
        if reply.is_success() {
            return Ok(());
        }
        let (_, message) = reply.failure()?;
        let command = message
            .split('`')
            .find(|part| part.starts_with("modprobe "))
            .with_context(|| format!("{kind}: no module in {message:?}"))?
            .to_owned();
        ensure!(
            !commands.contains(&command),
            "{kind}: {command} does not solve {message:?}"
        );
        sh(node.space(), &command).with_context(|| message.clone())?;
        commands.push(command);
    }
}

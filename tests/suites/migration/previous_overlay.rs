//! Heddle next to another overlay that uses the same pod CIDRs. The suite `kubernetes` tests this
//! with flannel itself, if it is built.
use std::net::IpAddr;

use anyhow::ensure;
use lab::Result;
use lab::inspect::{ip, sh};
use lab::overlay::{Cluster, NODES, Placed};
use lab::probe::ping;

/// flannel's default name, VNI and port.
const DEVICE: &str = "flannel.1";
/// Heddle drops packets without VXLAN while its route to the sender is not in use.
const CONFIG: &str =
    "membership = \"static\"\nvni = 2\nrouting = \"vxlan\"\nprevious_devices = [\"flannel.1\"]";

/// Packets use the other overlay until a node deletes its routes. Pods are connected at each step,
/// also with a strict reverse path filter on all nodes.
pub fn old_routes_take_precedence_until_they_are_deleted() -> Result {
    switch_nodes(&start_beside_overlay(CONFIG)?, "vxlan.heddle", "vxlan")
}

/// Migrates nodes whose traffic Heddle must encrypt, as it must between public addresses.
pub fn switched_nodes_encrypt_and_reach_the_others() -> Result {
    let cluster = start_beside_overlay(&format!("{CONFIG}\ntrusted_networks = []"))?;
    let mut script = "sed -i".to_owned();
    for member in &cluster.members {
        let status = member.wait_for("a key", |status| status["encryption"].is_object())?;
        let (name, key) = (member.node.name(), &status["encryption"]["public_key"]);
        script += &format!(" -e '/^name = \"{name}\"/a wireguard_key = {key}'");
    }
    for member in &cluster.members {
        sh(
            member.node.space(),
            &format!("{script} /etc/heddle/nodes.toml"),
        )?;
    }
    switch_nodes(&cluster, "wg.heddle", "wireguard")
}

fn start_beside_overlay(config: &str) -> Result<Cluster> {
    let mut cluster = Cluster::new(config)?;
    cluster.write_nodes(&NODES)?;
    for (index, member) in cluster.members.iter().enumerate() {
        let script = format!(
            "sysctl -qw net.ipv4.conf.all.rp_filter=1\n{}",
            overlay(index)
        );
        sh(member.node.space(), &script)?;
    }
    cluster.start()?;
    Ok(cluster)
}

/// Deletes the old overlay's routes on one node after another, and checks that each switched node
/// sends through `heddle_device`, and only then shows `heddle_path`.
fn switch_nodes(cluster: &Cluster, heddle_device: &str, heddle_path: &str) -> Result {
    cluster.ready()?;
    let pods = cluster.pods()?;
    for switched in 0..=NODES.len() {
        if let Some(last) = switched.checked_sub(1) {
            let script = format!("ip route flush dev {DEVICE}");
            sh(cluster.members[last].node.space(), &script)?;
        }
        let findings = cluster.members[1].heddle("doctor").output()?.stdout;
        ensure!(!findings.contains("another program's route"), "{findings}");
        for (index, from) in pods.iter().enumerate() {
            let (expected, path) = if index < switched {
                (heddle_device, heddle_path)
            } else {
                (DEVICE, "vxlan")
            };
            cluster.members[index].wait_for(path, |status| {
                let mut peers = status["peers"].as_object().into_iter().flatten();
                peers.all(|(_, peer)| peer["path"] == path)
            })?;
            for to in pods.iter().filter(|to| to.addresses != from.addresses) {
                let device = device_to(from, to.addresses[0])?;
                ensure!(device == expected, "{device} instead of {expected}");
                ping(from.pod.space(), to.addresses[0])?;
            }
        }
    }
    Ok(())
}

/// `heddle gc` keeps the leases while the bridge has a pod of another plugin, because it cannot
/// know which one belongs to it.
pub fn leases_of_existing_pods_are_kept() -> Result {
    let cluster = Cluster::fixed("")?;
    let member = &cluster.members[0];
    let pod = member.add_pod("pod")?;
    let lease = "/var/lib/cni/networks/heddle/10.32.1.77";
    let script = format!(
        "ip link add foreign master cbr0 type veth peer name inside\n\
         printf 'c0ffee\\r\\neth0' >{lease}\n\
         touch -d '1 hour ago' {lease}"
    );
    sh(member.node.space(), &script)?;
    let left = || member.heddle("gc --dry-run --json").ok();
    ensure!(!left()?.contains("10.32.1.77"), "{}", left()?);
    sh(member.node.space(), "ip link delete foreign")?;
    ensure!(left()?.contains("10.32.1.77"), "{}", left()?);
    member.delete_pod(&pod.pod)
}

/// The device that the node of a pod uses for an address.
fn device_to(from: &Placed, to: IpAddr) -> Result<String> {
    let route = ip(from.pod.node().space(), &format!("route get {to}"))?;
    Ok(route[0]["dev"].as_str().unwrap_or_default().to_owned())
}

/// The commands that create what flannel creates on a node.
fn overlay(own: usize) -> String {
    let mac = |cidr: u8| format!("02:00:00:00:99:0{cidr}");
    let (_, endpoints, cidr) = NODES[own];
    let mut script = format!(
        "ip link add {DEVICE} up mtu 1450 address {} type vxlan id 1 local {} dev eth0 dstport 8472 nolearning\n\
         ip address add 10.32.{cidr}.0/32 dev {DEVICE}\n",
        mac(cidr),
        endpoints[0]
    );
    for (_, endpoints, cidr) in NODES.iter().filter(|node| node.2 != cidr) {
        let (mac, endpoint) = (mac(*cidr), endpoints[0]);
        script += &format!(
            "bridge fdb append {mac} dev {DEVICE} dst {endpoint} self permanent\n\
             ip neighbour add 10.32.{cidr}.0 lladdr {mac} dev {DEVICE} nud permanent\n\
             ip route add 10.32.{cidr}.0/24 via 10.32.{cidr}.0 dev {DEVICE} onlink\n"
        );
    }
    script
}

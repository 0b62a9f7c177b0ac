//! Tests WireGuard between three nodes. Whatever fails, no unencrypted packet with a pod's address
//! may appear on the underlay. Enabling encryption must not lose any packets.
pub mod changes;
mod faults;
mod kubernetes;
mod nodes;
mod restarts;
pub mod rotation;
mod services;
mod traffic;

use std::net::IpAddr;

use anyhow::{Context, ensure};
use ipnetwork::IpNetwork;
use lab::overlay::{CLUSTER, Cluster, Member, NEEDS, gossip_config};
use lab::probe::{Capture, Packet};
use lab::releases::PREVIOUS;
use lab::{Case, Need, Result, cases, wait};

const KEY_FILE: &str = "/var/lib/heddle/wireguard.key";

/// To turn on encryption, a cluster goes from this setting to [`EXPOSED`] and then [`REQUIRED`].
pub const TRUSTING: &str = r#"trusted_networks = ["0.0.0.0/0", "::/0"]"#;
pub const EXPOSED: &str = "trusted_networks = []";
pub const REQUIRED: &str = r#"encryption = "required""#;

pub fn cases() -> Vec<Case> {
    let needs = || {
        NEEDS.into_iter().chain([
            Need::Link("wireguard"),
            Need::Program("ip"),
            Need::Program("nft"),
        ])
    };
    cases![
        needs();
        traffic::all_packets_between_pods_are_encrypted,
        traffic::ipv6_underlay_carries_encrypted_packets,
        outsiders_reach_only_published_ports: [Need::Program("iptables")],
        services::services_are_encrypted,
        nodes::pods_reach_nodes_through_the_tunnel,
        nodes::connections_survive_the_end_of_a_direct_path,
        nodes::connections_survive_the_end_of_vxlan,
        faults::missing_kernel_objects_send_no_clear_packets,
        faults::stopped_daemon_sends_no_clear_packets,
        faults::lost_key_is_replaced,
        faults::crossed_handshakes_are_repeated: [Need::Qdisc("netem")],
        faults::nodes_without_a_key_are_not_reached,
        faults::held_port_interrupts_nothing,
        faults::pods_cannot_send_to_the_port,
        changes::encryption_is_enabled_without_loss,
        changes::removed_addresses_interrupt_no_others,
        restarts::booting_node_sends_no_clear_packets,
        restarts::daemon_is_killed_at_each_step_of_its_start: [Need::Program("strace")],
        rotation::keys_are_replaced_with_a_short_gap,
        rotation::key_stays_unless_all_connected_peers_can_learn_it,
        rotation::only_old_keys_are_replaced_automatically,
        rotation::daemon_is_killed_during_a_rotation,
        rotation::keys_are_replaced_beside_the_previous_release: [Need::Release(PREVIOUS)],
        kubernetes::annotations_publish_the_keys,
    ]
}

fn outsiders_reach_only_published_ports() -> Result {
    let config = "encryption = \"required\"\ndirect_access = []";
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], config))?;
    cluster.start()?;
    cluster.ready()?;
    crate::host::access::expect_boundary(&cluster)
}

/// Three ready nodes with gossip membership and this value of `encryption`.
fn cluster(encryption: &str) -> Result<Cluster> {
    cluster_with(&format!("encryption = \"{encryption}\""))
}

fn cluster_with(setting: &str) -> Result<Cluster> {
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], setting))?;
    cluster.start()?;
    cluster.ready()?;
    Ok(cluster)
}

fn public_key(member: &Member) -> Result<String> {
    let status = member.status()?;
    Ok(status["encryption"]["public_key"]
        .as_str()
        .context("no public key")?
        .to_owned())
}

pub fn wait_for_log(member: &Member, text: &str) -> Result {
    wait::until(wait::TIMEOUT, text, || {
        let log = member.log();
        ensure!(log.contains(text), "{log}");
        Ok(())
    })
}

/// Waits until the packets to all peers are encrypted, or none.
pub fn wait_for_path(member: &Member, is_encrypted: bool) -> Result {
    member.wait_for("the expected paths", |status| {
        let peers = status["peers"].as_object();
        let mut peers = peers.into_iter().flat_map(|peers| peers.values());
        status["ready"] == true
            && peers.all(|peer| {
                peer["state"] == "established" && (peer["path"] == "wireguard") == is_encrypted
            })
    })?;
    Ok(())
}

/// The packets on the underlay that contain the address of a pod, outside of WireGuard.
pub fn clear_packets(packets: &[Packet]) -> Result<Vec<&Packet>> {
    let cluster = CLUSTER.iter().map(|cidr| cidr.parse());
    let cluster: Vec<IpNetwork> = cluster.collect::<std::result::Result<_, _>>()?;
    let is_pod = |ip: IpAddr| cluster.iter().any(|cidr| cidr.contains(ip));
    let is_clear = |packet: &&Packet| {
        packet.vxlan.is_some()
            || packet
                .ips
                .is_some_and(|(from, to)| is_pod(from) || is_pod(to))
    };
    Ok(packets.iter().filter(is_clear).collect())
}

/// Stops a capture on the underlay, which must contain encrypted packets only.
pub fn expect_encrypted(capture: Capture, what: &str) -> Result {
    let packets = capture.stop()?;
    let clear = clear_packets(&packets)?;
    ensure!(
        clear.is_empty(),
        "{what}: {} clear packets: {:?}",
        clear.len(),
        Vec::from_iter(clear.iter().take(5).map(ToString::to_string))
    );
    ensure!(!packets.is_empty(), "{what}: nothing was captured");
    Ok(())
}

//! A running cluster with public addresses stops trusting them. n1 and n2 route directly to each
//! other, and reach n3 through VXLAN.
use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, Placed, gossip_config, ping_all};
use lab::probe::Capture;
use lab::{Result, Trust, wait};

use super::forgery::count_admitted;
use super::witness::{Chatter, plain_packets};
use super::{NO_TUNNELS, edit_config, wait_for_paths};
use crate::encryption::changes::Traffic;
use crate::encryption::wait_for_path;

/// A stateful firewall like ufw, which lets only replies reach the WireGuard port. The counter
/// proves that the rule sees packets.
const FIREWALL: &str = "nft -f - <<END
table inet firewall {
    chain input {
        type filter hook input priority filter
        ct state established,related accept
        udp dport 7950 counter drop
    }
}
END";

pub fn ends_encrypted_for_good() -> Result {
    let (mut cluster, pods) = plain_cluster()?;
    stop_trusting(&cluster, &pods)?;
    expect_no_return(&mut cluster, &pods)
}

pub fn passes_stateful_firewalls() -> Result {
    let (cluster, pods) = plain_cluster()?;
    for member in &cluster.members {
        sh(member.node.space(), FIREWALL)?;
    }
    stop_trusting(&cluster, &pods)?;
    let mut rules = String::new();
    for member in &cluster.members {
        rules += &sh(member.node.space(), "nft list table inet firewall")?;
    }
    ensure!(rules.matches("counter packets 0 ").count() < 3, "{rules}");
    Ok(())
}

fn plain_cluster() -> Result<(Cluster, Vec<Placed>)> {
    let trust = r#"trusted_networks = ["0.0.0.0/0", "::/0"]"#;
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], trust))?;
    for member in &cluster.members {
        member.node.space().set_trust(Trust::AsConfigured);
    }
    cluster.start()?;
    cluster.ready()?;
    wait_for_paths(&cluster.members[0], &[("n2", "direct"), ("n3", "vxlan")])?;
    let pods = cluster.pods()?;
    Ok((cluster, pods))
}

/// Changes the hosts one by one under traffic, and expects no loss.
fn stop_trusting(cluster: &Cluster, pods: &[Placed]) -> Result {
    let traffic = Traffic::start(pods, 2)?;
    for member in &cluster.members {
        member.heddle("config unset trusted_networks").ok()?;
        member.wait_ready(2)?;
    }
    wait_until_closed(cluster, pods)?;
    let capture = Capture::start(cluster.fabric.space(), None)?;
    ping_all(pods)?;
    let leaked = plain_packets(capture)?;
    ensure!(leaked.is_empty(), "after the handover: {leaked:?}");
    traffic.expect_no_loss("the handover")
}

/// Waits until all pairs are encrypted, and n1 has stopped admitting plain packets.
fn wait_until_closed(cluster: &Cluster, pods: &[Placed]) -> Result {
    for member in &cluster.members {
        wait_for_path(member, true)?;
    }
    wait::until(wait::TIMEOUT, "end of the handover", || {
        for peer in &pods[1..] {
            let admitted = count_admitted(&cluster.fabric, peer, &pods[0])?;
            ensure!(admitted == 0, "{admitted} plain packets are admitted");
        }
        Ok(())
    })
}

/// Checks that a pair of nodes never falls back to plain packets once it has been encrypted. n3 loses
/// its key, because a setting keeps it from running WireGuard. Then n1's WireGuard device is
/// deleted, which erases the record of its handshakes, and n1 restarts.
fn expect_no_return(cluster: &mut Cluster, pods: &[Placed]) -> Result {
    let n1 = pods[0].pod.node().space();
    let capture = Capture::start(cluster.fabric.space(), Some("n1"))?;
    Chatter::new([pods[0].pod.space(), n1], &pods[2].addresses)?.during(|| {
        restart_with(&mut cluster.members[2], &format!("1i {NO_TUNNELS}"))?;
        let member = &mut cluster.members[0];
        member.wait_for("n3 without a path", |status| {
            status["peers"]["n3"]["path"] == "none"
        })?;
        member.stop(true)?;
        sh(n1, "ip link delete wg.heddle")?;
        member.start()?;
        wait_for_paths(member, &[("n2", "wireguard")])
    })?;
    let mut leaked = plain_packets(capture)?;
    leaked.retain(|(_, to)| pods[2].addresses.contains(to));
    ensure!(leaked.is_empty(), "the pair has returned: {leaked:?}");
    let admitted = count_admitted(&cluster.fabric, &pods[2], &pods[0])?;
    ensure!(admitted == 0, "n1 admits {admitted} plain packets again");

    restart_with(&mut cluster.members[2], "1d")?;
    wait_until_closed(cluster, pods)
}

fn restart_with(member: &mut Member, edit: &str) -> Result {
    member.stop(false)?;
    edit_config(member, edit)?;
    member.start()
}

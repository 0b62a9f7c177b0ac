//! Gossip and probes on an underlay that loses, delays, reorders and duplicates packets.
use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use lab::Result;
use lab::inspect::sh;
use lab::overlay::{Cluster, gossip_config};

use crate::overlay::gossip::ALL_NODES;

/// The nodes get their CIDRs, and no route is removed later.
pub fn gossip_works_on_an_unreliable_underlay() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&ALL_NODES, "routing = \"vxlan\""))?;
    impair(
        &cluster,
        "delay 40ms 20ms loss 5% reorder 25% duplicate 10%",
    )?;
    cluster.start()?;
    cluster.ready()?;
    let route_changes = || -> Result<Vec<_>> {
        let members = cluster.members.iter();
        members
            .map(|member| Ok(member.status()?["changes"]["route"].as_u64()))
            .collect()
    };
    let before = route_changes()?;
    sleep(Duration::from_secs(30));
    cluster.ready()?;
    let after = route_changes()?;
    ensure!(
        before == after && !after.contains(&None),
        "{before:?}, then {after:?}"
    );
    Ok(())
}

/// Duplicated and reordered probes do not count as lost.
pub fn probes_measure_delay_and_loss() -> Result {
    let cluster = Cluster::fixed("")?;
    let member = &cluster.members[0];
    impair(&cluster, "delay 50ms 10ms reorder 10% duplicate 50%")?;
    sleep(Duration::from_secs(10));
    member.wait_for("the delay", |status| {
        let peer = &status["peers"]["n3"];
        let rtt = peer["rtt_us"].as_u64().unwrap_or_default();
        (60_000..200_000).contains(&rtt) && peer["loss_percent"] == 0
    })?;
    impair(&cluster, "loss 50%")?;
    member.wait_for("the loss", |status| {
        status["peers"]["n3"]["loss_percent"].as_u64() >= Some(20)
    })?;
    impair(&cluster, "loss 0%")?;
    cluster.ready()
}

/// Applies options of tc-netem(8) to the packets for each node.
fn impair(cluster: &Cluster, options: &str) -> Result {
    let script = format!(
        "for node in n1 n2 n3; do tc qdisc delete dev $node root || true; tc qdisc add dev $node root netem {options}; done"
    );
    sh(cluster.fabric.space(), &script).map(drop)
}

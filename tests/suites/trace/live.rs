//! `heddle trace --live`, which sends marked packets and observes them on each link.
use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member};
use lab::{Result, Snapshot, wait};
use serde_json::Value;

use super::{TIMEOUT, problem_hop, trace};

/// Marked packets are seen on every link, or up to the link before the loss, and nothing remains on
/// the node. The loss is caused by a foreign nftables rule in postrouting, which a trace without
/// packets does not evaluate.
pub fn marked_packets_are_seen_up_to_their_loss() -> Result {
    let cluster = Cluster::fixed("")?;
    cluster.members[0].close_open_pairs()?;
    let pods = cluster.pods()?;
    let member = &cluster.members[0];
    let beside = member.add_pod("beside")?;
    let address = |index: usize, family: usize| pods[index].addresses[family].to_string();
    let before = snapshot(member)?;
    for family in [0, 1] {
        let own = address(0, family);
        let paths = [
            (own.clone(), address(2, family), 5),
            (own.clone(), address(1, family), 4),
            (own.clone(), beside.addresses[family].to_string(), 4),
            ("node".to_owned(), own, 3),
        ];
        for (from, to, links) in paths {
            wait::until(TIMEOUT, "marked packets on every link", || {
                let (success, trace) = trace(member, &from, &format!("{to} --live"))?;
                let seen = seen_on_links(&trace);
                ensure!(
                    success
                        && seen.len() == links
                        && seen.iter().all(|seen| *seen)
                        && trace["live"]["is_answered"] == true,
                    "{from} -> {to}: {trace:#}"
                );
                Ok(())
            })?;
        }
    }
    snapshot(member)?.same_as(&before)?;

    let rule = "nft 'table inet foreign { chain drops { type filter hook postrouting priority 7; ip daddr 10.32.3.0/24 drop; }; }'";
    sh(member.node.space(), rule)?;
    let (from, to) = (address(0, 0), address(2, 0));
    let (success, without_packets) = trace(member, &from, &to)?;
    ensure!(success, "{without_packets:#}");
    let (success, trace) = trace(member, &from, &format!("{to} --live"))?;
    let hop = problem_hop(&trace)?;
    let reason = hop["problem"]["reason"].as_str().unwrap_or_default();
    ensure!(
        !success
            && hop["object"] == "vxlan vxlan.heddle"
            && reason.contains("captured at bridge cbr0, but not here")
            && trace["live"]["is_answered"] == false,
        "{trace:#}"
    );
    Ok(())
}

/// For each link of a trace, whether marked packets were seen on it.
fn seen_on_links(trace: &Value) -> Vec<bool> {
    let hops = trace["hops"].as_array().into_iter().flatten();
    hops.filter_map(|hop| hop["seen"].as_bool()).collect()
}

fn snapshot(member: &Member) -> Result<Snapshot> {
    Ok(Snapshot::of(member.node.space())?.without(&["/run/heddle", "/run/netns"]))
}

//! ADD and DEL with other pods on the same bridge.
use anyhow::Context;
use lab::{Node, Result, conf, wait_for_deletions};
use netlink::link::{self, Veth};
use netlink::netns::Netns;
use netlink::{Handle, Mac, sysctl};
use serde_json::json;

use crate::comparison::Comparison;
use crate::floor::Floor;
use crate::leases::growth;
use crate::row::{Findings, Line, Plot};
use crate::side::{Side, SideNode};
use crate::times::MEDIAN;
use crate::{is_quick, progress};

/// The number of other pods. A bridge has at most 1,024 ports (`BR_MAX_PORTS`).
const STEPS: [u16; 3] = [0, 250, 1_000];
const ROUNDS: usize = 30;

pub fn run(sides: &[Side]) -> Result<Findings> {
    // As in the network of the daemon. The reference plugins ignore the last two keys.
    let conf = conf::bridge(
        json!({"cniVersion": "1.0.0", "isDefaultGateway": true, "macFromAddress": true, "multicastSnooping": false}),
    );
    let (mut findings, mut lines) = (Findings::default(), Vec::<Line>::new());
    for pods in STEPS {
        if is_quick() && pods == STEPS[1] {
            continue;
        }
        progress(&format!("crowd: {pods} pods on the bridge"));
        let side_nodes: Vec<SideNode> =
            sides.iter().map(Side::on_new_node).collect::<Result<_>>()?;
        let floor = Floor::new()?;
        let mut comparison = Comparison::default();
        for side_node in &side_nodes {
            side_node.plugins.node().pod("pod")?;
            comparison.add(side_node, |side_node, samples| {
                for verb in ["ADD", "DEL"] {
                    samples.push(verb, side_node.side.timed(verb, &conf, "pod")?);
                }
                wait_for_deletions()
            });
        }
        comparison.floor(|samples| floor.round(samples));
        // The first round creates the bridge.
        comparison.warm_up()?;
        for side_node in &side_nodes {
            let node = side_node.plugins.node();
            if side_node.side.ours {
                // As the plugin does for its ports.
                node.run(|| sysctl::ensure("net/ipv6/conf/default/disable_ipv6", "1"))?;
            }
            fill(node, "cbr0", pods)?;
        }
        fill(floor.node(), "cbr0", pods)?;
        comparison.run(ROUNDS)?;
        for verb in ["ADD", "DEL"] {
            let id = format!("crowd.{}.{pods}", verb.to_lowercase());
            let what = format!("{verb} beside {pods} pods on the bridge");
            findings
                .rows
                .extend(comparison.rows(&id, &what, verb, MEDIAN));
        }
        comparison.points(&mut lines, "ADD", f64::from(pods.max(1)));
    }
    let what = "ADD beside 1,000 pods ÷ ADD beside none";
    let growth = growth("crowd.growth", what, &lines, 1.0, 1_000.0);
    findings.rows.extend(growth);
    findings.plots.push(Plot {
        file: "crowd",
        title: "ADD beside other pods on the bridge",
        x: "pods on the bridge (0 is drawn at 1)",
        y: "ADD, median (ms)",
        lines,
    });
    Ok(findings)
}

/// Attaches this number of veth pairs to a bridge. Their other ends are in one network namespace.
pub fn fill(node: &Node, bridge: &str, pods: u16) -> Result {
    let crowd = node.pod("crowd")?;
    // Duplicate address detection on a thousand interfaces would flood the bridge for seconds.
    crowd.run(|| sysctl::ensure("net/ipv6/conf/default/disable_ipv6", "1"))?;
    node.run(|| {
        let netns = Netns::open(crowd.netns())?;
        let mut host = Handle::new()?;
        let bridge = host.link(bridge)?.context("no bridge")?.index;
        let mac = |end: u8, number: u16| {
            let [high, low] = number.to_be_bytes();
            Mac::from([2, 9, 0, end, high, low])
        };
        for number in 0..pods {
            let (name, peer_name) = (format!("crowd{number}"), format!("eth{number}"));
            let veth = Veth {
                name: &name,
                peer_name: &peer_name,
                peer_netns: &netns,
                mtu: None,
                mac: mac(0, number),
                peer_mac: mac(1, number),
                master: Some(bridge),
                up: true,
            };
            host.execute(vec![veth.request()])?;
        }
        let mut inside = Handle::in_netns(&netns)?;
        let ends = inside.links()?;
        let ups = ends.iter().map(|end| link::set_up(end.index));
        Ok(inside.execute(ups.collect())?)
    })
}

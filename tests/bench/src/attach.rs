//! The CPU time of ADD and DEL in an isolated network, with the daemon's share.
use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Context;
use lab::overlay::{Cluster, Member, gossip_config};
use lab::{Node, Plugins, Pod, Result};
use serde_json::json;

use crate::row::{Findings, Row};
use crate::side::Side;
use crate::times::{MEDIAN, Times};
use crate::{cnitool, packet, progress};

const ROUNDS: usize = 20;
const OTHER_PODS: usize = 20;
const VERBS: [&str; 2] = ["add", "del"];
/// The daemon finishes its work for a call within this time.
const SETTLING: Duration = Duration::from_millis(700);

/// A node, with its times for each of [`VERBS`].
struct Contender<'a> {
    node: &'a Node,
    /// The member on this node, if there is one.
    daemons: &'a [Member],
    plugins: &'a Path,
    total: [Times; 2],
    daemon: [Times; 2],
}

pub fn run(sides: &[Side]) -> Result<Findings> {
    let peer = sides.iter().rfind(|side| !side.ours);
    let peer = peer.context("no reference plugins are installed")?;
    let reference = reference_node()?;
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], "names = true"))?;
    cluster.start()?;
    cluster.ready()?;
    let member = &cluster.members[..1];
    let mut contenders = [
        Contender::new(&member[0].node, member, cnitool::HEDDLE_PLUGINS.as_ref())?,
        Contender::new(&reference, &[], peer.directory())?,
    ];
    for round in 1..=ROUNDS {
        progress(&format!("attach: round {round} of {ROUNDS}"));
        for contender in &mut contenders {
            contender.measure(&format!("new{round}"))?;
        }
    }

    let [ours, theirs] = &contenders;
    let mut findings = Findings::default();
    for (index, verb) in VERBS.into_iter().enumerate() {
        let what = format!("{} in an isolated network", verb.to_uppercase());
        let total = format!("{what}: CPU time of plugins and daemon");
        let daemon = format!("{what}: the daemon's share");
        findings.rows.extend([
            Row::time(format!("attach.{verb}"), total, &ours.total[index], MEDIAN)
                .peer(&peer.name, theirs.total[index].micros(MEDIAN)),
            Row::time(
                format!("attach.{verb}.daemon"),
                daemon,
                &ours.daemon[index],
                MEDIAN,
            ),
        ]);
    }
    Ok(findings)
}

/// A node whose conflist also masquerades, publishes ports and isolates its bridge.
fn reference_node() -> Result<Node> {
    let node = Node::new("reference")?;
    // For `cnitool`.
    Plugins::heddle(&node)?;
    let conflist = json!({"cniVersion": "1.0.0", "name": "heddle", "plugins": [
        {
            "type": "bridge", "isDefaultGateway": true, "ipMasq": true, "hairpinMode": true,
            "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.88.0.0/24"}]]},
        },
        {"type": "portmap", "capabilities": {"portMappings": true}},
        {"type": "firewall", "ingressPolicy": "same-bridge"},
    ]});
    node.run(|| {
        fs::create_dir_all("/etc/cni/net.d")?;
        fs::write("/etc/cni/net.d/10-heddle.conflist", conflist.to_string())
    })?;
    Ok(node)
}

impl<'a> Contender<'a> {
    fn new(node: &'a Node, daemons: &'a [Member], plugins: &'a Path) -> Result<Self> {
        let contender = Self {
            node,
            daemons,
            plugins,
            total: Default::default(),
            daemon: Default::default(),
        };
        for number in 0..OTHER_PODS {
            contender.call("add", &node.pod(&format!("other{number}"))?)?;
        }
        Ok(contender)
    }

    fn call(&self, verb: &str, pod: &Pod) -> Result {
        let call = cnitool::Call {
            verb,
            pod,
            plugins: self.plugins,
            networks: Some("shop"),
            capabilities: json!({}),
        };
        self.node.run(|| call.run())
    }

    fn measure(&mut self, name: &str) -> Result {
        let pod = self.node.pod(name)?;
        for (index, verb) in VERBS.into_iter().enumerate() {
            let before = (cnitool::cpu_time()?, packet::cpu_time(self.daemons)?);
            self.call(verb, &pod)?;
            sleep(SETTLING);
            let daemon = packet::cpu_time(self.daemons)? - before.1;
            self.total[index].push(cnitool::cpu_time()? - before.0 + daemon);
            self.daemon[index].push(daemon);
        }
        Ok(())
    }
}

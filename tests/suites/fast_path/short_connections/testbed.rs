//! A *testbed* is a cluster that contains the pairs' hosts. It plays plans and applies their
//! events.
use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::inspect::{sh, wait_for_final_addresses};
use lab::kubernetes::{FakeApiServer, FakeObjects};
use lab::overlay::{Cluster, Member, Placed, ping_all};
use lab::{Node, Result, Space};
use serde_json::{Value, json};

use super::pair::{Observation, Player};
use super::plan::{Event, Host, Mode, Outage, Pair, Plan};
use super::{in_parallel, rules};
use crate::fast_path::traffic::{DROP_INVALID, wait_for_links};
use crate::network_policy::testbed::{policy, send_all_errors, wait_until_applied};

/// How long a change of the firewall or the routes may take to reach the fast path, according to
/// the manual.
const CHANGE_DELAY: Duration = Duration::from_secs(2);
/// The first two sysctls keep a connection's behaviour independent of the timing of earlier
/// connections. The third raises the limit on TIME_WAIT sockets, whose default is low on a machine
/// with little memory. Above that limit, a retransmitted FIN is answered with a RST.
const HOST_SETTINGS: &str = "sysctl -qw net.ipv4.tcp_invalid_ratelimit=0 net.ipv4.tcp_no_metrics_save=1 net.ipv4.tcp_max_tw_buckets=1000000";
/// Keeps the conntrack entries of closed connections for a whole seed. With the default of ten
/// seconds, they could expire partway through.
const NODE_SETTINGS: &str = "sysctl -qw net.netfilter.nf_conntrack_tcp_timeout_close=120";
const FORGET_MTUS: &str = "ip -4 route flush cache; ip -6 route flush cache";

pub type Hosts = BTreeMap<Host, Space>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Path {
    Slow,
    Fast,
}

/// The result of playing a plan.
pub struct Record {
    /// One log for each pair.
    pub logs: Vec<Vec<Observation>>,
    /// How many packets other than SYNs passed through the nodes' forward chains during the steps
    /// that have `is_counted` set.
    pub burst_packets: u64,
}

pub struct Testbed {
    hosts: Hosts,
    nodes: Nodes,
}

/// The part of a testbed that events change.
struct Nodes {
    cluster: Cluster,
    path: Path,
    outages: BTreeMap<usize, Outage>,
    small_mtu: Option<Host>,
    api: Option<(FakeObjects, FakeApiServer)>,
}

impl Testbed {
    pub fn start(mode: Mode, path: Path) -> Result<Self> {
        let mut nodes = Nodes::start(mode, path)?;
        let pods = Host::PODS.map(|host| nodes.add_pod(host));
        let pods: Vec<Placed> = pods.into_iter().collect::<Result<_>>()?;
        let outside = Node::new("outside")?;
        nodes.cluster.fabric.join(&outside, 2, 99)?;
        let spaces = pods.iter().map(|placed| placed.pod.space().clone());
        let mut hosts: Hosts = Host::PODS.into_iter().zip(spaces).collect();
        hosts.insert(Host::Outside, outside.space().clone());

        let router = nodes.cluster.fabric.space();
        nft(router, &rules::loss("bridge"))?;
        send_all_errors(router)?;
        for space in hosts.values() {
            nft(space, &rules::loss("inet"))?;
            sh(space, HOST_SETTINGS)?;
            wait_for_final_addresses(space)?;
        }
        for member in &nodes.cluster.members {
            let space = member.node.space();
            sh(space, &format!("{DROP_INVALID}\n{NODE_SETTINGS}"))?;
            send_all_errors(space)?;
            wait_for_final_addresses(space)?;
        }
        nodes.recover()?;
        ping_all(&pods)?;
        Ok(Self { hosts, nodes })
    }

    pub fn play(&mut self, plan: &Plan) -> Result<Record> {
        let Self { hosts, nodes } = self;
        nodes.set_services(&plan.pairs, |pair| pair.server)?;
        nodes.nft_everywhere(|_| rules::firewall(plan.open_ports.as_deref()))?;
        let mut players = in_parallel(&plan.pairs, |pair| Player::new(pair, hosts))?;
        let mut burst_packets = 0;
        for (number, step) in plan.steps.iter().enumerate() {
            nodes.apply(&step.before, plan)?;
            let is_delayed = |event| matches!(event, &Event::Firewall(_) | &Event::MoveEndpoints);
            // Before the first step, no node has cached a verdict for the pairs, so there is no
            // need to wait.
            if number > 0 && step.before.iter().any(is_delayed) {
                let deadline = Instant::now() + CHANGE_DELAY;
                in_parallel(&mut players, |player| player.keep_warm(deadline))?;
            }
            let packets_before = step.is_counted.then(|| nodes.forwarded_packets());
            thread::scope(|scope| {
                let events = scope.spawn(|| nodes.apply(&step.during, plan));
                let scripts = players.iter_mut().zip(&step.scripts);
                in_parallel(scripts, |(player, script)| player.play(number, script))?;
                events.join().unwrap()
            })
            .with_context(|| format!("step {number}"))?;
            if let Some(packets_before) = packets_before {
                burst_packets += nodes.forwarded_packets()? - packets_before?;
            }
        }
        let logs = players.into_iter().map(|player| player.log).collect();
        nodes.reset()?;
        in_parallel(hosts.values(), |space| sh(space, FORGET_MTUS))?;
        Ok(Record {
            logs,
            burst_packets,
        })
    }
}

impl Nodes {
    fn start(mode: Mode, path: Path) -> Result<Self> {
        let config = match path {
            Path::Slow => "fast_path = false",
            Path::Fast => "",
        };
        let (cluster, api) = match mode {
            Mode::Static => (Cluster::fixed(config)?, None),
            Mode::Kubernetes => {
                let objects = FakeObjects::default();
                objects.set("namespaces", json!({"metadata": {"name": "default"}}));
                let config = format!("network_policy = true\n{config}");
                let (mut cluster, server) = Cluster::on_kubernetes(&config, &objects, |_| {})?;
                cluster.start()?;
                cluster.ready()?;
                (cluster, Some((objects, server)))
            }
        };
        Ok(Self {
            cluster,
            path,
            outages: BTreeMap::new(),
            small_mtu: None,
            api,
        })
    }

    fn add_pod(&self, host: Host) -> Result<Placed> {
        let member = &self.cluster.members[host.node()];
        let name = format!("{host:?}").to_lowercase();
        let addresses = [0, 1].map(|family| host.address(family));
        if let Some((objects, _)) = &self.api {
            let pod = json!({
                "metadata": {"name": name, "namespace": "default", "uid": name},
                "spec": {"nodeName": member.node.name()},
                "status": {"phase": "Running", "podIPs": addresses.map(|ip| json!({"ip": ip}))},
            });
            objects.set("pods", pod);
        }
        let placed =
            member.add_pod_with_args(&name, &format!("IgnoreUnknown=1;K8S_POD_UID={name}"))?;
        ensure!(placed.addresses == addresses, "{placed:?}");
        Ok(placed)
    }

    fn apply(&mut self, events: &[Event], plan: &Plan) -> Result {
        for event in events {
            match event {
                Event::Firewall(rules) => {
                    for (node, rule) in rules {
                        nft(self.cluster.members[*node].node.space(), &rule.to_string())?;
                    }
                }
                Event::Policy(direction, ports) => self.set_policy(direction, ports)?,
                Event::MoveEndpoints => {
                    self.set_services(&plan.pairs, |pair| pair.second_endpoint)?
                }
                Event::SmallMtu(host) => {
                    self.change_small_mtu_routes("add", *host)?;
                    self.small_mtu = Some(*host);
                }
                Event::Daemons(outage, positions) => self.interrupt(*outage, positions)?,
                Event::Recover => self.recover()?,
                Event::Wait(time) => thread::sleep(*time),
            }
        }
        Ok(())
    }

    fn set_policy(&self, direction: &str, ports: &[u16]) -> Result {
        let (objects, _) = self.api.as_ref().context("no API server")?;
        let ports: Vec<Value> = ports.iter().map(|port| json!({"port": port})).collect();
        let mut spec = json!({"podSelector": {}, "policyTypes": [direction]});
        spec[direction.to_lowercase()] = json!([{"ports": ports}]);
        objects.set("networkpolicies", policy("ports", &spec));
        wait_until_applied(objects, &self.cluster.members)
    }

    fn set_services(&self, pairs: &[Pair], endpoint: fn(&Pair) -> Host) -> Result {
        self.nft_everywhere(|node| rules::services(pairs, node, endpoint))
    }

    fn change_small_mtu_routes(&self, verb: &str, host: Host) -> Result {
        let (space, link) = match host {
            Host::Outside => (self.cluster.fabric.space(), "sw2"),
            _ => (self.cluster.members[host.node()].node.space(), "cbr0"),
        };
        for address in [0, 1].map(|family| host.address(family)) {
            sh(
                space,
                &format!("ip route {verb} {address} dev {link} mtu lock 1300"),
            )?;
        }
        Ok(())
    }

    fn interrupt(&mut self, outage: Outage, positions: &[usize]) -> Result {
        self.outages
            .extend(positions.iter().map(|position| (*position, outage)));
        let members = self.cluster.members.iter_mut().enumerate();
        let affected = members.filter(|(position, _)| positions.contains(position));
        in_parallel(affected, |(_, member)| match outage {
            Outage::Pause => member.pause(true),
            Outage::Terminate | Outage::Kill => member.stop(outage == Outage::Kill),
        })
        .map(drop)
    }

    fn recover(&mut self) -> Result {
        for (position, outage) in std::mem::take(&mut self.outages) {
            let member = &mut self.cluster.members[position];
            match outage {
                Outage::Pause => member.pause(false)?,
                Outage::Terminate | Outage::Kill => member.start()?,
            }
        }
        self.cluster.ready()?;
        let members = &self.cluster.members;
        for (member, peer) in members.iter().zip(["n2", "n1"]) {
            member.wait_for("the direct path", |status| {
                status["peers"][peer]["path"] == "direct"
            })?;
        }
        if self.path == Path::Fast {
            for (member, pods) in members.iter().zip([2, 1, 1]) {
                wait_for_links(member, pods)?;
            }
        }
        Ok(())
    }

    /// Undoes the changes that the next plan would not overwrite.
    fn reset(&mut self) -> Result {
        if !self.outages.is_empty() {
            self.recover()?;
        }
        if let Some(host) = self.small_mtu.take() {
            self.change_small_mtu_routes("delete", host)?;
        }
        if let Some((objects, _)) = &self.api {
            // Don't delete the policy, but make it select no pod. `wait_until_applied` waits for
            // the daemons to report the latest resource version, and a restarted daemon would never
            // learn the version of a deletion.
            let selects_no_pod = json!({"podSelector": {"matchLabels": {"app": "none"}}});
            objects.set("networkpolicies", policy("ports", &selects_no_pod));
            wait_until_applied(objects, &self.cluster.members)?;
        }
        let flush = |member: &Member| sh(member.node.space(), "conntrack -F");
        in_parallel(&self.cluster.members, flush).map(drop)
    }

    fn forwarded_packets(&self) -> Result<u64> {
        let counts = in_parallel(&self.cluster.members, |member| {
            let chain = sh(member.node.space(), "nft list chain inet admin forward")?;
            let (_, counter) = chain.split_once("counter packets ").context("no counter")?;
            Ok(counter.split(' ').next().unwrap().parse::<u64>()?)
        })?;
        Ok(counts.iter().sum())
    }

    /// Runs nft commands on all nodes. `commands` is called with each node's index.
    fn nft_everywhere(&self, commands: impl Fn(usize) -> String + Sync) -> Result {
        let members = self.cluster.members.iter().enumerate();
        in_parallel(members, |(node, member)| {
            nft(member.node.space(), &commands(node))
        })
        .map(drop)
    }
}

fn nft(space: &Space, commands: &str) -> Result {
    space
        .command("nft")
        .args(["-f", "-"])
        .stdin(commands)
        .ok()
        .map(drop)
}

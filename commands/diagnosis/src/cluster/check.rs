//! Finds the paths between nodes that lose packets, and the most likely cause.
//!
//! Each node reports which packets fail to reach it. A member can report anything, so we ignore
//! unknown node names and flag any report that the sender contradicts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::IpFamily;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::channel::summary::{Losses, Summary};
use node_api::config::{Config, Encryption, Routing};
use node_api::status::Status;
use serde::Serialize;

use super::Node;
use crate::addresses::overlay_address;

/// The result for all nodes.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Connectivity {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of paths between nodes. Each pair of nodes has one path per direction and shared
    /// address family.
    pub paths: usize,
    /// The problems that were found.
    pub problems: Vec<PathProblem>,
}

/// Paths that lose packets with the same cause, or a node whose paths are unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(
    feature = "schemas",
    derive(schemars::JsonSchema),
    schemars(rename = "Problem")
)]
pub struct PathProblem {
    /// The nodes that send the packets; empty if the paths are unknown.
    pub from: Vec<String>,
    /// The nodes that do not receive the packets, or whose paths are unknown.
    pub to: Vec<String>,
    /// The address families.
    pub families: Vec<IpFamily>,
    /// The most probable cause.
    pub cause: String,
    /// How to fix the problem.
    pub remedy: String,
}

/// How a path loses packets. All paths in a [`PathProblem`] share the same `Loss`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Loss {
    families: BTreeSet<IpFamily>,
    lost: LostPackets,
    /// Whether the sender claims to get replies, in which case one of the two reports is wrong.
    is_contradicted: bool,
}

/// Which packets a path loses. The variants are in output order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LostPackets {
    All,
    OnlyLarge,
}

/// A set of paths between nodes, as a map from each receiver's name to its senders' names.
type SendersByReceiver<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Evaluates the summaries of all nodes. `status` is the local node's status.
pub fn check(status: &Status, config: &Config, nodes: &[Node]) -> Connectivity {
    let checker = Checker {
        status,
        config,
        cidrs: cidrs(status),
        reports: reports(nodes),
    };
    Connectivity {
        nodes: nodes.len(),
        paths: checker.count_paths(IpFamily::Ipv4) + checker.count_paths(IpFamily::Ipv6),
        problems: checker.problems(nodes),
    }
}

/// The pod CIDRs of this node and its peers, keyed by node name.
fn cidrs(status: &Status) -> BTreeMap<&str, &[IpNetwork]> {
    let mut cidrs = BTreeMap::new();
    for (name, peer) in &status.peers {
        cidrs.insert(name.as_str(), peer.pod_cidrs.as_slice());
    }
    cidrs.insert(status.node.as_str(), status.pod_cidrs.as_slice());
    cidrs
}

/// The reports from nodes that responded, keyed by node name.
fn reports(nodes: &[Node]) -> BTreeMap<&str, &Summary> {
    nodes
        .iter()
        .filter_map(|node| Some((node.name.as_str(), node.summary.as_ref()?)))
        .collect()
}

/// One problem that lists all nodes that did not respond; `None` if all responded.
fn silent_nodes(nodes: &[Node]) -> Option<PathProblem> {
    let silent = nodes.iter().filter(|node| node.summary.is_none());
    let names: Vec<&str> = silent.map(|node| node.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        unknown_paths(
            &names,
            "no response: the node is off or disconnected, or its daemon is not running",
            "heddle doctor shows which of them is the cause",
        )
    })
}

/// What we know about the nodes. Both maps are keyed by node name.
struct Checker<'a> {
    status: &'a Status,
    config: &'a Config,
    cidrs: BTreeMap<&'a str, &'a [IpNetwork]>,
    reports: BTreeMap<&'a str, &'a Summary>,
}

impl<'a> Checker<'a> {
    /// Counts the paths in an address family: one per ordered pair of nodes that have the family.
    fn count_paths(&self, family: IpFamily) -> usize {
        let nodes = self
            .cidrs
            .keys()
            .filter(|name| self.address(name, family).is_some())
            .count();
        nodes * nodes.saturating_sub(1)
    }

    /// All problems: first nodes without a report, then lost packets, then gaps in the reports.
    fn problems(&self, nodes: &[Node]) -> Vec<PathProblem> {
        let mut problems = Vec::from_iter(silent_nodes(nodes));
        let losses = self.losses();
        for (loss, paths) in &losses {
            problems.extend(self.group_paths(loss, paths.clone()));
        }
        for (name, report) in &self.reports {
            problems.extend(self.gaps_in_report(name, report, &losses));
        }
        problems
    }

    /// The paths that lose packets, by the kind of loss.
    fn losses(&self) -> BTreeMap<Loss, SendersByReceiver<'a>> {
        let mut losses: BTreeMap<Loss, SendersByReceiver> = BTreeMap::new();
        for (&to, report) in &self.reports {
            for ((from, lost), families) in self.lost_families(to, &report.losses) {
                // If no packet of any family arrives, the sender cannot get replies. With a partial
                // loss, it can.
                let is_total = lost == LostPackets::All
                    && families.is_superset(&self.common_families(from, to));
                let loss = Loss {
                    families,
                    lost,
                    is_contradicted: is_total && self.receives_replies(from, to),
                };
                let paths = losses.entry(loss).or_default();
                paths.entry(to).or_default().insert(from);
            }
        }
        losses
    }

    /// Regroups `receiver`'s report into the affected families per sender and kind of loss. Senders
    /// without a report of their own are skipped, because no packets are expected from them.
    fn lost_families(
        &self,
        receiver: &str,
        reported: &Losses,
    ) -> BTreeMap<(&'a str, LostPackets), BTreeSet<IpFamily>> {
        let lists = [
            (IpFamily::Ipv4, LostPackets::All, &reported.ipv4.all),
            (IpFamily::Ipv4, LostPackets::OnlyLarge, &reported.ipv4.large),
            (IpFamily::Ipv6, LostPackets::All, &reported.ipv6.all),
            (IpFamily::Ipv6, LostPackets::OnlyLarge, &reported.ipv6.large),
        ];
        let mut families: BTreeMap<_, BTreeSet<IpFamily>> = BTreeMap::new();
        for (family, lost, senders) in lists {
            for sender in senders {
                if let Some((&sender, _)) = self.reports.get_key_value(sender.as_str())
                    && sender != receiver
                {
                    families.entry((sender, lost)).or_default().insert(family);
                }
            }
        }
        families
    }

    /// Whether the node `name` reports that `peer` replies to its probes.
    fn receives_replies(&self, name: &str, peer: &str) -> bool {
        let Some(summary) = self.reports.get(name) else {
            return false;
        };
        // A summary lists only as many unreachable peers as fit into its datagram.
        let accounted_for = summary.established.checked_add(summary.unreachable.len());
        let lists_all = accounted_for == Some(summary.peers);
        lists_all && !summary.unreachable.iter().any(|listed| listed == peer)
    }

    /// Groups paths with the same loss into problems: one for each sender that reaches no node,
    /// then one for each receiver of the remaining paths. If all paths from or to a node lose
    /// packets, that node is to blame.
    fn group_paths(&self, loss: &Loss, mut paths: SendersByReceiver<'a>) -> Vec<PathProblem> {
        let other_nodes = self.reports.len().saturating_sub(1);
        // With only two nodes, either of them can be the cause.
        let can_find_culprit = other_nodes > 1;
        let mut problems = Vec::new();
        if can_find_culprit && !loss.is_contradicted {
            for (sender, receivers) in receivers_by_sender(&paths) {
                if receivers.len() != other_nodes {
                    continue;
                }
                problems.push(self.problem(loss, &[sender], &receivers, Some(sender)));
                for senders in paths.values_mut() {
                    senders.remove(sender);
                }
            }
        }
        for (receiver, senders) in paths {
            if senders.is_empty() {
                continue;
            }
            let senders = Vec::from_iter(senders);
            let is_culprit = can_find_culprit && senders.len() == other_nodes;
            problems.push(self.problem(
                loss,
                &senders,
                &[receiver],
                is_culprit.then_some(receiver),
            ));
        }
        problems
    }

    /// Describes the paths from the nodes in `from` to the nodes in `to`. Neither list may be
    /// empty. `culprit` is the node whose paths all lose packets. The messages use the first path
    /// as an example.
    fn problem(
        &self,
        loss: &Loss,
        from: &[&str],
        to: &[&str],
        culprit: Option<&str>,
    ) -> PathProblem {
        let sender = from[0];
        let receiver = to[0];
        // The address family to use as the example in messages.
        let family = if loss.families.contains(&IpFamily::Ipv4) {
            IpFamily::Ipv4
        } else {
            IpFamily::Ipv6
        };
        let place = match culprit {
            Some(culprit) => format!("on {culprit} or at its uplink"),
            None => format!("on {sender}, on {receiver} or between them"),
        };
        let trace = match self.address(receiver, family) {
            Some(address) => format!("on {sender}: heddle trace node {address}"),
            None => format!("on {sender}: heddle trace node ADDRESS"),
        };
        let problem = |cause: String, remedy: String| PathProblem {
            from: owned(from),
            to: owned(to),
            families: loss.families.iter().copied().collect(),
            cause,
            remedy,
        };
        if loss.is_contradicted {
            return problem(
                format!(
                    "the reports of the nodes contradict each other: {receiver} receives no packets, but {sender} receives replies to them"
                ),
                format!("on {sender} and {receiver}: heddle doctor; heddle peers"),
            );
        }
        if loss.lost == LostPackets::OnlyLarge {
            return problem(
                format!("only small packets arrive: a link {place} has a smaller MTU"),
                format!("on {sender}: heddle doctor, which measures the MTU of the path"),
            );
        }
        let other_family_works = loss.families.len() < self.common_families(sender, receiver).len();
        if other_family_works {
            let other = family.choose(IpFamily::Ipv6, IpFamily::Ipv4);
            let cause = format!(
                "no packets arrive, but those of {other} do: a firewall, a route or a sysctl {place} drops {family}"
            );
            return problem(cause, trace);
        }
        let cause = format!("no packets arrive: a firewall or a route {place} drops them");
        let ports = self.ports(sender, receiver).iter().join(" or ");
        if ports.is_empty() {
            return problem(cause, trace);
        }
        let remedy = format!("{trace}; allow UDP port {ports} from {sender} to {receiver}");
        problem(cause, remedy)
    }

    /// The UDP ports that traffic between two nodes may use. A node's report does not say which of
    /// its peers use WireGuard. If neither node is the local one, we therefore infer the ports from
    /// the local node's paths to them.
    fn ports(&self, one: &str, other: &str) -> Vec<u16> {
        let Self { status, config, .. } = self;
        let peers = [one, other].map(|name| status.peers.get(name));
        let mut known = peers.iter().flatten();
        let is_encrypted = known.any(|peer| peer.tunnel.is_some() || peer.missing_key.is_some());
        // If the local node encrypts all its traffic, its paths don't show whether two other nodes
        // encrypt between themselves. Those nodes may use either the WireGuard or the VXLAN port.
        let is_unknown = config.encryption == Encryption::Auto
            && status.encrypts_everything()
            && peers.iter().all(Option::is_some);
        let mut ports = Vec::new();
        if is_encrypted {
            ports.push(config.wireguard_port);
        }
        if (!is_encrypted || is_unknown) && config.routing != Routing::Native {
            ports.push(config.vxlan_port);
        }
        ports
    }

    /// Lists the reasons why node `name`'s report might not show all lost packets.
    fn gaps_in_report(
        &self,
        name: &str,
        report: &Summary,
        losses: &BTreeMap<Loss, SendersByReceiver<'a>>,
    ) -> Vec<PathProblem> {
        let mut problems = Vec::new();
        let mut add =
            |cause: &str, remedy: &str| problems.push(unknown_paths(&[name], cause, remedy));
        let found = report.peers;
        let expected = self.cidrs.len().saturating_sub(1);
        if found != expected {
            add(
                &format!("it knows {found} other nodes instead of {expected}"),
                &format!("on {name}: heddle nodes; heddle events"),
            );
        }
        // `untested` counts the paths that have no result yet, and `left_out` the losses that did
        // not fit into the report's datagram.
        if report.losses.untested > 0 {
            add(
                "it has not known all other nodes for long enough for a result",
                "run this command again in a few seconds",
            );
        }
        if report.losses.left_out > 0 {
            let count = report.losses.left_out;
            add(
                &format!("packets on {count} further paths do not arrive"),
                "solve the other problems first",
            );
        }
        // Peers that the node cannot reach, even though no report shows a loss in either direction.
        let unexplained: Vec<&str> = report
            .unreachable
            .iter()
            .map(String::as_str)
            .filter(|peer| *peer != name && self.reports.contains_key(*peer))
            .filter(|peer| !has_loss(losses, peer, name) && !has_loss(losses, name, peer))
            .collect();
        let lists_all_losses = report.losses.untested == 0 && report.losses.left_out == 0;
        if !unexplained.is_empty() && lists_all_losses {
            add(
                &format!("it does not reach {}", unexplained.join(", ")),
                &format!("on {name}: heddle peers shows the reason"),
            );
        }
        problems
    }

    /// The address families that both nodes have.
    fn common_families(&self, one: &str, other: &str) -> BTreeSet<IpFamily> {
        IpFamily::ALL
            .into_iter()
            .filter(|family| {
                self.address(one, *family).is_some() && self.address(other, *family).is_some()
            })
            .collect()
    }

    /// The address of a node's VXLAN device, which is the network address of its pod CIDR.
    fn address(&self, name: &str, family: IpFamily) -> Option<IpAddr> {
        overlay_address(self.cidrs.get(name)?, family)
    }
}

/// Inverts `paths`, mapping each sender's name to the sorted names of its receivers.
fn receivers_by_sender<'a>(paths: &SendersByReceiver<'a>) -> BTreeMap<&'a str, Vec<&'a str>> {
    let mut receivers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (receiver, senders) in paths {
        for sender in senders {
            receivers.entry(*sender).or_default().push(*receiver);
        }
    }
    receivers
}

fn has_loss(losses: &BTreeMap<Loss, SendersByReceiver>, from: &str, to: &str) -> bool {
    losses
        .values()
        .filter_map(|paths| paths.get(to))
        .any(|senders| senders.contains(from))
}

fn unknown_paths(nodes: &[&str], cause: &str, remedy: &str) -> PathProblem {
    PathProblem {
        from: Vec::new(),
        to: owned(nodes),
        families: Vec::new(),
        cause: cause.to_owned(),
        remedy: remedy.to_owned(),
    }
}

fn owned(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[cfg(test)]
mod tests;

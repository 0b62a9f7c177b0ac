//! Which nodes do not receive the packets of which others, with the most probable cause.
//!
//! Each node reports the packets that do not arrive there. A member can report anything, so names that this node does not know are ignored,
//! and a report that the sender contradicts is marked.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::IpFamily;
use ipnetwork::IpNetwork;
use node_api::channel::summary::{Losses, Summary};
use node_api::config::{Config, Encryption, Routing};
use node_api::status::Status;
use serde::Serialize;

use super::Node;

/// The result for all nodes.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Connectivity {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of paths between them: one for each direction and each address family that both nodes have.
    pub paths: usize,
    /// What is wrong.
    pub problems: Vec<Problem>,
}

/// Paths that lose packets with the same cause, or a node whose paths are unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Problem {
    /// The nodes that send the packets; empty if the paths are unknown.
    pub from: Vec<String>,
    /// The nodes at which they do not arrive, or whose paths are unknown.
    pub to: Vec<String>,
    /// The address families.
    pub families: Vec<IpFamily>,
    /// The most probable cause.
    pub cause: String,
    /// What to do about it.
    pub remedy: String,
}

/// What the paths of a [`Problem`] have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Loss {
    families: BTreeSet<IpFamily>,
    /// Whether small packets arrive.
    is_large_only: bool,
    /// Whether the sender reports replies, so that one of the reports is wrong.
    is_contradicted: bool,
}

/// The senders by receiver.
type Pairs<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Evaluates the summaries of all nodes. `status` is that of this node.
pub fn check(status: &Status, config: &Config, nodes: &[Node]) -> Connectivity {
    let checker = Checker {
        port: tunnel_port(config),
        cidrs: cidrs(status),
        summaries: summaries(nodes),
    };
    let count = |family| {
        let all = checker.cidrs.keys();
        let count = all.filter(|name| checker.address(name, family).is_some());
        let count = count.count();
        count * count.saturating_sub(1)
    };
    Connectivity {
        nodes: nodes.len(),
        paths: count(IpFamily::Ipv4) + count(IpFamily::Ipv6),
        problems: checker.problems(nodes),
    }
}

/// The UDP port that packets between segments use, unless routers carry them without a tunnel.
fn tunnel_port(config: &Config) -> Option<u16> {
    match (config.encryption, config.routing) {
        (Encryption::Preferred | Encryption::Required, _) => Some(config.wireguard_port),
        (Encryption::Off, Routing::Native) => None,
        (Encryption::Off, Routing::Auto | Routing::Vxlan) => Some(config.vxlan_port),
    }
}

/// The pod CIDRs of all nodes.
fn cidrs(status: &Status) -> BTreeMap<&str, &[IpNetwork]> {
    let own = (status.node.as_str(), &status.pod_cidrs[..]);
    let peers = status.peers.iter();
    let peers = peers.map(|(name, peer)| (name.as_str(), &peer.pod_cidrs[..]));
    peers.chain([own]).collect()
}

/// The nodes that report losses.
fn summaries(nodes: &[Node]) -> BTreeMap<&str, (&Summary, &Losses)> {
    let nodes = nodes.iter();
    let reports = nodes.filter_map(|node| {
        let summary = node.summary.as_ref()?;
        Some((node.name.as_str(), (summary, summary.losses.as_ref()?)))
    });
    reports.collect()
}

struct Checker<'a> {
    /// See [`tunnel_port`].
    port: Option<u16>,
    cidrs: BTreeMap<&'a str, &'a [IpNetwork]>,
    summaries: BTreeMap<&'a str, (&'a Summary, &'a Losses)>,
}

impl<'a> Checker<'a> {
    fn problems(&self, nodes: &'a [Node]) -> Vec<Problem> {
        let mut problems = self.unknown(nodes);
        let losses = self.losses();
        for (loss, pairs) in &losses {
            problems.extend(self.grouped(loss, pairs.clone()));
        }
        for (name, (summary, reported)) in &self.summaries {
            problems.extend(self.incomplete(name, summary, reported, &losses));
        }
        problems
    }

    /// The nodes that do not report their losses.
    fn unknown(&self, nodes: &'a [Node]) -> Vec<Problem> {
        let names = |is_running: bool| {
            let nodes = nodes.iter();
            let nodes = nodes.filter(|node| node.summary.is_some() == is_running);
            let missing = nodes.filter(|node| !self.summaries.contains_key(node.name.as_str()));
            missing.map(|node| node.name.as_str()).collect::<Vec<_>>()
        };
        let silent = unknown(
            &names(false),
            "no response: the node is off or disconnected, or its daemon does not run",
            "heddle doctor shows which of them is the cause",
        );
        let outdated = unknown(
            &names(true),
            "the daemon has an earlier version, which does not report lost packets",
            "update it",
        );
        let problems = [silent, outdated].into_iter();
        problems.filter(|problem| !problem.to.is_empty()).collect()
    }

    /// The pairs of nodes that lose packets. Senders that do not respond are left out, because their packets are not expected.
    fn losses(&self) -> BTreeMap<Loss, Pairs<'a>> {
        let mut losses: BTreeMap<Loss, Pairs> = BTreeMap::new();
        for (to, (_, reported)) in &self.summaries {
            let lists = [
                (IpFamily::Ipv4, false, &reported.ipv4.all),
                (IpFamily::Ipv4, true, &reported.ipv4.large),
                (IpFamily::Ipv6, false, &reported.ipv6.all),
                (IpFamily::Ipv6, true, &reported.ipv6.large),
            ];
            let mut by_sender: BTreeMap<(&str, bool), BTreeSet<IpFamily>> = BTreeMap::new();
            for (family, is_large_only, names) in lists {
                let known = names.iter().filter_map(|name| self.known(name));
                for from in known.filter(|from| from != to) {
                    let families = by_sender.entry((from, is_large_only)).or_default();
                    families.insert(family);
                }
            }
            for ((from, is_large_only), families) in by_sender {
                let is_total = !is_large_only && families.is_superset(&self.families([from, to]));
                let loss = Loss {
                    families,
                    is_large_only,
                    is_contradicted: is_total && self.receives_replies(from, to),
                };
                let pairs = losses.entry(loss).or_default();
                pairs.entry(*to).or_default().insert(from);
            }
        }
        losses
    }

    /// The name of a node that reports its losses, as this node knows it.
    fn known(&self, name: &str) -> Option<&'a str> {
        self.summaries.get_key_value(name).map(|(name, _)| *name)
    }

    /// Whether a node reports that another one replies to its probes.
    fn receives_replies(&self, name: &str, peer: &str) -> bool {
        self.summaries.get(name).is_some_and(|(summary, _)| {
            let unreachable = &summary.unreachable;
            let is_complete = summary.established.checked_add(unreachable.len());
            is_complete == Some(summary.peers) && !unreachable.iter().any(|name| name == peer)
        })
    }

    /// Combines the paths from or to a node if all of them lose packets, because the cause is then at this node.
    fn grouped(&self, loss: &Loss, mut pairs: Pairs<'a>) -> Vec<Problem> {
        let others = self.summaries.len().saturating_sub(1);
        let mut problems = Vec::new();
        if others > 1 && !loss.is_contradicted {
            let mut receivers: Pairs = BTreeMap::new();
            for (to, senders) in &pairs {
                for from in senders {
                    receivers.entry(*from).or_default().insert(*to);
                }
            }
            receivers.retain(|_, receivers| receivers.len() == others);
            for senders in pairs.values_mut() {
                senders.retain(|from| !receivers.contains_key(from));
            }
            problems.extend(receivers.iter().map(|(from, to)| {
                let to: Vec<_> = to.iter().copied().collect();
                self.problem(loss, &[*from], &to, Some(*from))
            }));
        }
        pairs.retain(|_, senders| !senders.is_empty());
        problems.extend(pairs.iter().map(|(to, senders)| {
            let from: Vec<_> = senders.iter().copied().collect();
            let culprit = (others > 1 && from.len() == others).then_some(*to);
            self.problem(loss, &from, &[*to], culprit)
        }));
        problems
    }

    /// `culprit` is the node whose paths all lose packets.
    fn problem(&self, loss: &Loss, from: &[&str], to: &[&str], culprit: Option<&str>) -> Problem {
        let (sender, receiver) = (from[0], to[0]);
        let (family, other) = match loss.families.contains(&IpFamily::Ipv4) {
            true => (IpFamily::Ipv4, IpFamily::Ipv6),
            false => (IpFamily::Ipv6, IpFamily::Ipv4),
        };
        let place = match culprit {
            Some(culprit) => format!("on {culprit} or at its uplink"),
            None => format!("on {sender}, on {receiver} or between them"),
        };
        let address = self.address(receiver, family);
        let address = address.map_or_else(|| "ADDRESS".to_owned(), |ip| ip.to_string());
        let trace = format!("on {sender}: heddle trace node {address}");
        let (cause, remedy) = if loss.is_contradicted {
            (
                format!(
                    "the reports of the nodes contradict each other: {receiver} receives no packets, but {sender} receives replies to them"
                ),
                format!("on {sender} and {receiver}: heddle doctor; heddle peers"),
            )
        } else if loss.is_large_only {
            (
                format!("only small packets arrive: a link {place} has a smaller MTU"),
                format!("on {sender}: heddle doctor, which measures the MTU of the path"),
            )
        } else if loss.families.len() < self.families([sender, receiver]).len() {
            (
                format!(
                    "no packets arrive, but those of {other} do: a firewall, a route or a sysctl {place} drops {family}"
                ),
                trace,
            )
        } else {
            let remedy = match self.port {
                Some(port) => format!("{trace}; allow UDP port {port} from {sender} to {receiver}"),
                None => trace,
            };
            (
                format!("no packets arrive: a firewall or a route {place} drops them"),
                remedy,
            )
        };
        Problem {
            from: owned(from),
            to: owned(to),
            families: loss.families.iter().copied().collect(),
            cause,
            remedy,
        }
    }

    /// What a report does not contain.
    fn incomplete(
        &self,
        name: &str,
        summary: &Summary,
        reported: &Losses,
        losses: &BTreeMap<Loss, Pairs<'a>>,
    ) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut add = |cause: &str, remedy: &str| problems.push(unknown(&[name], cause, remedy));
        let (found, expected) = (summary.peers, self.cidrs.len().saturating_sub(1));
        if found != expected {
            add(
                &format!("it knows {found} other nodes instead of {expected}"),
                &format!("on {name}: heddle nodes; heddle events"),
            );
        }
        if reported.untested > 0 {
            add(
                "it has not known all other nodes for long enough for a result",
                "repeat this command after a few seconds",
            );
        }
        if reported.left_out > 0 {
            let count = reported.left_out;
            add(
                &format!("packets on {count} further paths do not arrive"),
                "solve the other problems first",
            );
        }
        let is_lost = |from: &str, to: &str| {
            let mut pairs = losses.values();
            pairs.any(|pairs| pairs.get(to).is_some_and(|senders| senders.contains(from)))
        };
        let unreachable = summary.unreachable.iter().map(String::as_str);
        let known = unreachable.filter(|peer| *peer != name && self.known(peer).is_some());
        let unexplained = known.filter(|peer| !is_lost(peer, name) && !is_lost(name, peer));
        let unexplained: Vec<_> = unexplained.collect();
        if !unexplained.is_empty() && reported.untested == 0 && reported.left_out == 0 {
            add(
                &format!("it does not reach {}", unexplained.join(", ")),
                &format!("on {name}: heddle peers shows the reason"),
            );
        }
        problems
    }

    /// The address families that both nodes have.
    fn families(&self, nodes: [&str; 2]) -> BTreeSet<IpFamily> {
        let families = [IpFamily::Ipv4, IpFamily::Ipv6].into_iter();
        let is_common = |family: &IpFamily| {
            let mut nodes = nodes.iter();
            nodes.all(|name| self.address(name, *family).is_some())
        };
        families.filter(is_common).collect()
    }

    /// The address of a node's VXLAN device.
    fn address(&self, name: &str, family: IpFamily) -> Option<IpAddr> {
        let mut cidrs = self.cidrs.get(name)?.iter();
        let cidr = cidrs.find(|cidr| cidr.is_ipv4() == (family == IpFamily::Ipv4));
        cidr.map(IpNetwork::network)
    }
}

/// A problem of nodes whose paths are unknown.
fn unknown(nodes: &[&str], cause: &str, remedy: &str) -> Problem {
    Problem {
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

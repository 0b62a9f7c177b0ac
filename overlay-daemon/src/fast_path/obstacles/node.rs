//! Finds the obstacles to the paths that the daemon permits for the whole node.

use std::fs;

use foreign_rules::{Interface, PodTraffic, ipvs};
use ipnetwork::IpNetwork;
use netlink::{Link, sysctl};

use super::ObstacleFinder;
use crate::fast_path::obstacle::{Obstacle, programs};
use crate::system::tcx::TcxHook;

/// Lists the netlink sockets of this network namespace.
const NETLINK_SOCKETS: &str = "/proc/self/net/netlink";
const ACCOUNTING: &str = "net/netfilter/nf_conntrack_acct";

impl ObstacleFinder {
    /// Fails if the pods' frames for the gateway have to cross the bridge.
    pub fn examine_bridge(&mut self) -> Result<(), Obstacle> {
        if let Some(obstacle) = self.node_obstacle() {
            return Err(obstacle.clone());
        }
        if self.bridge_rule.0 != self.revision {
            self.bridge_rule = (self.revision, self.rules.bridge_rule()?);
        }
        self.bridge_rule
            .1
            .clone()
            .map_or(Ok(()), |rule| Err(Obstacle::Rule(rule)))
    }

    /// Fails if something besides rules and routes needs the packets of open pairs, or their
    /// conntrack entries. `links` lead to the peers.
    pub fn check_for_open_pairs<'a>(
        &self,
        links: impl Iterator<Item = &'a Link>,
    ) -> Result<(), Obstacle> {
        // The programs cannot detach a packet from its socket, so a queue would fill the send buffer.
        if self.qdiscs.has_shaper {
            return Err(Obstacle::Shaper);
        }
        for link in links {
            if programs(link.index, &link.name, TcxHook::Ingress)?.len() > 1 {
                return Err(Obstacle::Program(link.name.clone()));
            }
        }
        if sysctl::get(ACCOUNTING)? != "0" {
            return Err(Obstacle::Accounting);
        }
        if ipvs::read()?
            .iter()
            .any(|server| !server.backends.is_empty())
        {
            return Err(Obstacle::VirtualServers);
        }
        let sockets = fs::read_to_string(NETLINK_SOCKETS).map_err(|error| {
            Obstacle::Unreadable(format!("cannot read {NETLINK_SOCKETS}: {error}"))
        })?;
        if has_event_listener(&sockets) {
            return Err(Obstacle::EventListener);
        }
        Ok(())
    }

    /// Fails if a rule may do anything to a packet within `ranges` but accept it.
    pub fn examine_pair_rules<'a>(
        &mut self,
        ranges: &[IpNetwork],
        links: impl Iterator<Item = &'a Link>,
    ) -> Result<(), Obstacle> {
        let traffic = PodTraffic {
            ranges,
            bridge: &self.bridge,
            links: &Vec::from_iter(links.map(Interface::from)),
        };
        self.rules
            .pair_rule(&traffic)?
            .map_or(Ok(()), |rule| Err(Obstacle::Rule(rule)))
    }
}

/// Whether one of the sockets in [`NETLINK_SOCKETS`] receives conntrack's events.
fn has_event_listener(sockets: &str) -> bool {
    const NETLINK_NETFILTER: &str = "12";
    /// `NF_NETLINK_CONNTRACK_NEW`, `_UPDATE` and `_DESTROY`.
    const CONNTRACK_GROUPS: u32 = 0b111;
    sockets.lines().any(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [_, NETLINK_NETFILTER, _, groups, ..] = columns[..] else {
            return false;
        };
        u32::from_str_radix(groups, 16).is_ok_and(|groups| groups & CONNTRACK_GROUPS != 0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_groups_of_conntrack_count_as_listening() {
        for (protocol, groups, expected) in [
            (12, "00000004", true),
            (12, "00000040", false),
            (0, "00000001", false),
        ] {
            let sockets = format!(
                "sk               Eth Pid        Groups   Rmem\n00000000c0ffee00 {protocol:<3} 815        {groups} 0\n"
            );
            assert_eq!(has_event_listener(&sockets), expected, "{sockets}");
        }
    }
}

//! Finds the obstacles that apply only to young connections. Young connections need stricter checks
//! than offloaded ones, because their handshake and teardown also bypass the slow path. Their
//! conntrack entries are only updated afterwards, by *notices*: TCP segments that the programs
//! craft and inject on the bridge (`bpf/fast_path/notices.h`).

use std::fs;
use std::net::IpAddr;

use foreign_rules::{Interface, Need, PacketFlow, PacketRule, Role, Scope};
use netlink::conntrack::{Connection, Tracked};
use netlink::sysctl;
use netlink::tc::Direction;

use super::{Obstacle, ObstacleFinder, OffloadVerdict, count_programs, is_untracked};
use crate::fast_path::layout::FILTER_HANDLE;
use crate::fast_path::maps::{End, Ends};
use crate::system::ebpf::kernel_is_at_least;
use crate::system::tcx::TcxHook;

const LOOPBACK: &str = "lo";
const LOOPBACK_INDEX: u32 = 1;
/// Lists the netlink sockets of this network namespace.
const NETLINK_SOCKETS: &str = "/proc/self/net/netlink";
/// The values of `nf_conntrack_log_invalid` for TCP and for all protocols.
const LOGS_INVALID_TCP: [u64; 2] = [6, 255];

/// The result of examining a pair that has no obstacle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PairVerdict {
    pub offload: OffloadVerdict,
    /// Whether the connections have no conntrack entries.
    pub is_untracked: bool,
    /// Whether packets may be redirected straight into the destination pod, skipping the host's end
    /// of the veth pair. The first element is for the client's packets, and the second for the
    /// server's.
    pub enters_pod: [bool; 2],
    /// The index of the bridge, on which the notices arrive.
    pub bridge: u32,
}

impl ObstacleFinder {
    /// Examines a pair: all connections that differ from `connection` only in the client's port.
    /// `entry` is `None` if the connections are untracked. `ends` holds the links on which the
    /// client's packets arrive and leave.
    pub fn examine_pair(
        &mut self,
        connection: &Connection,
        entry: Option<&Tracked>,
        ends: Ends,
        earlier: Option<PairVerdict>,
    ) -> Result<PairVerdict, Obstacle> {
        if self.has_flow_history {
            return Err(Obstacle::FlowHistory);
        }
        let has_entry = entry.is_some();
        let earlier = earlier
            .filter(|earlier| earlier.is_untracked != has_entry)
            .map(|earlier| earlier.offload);
        let both_ends = [ends, ends.reversed()];
        let offload = self.examine(connection, entry, both_ends, earlier, Scope::Pair)?;
        if has_entry {
            check_conntrack()?;
            for end in [ends.from, ends.to].into_iter().filter(|end| !end.is_pod) {
                self.check_lower_links(end.index, connection.original.source)?;
            }
            self.check_bridge_accepts(connection)?;
        }
        // Check the notices for untracked pairs too. The programs also send notices when an
        // untracked connection stops being young, in case br_netfilter has been loaded in the
        // meantime.
        if earlier != Some(offload) {
            self.check_notices(connection)?;
            self.check_loopback_notices(connection)?;
        }
        Ok(PairVerdict {
            offload,
            is_untracked: !has_entry,
            enters_pod: [self.examine_end(ends.to)?, self.examine_end(ends.from)?],
            bridge: self.bridge.index,
        })
    }

    /// Whether the current rules let the notices of all these connections' pairs reach conntrack.
    pub fn notices_pass(&mut self, connections: &[Connection]) -> bool {
        let mut connections = connections.iter();
        self.from_nftables.is_none()
            && connections.all(|connection| self.check_notices(connection).is_ok())
    }

    /// Fails if this link has another program's ingress filter or tcx program, which would see the
    /// internal packets of a handover (`bpf/fast_path/hand_over.h`). Otherwise, returns whether
    /// packets may skip the link's egress hook and be redirected straight into the pod.
    fn examine_end(&mut self, end: End) -> Result<bool, Obstacle> {
        let link = self.interface(end)?;
        if self.has_other_filters(&link, Direction::Ingress)? {
            return Err(Obstacle::Filter(link.name));
        }
        if !link.is_port {
            return Ok(false);
        }
        if count_programs(&link, TcxHook::Ingress)? > 0 {
            return Err(Obstacle::Program(link.name));
        }
        // Before Linux 6.7, the pod's interface statistics would miss directly redirected packets.
        Ok(kernel_is_at_least(6, 7)
            && !self.qdiscs.have_queue_on(link.index)
            && !self.has_other_filters(&link, Direction::Egress)?
            && count_programs(&link, TcxHook::Egress)? == 0)
    }

    fn has_other_filters(
        &mut self,
        link: &Interface,
        direction: Direction,
    ) -> netlink::Result<bool> {
        let filters = self.route.clsact_filters(link.index, direction)?;
        Ok(filters
            .iter()
            .any(|filter| filter.handle() != FILTER_HANDLE))
    }

    /// Fails if incoming packets may pass conntrack on a lower device before they reach this link,
    /// as on a bridge with br_netfilter. Conntrack would then see only one direction of a young
    /// connection, and ignore the notices.
    fn check_lower_links(&mut self, index: u32, address: IpAddr) -> Result<(), Obstacle> {
        let Some(link) = self.route.link_by_index(index)? else {
            return Ok(());
        };
        match (link.kind.as_deref(), link.peer_index) {
            (None | Some("bond" | "tun" | "veth" | "vxlan" | "wireguard"), _) => Ok(()),
            (Some("bridge"), _) if is_untracked(&link.name, address) => Ok(()),
            // A parent in another namespace has its own conntrack.
            (Some("ipvlan" | "macvlan" | "vlan"), _) if link.peer_netns_id.is_some() => Ok(()),
            (Some("ipvlan" | "macvlan" | "vlan"), Some(parent)) => {
                self.check_lower_links(parent, address)
            }
            _ => Err(Obstacle::EarlyTracking(link.name)),
        }
    }

    /// Fails if the bridge's IPv6 settings drop notices before netfilter.
    fn check_bridge_accepts(&self, connection: &Connection) -> Result<(), Obstacle> {
        if connection.original.source.is_ipv4() {
            return Ok(());
        }
        for name in ["disable_ipv6", "drop_unicast_in_l2_multicast"] {
            let key = format!("net/ipv6/conf/{}/{name}", self.bridge.name);
            if sysctl::get(&key)? != "0" {
                return Err(Obstacle::Sysctl(key.replace('/', ".")));
            }
        }
        Ok(())
    }

    /// Fails if a rule could keep a notice from reaching conntrack.
    fn check_notices(&mut self, connection: &Connection) -> Result<(), Obstacle> {
        let bridge = self.bridge.clone();
        match self.rules_for_notices(connection, &bridge)?.pop() {
            Some(rule) => Err(Obstacle::Rule(rule)),
            None => Ok(()),
        }
    }

    /// Fails if a rule would log or count the extra notices on the loopback interface. A rule may
    /// drop them, since they are only a fallback.
    fn check_loopback_notices(&mut self, connection: &Connection) -> Result<(), Obstacle> {
        let loopback = Interface {
            index: LOOPBACK_INDEX,
            name: LOOPBACK.to_owned(),
            is_port: false,
        };
        let rules = self.rules_for_notices(connection, &loopback)?;
        match rules.into_iter().find(|rule| rule.need != Need::Refusal) {
            Some(rule) => Err(Obstacle::Rule(rule)),
            None => Ok(()),
        }
    }

    /// For each direction of the connection, finds the first rule that affects notices arriving on
    /// `link`.
    fn rules_for_notices(
        &mut self,
        connection: &Connection,
        link: &Interface,
    ) -> netlink::Result<Vec<PacketRule>> {
        let mut rules = Vec::new();
        for (packets, is_reply) in [(connection.original, false), (connection.reply, true)] {
            let flow = PacketFlow {
                protocol: connection.protocol,
                packets,
                is_reply,
                role: Role::Notice,
                scope: Scope::Pair,
                from: link,
                to: link,
                bridge: &self.bridge,
            };
            rules.extend(self.rules.packet_rule(&flow)?);
        }
        Ok(rules)
    }
}

/// Fails if updating the conntrack entries of young connections late would do harm. That is the
/// case if another program listens for conntrack events, if the conntrack table is nearly full, or
/// if conntrack logs unexpected TCP packets.
fn check_conntrack() -> Result<(), Obstacle> {
    let sockets = fs::read_to_string(NETLINK_SOCKETS)
        .map_err(|error| Obstacle::Unreadable(format!("cannot read {NETLINK_SOCKETS}: {error}")))?;
    if has_event_listener(&sockets) {
        return Err(Obstacle::EventListener);
    }
    // When the table is full, the kernel evicts entries that have seen no reply, and the entries of
    // young connections are among those (`early_drop` in net/netfilter/nf_conntrack_core.c).
    let read = |name: &str| -> netlink::Result<u64> {
        let value = sysctl::get(&format!("net/netfilter/nf_conntrack_{name}"))?;
        Ok(value.parse().unwrap_or(0))
    };
    let capacity = read("max")?;
    if capacity != 0 && read("count")? > capacity / 4 * 3 {
        return Err(Obstacle::FullTable);
    }
    // Conntrack would log the second of an open connection's two SYN-ACK notices.
    if LOGS_INVALID_TCP.contains(&read("log_invalid")?) {
        let key = "net.netfilter.nf_conntrack_log_invalid";
        return Err(Obstacle::Sysctl(key.to_owned()));
    }
    Ok(())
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

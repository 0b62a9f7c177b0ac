//! Decides whether packets of the fast path may also bypass the VXLAN device, and the host end of a pod's link.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use aya::util::KernelVersion;
use model::names::DEVICES;
use netlink::conntrack::Tuple;
use netlink::ruleset::{Interface, Passage, Role, Ruleset};
use netlink::{Handle, ethtool};
use nix::libc::IPPROTO_UDP;
use tracing::debug;

use super::links::find_uplink;
use super::maps::Shortcuts;
use super::programs::PRIORITY;
use crate::system::ebpf::{TcxHook, tcx_programs};

pub struct Bypasses {
    vxlan_port: u16,
    /// Before Linux 6.7, the counters of the pod's interface would miss the packets of `bpf_redirect_peer`.
    may_skip_ports: bool,
    /// The index of each link with a queueing discipline, and whether that is one for filters.
    qdiscs: HashSet<(u32, bool)>,
    /// Whether a link has another queue than the kernel's default.
    has_shaper: bool,
    /// By interface index: whether nothing must see the packets on the link. Filled on demand.
    is_bare: HashMap<u32, bool>,
}

impl Bypasses {
    pub fn new(vxlan_port: u16) -> Self {
        Self {
            vxlan_port,
            may_skip_ports: KernelVersion::current()
                .is_ok_and(|version| version >= KernelVersion::new(6, 7, 0)),
            qdiscs: HashSet::new(),
            has_shaper: false,
            is_bare: HashMap::new(),
        }
    }

    /// Reads the queueing disciplines, and forgets what it has found out about filters and rules.
    pub fn refresh(&mut self, route: &mut Handle) -> netlink::Result<()> {
        self.is_bare.clear();
        let all = route.qdiscs()?;
        self.has_shaper = all
            .iter()
            .any(|qdisc| !qdisc.is_for_filters && !qdisc.is_default);
        self.qdiscs = all
            .iter()
            .map(|qdisc| (qdisc.link, qdisc.is_for_filters))
            .collect();
        Ok(())
    }

    /// Whether a link has a queueing discipline of any kind.
    pub fn has_qdisc(&self, link: u32) -> bool {
        self.has(link, true) || self.has(link, false)
    }

    fn has(&self, link: u32, is_for_filters: bool) -> bool {
        self.qdiscs.contains(&(link, is_for_filters))
    }

    pub fn shortcuts(
        &mut self,
        route: &mut Handle,
        rules: &mut Ruleset,
        from: &Interface,
        to: &Interface,
    ) -> Shortcuts {
        let mut is_bare = |link: &Interface| {
            if let Some(is_bare) = self.is_bare.get(&link.index) {
                return *is_bare;
            }
            let is_bare = if link.is_port {
                self.is_bare_port(route, link)
            } else {
                self.is_bare_device(route, rules, link)
            };
            self.is_bare.insert(link.index, is_bare);
            is_bare
        };
        Shortcuts {
            skips_device: [from, to].iter().any(|link| !link.is_port && is_bare(link)),
            skips_port: to.is_port && is_bare(to),
            keeps_socket: !(from.is_port && self.has_shaper),
        }
    }

    /// Whether the host end of a pod's link has no bandwidth limit, and no egress program of others.
    fn is_bare_port(&self, route: &mut Handle, port: &Interface) -> bool {
        self.may_skip_ports
            && !self.has(port.index, false)
            && route
                .egress_filters(port.index)
                .is_ok_and(|filters| filters.iter().all(|priority| *priority == PRIORITY))
            && tcx_programs(port.index, TcxHook::Egress) == 0
    }

    /// Whether the link is one of our VXLAN devices without filters and queues, and no rule must see each of its outer packets.
    fn is_bare_device(&self, route: &mut Handle, rules: &mut Ruleset, device: &Interface) -> bool {
        if !DEVICES.contains(&&*device.name) || self.has_qdisc(device.index) {
            return false;
        }
        // One program on each hook is ours.
        let shares_uplink = find_uplink(route)
            .map(|uplink| uplink.is_some_and(|index| tcx_programs(index, TcxHook::Ingress) > 1));
        if shares_uplink.unwrap_or(true) || tcx_programs(device.index, TcxHook::Egress) > 1 {
            return false;
        }
        // Operators switch this off for network cards that compute wrong checksums in tunnels. Then the device has to compute them.
        let features = ethtool::active_features(device.index);
        if features.is_ok_and(|names| !names.iter().any(|name| name == "tx-checksum-ip-generic")) {
            return false;
        }
        let families: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        families.into_iter().all(|any| {
            let passage = Passage {
                protocol: IPPROTO_UDP as u8,
                packets: Tuple {
                    source: any,
                    source_port: 0,
                    destination: any,
                    destination_port: self.vxlan_port,
                },
                is_reply: false,
                role: Role::Tunnel,
                from: device,
                to: device,
                bridge: device,
            };
            let rule = rules.packet_rule(&passage);
            if let Ok(Some(rule)) = &rule {
                debug!(%rule, "the fast path uses the VXLAN device");
            }
            matches!(rule, Ok(None))
        })
    }
}

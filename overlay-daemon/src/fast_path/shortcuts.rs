//! Decides whether packets of the fast path may also bypass the VXLAN device, and the host end of a pod's link.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use aya::programs::{SchedClassifier, TcAttachType};
use aya::util::KernelVersion;
use model::names::DEVICES;
use netlink::conntrack::Tuple;
use netlink::ruleset::{Interface, Passage, Role, Ruleset};
use netlink::tc::Qdisc;
use netlink::{Handle, ethtool};
use nix::libc::IPPROTO_UDP;
use tracing::debug;

use super::maps::Shortcuts;
use super::programs::PRIORITY;

pub struct Bypasses {
    vxlan_port: u16,
    /// Before Linux 6.7, the counters of the pod's interface would miss the packets of `bpf_redirect_peer`.
    may_skip_ports: bool,
    qdiscs: HashSet<Qdisc>,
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
            is_bare: HashMap::new(),
        }
    }

    /// Reads the queueing disciplines, and forgets what it has found out about filters and rules.
    pub fn refresh(&mut self, route: &mut Handle) -> netlink::Result<()> {
        self.is_bare.clear();
        self.qdiscs = route.qdiscs()?.into_iter().collect();
        Ok(())
    }

    /// Whether a link has a queueing discipline of any kind.
    pub fn has_qdisc(&self, link: u32) -> bool {
        self.has(link, true) || self.has(link, false)
    }

    fn has(&self, link: u32, is_for_filters: bool) -> bool {
        self.qdiscs.contains(&Qdisc {
            link,
            is_for_filters,
        })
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
                self.is_bare_device(rules, link)
            };
            self.is_bare.insert(link.index, is_bare);
            is_bare
        };
        Shortcuts {
            skips_device: [from, to].iter().any(|link| !link.is_port && is_bare(link)),
            skips_port: to.is_port && is_bare(to),
        }
    }

    /// Whether the host end of a pod's link has no bandwidth limit, and no egress program of others.
    fn is_bare_port(&self, route: &mut Handle, port: &Interface) -> bool {
        // The query fails if there is a program, because opening it requires CAP_SYS_ADMIN.
        let has_no_tcx = || {
            SchedClassifier::query_tcx(&port.name, TcAttachType::Egress)
                .is_ok_and(|(_, programs)| programs.is_empty())
        };
        self.may_skip_ports
            && !self.has(port.index, false)
            && route
                .egress_filters(port.index)
                .is_ok_and(|filters| filters.iter().all(|priority| *priority == PRIORITY))
            && has_no_tcx()
    }

    /// Whether the link is one of our VXLAN devices without filters and queues, and no rule must see each of its outer packets.
    fn is_bare_device(&self, rules: &mut Ruleset, device: &Interface) -> bool {
        if !DEVICES.contains(&&*device.name) || self.has_qdisc(device.index) {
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

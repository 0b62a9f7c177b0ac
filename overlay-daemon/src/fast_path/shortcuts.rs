//! Decides whether packets of the fast path may also bypass the host end of a pod's link.

use std::collections::{HashMap, HashSet};

use aya::util::KernelVersion;
use foreign_rules::Interface;
use netlink::Handle;

use super::maps::Shortcuts;
use super::programs::PRIORITY;
use crate::system::ebpf::{TcxHook, tcx_programs};

pub struct Bypasses {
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
    pub fn new() -> Self {
        Self {
            may_skip_ports: KernelVersion::current()
                .is_ok_and(|version| version >= KernelVersion::new(6, 7, 0)),
            qdiscs: HashSet::new(),
            has_shaper: false,
            is_bare: HashMap::new(),
        }
    }

    /// Reads the queueing disciplines, and forgets what it has found out about filters.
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

    pub fn shortcuts(&mut self, route: &mut Handle, from: &Interface, to: &Interface) -> Shortcuts {
        let mut is_bare = |link: &Interface| {
            if let Some(is_bare) = self.is_bare.get(&link.index) {
                return *is_bare;
            }
            let is_bare = self.is_bare_port(route, link);
            self.is_bare.insert(link.index, is_bare);
            is_bare
        };
        Shortcuts {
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
}

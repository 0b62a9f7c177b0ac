//! What the features that attach filters to the pods' links have in common.

use std::collections::BTreeSet;
use std::time::Duration;

use netlink::tc::Filter;
use netlink::{Event, Handle, Link};
use node_api::names::{FAST_PATH_FILTER, GATE_FILTER};

const GATE_RECORD: &str = "heddle-gate-";

/// The plugins that the runtime executes for a new pod. Published by the conflist writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PluginChain {
    /// Some plugins may come from other projects.
    #[default]
    Mixed,
    /// All plugins are Heddle's.
    Own,
}

impl PluginChain {
    /// How long a new pod's link must stay without filters. Third-party plugins, such as the
    /// reference `bandwidth`, can fail if it has any.
    pub fn filter_delay(self) -> Duration {
        match self {
            Self::Mixed => Duration::from_secs(5),
            Self::Own => Duration::ZERO,
        }
    }
}

/// The links that may have changed since they were read.
#[derive(Debug, Default)]
pub enum ChangedLinks {
    #[default]
    All,
    Only(BTreeSet<u32>),
}

impl ChangedLinks {
    pub const NONE: Self = Self::Only(BTreeSet::new());

    pub fn note(&mut self, event: Event) {
        match (event, &mut *self) {
            (Event::Link(index), Self::Only(indexes)) => {
                indexes.insert(index);
            }
            (Event::Overrun, _) => *self = Self::All,
            _ => {}
        }
    }

    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Only(indexes) if indexes.is_empty())
    }

    pub fn contains(&self, index: u32) -> bool {
        match self {
            Self::All => true,
            Self::Only(indexes) => indexes.contains(&index),
        }
    }

    /// Reads those that still exist.
    pub fn read(&self, route: &mut Handle) -> netlink::Result<Vec<Link>> {
        let Self::Only(indexes) = self else {
            return route.links();
        };
        let links = indexes.iter().map(|index| route.link_by_index(*index));
        links.filter_map(Result::transpose).collect()
    }
}

/// Whether this is a port of the bridge that leads to a pod.
pub fn leads_to_pod(link: &Link, bridge: u32) -> bool {
    link.master == Some(bridge)
        && link.kind.as_deref() == Some("veth")
        && link.peer_netns_id.is_some()
}

/// Whether the filter belongs to the fast path or to the gate.
pub fn is_own_filter(filter: &Filter) -> bool {
    [FAST_PATH_FILTER, GATE_FILTER].contains(&filter.handle())
}

/// The bridge's alternative name that records a program of the gate. Without CAP_SYS_ADMIN, a tcx
/// program is known only by its id, and a file could get lost while the program is attached.
pub fn gate_record(program: u32) -> String {
    format!("{GATE_RECORD}{program}")
}

/// The ids of the gate's programs that may be attached to this bridge or its ports with tcx.
pub fn recorded_gate_programs(bridge: &Link) -> Vec<u32> {
    let names = bridge.alternative_names.iter();
    names
        .filter_map(|name| name.strip_prefix(GATE_RECORD)?.parse().ok())
        .collect()
}

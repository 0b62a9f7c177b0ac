//! The current state of all tasks of the daemon, from which the API responds.

use tokio::sync::{mpsc, watch};

use crate::api::events::EventLog;
use crate::api::status::{Sources, Status};
use crate::config::Encryption;
use crate::dataplane::bgp::BgpState;
use crate::dataplane::drops::DropCounters;
use crate::dataplane::fast_path::FastPathState;
use crate::dataplane::probe::ProbeTable;
use crate::dataplane::tunnel_counters::TunnelCounters;
use crate::membership::{Command, Membership, RequestCounts};
use crate::model::Problem;
use crate::node::plugin_calls::CallDurations;
use crate::node::ports::UnavailablePorts;
use crate::policy::Enforcer;
use crate::reconcile::Report;

/// The receiving ends of the channels between the tasks.
#[derive(Clone, Debug)]
pub struct DaemonState {
    /// This node's name.
    pub node: String,
    /// The name of the CNI network.
    pub network: String,
    /// The set of nodes and this node's pod CIDRs.
    pub membership: watch::Receiver<Membership>,
    /// The results of the reconciler.
    pub report: watch::Receiver<Report>,
    /// The results of the probes.
    pub probes: watch::Receiver<ProbeTable>,
    /// Counters of the gossip protocol; all zero with another membership source.
    pub gossip_counters: watch::Receiver<gossip::Counters>,
    /// Requests to etcd; none with another membership source.
    pub etcd_requests: RequestCounts,
    /// The path of the conflist, or why it is missing.
    pub conflist: watch::Receiver<Result<String, Problem>>,
    /// The state of the fast path; `None` if it is disabled.
    pub fast_path: watch::Receiver<Option<FastPathState>>,
    /// Durations of plugin calls.
    pub plugin_calls: CallDurations,
    /// Ports that another process holds.
    pub unavailable_ports: UnavailablePorts,
    /// Packets dropped by the host.
    pub drops: DropCounters,
    /// The enforcement of NetworkPolicies.
    pub enforcer: Enforcer,
    /// The announcements by BGP.
    pub bgp: watch::Receiver<BgpState>,
    /// Recent events.
    pub events: EventLog,
    /// Commands of the operator to the membership source.
    pub commands: mpsc::Sender<Command>,
    /// The value of `encryption`.
    pub encryption: Encryption,
    /// The UDP port of WireGuard.
    pub wireguard_port: u16,
    /// Commands of the operator to replace the WireGuard key.
    pub rotations: mpsc::Sender<()>,
    /// The state of the WireGuard peers.
    pub tunnel_counters: watch::Receiver<TunnelCounters>,
}

impl DaemonState {
    /// The current status document.
    pub fn status(&self) -> Status {
        let network_policy = self.enforcer.state();
        let sources = Sources {
            node: &self.node,
            membership: &self.membership.borrow(),
            report: &self.report.borrow(),
            probes: &self.probes.borrow(),
            conflist: &self.conflist.borrow(),
            fast_path: &self.fast_path.borrow(),
            drops: &self.drops.current(),
            encryption: self.encryption,
            wireguard_port: self.wireguard_port,
            tunnel_counters: &self.tunnel_counters.borrow(),
            port_warnings: self.unavailable_ports.warnings(),
            network_policy: &network_policy.borrow(),
            bgp: &self.bgp.borrow(),
        };
        sources.status()
    }
}

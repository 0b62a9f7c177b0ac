//! Reads what features have written to the kernel and to `state_dir`, for diagnosis. Nothing here
//! needs a running daemon, or changes anything.

use std::net::IpAddr;

pub use cni_plugins::{check as check_attachment, gained_keys};
pub use egress::{EXCLUDE_ANNOTATION as EGRESS_EXCLUDE_ANNOTATION, Treatment as EgressTreatment};
use ipnetwork::IpNetwork;
use netlink::Handle;
use node_api::Problem;
use node_api::config::Config;
use node_api::trust::Trust;
use node_api::tunnels::EncryptionMode;
use procfs::net::{TcpState, tcp, tcp6};

pub use crate::egress::{
    gateway_link as egress_gateway_link, installed_handling as egress_handling,
};
pub use crate::gate::is_gate_closed;
pub use crate::membership::gossip::applied_keys;
pub use crate::overlay::firewall::accepted_peers;
pub use crate::overlay::firewall::default_route::{UNANSWERED_TIMEOUT, unanswered_clients};
pub use crate::overlay::firewall::limits::blocked_addresses;
pub use crate::overlay::firewall::vpn_only::vpn_only_drops;
pub use crate::overlay::overlap::foreign_routes;
pub use crate::overlay::underlay::MIN_IPV6_MTU;
use crate::overlay::underlay::Underlay;
use crate::overlay::uplink::public_choice;
pub use crate::overlay::wireguard::fail_closed::unencrypted_drops;
pub use crate::overlay::wireguard::handovers::UntrustedPeers;
pub use crate::services::{
    ClientOrigin, EndpointChoice, InstalledTable, Treatment, service_settings, stored_service_names,
};
pub use crate::system::vpn::{Vpn, is_vpn};
pub use gossip::transit::is_private;

/// The interface that connects this node to the underlay.
#[derive(Clone, Debug)]
pub struct Uplink {
    pub name: String,
    /// The addresses that peers can reach: at most one of each family, IPv4 first.
    pub endpoints: Vec<IpAddr>,
    /// Whether the interface belongs to a VPN.
    pub is_vpn: bool,
    /// The VPN's address ranges.
    pub vpn_ranges: Vec<IpNetwork>,
    /// The public address that a new node would use, if this one uses a private address of the same
    /// interface.
    pub public_choice: Option<IpAddr>,
    pub trust: Trust,
    /// Set if the MTU is too small for the cluster's IPv6 range, in the mode in which the daemon
    /// would start.
    pub small_mtu: Option<Problem>,
    /// Set if the MTU would be too small on an exposed node, whose pods get the tunnels' MTU.
    pub small_tunnel_mtu: Option<Problem>,
}

impl Uplink {
    /// Whether the uplink is a VPN, and the address belongs to one of its members.
    pub fn is_in_vpn(&self, ip: IpAddr) -> bool {
        self.vpn_ranges.iter().any(|range| range.contains(ip))
    }
}

/// Returns the uplink that the VXLAN devices use. If there are none, returns the uplink that a
/// daemon would choose without a membership source.
///
/// # Errors
/// If there is no such interface, or if it has no usable address.
pub fn uplink(handle: &mut Handle, config: &Config) -> Result<Uplink, Problem> {
    let mut underlay = Underlay::find(handle, config)?;
    let choice = public_choice(handle, underlay.index)?;
    let mode = EncryptionMode::at_start(config, &underlay.trust);
    underlay.tunnels = mode.has_tunnels().then(Default::default);
    let small_mtu = |mtu| underlay.small_mtu(mtu, &config.cluster_cidrs, config.membership);
    Ok(Uplink {
        is_vpn: underlay.vpn.is_some(),
        vpn_ranges: underlay.vpn.iter().flat_map(Vpn::ranges).collect(),
        public_choice: choice
            .filter(|ip| underlay.trust.is_trusting() && !underlay.trust.covers(*ip)),
        small_mtu: small_mtu(underlay.overlay_mtu()),
        small_tunnel_mtu: small_mtu(underlay.tunnel_mtu()),
        trust: underlay.trust,
        name: underlay.name,
        endpoints: underlay.endpoints,
    })
}

/// Returns addresses that this host evidently depends on: its name servers, the operator's SSH
/// client, and the remote ends of its established TCP connections. The connections are included
/// because sudo hides `SSH_CONNECTION`.
pub fn addresses_in_use() -> Vec<IpAddr> {
    let mut addresses = node_host::resolver_files::servers_of_host();
    let login = std::env::var("SSH_CONNECTION").unwrap_or_default();
    addresses.extend(login.split(' ').flat_map(str::parse::<IpAddr>));
    // A kernel without IPv6 lacks the second table.
    for socket in [tcp(), tcp6()].into_iter().flatten().flatten() {
        if socket.state == TcpState::Established {
            addresses.push(socket.remote_address.ip().to_canonical());
        }
    }
    addresses
}

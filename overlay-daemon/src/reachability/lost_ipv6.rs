//! What the status says about peers that are reached over IPv4, but not over IPv6.

use node_api::Severity;
use node_api::status::{About, Status, Warning};

use super::probe::{Ipv6Loss, ProbeTable};
use crate::overlay::plan::{Path, PeerPaths};

/// Maximum number of peers to name in the warning.
const LISTED: usize = 3;

/// The direction of the loss and its likely cause; `None` if the peer has no IPv6 path.
pub(super) fn problem(
    probes: &ProbeTable,
    name: &str,
    paths: &PeerPaths,
    loss: Ipv6Loss,
) -> Option<String> {
    let (_, first_path) = paths.paths.first()?;
    let (_, path) = paths.paths.iter().find(|(cidr, _)| cidr.is_ipv6())?;
    let direction = match loss {
        Ipv6Loss::Inbound => "its IPv6 packets are lost",
        Ipv6Loss::Outbound => "IPv6 packets to it are lost",
        Ipv6Loss::Both => "IPv6 packets are lost in both directions",
    };
    let cause = match path {
        Path::Vxlan if first_path != path => format!(
            "only IPv6 uses VXLAN, so a firewall or a route probably blocks UDP port {}",
            probes.vxlan_port
        ),
        Path::Vxlan | Path::Wireguard => {
            "the tunnel carries IPv4, so the IPv6 firewall of one of the nodes probably drops them"
                .to_owned()
        }
        Path::Direct => {
            "the LAN or a node's firewall probably drops IPv6 packets with container addresses"
                .to_owned()
        }
        Path::Native => {
            format!("the routers probably lack a route to the IPv6 subnet of {name} or this node")
        }
    };
    Some(format!("IPv4 works, but {direction}: {cause}"))
}

/// Builds one warning for all such peers. It is not an error, because a firewall may be dropping
/// only the probes; `heddle doctor` checks that.
pub(super) fn warning(status: &Status) -> Option<Warning> {
    let peers = status.peers.iter();
    let names: Vec<&str> = peers
        .filter(|(_, peer)| peer.ipv6_problem.is_some())
        .map(|(name, _)| name.as_str())
        .collect();
    if names.is_empty() {
        return None;
    }
    let peers = base::short_list(names, LISTED);
    let text = format!("IPv6 packets are lost between this node and {peers}");
    let remedy = "`heddle doctor` tests the path, and names the likely cause";
    Some(Warning::new(About::PATHS, Severity::Warning, text, remedy))
}

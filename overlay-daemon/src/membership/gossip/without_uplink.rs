//! Handles booting without an uplink, as on a laptop on a train or a server whose VPN is down.
//! Gossip cannot start without an address, but a kept CIDR can be used without one.

use std::convert::Infallible;
use std::time::Duration;

use gossip::PersistentState;
use netlink::Handle;
use node_api::config::Config;
use tokio::sync::watch;

use super::edited_ranges::contradiction;
use crate::membership::source::{Membership, publish_problem};
use crate::system::vpn::is_vpn;

/// How long to wait for an address before using the kept CIDRs; longer than DHCP takes. A clone can
/// be recognized only by its address, and must not use the original's CIDR before it has one.
const UPLINK_TIMEOUT: Duration = Duration::from_secs(15);
/// The shorter wait for a VPN uplink, which needs no DHCP. It expires before systemd starts the
/// container runtimes.
const VPN_TIMEOUT: Duration = Duration::from_secs(3);

/// Lets pods start in the stored CIDRs if no uplink appears in time. The claim must be kept,
/// belong to this node's name, and still fit the configuration. Never returns: the caller drops the
/// future when an address appears.
pub(super) async fn use_kept_cidrs(
    config: &Config,
    state: Option<&PersistentState>,
    out: &watch::Sender<Membership>,
) -> Infallible {
    tokio::time::sleep(VPN_TIMEOUT).await;
    if !awaits_vpn(config) {
        tokio::time::sleep(UPLINK_TIMEOUT - VPN_TIMEOUT).await;
    }
    let peers = state
        .iter()
        .flat_map(|state| &state.known)
        .filter(|peer| !peer.forgotten);
    if let Some(problem) = contradiction(peers.map(|peer| (&peer.node, peer.slot)), config) {
        publish_problem(out, problem);
        match std::future::pending::<Infallible>().await {}
    }
    let slot = state
        .filter(|state| state.is_claim_kept && state.name.as_ref() == Some(&config.node_name))
        .and_then(|state| state.claim)
        .map(|claim| claim.slot)
        .filter(|slot| *slot < config.slots() && super::keeps_slots(config));
    if let Some(slot) = slot {
        out.send_modify(|membership| {
            *membership = Membership {
                is_known: true,
                own_cidrs: config.cidrs_of_slot(slot),
                may_assign_addresses: true,
                absent_nodes: std::mem::take(&mut membership.absent_nodes),
                ..Membership::default()
            };
        });
    }
    std::future::pending().await
}

/// Whether the `underlay` setting names a tunnel device, or an interface that doesn't exist, as
/// when a VPN is stopped. Returns false if the setting is an address or a range, because that
/// doesn't tell us the type of the interface.
fn awaits_vpn(config: &Config) -> bool {
    let Some(name) = config.underlay_interface() else {
        return false;
    };
    let link = Handle::new().and_then(|mut handle| handle.link(name));
    link.is_ok_and(|link| link.as_ref().is_none_or(is_vpn))
}

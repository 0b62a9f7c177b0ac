//! A host that boots without its uplink, such as a laptop on a train or a server whose VPN is down.
//! Gossip cannot start without an address, but a kept CIDR needs none.

use std::convert::Infallible;
use std::time::Duration;

use gossip::PersistentState;
use netlink::Handle;
use node_api::config::Config;
use tokio::sync::watch;

use super::edited_ranges::contradiction;
use crate::membership::source::{Membership, publish_problem};
use crate::system::vpn::is_vpn;

/// How long the node waits for an address before it uses the kept CIDRs. DHCP takes less. A clone
/// is recognized only by its address, and must not use the CIDR of its original until it has one.
const UPLINK_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for a VPN, which needs no DHCP. It ends before systemd starts the container runtimes.
const VPN_TIMEOUT: Duration = Duration::from_secs(3);

/// Lets pods start in the stored CIDRs if the wait for an uplink lasts. The claim must be kept,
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
        return std::future::pending().await;
    }
    let slot = state
        .filter(|state| state.is_claim_kept && state.name.as_ref() == Some(&config.node_name))
        .and_then(|state| state.claim)
        .map(|claim| claim.slot)
        .filter(|slot| *slot < config.slots() && super::keeps_slots(config));
    if let Some(slot) = slot {
        out.send_replace(Membership {
            is_known: true,
            own_cidrs: config.cidrs_of_slot(slot),
            may_assign_addresses: true,
            ..Membership::default()
        });
    }
    std::future::pending().await
}

/// Whether the configured uplink is a tunnel device, or is missing as that of a stopped VPN is.
fn awaits_vpn(config: &Config) -> bool {
    let Some(name) = &config.underlay else {
        return false;
    };
    let link = Handle::new().and_then(|mut handle| handle.link(name));
    link.is_ok_and(|link| link.as_ref().is_none_or(is_vpn))
}

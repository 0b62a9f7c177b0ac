//! Tells a cluster that runs over a VPN from a VPN that only happens to be on while a host joins.

use netlink::Handle;

use super::messages::Admission;
use super::token::Token;
use crate::system::vpn::Vpn;

/// The VPN through which a new node has reached the issuer.
#[derive(Debug)]
pub struct VpnToIssuer {
    /// The name of its interface.
    pub name: String,
    /// Whether the issuer is a member of this VPN, and offers no other way. Otherwise the host may
    /// be a laptop that will reach the cluster without the VPN later.
    pub is_only_way: bool,
}

/// `None` if the connection has used no VPN, or one that translates addresses, as those for all
/// internet traffic do.
///
/// # Errors
/// If the interfaces cannot be read.
pub fn vpn_to_issuer(token: &Token, admission: &Admission) -> netlink::Result<Option<VpnToIssuer>> {
    let (Some(connection), None) = (admission.connection, admission.translated) else {
        return Ok(None);
    };
    let has_source = |vpn: &Vpn| vpn.addresses.iter().any(|own| own.ip() == connection.local);
    let Some(vpn) = Vpn::all(&mut Handle::new()?)?.into_iter().find(has_source) else {
        return Ok(None);
    };
    // The range is weaker evidence: some routers give their VPN's clients addresses of the LAN.
    let is_in_range = vpn
        .ranges()
        .iter()
        .any(|range| range.contains(connection.dialed));
    let is_member = admission.is_in_vpn.unwrap_or(is_in_range);
    Ok(Some(VpnToIssuer {
        name: vpn.name,
        is_only_way: is_member && token.public.is_none(),
    }))
}

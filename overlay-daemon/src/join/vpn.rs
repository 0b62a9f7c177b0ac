//! Distinguishes a cluster that runs over a VPN from a VPN that just happens to be up during a
//! join.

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

/// Returns `None` if the connection did not use a VPN, or used one that translates addresses, as
/// VPNs for all internet traffic do.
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
    Ok(Some(VpnToIssuer {
        name: vpn.name,
        is_only_way: admission.is_in_vpn == Some(true) && token.public.is_none(),
    }))
}

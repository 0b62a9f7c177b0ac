//! Distinguishes a cluster that runs over a VPN from a VPN that just happens to be up during a
//! join.

use std::net::IpAddr;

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
    let is_member = admission
        .is_in_vpn
        .unwrap_or_else(|| is_single_member(&vpn, connection.dialed));
    Ok(Some(VpnToIssuer {
        name: vpn.name,
        is_only_way: is_member && token.public.is_none(),
    }))
}

/// Guesses whether an issuer that didn't say so is on the VPN: true if it is in the range of a VPN
/// that assigns single addresses. A shared subnet proves nothing, because some routers give VPN
/// clients LAN addresses, and the daemon finds such a VPN without the setting.
fn is_single_member(vpn: &Vpn, issuer: IpAddr) -> bool {
    let is_in_subnet = vpn.addresses.iter().any(|own| own.contains(issuer));
    !is_in_subnet && vpn.ranges().iter().any(|range| range.contains(issuer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_issuer_counts_as_a_vpn_member_only_if_the_vpn_has_a_host_address() {
        for (own, issuer, expected) in [
            ("100.90.1.2/32", "100.70.0.1", true),
            ("10.8.0.2/32", "10.8.0.1", true),
            ("10.8.0.2/32", "192.168.1.10", false),
            ("192.168.178.201/24", "192.168.178.10", false),
        ] {
            let vpn = Vpn {
                name: "wg0".to_owned(),
                addresses: vec![own.parse().unwrap()],
            };
            let is_member = is_single_member(&vpn, issuer.parse().unwrap());
            assert_eq!(is_member, expected, "{own}");
        }
    }
}

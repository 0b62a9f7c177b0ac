//! Decides whether a new node needs WireGuard, and checks that the issuer can run WireGuard too.
//!
//! The new node makes the decision, because the result also depends on its own uplink and options.
//! It first fetches the issuer's trust settings in a *preview*, a request that doesn't admit it.
//! That way, a failed check does not use up the token.

use std::fmt;
use std::net::IpAddr;

use base::IpFamily;
use node_api::Problem;
use node_api::config::Config;
use node_api::trust::{AddressPair, EncryptionCause, PeerPosition, Trust};
use tracing::warn;

use super::messages::{Admission, IssuerTrust, Refusal};
use crate::overlay::wireguard::demand::has_wireguard;

/// Why a new node needs WireGuard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TunnelNeed {
    /// The traffic to the issuer must be encrypted.
    Issuer(EncryptionCause),
    /// The traffic to the issuer can be unencrypted, but the issuer has peers that need encryption.
    OtherNode,
}

impl Admission {
    /// Decides whether this host needs WireGuard, and why. `endpoints` are its underlay addresses.
    ///
    /// # Errors
    /// If this host and the issuer could not communicate even with WireGuard in both kernels: their
    /// `trusted_networks` conflict.
    pub fn tunnel_need(
        &self,
        trust: &Trust,
        endpoints: &[IpAddr],
    ) -> Result<Option<TunnelNeed>, Problem> {
        let addresses = self.addresses(endpoints);
        let issuer = self.issuer_trust.as_ref();
        let cause = trust.tunnel_need([PeerPosition {
            addresses,
            is_exposed: issuer.is_some_and(|issuer| !issuer.is_trusting),
        }]);
        if let Some(AddressPair { own, peer }) = addresses
            && let Some(issuer) = issuer
            && issuer.is_trusting
            && trust.is_trusting()
            && cause.is_none() != (issuer.covers(own) && issuer.covers(peer))
        {
            let cause = format!(
                "either this host or the token's issuer trusts both {own} and {peer}, but the other does not, so they would have no path"
            );
            return Err(Problem::new("\"trusted_networks\"", cause).with_remedy(
                "use the same list on all nodes, with `heddle config set trusted_networks LIST` there or --trusted-network CIDR here",
            ));
        }
        let has_other_node = issuer.is_some_and(|issuer| issuer.has_untrusted_peers);
        let other_node = has_other_node.then_some(TunnelNeed::OtherNode);
        Ok(cause.map(TunnelNeed::Issuer).or(other_node))
    }

    /// The underlay addresses that this host and the issuer will use to reach each other.
    fn addresses(&self, endpoints: &[IpAddr]) -> Option<AddressPair> {
        let peer = self.connection?.dialed;
        let has_family = |own: &&IpAddr| IpFamily::of(**own) == IpFamily::of(peer);
        let local = endpoints.iter().find(has_family).copied();
        let own = self.translated.or(local)?;
        Some(AddressPair { own, peer })
    }

    /// Checks, on the issuer, that WireGuard can be started for the host at `address`. The check
    /// loads the kernel module, so only call it if that host needs a tunnel.
    pub(super) fn check_issuer(&self, config: &Config, address: IpAddr) -> Result<(), Refusal> {
        let is_trusting = self.issuer_trust.as_ref().is_none_or(|it| it.is_trusting);
        if let Some(obstacle) = config.tunnel_obstacle(is_trusting) {
            warn!(%address, "cannot admit the host at {address}, which needs WireGuard: {obstacle}");
            return Err(Refusal::TunnelObstacle);
        }
        if !has_wireguard() {
            warn!(%address, "cannot admit the host at {address}, which needs WireGuard: run `modprobe wireguard`");
            return Err(Refusal::NoWireguard);
        }
        Ok(())
    }
}

impl IssuerTrust {
    fn covers(&self, ip: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(ip))
    }
}

impl fmt::Display for TunnelNeed {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::Issuer(cause) => cause.fmt(f),
            Self::OtherNode => f.write_str("the cluster has a node that requires it"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::messages::ConnectionEnds;
    use super::*;

    const LAN: &str = "192.168.1.2";
    const LAN_ISSUER: &str = "192.168.1.1";
    const SERVER: &str = "192.0.2.1";

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn default_trust(address: &str) -> Trust {
        Trust::new(&Config::default(), &[ip(address)], &[])
    }

    /// Builds the reply to a host that connected to `dialed`. The issuer has default settings and
    /// the underlay address `first`.
    fn admission(first: &str, dialed: &str) -> Admission {
        let trust = default_trust(first);
        Admission {
            issuer_trust: Some(IssuerTrust {
                is_trusting: trust.is_trusting(),
                networks: trust.networks,
                has_untrusted_peers: false,
            }),
            connection: Some(ConnectionEnds {
                local: ip(LAN),
                dialed: ip(dialed),
            }),
            ..Admission::default()
        }
    }

    fn need(admission: &Admission) -> Result<Option<TunnelNeed>, Problem> {
        admission.tunnel_need(&default_trust(LAN), &[ip(LAN), ip("2001:db8:2::2")])
    }

    #[test]
    fn private_host_needs_tunnels_only_for_an_untrusted_path_or_node() {
        let mut lan = admission(LAN_ISSUER, LAN_ISSUER);
        assert_eq!(need(&lan), Ok(None));
        lan.issuer_trust.as_mut().unwrap().has_untrusted_peers = true;
        assert_eq!(need(&lan), Ok(Some(TunnelNeed::OtherNode)));
        for other in [
            admission(SERVER, SERVER),
            admission(LAN_ISSUER, SERVER),
            admission(LAN_ISSUER, "2001:db8:1::1"),
        ] {
            assert!(matches!(need(&other), Ok(Some(TunnelNeed::Issuer(_)))));
        }
    }

    #[test]
    fn lists_that_disagree_about_the_pair_are_refused() {
        let lan = admission(LAN_ISSUER, LAN_ISSUER);
        let problem = lan.tunnel_need(&Trust::everywhere(), &[ip(SERVER)]);
        assert!(problem.unwrap_err().cause.contains("no path"));
        assert_eq!(lan.tunnel_need(&Trust::everywhere(), &[ip(LAN)]), Ok(None));
    }
}

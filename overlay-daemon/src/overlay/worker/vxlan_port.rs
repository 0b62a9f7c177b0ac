//! Chooses the UDP port that the VXLAN devices listen on.
//!
//! Any local user can bind the configured port. The devices then fall back to another port without
//! the peers noticing: nftables rewrites the port of incoming packets, and our FDB entries specify
//! the peers' port. Rewriting outgoing packets instead would leave them with a wrong checksum.

use base::Protocol;
use node_api::Problem;
use tracing::warn;

use crate::overlay::observed::Observed;
use crate::system::port_holder::{free_udp_port, is_udp_port_free, port_holder};

#[derive(Debug)]
pub(super) struct VxlanPort {
    configured: u16,
    /// The fallback port, and the reason for using it.
    replacement: Option<(u16, String)>,
}

impl VxlanPort {
    pub fn new(configured: u16) -> Self {
        Self {
            configured,
            replacement: None,
        }
    }

    pub fn current(&self) -> u16 {
        let replacement = self.replacement.as_ref();
        replacement.map_or(self.configured, |(port, _)| *port)
    }

    /// Why the configured port isn't being used, or `None` if it is.
    pub fn conflict(&self) -> Option<String> {
        self.replacement.as_ref().map(|(_, reason)| reason.clone())
    }

    /// Keeps a previous daemon's fallback port if the configured port is still taken.
    pub fn adopt(&mut self, observed: &Observed) {
        let mut links = observed.devices.iter().flat_map(|device| &device.link);
        if let Some(port) = links.find_map(|link| Some(link.vxlan?.port))
            && port != self.configured
            && !is_udp_port_free(self.configured)
        {
            self.switch_to(port);
        }
    }

    /// Selects a free port for the next pass, and returns the problem to report for the current
    /// pass.
    pub fn replace(&mut self) -> Problem {
        let cause = match free_udp_port() {
            Ok(port) => self.switch_to(port),
            Err(error) => format!("the port is in use, and no other is free: {error}"),
        };
        let remedy = "stop that program, or set another port on all nodes";
        Problem::new("\"vxlan_port\"", cause).with_remedy(remedy)
    }

    /// Uses `port` instead of the configured one. Logs and returns the reason, which names the
    /// holder of the configured port.
    fn switch_to(&mut self, port: u16) -> String {
        let configured = self.configured;
        let holder = port_holder(Protocol::Udp, configured);
        let reason = format!("{holder} holds UDP port {configured}: this node uses port {port}");
        warn!("{reason}");
        self.replacement = Some((port, reason.clone()));
        reason
    }
}

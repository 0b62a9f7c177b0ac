//! Rules for tailscaled's own packets, on a node whose underlay is Tailscale.
//!
//! tailscaled marks its sockets so that their packets bypass its routing table. A VXLAN packet
//! inherits the mark and would take the default route instead of the VPN. WireGuard replaces the
//! mark, so tailscaled would find a working path through the overlay, move its tunnel there, and
//! send packets in a loop.

use netlink::nft::{Expr, Hook, Op};
use node_api::names::{DEVICE, TUNNEL};

use super::rules::FirewallRules;
use super::{Firewall, OUTPUT};

/// `LinuxFwmarkMask` and `LinuxBypassMark` in Tailscale's tsconst/linuxfw.go.
const MARK_MASK: u32 = 0x00ff_0000;
const BYPASS_MARK: u32 = 0x0008_0000;

const UNMARK: &str = "tailscale";
/// Runs after destination NAT has determined the output interface, and after other programs' rules
/// that may read the mark.
pub(super) const CHAINS: [(&str, Option<Hook>); 1] = [(UNMARK, Some(Hook::LAST_POSTROUTING))];

impl Firewall {
    pub(super) fn add_tailscale_rules(&self, rules: &mut FirewallRules) {
        if !self.is_over_tailscale {
            return;
        }
        let marked = || Expr::mark_bits_equal(MARK_MASK, BYPASS_MARK);
        let into = |device| Expr::output_interface_prefix(device, Op::Equal);
        // tailscaled probes every address of its peers, so these drops are routine and aren't
        // counted. It treats the resulting EPERM as a lost probe. At this early hook the mark is
        // still the socket's, not one that another program's rule has set.
        for device in [DEVICE, TUNNEL] {
            let tunnel_packets = marked().then(Expr::udp()).then(into(device));
            rules.add(OUTPUT, tunnel_packets, Expr::drop_packet());
        }
        // What remains are connections such as those that `tailscale serve` proxies.
        let unmark = Expr::replace_mark_bits(MARK_MASK, 0);
        rules.add(UNMARK, marked().then(into(DEVICE)), unmark);
    }
}

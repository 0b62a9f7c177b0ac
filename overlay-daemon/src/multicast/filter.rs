//! The nftables table `bridge heddle_multicast`. It lets only application multicast through the
//! *port*, the VXLAN device that connects the pod bridge to the peers' bridges, in either
//! direction. Each node's bridge stays a separate link for unicast, broadcast, neighbour discovery
//! and snooping.

use netlink::nft::{Expr, Hook, IpFamily, Op, Transaction};
use node_api::names::MULTICAST_DEVICE;

const FRAMES: &str = "frames";
const PACKETS: &str = "packets";
/// `NF_BR_PRI_FILTER_BRIDGED`. With `br_netfilter`, forwarded frames skip chains of priority 0
/// (`br_nf_hook_thresh`).
const FILTER_PRIORITY: i32 = -200;
/// The ICMPv6 types of MLD (RFC 2710, RFC 3810), neighbour discovery (RFC 4861) and multicast
/// router discovery (RFC 4286).
const LINK_CONTROL: [u8; 12] = [130, 131, 132, 133, 134, 135, 136, 137, 143, 151, 152, 153];

pub(super) fn fill(transaction: &mut Transaction) {
    // Accept multicast IP packets, except for link control messages.
    transaction.add_regular_chain(PACKETS);
    transaction.add_rule(PACKETS, Expr::udp().then(Expr::accept()), None);
    transaction.add_rule(PACKETS, Expr::igmp().then(Expr::drop_packet()), None);
    for message in LINK_CONTROL {
        let rule = Expr::icmpv6_type(message).then(Expr::drop_packet());
        transaction.add_rule(PACKETS, rule, None);
    }

    // All other frames are dropped.
    transaction.add_regular_chain(FRAMES);
    for family in IpFamily::ALL {
        let rule = Expr::frame_is_for_group(family).then(Expr::goto(PACKETS));
        transaction.add_rule(FRAMES, rule, None);
    }
    transaction.add_rule(FRAMES, Expr::drop_packet(), None);

    let from_port = Expr::input_interface(MULTICAST_DEVICE, Op::Equal);
    let to_port = Expr::output_interface(MULTICAST_DEVICE, Op::Equal);
    for (name, hook, condition) in [
        ("received", Hook::BRIDGE_PREROUTING, from_port),
        (
            "forwarded",
            Hook::FORWARD.shifted(FILTER_PRIORITY),
            to_port.clone(),
        ),
        // Filter in `output`, because the bridge's own queries bypass the `postrouting` hook.
        ("sent", Hook::OUTPUT.shifted(FILTER_PRIORITY), to_port),
    ] {
        transaction.add_base_chain(name, hook);
        transaction.add_rule(name, condition.then(Expr::goto(FRAMES)), None);
    }
}

//! The table `bridge heddle_multicast`: only multicast of applications passes the port, in both directions. The bridges of all nodes stay
//! separate links for unicast, broadcast, neighbour discovery and snooping.

use netlink::nft::{Chain, Expr, Hook, IpFamily, Op, Transaction};
use node_api::names::MULTICAST_DEVICE;

const FRAMES: &str = "frames";
const PACKETS: &str = "packets";
/// `NF_BR_PRI_FILTER_BRIDGED`. With `br_netfilter`, forwarded frames skip chains of priority 0 (`br_nf_hook_thresh`).
const FILTER_PRIORITY: i32 = -200;
/// The ICMPv6 types of MLD (RFC 2710, RFC 3810), neighbour discovery (RFC 4861) and multicast router discovery (RFC 4286).
const LINK_CONTROL: [u8; 12] = [130, 131, 132, 133, 134, 135, 136, 137, 143, 151, 152, 153];

pub(super) fn fill(transaction: &mut Transaction) {
    let mut add_chain = |name, hook, rules: Vec<Expr>| {
        transaction.add_chain(&Chain { name, hook });
        for rule in rules {
            transaction.add_rule(name, rule, None);
        }
    };
    let mut packets = vec![
        Expr::udp().then(Expr::accept()),
        Expr::igmp().then(Expr::drop_packet()),
    ];
    packets
        .extend(LINK_CONTROL.map(|message| Expr::icmpv6_type(message).then(Expr::drop_packet())));
    add_chain(PACKETS, None, packets);

    let to_group = |family| Expr::frame_is_for_group(family).then(Expr::goto(PACKETS));
    let mut frames = Vec::from(IpFamily::ALL.map(to_group));
    frames.push(Expr::drop_packet());
    add_chain(FRAMES, None, frames);

    let received = Expr::input_interface(MULTICAST_DEVICE, Op::Equal);
    let sent = Expr::output_interface(MULTICAST_DEVICE, Op::Equal);
    for (name, hook, frames) in [
        ("received", Hook::BRIDGE_PREROUTING, received),
        (
            "forwarded",
            Hook::FORWARD.shifted(FILTER_PRIORITY),
            sent.clone(),
        ),
        // The queries of the bridge do not pass the hook `postrouting`.
        ("sent", Hook::OUTPUT.shifted(FILTER_PRIORITY), sent),
    ] {
        add_chain(name, Some(hook), vec![frames.then(Expr::goto(FRAMES))]);
    }
}

//! Finds the ipsets that count packets. The constants come from
//! include/uapi/linux/netfilter/ipset/ip_set.h.

use std::collections::HashMap;

use netlink::Result;
use netlink::raw::{Socket, body, emit};
use netlink_packet_core::DefaultNla;

use super::extension::u16_at;
use super::nftables::Attributes;

/// The message type of `NFNL_SUBSYS_IPSET` and `IPSET_CMD_LIST`.
const LIST: u16 = 0x0607;
/// The first protocol version whose replies include the set's index.
const PROTOCOL: u8 = 7;
const IPSET_ATTR_PROTOCOL: u16 = 1;
const IPSET_ATTR_SETNAME: u16 = 2;
const IPSET_ATTR_TYPENAME: u16 = 3;
const IPSET_ATTR_FLAGS: u16 = 6;
const IPSET_ATTR_DATA: u16 = 7;
const IPSET_ATTR_CADT_FLAGS: u16 = 8;
const IPSET_ATTR_INDEX: u16 = 11;
/// Lists the sets without their elements.
const IPSET_FLAG_LIST_HEADER: u32 = 1 << 2;
const IPSET_FLAG_WITH_COUNTERS: u32 = 1 << 3;

/// A set without its elements.
pub(crate) struct SetHeader {
    index: u16,
    name: String,
    has_counters: bool,
    /// Whether the elements are other sets.
    is_list: bool,
}

/// Returns the names of the sets that may count packets, keyed by the index that rules use. The
/// request loads the `ip_set` module.
pub(super) fn counting_sets(socket: &mut Socket) -> Result<HashMap<u16, String>> {
    // An all-zero `struct nfgenmsg` selects all address families.
    let nfgenmsg = vec![0; 4];
    let protocol = emit(&DefaultNla::new(IPSET_ATTR_PROTOCOL, vec![PROTOCOL]));
    let flags = emit(&DefaultNla::new(
        IPSET_ATTR_FLAGS,
        IPSET_FLAG_LIST_HEADER.to_ne_bytes().into(),
    ));
    let query = [nfgenmsg, protocol, flags].concat();
    let sets = socket.dump(LIST, &query, "sets of ipset", |_, payload| {
        Ok(parse(payload))
    })?;
    // We don't read a list's members, so assume that any list may contain a counting set.
    let any_counts = sets.iter().any(|set| set.has_counters);
    Ok(sets
        .into_iter()
        .filter(|set| set.has_counters || (set.is_list && any_counts))
        .map(|set| (set.index, set.name))
        .collect())
}

/// Parses a message about a set; `None` if it lacks the index.
pub(crate) fn parse(payload: &[u8]) -> Option<SetHeader> {
    let set = Attributes(body(payload));
    let index = set.get(IPSET_ATTR_INDEX)?;
    let flags = set.nested(IPSET_ATTR_DATA).number(IPSET_ATTR_CADT_FLAGS);
    Some(SetHeader {
        // Unlike in the iptables structures, the index is in network byte order here.
        index: u16::from_be(u16_at(index.0, 0)?),
        name: set.text(IPSET_ATTR_SETNAME),
        has_counters: flags.is_some_and(|flags| flags & IPSET_FLAG_WITH_COUNTERS != 0),
        is_list: set.text(IPSET_ATTR_TYPENAME) == "list:set",
    })
}

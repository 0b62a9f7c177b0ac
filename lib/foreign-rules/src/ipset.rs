//! Finds the sets of ipset that count packets. The numbers are those of include/uapi/linux/netfilter/ipset/ip_set.h.

use std::collections::HashMap;

use netlink::Result;
use netlink::raw::{Socket, body, emit};
use netlink_packet_core::DefaultNla;

use super::extension::half;
use super::nftables::Attributes;

/// `NFNL_SUBSYS_IPSET` and `IPSET_CMD_LIST`.
const LIST: u16 = 0x0607;
/// The first version whose replies have the index of a set.
const PROTOCOL: u8 = 7;
const LIST_HEADER: u32 = 1 << 2;
const WITH_COUNTERS: u32 = 1 << 3;

pub(crate) struct SetHeader {
    index: u16,
    name: String,
    has_counters: bool,
    /// The elements are other sets.
    is_list: bool,
}

/// The names of these sets, by the index that rules refer to. The request loads the module `ip_set`.
pub(super) fn counting_sets(socket: &mut Socket) -> Result<HashMap<u16, String>> {
    // `struct nfgenmsg`, `IPSET_ATTR_PROTOCOL` and `IPSET_ATTR_FLAGS`.
    let query = [
        vec![0; 4],
        emit(&DefaultNla::new(1, vec![PROTOCOL])),
        emit(&DefaultNla::new(6, LIST_HEADER.to_ne_bytes().into())),
    ];
    let sets = socket.dump(LIST, &query.concat(), "sets of ipset", |_, payload| {
        Ok(parse(payload))
    })?;
    let any_counts = sets.iter().any(|set| set.has_counters);
    Ok(sets
        .into_iter()
        .filter(|set| set.has_counters || (set.is_list && any_counts))
        .map(|set| (set.index, set.name))
        .collect())
}

pub(crate) fn parse(payload: &[u8]) -> Option<SetHeader> {
    // `IPSET_ATTR_*`: 2 name, 3 type, 7 data with 8 flags, 11 index.
    let set = Attributes(body(payload));
    Some(SetHeader {
        index: u16::from_be(half(set.get(11)?.0, 0)?),
        name: set.text(2),
        has_counters: set
            .nested(7)
            .number(8)
            .is_some_and(|flags| flags & WITH_COUNTERS != 0),
        is_list: set.text(3) == "list:set",
    })
}

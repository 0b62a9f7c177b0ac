//! The sizes and offsets, in bytes, of the structures in `bpf/fast_path/maps.h`. That header
//! asserts all of them, except the offsets of first fields and of a flow's second port.

/// The structures that the daemon writes as a whole, or never.
pub const FOLLOWED_SIZE: usize = 512;
pub const PEER_SIZE: usize = 136;
pub const PERMIT_SIZE: usize = 24;
pub const LEASE_SIZE: usize = 32;
pub const MEMBER_SIZE: usize = 24;
pub const HOP_SIZE: usize = 28;
pub const ENDPOINT_SIZE: usize = 24;

/// `struct flow`.
pub mod flow {
    pub const SIZE: usize = 40;
    pub const SOURCE: usize = 0;
    pub const DESTINATION: usize = 16;
    pub const SOURCE_PORT: usize = 32;
    pub const DESTINATION_PORT: usize = SOURCE_PORT + size_of::<u16>();
    pub const PROTOCOL: usize = 36;
    pub const IS_IPV4: usize = 38;
}

/// `struct report`.
pub mod report {
    pub const FLOW: usize = 0;
    pub const FROM: usize = 40;
    pub const TO: usize = 44;
    pub const IS_FROM_POD: usize = 48;
    pub const IS_TO_POD: usize = 50;
    pub const REASON: usize = 52;
    pub const IS_BRIDGED: usize = 54;
}

/// `struct way`: an entry of the flow table.
pub mod way {
    pub const SIZE: usize = 160;
    pub const FIRST_LEARNED: usize = 16;
    pub const FAST_PACKETS: usize = 24;
    pub const FROM: usize = 32;
    pub const IS_FROM_POD: usize = 46;
    pub const TO: usize = 64;
    pub const MUST_LEAVE_SOCKET: usize = 78;
    pub const IS_FROM_DEVICE: usize = 79;
    pub const SLOW_PACKETS: usize = 80;
    pub const IS_TO_POD: usize = 111;
    pub const ENDS: usize = 112;
    pub const RETRANSMISSIONS: usize = 113;
    pub const IS_PERMITTED: usize = 114;
    pub const IS_DORMANT: usize = 115;
    pub const HAS_STRAY_RESET: usize = 116;
    pub const NEEDS_ENCRYPTION: usize = 117;
    pub const LENGTH_LIMIT: usize = 118;
    pub const LEAVING: usize = 120;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_constants_match_the_assertions_in_the_c_header() {
        let header = include_str!("../../bpf/fast_path/maps.h");
        for (assertion, bytes) in [
            ("SIZE(followed", FOLLOWED_SIZE),
            ("SIZE(lease", LEASE_SIZE),
            ("SIZE(member", MEMBER_SIZE),
            ("SIZE(hop", HOP_SIZE),
            ("SIZE(endpoint", ENDPOINT_SIZE),
            ("SIZE(peer", PEER_SIZE),
            ("SIZE(permit", PERMIT_SIZE),
            ("SIZE(flow", flow::SIZE),
            ("OFFSET(flow, destination", flow::DESTINATION),
            ("OFFSET(flow, ports", flow::SOURCE_PORT),
            ("OFFSET(flow, protocol", flow::PROTOCOL),
            ("OFFSET(flow, is_ipv4", flow::IS_IPV4),
            ("OFFSET(report, from", report::FROM),
            ("OFFSET(report, to", report::TO),
            ("OFFSET(report, is_from_pod", report::IS_FROM_POD),
            ("OFFSET(report, is_to_pod", report::IS_TO_POD),
            ("OFFSET(report, reason", report::REASON),
            ("OFFSET(report, is_bridged", report::IS_BRIDGED),
            ("SIZE(way", way::SIZE),
            ("OFFSET(way, first_learned", way::FIRST_LEARNED),
            ("OFFSET(way, fast_packets", way::FAST_PACKETS),
            ("OFFSET(way, arrival.link", way::FROM),
            ("OFFSET(way, arrival.is_from_pod", way::IS_FROM_POD),
            ("OFFSET(way, link", way::TO),
            ("OFFSET(way, must_leave_socket", way::MUST_LEAVE_SOCKET),
            ("OFFSET(way, is_from_device", way::IS_FROM_DEVICE),
            ("OFFSET(way, slow_packets", way::SLOW_PACKETS),
            ("OFFSET(way, is_to_pod", way::IS_TO_POD),
            ("OFFSET(way, ends", way::ENDS),
            ("OFFSET(way, retransmissions", way::RETRANSMISSIONS),
            ("OFFSET(way, is_permitted", way::IS_PERMITTED),
            ("OFFSET(way, is_dormant", way::IS_DORMANT),
            ("OFFSET(way, has_stray_reset", way::HAS_STRAY_RESET),
            ("OFFSET(way, needs_encryption", way::NEEDS_ENCRYPTION),
            ("OFFSET(way, length_limit", way::LENGTH_LIMIT),
            ("OFFSET(way, leaving", way::LEAVING),
        ] {
            let line = format!("{assertion}, {bytes});");
            assert!(header.lines().any(|found| found == line), "{line}");
        }
    }
}

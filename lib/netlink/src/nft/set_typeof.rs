//! The user data from which the `nft` program prints a declaration with `typeof`. Its types have no name for the result of `numgen` or
//! for raw bytes, so only such a declaration lets it load its own listing again. The numbers are those of nftables (`expression.h`, `proto.h`) and of
//! libnftnl (`udata.h`).

use base::IpFamily;

/// `NFTNL_UDATA_SET_KEY_TYPEOF`, `NFTNL_UDATA_SET_DATA_TYPEOF`.
const KEY: u8 = 3;
const DATA: u8 = 4;
/// `EXPR_PAYLOAD`, `EXPR_META`, `EXPR_NUMGEN`.
const PAYLOAD: u32 = 7;
const META: u32 = 9;
const NUMGEN: u32 = 23;

/// `typeof iifname . ether saddr . @th,64,128`.
pub(super) fn target_set() -> Vec<u8> {
    // `NFT_META_IIFNAME`.
    let interface = expression(META, &numbers(&[6]));
    // `PROTO_DESC_ETHER` and `ETHHDR_SADDR`.
    let mac = expression(PAYLOAD, &numbers(&[17, 2]));
    // No protocol and no field, then `PROTO_BASE_TRANSPORT_HDR`, and offset and length in bits.
    let target = expression(PAYLOAD, &numbers(&[0, 0, 3, 64, 128]));
    field(KEY, &concatenation(&[&interface, &mac, &target]))
}

/// `typeof ip daddr . meta l4proto . th dport . numgen random mod 1 : ip daddr . th dport`.
pub(super) fn slot_map(family: IpFamily) -> Vec<u8> {
    let address = destination(family);
    let port = destination_port();
    // `NFT_META_L4PROTO`.
    let protocol = expression(META, &numbers(&[16]));
    // `NFT_NG_RANDOM`, modulus and offset.
    let slot = expression(NUMGEN, &numbers(&[1, 1, 0]));
    let key = concatenation(&[&address, &protocol, &port, &slot]);
    let value = concatenation(&[&address, &port]);
    [field(KEY, &key), field(DATA, &value)].concat()
}

/// `typeof @nh,96,128 : VALUE`, where the value is `ip daddr . th dport` for IPv4, `ip6 daddr` for IPv6, and otherwise `th dport`.
pub(super) fn excerpt_map(family: Option<IpFamily>) -> Vec<u8> {
    // No protocol and no field, then `PROTO_BASE_NETWORK_HDR`, and offset and length in bits.
    let key = expression(PAYLOAD, &numbers(&[0, 0, 2, 96, 128]));
    let value = match family {
        Some(IpFamily::Ipv4) => concatenation(&[&destination(IpFamily::Ipv4), &destination_port()]),
        Some(IpFamily::Ipv6) => destination(IpFamily::Ipv6),
        None => destination_port(),
    };
    [field(KEY, &key), field(DATA, &value)].concat()
}

fn destination(family: IpFamily) -> Vec<u8> {
    // `PROTO_DESC_IP` and `IPHDR_DADDR`, or `PROTO_DESC_IP6` and `IP6HDR_DADDR`.
    expression(PAYLOAD, &numbers(&family.choose([12, 12], [13, 9])))
}

fn destination_port() -> Vec<u8> {
    // `PROTO_DESC_TH` and `THDR_DPORT`.
    expression(PAYLOAD, &numbers(&[11, 2]))
}

fn concatenation(parts: &[&[u8]]) -> Vec<u8> {
    /// `EXPR_CONCAT`.
    const CONCAT: u32 = 13;
    let fields = (0..)
        .zip(parts)
        .flat_map(|(index, part)| field(index, part));
    expression(CONCAT, &fields.collect::<Vec<_>>())
}

fn expression(kind: u32, data: &[u8]) -> Vec<u8> {
    [numbers(&[kind]), field(1, data)].concat()
}

/// Fields with the types 0, 1, and so on.
fn numbers(values: &[u32]) -> Vec<u8> {
    (0..)
        .zip(values)
        .flat_map(|(index, value)| field(index, &value.to_ne_bytes()))
        .collect()
}

fn field(kind: u8, value: &[u8]) -> Vec<u8> {
    let length = u8::try_from(value.len()).unwrap_or_default();
    [&[kind, length], value].concat()
}

//! Names and numbers that identify the overlay's own kernel objects.

use base::Mac;
use sha2::{Digest, Sha256};

/// The first VXLAN device. The names of all VXLAN devices start with it.
pub const DEVICE: &str = "vxlan.heddle";
/// The VXLAN devices. Each uses a single address family for its outer packets, matching this node's
/// underlay address at the same index. The second device exists only while some peer cannot be
/// reached through the first.
pub const DEVICES: [&str; 2] = [DEVICE, "vxlan.heddle2"];
/// The VXLAN device for multicast, a port of the pod bridge.
pub const MULTICAST_DEVICE: &str = "vxlan.heddle-mc";
/// The only bit in which the VNI of [`MULTICAST_DEVICE`] differs from the other devices' VNI, so
/// that one rule can match both.
pub const MULTICAST_VNI_BIT: u32 = 1 << 23;
/// The first WireGuard device. The names of all WireGuard devices start with it.
pub const TUNNEL: &str = "wg.heddle";
/// The WireGuard devices. The first carries direct packets. The second carries relayed packets, and
/// is only created when needed.
pub const TUNNELS: [&str; 2] = [TUNNEL, "wg.heddle3"];
/// Both ends of the veth pair through which systemd-resolved reaches the DNS server while no
/// container runs. Network managers are usually told to ignore `veth*`.
pub const IDLE_DNS_LINKS: [&str; 2] = ["vethdns.heddle", "vethdns.heddle2"];
/// Protocol number of our routes, nexthops and neighbours; not assigned in iproute2's `rt_protos`.
pub const PROTOCOL: u8 = 176;
/// Metric of the `unreachable` routes that keep packets for an encrypted peer's subnets from
/// leaving unencrypted.
pub const BARRIER_METRIC: u32 = 1 << 31;
/// Metric of the `unreachable` routes that keep packets for any known node's subnets from following
/// the default route.
pub const SUBNET_METRIC: u32 = BARRIER_METRIC + 1;
/// Alias of a bridge that the plugin `bridge` created.
pub const BRIDGE_ALIAS: &str = "heddle";
/// The interface with the addresses of NodeLocal DNSCache.
pub const DNS_CACHE_INTERFACE: &str = "nodelocaldns";
/// The log prefix for packets logged by the policy table.
pub const POLICY_LOG_PREFIX: &str = "policy";
/// The initial sequence number of the TCP port probes sent by `heddle trace`. Flow recording uses
/// it to ignore those probes. An application cannot choose it without `CAP_NET_RAW` or
/// `CAP_NET_ADMIN`.
pub const PORT_PROBE_SEQUENCE: u32 = 0x4865_646c;

/// The packet mark bits that hold the slot of a pod's egress address. kube-proxy, portmap, Istio,
/// Tailscale and wg-quick use lower bits.
pub const EGRESS_MARK_MASK: u32 = 0xff00_0000;
/// An egress address's routing table number is this base plus its slot.
const EGRESS_TABLES: u32 = 17_600;

/// The packet mark bit that sends a pod's packets through WireGuard if they are addressed to an
/// encrypted peer's underlay address.
pub const NODE_MARK: u32 = 0x1000;
/// The routing table for packets with [`NODE_MARK`]. It is the first of the tables that are
/// reserved for egress addresses. No egress address uses that table.
pub const NODE_TABLE: u32 = EGRESS_TABLES;
/// kube-proxy's packet mark bit for a connection that needs source NAT.
pub const MASQUERADE_MARK: u32 = 0x4000;

/// The handles of the `tc` filters of the fast path and of the guard `missing_rules`: "hedl" and
/// "hedg" in ASCII.
pub const FAST_PATH_FILTER: u32 = 0x6865_646c;
pub const GATE_FILTER: u32 = 0x6865_6467;

// Bits in the first byte of a MAC address (IEEE 802, clause 8.2).
const MAC_MULTICAST_BIT: u8 = 0x01;
const MAC_LOCAL_BIT: u8 = 0x02;

/// Whether an interface is one of our VXLAN, WireGuard or DNS devices.
pub fn is_overlay_device(name: &str) -> bool {
    DEVICES.contains(&name) || name.starts_with(TUNNEL) || IDLE_DNS_LINKS.contains(&name)
}

/// The bits of [`EGRESS_MARK_MASK`] for the egress address in a slot.
pub fn egress_mark(slot: u8) -> u32 {
    u32::from(slot) << EGRESS_MARK_MASK.trailing_zeros()
}

/// The routing table for the egress address in a slot.
pub fn egress_table(slot: u8) -> u32 {
    EGRESS_TABLES + u32::from(slot)
}

/// Whether `table` is in the range used for egress addresses. Only its routes with our [`PROTOCOL`]
/// belong to us.
pub fn is_egress_table(table: u32) -> bool {
    (egress_table(1)..=egress_table(u8::MAX)).contains(&table)
}

/// MAC address of a node's VTEP: a unicast, locally administered address that is derived from the
/// node's name.
pub fn vtep_mac(node_name: &str) -> [u8; 6] {
    let mut mac: [u8; 6] = digest(&["vtep", node_name]);
    mac[0] = (mac[0] & !MAC_MULTICAST_BIT) | MAC_LOCAL_BIT;
    mac
}

/// A Kubernetes Node's id in transit addresses. It derives from the name, which no other Node can
/// take.
pub fn transit_id(node_name: &str) -> u64 {
    u64::from_be_bytes(digest(&["transit", node_name]))
}

/// A VTEP's link-local address (RFC 4291, appendix A), used as the gateway for both IPv4 and IPv6
/// routes.
pub fn vtep_gateway(mac: Mac) -> std::net::Ipv6Addr {
    const LINK_LOCAL_PREFIX: u128 = 0xfe80 << 112;
    let [a, b, c, d, e, f] = mac.bytes();
    // Modified EUI-64: the MAC address with its local bit inverted, and ff:fe in the middle.
    let interface_id = u64::from_be_bytes([a ^ MAC_LOCAL_BIT, b, c, 0xff, 0xfe, d, e, f]);
    std::net::Ipv6Addr::from_bits(LINK_LOCAL_PREFIX | u128::from(interface_id))
}

/// Id of the nexthop object for a path to a node, at least 2³⁰ to avoid ids that administrators
/// choose.
pub fn nexthop_id(node_name: &str, path: &str) -> u32 {
    let [a, b, c, d] = digest(&["nexthop", node_name, path]);
    // The two highest bits become 01.
    u32::from_be_bytes([a & 0x3f | 0x40, b, c, d])
}

/// BGP identifier of a node without an IPv4 address: any number that is unique in the AS (RFC
/// 6286).
pub fn router_id_of(node_name: &str) -> std::net::Ipv4Addr {
    let [a, b, c, d] = digest(&["bgp", node_name]);
    // One bit is set, because an identifier must not be 0.
    std::net::Ipv4Addr::from([a | 1, b, c, d])
}

/// Identifies a node's BFD session with a peer. Stable until the host reboots.
pub fn bfd_discriminator(boot_id: &str, node_name: &str, peer: &str) -> u32 {
    let [a, b, c, d] = digest(&["bfd", boot_id, node_name, peer]);
    // One bit is set, because a discriminator must not be 0.
    u32::from_be_bytes([a | 1, b, c, d])
}

/// The first bytes of the SHA-256 hash of `parts`. Must not change: running clusters depend on the
/// values derived from it.
fn digest<const N: usize>(parts: &[&str]) -> [u8; N] {
    let digest = Sha256::digest(parts.join("\n"));
    std::array::from_fn(|index| digest[index])
}

/// The conntrack mark bit that lets the iptables FORWARD chain recognise a translated connection
/// between two hosts that are not pods.
pub const TRANSLATED_MARK: u32 = 0x1000;
/// The iptables chain that Docker creates for the administrator's rules.
pub const DOCKER_CHAIN: &str = "DOCKER-USER";

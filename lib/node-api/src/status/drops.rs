//! The keys of [`Status::drops`](super::Status::drops), also used for the metric's `reason` label.

/// UDP packets with a wrong checksum (`InCsumErrors` in /proc/net/snmp and snmp6).
pub const CHECKSUM: &str = "checksum";
/// Packets dropped by the reverse path filter (`IPReversePathFilter` in /proc/net/netstat).
pub const REVERSE_PATH: &str = "reverse_path";
/// Packets dropped because the connection tracking table was full (`drop` in
/// /proc/net/stat/nf_conntrack).
pub const CONNTRACK: &str = "conntrack";
/// Packets that the VXLAN devices could not send or receive.
pub const VXLAN: &str = "vxlan";
/// Frames dropped by the `bridge` plugin's source check. The other guards use [their own
/// names](crate::Guard::name) as keys.
pub const SOURCE_CHECK: &str = "source_check";
/// VXLAN packets that would have bypassed the VPN through which their peer is reached.
pub const OUTSIDE_VPN: &str = "outside_vpn";

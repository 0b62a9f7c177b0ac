//! Names in the daemon's nftables table that the plugins also use.

/// The table's name. Its family is `inet`.
pub const NAME: &str = "heddle";
/// The set of IPv4 addresses whose new connections are dropped. The `bridge` plugin removes a new
/// pod's address from this set.
pub const BLOCKED_V4: &str = "blocked4";
/// The IPv6 counterpart of [`BLOCKED_V4`].
pub const BLOCKED_V6: &str = "blocked6";

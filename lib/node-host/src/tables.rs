//! The daemon's nftables tables.

use netlink::nft::{Family, Table};

/// The daemon's main nftables table, with the guards and masquerading.
pub const TABLE: Table = Table::new(Family::Inet, base::daemon_table::NAME);
/// The table that enforces NetworkPolicies.
pub const POLICY_TABLE: Table = Table::new(Family::Inet, "heddle_policy");
/// The table that passes DNS answers to the daemon.
pub const DOMAINS_TABLE: Table = Table::new(Family::Inet, "heddle_domains");
/// The table that isolates networks. There is also a `bridge` family table with the same name.
pub const NETWORKS_TABLE: Table = Table::new(Family::Inet, "heddle_networks");
/// The table that translates Service addresses.
pub const SERVICES_TABLE: Table = Table::new(Family::Inet, "heddle_services");
/// The table that logs allowed connections when `flow_history` is enabled.
pub const FLOWS_TABLE: Table = Table::new(Family::Inet, "heddle_flows");
/// The table that drops unencrypted packets.
pub const ENCRYPTION_TABLE: Table = Table::new(Family::Inet, "heddle_encryption");
/// The table that lets connections of open pairs return to the slow path.
pub const OPEN_PAIRS_TABLE: Table = Table::new(Family::Inet, "heddle_open_pairs");
/// The Docker driver's table for `docker_gwbridge`. It leaves packets between containers alone.
pub const GWBRIDGE_TABLE: Table = Table::new(Family::Inet, "heddle_gwbridge");

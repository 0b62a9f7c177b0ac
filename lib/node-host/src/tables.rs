//! The nftables tables of the daemon.

use netlink::nft::{Family, Table};

/// The daemon's main nftables table, with the guards and masquerading.
pub const TABLE: Table = Table {
    family: Family::Inet,
    name: base::daemon_table::NAME,
};
/// The table with the rules of NetworkPolicies.
pub const POLICY_TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_policy",
};
/// The table that passes DNS answers to the daemon.
pub const DOMAINS_TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_domains",
};
/// The table with the rules of networks. A table of the family `bridge` has the same name.
pub const NETWORKS_TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_networks",
};
/// The table that translates the addresses of Services.
pub const SERVICES_TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_services",
};
/// The table that logs allowed connections, with `flow_history`.
pub const FLOWS_TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_flows",
};
/// The table that drops unencrypted packets.
pub const ENCRYPTION_TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_encryption",
};

//! The nftables tables of the daemon.

use netlink::nft::{Family, Table};

/// Our nftables table.
pub const TABLE: Table = Table {
    family: Family::Inet,
    name: base::daemon_table::NAME,
};
/// Our nftables table with the rules of NetworkPolicies.
pub const POLICY_TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_policy",
};
/// Our nftables table that passes DNS answers to the daemon.
pub const DOMAINS_TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_domains",
};
/// Our nftables table with the rules of networks. A table of the family `bridge` has the same name.
pub const NETWORKS_TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_networks",
};
/// Our nftables table that translates the addresses of Services.
pub const SERVICES_TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_services",
};
/// Our nftables table that drops unencrypted packets.
pub const ENCRYPTION_TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_encryption",
};

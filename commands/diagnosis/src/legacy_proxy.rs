//! Reads kube-proxy's chains from iptables-legacy.

use foreign_rules::LegacyTable;
use netlink::nft::IpFamily;

/// The iptables-legacy tables that hold kube-proxy's chains.
pub struct LegacyProxyTables {
    pub nat: LegacyTable,
    pub filter: Option<LegacyTable>,
}

impl LegacyProxyTables {
    /// Reads the tables for an address family. Returns `None` if there is no `nat` table.
    pub fn read(family: IpFamily) -> netlink::Result<Option<Self>> {
        let Some(nat) = LegacyTable::read(family, "nat")? else {
            return Ok(None);
        };
        let filter = LegacyTable::read(family, "filter")?;
        Ok(Some(Self { nat, filter }))
    }

    /// The number of rules in the chains with this name; `None` if neither table has such a chain.
    pub fn chain_length(&self, chain: &str) -> Option<usize> {
        let tables = std::iter::once(&self.nat).chain(&self.filter);
        tables
            .filter_map(|table| table.chain_length(chain))
            .reduce(|sum, length| sum + length)
    }
}

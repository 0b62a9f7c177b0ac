//! Reads other programs' firewall rules from the kernel and evaluates them. Covers nftables
//! (including iptables-nft) and iptables-legacy.
//!
//! - `per_packet`: Does a rule need to see every packet? See [`Ruleset::packet_rule`].
//! - `refusal`: Does a chain refuse a new connection? See [`refusing_chains`],
//!   [`LegacyTable::refusal`].
//! - `nat`: Where does NAT send connections? See [`nat_rules`], [`LegacyTable::nat_rules`].
//! - `port_forwards`: Which host ports are forwarded? See [`port_forwards()`].
//! - `exemptions`: Which packets are exempt from source NAT? See [`nat_exemptions`].
//! - [`ipvs`]: Which virtual servers does IPVS have?
//!
//! They are built on these modules:
//!
//! - `nftables`, `legacy`, `extension`: decode the kernel's rules into a common form, `steps`
//! - `harmless`: expressions that `nftables` can treat as having no effect
//! - `sets`, `ipset`: which sets limit or count packets
//! - `packet_flow`, `first_packet`, `bits`: what is known about the packets
//! - `evaluate`: evaluates a rule against that knowledge
//!
//! The fast path bypasses the firewall, so it must not take over a connection if some rule needs to
//! see every packet. A *flow* describes the packets in one direction of a connection. A *view*
//! is a flow as one hook sees it, with that hook's interfaces.
//!
//! A rule is a list of *steps* that operate on nftables registers. It is evaluated for all packets
//! of a flow at once. Every bit that it loads, and the result of every condition (a `Truth`), is
//! either known, *constant* (unknown, but the same in all packets) or *varying* (may differ between
//! packets). An *effect* is a step that needs to see every packet.

mod bits;
mod evaluate;
mod exemptions;
mod extension;
mod first_packet;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod harmless;
mod ipset;
pub mod ipvs;
mod legacy;
mod nat;
mod nftables;
mod packet_flow;
mod per_packet;
mod port_forwards;
mod refusal;
mod sets;
mod steps;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use netlink::Result;
use netlink::raw::{NETLINK_NETFILTER, Socket};

pub use self::exemptions::{Exemption, nat_exemptions};
pub use self::first_packet::FirstPacket;
pub use self::legacy::{LegacyTable, has_legacy_ebtables};
pub use self::nat::{NatRule, nat_rules, reachable_chains};
pub use self::nftables::has_owner_rule;
use self::packet_flow::BaseChain;
pub use self::packet_flow::{Interface, NOTICE_PRIORITY, PacketFlow, Role, Scope};
pub use self::port_forwards::{PortForward, port_forwards};
pub use self::refusal::{ChainRefusal, FilterHook, RefusingChain, RulePosition, refusing_chains};
use self::sets::StatefulSets;
use self::steps::DecodedRule;

pub const TCP: u8 = base::Protocol::Tcp.number();
pub const UDP: u8 = base::Protocol::Udp.number();

/// A rule that needs to see every packet of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PacketRule {
    /// The chain as `nft` or `iptables-legacy` names it.
    pub chain: String,
    /// The rule's position in the chain, starting at 1; 0 for the chain's policy.
    pub position: usize,
    pub need: Need,
}

/// Why a rule needs to see every packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// The rule has this statement or extension.
    Effect(String),
    /// The rule matches only some packets of a connection.
    Condition,
    /// The rule exists to count packets.
    Counter,
    /// The rule looks up this set, whose elements have limits, quotas or counters.
    Elements(String),
    /// The rule may drop or reject the packets with which the fast path updates conntrack
    /// ([`Role::Notice`]).
    Refusal,
}

impl fmt::Display for PacketRule {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let chain = self.chain.escape_debug();
        match self.position {
            0 => write!(to, "the policy of the chain {chain} ")?,
            position => write!(to, "rule {position} of the chain {chain} ")?,
        }
        match &self.need {
            Need::Effect(name) => write!(to, "applies {name:?} to each packet"),
            Need::Condition => to.write_str("distinguishes the packets of a connection"),
            Need::Elements(set) => write!(
                to,
                "uses the set {set:?}, whose elements limit or count packets"
            ),
            Need::Refusal => to.write_str("may drop the packets that update conntrack"),
            Need::Counter => to.write_str("counts packets"),
        }
    }
}

/// The firewall rules of one network namespace: the one in which [`Self::new`] was called.
#[derive(Debug)]
pub struct Ruleset {
    socket: Socket,
    /// Names of the nftables tables to ignore.
    own_tables: Vec<&'static str>,
    base_chains: Vec<BaseChain>,
    /// nftables rules by family, table and chain. A chain is only read once a packet can reach it,
    /// because kube-proxy has thousands of chains that these packets never enter.
    chains: HashMap<(u8, String, String), Arc<[DecodedRule]>>,
    sets: StatefulSets,
    /// Names of the `ct timeout` objects in all tables.
    timeout_policies: Vec<String>,
    /// The `raw` tables of iptables-legacy. They are kept apart from the other tables in `legacy`,
    /// so that they can be reread more often.
    legacy_raw: Vec<LegacyTable>,
    /// The sizes of those tables, from just before they were read.
    legacy_raw_sizes: Vec<Vec<u8>>,
    legacy: Vec<LegacyTable>,
}

impl Ruleset {
    /// Creates an empty ruleset, to be filled by [`Self::read_nftables`] and [`Self::read_legacy`].
    /// The nftables tables named in `own_tables` are ignored.
    ///
    /// # Errors
    /// If the kernel does not support netfilter netlink.
    pub fn new(own_tables: Vec<&'static str>) -> Result<Self> {
        Ok(Self {
            socket: Socket::open(NETLINK_NETFILTER)?,
            own_tables,
            base_chains: Vec::new(),
            chains: HashMap::new(),
            sets: StatefulSets::default(),
            timeout_policies: Vec::new(),
            legacy_raw: Vec::new(),
            legacy_raw_sizes: Vec::new(),
            legacy: Vec::new(),
        })
    }

    /// Reads the nftables base chains and clears the cache of rules. Call it again whenever
    /// [`netlink::nft::Handle::generation`] changes.
    pub fn read_nftables(&mut self) -> Result<()> {
        self.base_chains = nftables::base_chains(&mut self.socket)?;
        self.base_chains
            .retain(|base| !self.own_tables.contains(&base.table.as_str()));
        self.chains.clear();
        self.sets.forget_nftables();
        self.timeout_policies = nftables::timeout_policies(&mut self.socket)?;
        Ok(())
    }

    /// Reads iptables-legacy and ipset, which send no change notifications. Returns whether
    /// anything changed since the last read.
    pub fn read_legacy(&mut self) -> Result<bool> {
        // Skip `nat`, whose rules see only the first packet of a connection. `raw` is read
        // separately below.
        let tables = legacy::tables(|name| !matches!(name, "nat" | "raw"))?;
        let has_ipset_changed = self.sets.refresh_ipset(&mut self.socket)?;
        let has_changed = self.read_legacy_raw()? || has_ipset_changed || tables != self.legacy;
        self.legacy = tables;
        Ok(has_changed)
    }

    /// Like [`Self::read_legacy`], but reads only the `raw` tables, and only if their sizes have
    /// changed. So the call is usually cheap, but misses a rule that replaces one of the same size.
    pub fn read_resized_legacy_raw(&mut self) -> Result<bool> {
        if legacy::table_sizes("raw")? == self.legacy_raw_sizes {
            return Ok(false);
        }
        self.read_legacy_raw()
    }

    fn read_legacy_raw(&mut self) -> Result<bool> {
        let sizes = legacy::table_sizes("raw")?;
        let tables = legacy::tables(|name| name == "raw")?;
        let has_changed = tables != self.legacy_raw;
        self.legacy_raw = tables;
        self.legacy_raw_sizes = sizes;
        Ok(has_changed)
    }

    /// Returns the name of a `ct timeout` object, if any table has one. In that case any connection
    /// may have non-default timeouts: a rule assigns the object on the first packet, and the
    /// conntrack entry doesn't show it.
    pub fn timeout_policy(&self) -> Option<&str> {
        self.timeout_policies.first().map(String::as_str)
    }

    /// Finds the first rule that needs to see every packet of `flow`.
    ///
    /// # Errors
    /// If a chain cannot be read.
    pub fn packet_rule(&mut self, flow: &PacketFlow<'_>) -> Result<Option<PacketRule>> {
        if let Some(found) = self.packet_rule_of_nftables(flow)? {
            return Ok(Some(found));
        }
        self.packet_rule_of_legacy(flow)
    }

    /// The nftables half of [`Self::packet_rule`]. Reads and caches the chains that the packets
    /// reach.
    fn packet_rule_of_nftables(&mut self, flow: &PacketFlow<'_>) -> Result<Option<PacketRule>> {
        for base in &self.base_chains {
            let mut read_chain = |chain: &str| {
                let key = (base.family, base.table.clone(), chain.to_owned());
                if let Some(rules) = self.chains.get(&key) {
                    return Ok(Arc::clone(rules));
                }
                let rules: Arc<[DecodedRule]> =
                    nftables::rules(&mut self.socket, base, chain)?.into();
                self.chains.insert(key, Arc::clone(&rules));
                Ok(rules)
            };
            let findings = per_packet::evaluate(base, flow, &mut read_chain)?;
            // `first_rule` also considers the sets that the packets reach, whose elements may limit
            // or count them.
            if let Some(mut found) = self.sets.first_rule(&mut self.socket, base, findings)? {
                let family = nftables::family_name(base.family);
                found.chain = format!("{family} {} {}", base.table, found.chain);
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// The iptables-legacy half of [`Self::packet_rule`].
    fn packet_rule_of_legacy(&mut self, flow: &PacketFlow<'_>) -> Result<Option<PacketRule>> {
        for table in self.legacy_raw.iter().chain(&self.legacy) {
            let mut read_chain = |chain: &str| Ok(table.rules(chain));
            for base in &table.base_chains {
                let findings = per_packet::evaluate(base, flow, &mut read_chain)?;
                if let Some(mut found) = self.sets.first_rule(&mut self.socket, base, findings)? {
                    found.chain = format!("{} ({} -t {})", found.chain, table.program, base.table);
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }
}

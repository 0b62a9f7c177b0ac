//! The rules of other programs: reads nftables, which includes iptables-nft, and iptables-legacy
//! from the kernel, and evaluates them.
//!
//! - `per_packet`: Must a rule see each packet of a connection? See [`Ruleset::packet_rule`].
//! - `refusal`: Does a chain refuse a new connection? See [`refusing_chains`],
//!   [`LegacyTable::refusal`].
//! - `nat`: Where are connections translated to? See [`nat_rules`], [`LegacyTable::nat_rules`].
//! - `port_forwards`: Which ports of the host are forwarded? See [`port_forwards()`].
//! - `exemptions`: Which packets are exempt from source NAT? See [`nat_exemptions`].
//!
//! These modules share the following ones:
//!
//! - `nftables`, `legacy`, `extension`: decode the kernel's rules into the `steps` that both have
//!   in common
//! - `harmless`: what `nftables` may decode as something without an effect
//! - `sets`, `ipset`: which sets limit or count packets
//! - `passage`, `first_packet`, `bits`: what is known about the packets
//! - `evaluate`: evaluates a rule with this knowledge
//!
//! The fast path forwards the packets of a connection past the firewall, so it must leave a
//! connection alone if a rule must see each packet. A *passage* is the packets of one direction of
//! such a connection, and a *view* is a passage with the interfaces that one hook sees.
//!
//! A rule is a list of *steps* for the registers of nftables, and is evaluated for all packets of a
//! passage at once. Each bit that it loads, and the result of each condition (a `Truth`), is known,
//! *constant* (unknown, but equal in all packets) or *varying* (it can differ between them). An
//! *effect* is a step that must see each packet.

mod bits;
mod evaluate;
mod exemptions;
mod extension;
mod first_packet;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod harmless;
mod ipset;
mod legacy;
mod nat;
mod nftables;
mod passage;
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
use self::passage::BaseChain;
pub use self::passage::{Interface, Passage, Role};
pub use self::port_forwards::{PortForward, port_forwards};
pub use self::refusal::{ChainRefusal, FilterHook, RefusingChain, RulePosition, refusing_chains};
use self::sets::StatefulSets;
use self::steps::DecodedRule;

pub const TCP: u8 = base::Protocol::Tcp.number();
pub const UDP: u8 = base::Protocol::Udp.number();

/// A rule that must see each packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PacketRule {
    /// The chain as `nft` or `iptables-legacy` names it.
    pub chain: String,
    /// The position in the chain, from 1.
    pub position: usize,
    pub need: Need,
}

/// Why a rule must see each packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// The rule has this statement or extension.
    Effect(String),
    /// The rule matches only some packets of a connection.
    Condition,
    /// The purpose of the rule is to count packets.
    Counter,
    /// The rule looks up this set, whose elements have limits, quotas or counters.
    Elements(String),
}

impl fmt::Display for PacketRule {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let chain = self.chain.escape_debug();
        write!(to, "rule {} of the chain {chain} ", self.position)?;
        match &self.need {
            Need::Effect(name) => write!(to, "applies {name:?} to each packet"),
            Need::Condition => to.write_str("distinguishes the packets of a connection"),
            Need::Elements(set) => write!(
                to,
                "uses the set {set:?}, whose elements limit or count packets"
            ),
            Need::Counter => to.write_str("counts packets"),
        }
    }
}

/// The packet filters in the network namespace of the thread that created it.
#[derive(Debug)]
pub struct Ruleset {
    socket: Socket,
    /// The names of tables of nftables that are left out.
    own_tables: Vec<&'static str>,
    base_chains: Vec<BaseChain>,
    /// The rules of nftables, by family, table and chain. A chain is read when a packet can reach
    /// it: kube-proxy has thousands that none can.
    chains: HashMap<(u8, String, String), Arc<[DecodedRule]>>,
    sets: StatefulSets,
    /// The names of the objects `ct timeout` of all tables.
    timeout_policies: Vec<String>,
    legacy: Vec<LegacyTable>,
}

impl Ruleset {
    /// A ruleset that is empty until [`Self::read_nftables`] and [`Self::read_legacy`] fill it. The
    /// tables of nftables with the names `own_tables` are left out.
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
            legacy: Vec::new(),
        })
    }

    /// Reads the base chains of nftables, and forgets all other chains. Call it again when
    /// [`netlink::nft::Handle::generation`] has changed.
    pub fn read_nftables(&mut self) -> Result<()> {
        self.base_chains = nftables::base_chains(&mut self.socket)?;
        self.base_chains
            .retain(|base| !self.own_tables.contains(&base.table.as_str()));
        self.chains.clear();
        self.sets.forget_nftables();
        self.timeout_policies = nftables::timeout_policies(&mut self.socket)?;
        Ok(())
    }

    /// Reads iptables-legacy and ipset, which do not report changes. Returns whether they have
    /// changed.
    pub fn read_legacy(&mut self) -> Result<bool> {
        let mut tables = Vec::new();
        for layout in &legacy::LAYOUTS {
            // NAT rules see only the first packet of a connection.
            tables.extend(layout.tables(|name| name != "nat")?);
        }
        let has_ipset_changed = self.sets.refresh_ipset(&mut self.socket)?;
        let has_changed = has_ipset_changed || tables != self.legacy;
        self.legacy = tables;
        Ok(has_changed)
    }

    /// The name of an object `ct timeout`, if any table has one. Any connection may then have other
    /// timeouts than the usual ones: a rule assigns such an object at the first packet, and the
    /// conntrack entry does not show it.
    pub fn timeout_policy(&self) -> Option<&str> {
        self.timeout_policies.first().map(String::as_str)
    }

    /// The first rule that must see each of these packets.
    ///
    /// # Errors
    /// If a chain cannot be read.
    pub fn packet_rule(&mut self, passage: &Passage<'_>) -> Result<Option<PacketRule>> {
        if let Some(found) = self.packet_rule_of_nftables(passage)? {
            return Ok(Some(found));
        }
        self.packet_rule_of_legacy(passage)
    }

    /// As [`Self::packet_rule`], for nftables only. Reads the chains that the packets reach, unless
    /// they are known.
    fn packet_rule_of_nftables(&mut self, passage: &Passage<'_>) -> Result<Option<PacketRule>> {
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
            let findings = per_packet::evaluate(base, passage, &mut read_chain)?;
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

    /// As [`Self::packet_rule`], for iptables-legacy only.
    fn packet_rule_of_legacy(&mut self, passage: &Passage<'_>) -> Result<Option<PacketRule>> {
        for table in &self.legacy {
            let mut read_chain = |chain: &str| Ok(table.rules(chain));
            for base in &table.base_chains {
                let findings = per_packet::evaluate(base, passage, &mut read_chain)?;
                if let Some(mut found) = self.sets.first_rule(&mut self.socket, base, findings)? {
                    found.chain = format!("{} ({} -t {})", found.chain, table.program, base.table);
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }
}

//! Finds the rules of other programs that must see each packet of an established connection.
//!
//! Most rules treat all packets of a connection alike, and only accept, drop or mark them: one packet shows what happens to the others.
//! This module looks for the rest: rate limits, quotas, logs, counters, changes of the packet, and conditions that differ between
//! packets. It reads nftables, which includes iptables-nft, and iptables-legacy. What it does not understand counts as such a rule.
//!
//! - `nftables`, `legacy`, `extension`: the kernel's rules as the `steps` that both have in common
//! - `passage`, `bits`: what is known about the packets
//! - `evaluate`: follows a chain with this knowledge
//! - `exemptions`: the rules that exempt packets from source NAT

mod bits;
mod evaluate;
mod exemptions;
mod extension;
pub(crate) mod legacy;
pub(crate) mod nftables;
mod passage;
mod steps;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use self::evaluate::Evaluation;
pub use self::exemptions::{Exemption, nat_exemptions};
use self::legacy::LegacyTable;
use self::passage::BaseChain;
pub use self::passage::{Interface, Passage, Role};
use self::steps::Rule;
use crate::error::Result;
use crate::socket::Socket;

/// A rule that must see each packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PacketRule {
    /// The chain as `nft` or `iptables-legacy` names it.
    pub chain: String,
    /// The position in the chain, from 1.
    pub position: usize,
    /// Why it must see them.
    pub need: Need,
}

/// Why a rule must see each packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// It has this statement or extension.
    Effect(String),
    /// It matches only some packets of a connection.
    Condition,
    /// Its purpose is to count packets.
    Counter,
}

impl fmt::Display for PacketRule {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let chain = self.chain.escape_debug();
        write!(to, "rule {} of the chain {chain} ", self.position)?;
        match &self.need {
            Need::Effect(name) => write!(to, "applies {name:?} to each packet"),
            Need::Condition => to.write_str("distinguishes the packets of a connection"),
            Need::Counter => to.write_str("counts packets"),
        }
    }
}

/// The packet filters in the network namespace of the thread that created it.
#[derive(Debug)]
pub struct Ruleset {
    socket: Socket,
    /// The names of tables of nftables that are left out.
    own_tables: &'static [&'static str],
    base_chains: Vec<BaseChain>,
    /// By family, table and chain. A chain is read when a packet can reach it: kube-proxy has thousands that none can.
    chains: HashMap<(u8, String, String), Arc<[Rule]>>,
    legacy: Vec<LegacyTable>,
}

impl Ruleset {
    /// Knows no rules until it has read them. It leaves out the tables of nftables with the names `own_tables`.
    ///
    /// # Errors
    /// If the kernel does not support netfilter netlink.
    pub fn new(own_tables: &'static [&'static str]) -> Result<Self> {
        Ok(Self {
            socket: Socket::open(netlink_sys::protocols::NETLINK_NETFILTER)?,
            own_tables,
            base_chains: Vec::new(),
            chains: HashMap::new(),
            legacy: Vec::new(),
        })
    }

    /// Reads nftables. It must be repeated when [`crate::nft::Handle::generation`] has changed.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn read_nftables(&mut self) -> Result<()> {
        self.base_chains = nftables::base_chains(&mut self.socket, self.own_tables)?;
        self.chains.clear();
        Ok(())
    }

    /// Reads iptables-legacy, which does not report changes. Returns whether its rules have changed.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn read_legacy(&mut self) -> Result<bool> {
        let tables = legacy::tables(|name| name != "nat")?;
        let has_changed = tables != self.legacy;
        self.legacy = tables;
        Ok(has_changed)
    }

    /// The first rule that must see each of these packets.
    ///
    /// # Errors
    /// If a chain cannot be read.
    pub fn packet_rule(&mut self, passage: &Passage<'_>) -> Result<Option<PacketRule>> {
        for base in &self.base_chains {
            let mut rules = |chain: &str| {
                let key = (base.family, base.table.clone(), chain.to_owned());
                if let Some(rules) = self.chains.get(&key) {
                    return Ok(Arc::clone(rules));
                }
                let rules: Arc<[Rule]> = nftables::rules(&mut self.socket, base, chain)?.into();
                self.chains.insert(key, Arc::clone(&rules));
                Ok(rules)
            };
            if let Some(mut found) = Evaluation::run(base, passage, &mut rules)? {
                let family = nftables::family_name(base.family);
                found.chain = format!("{family} {} {}", base.table, found.chain);
                return Ok(Some(found));
            }
        }
        for table in &self.legacy {
            let mut rules = |chain: &str| Ok(table.chains.get(chain).cloned().unwrap_or_default());
            for base in &table.base_chains {
                if let Some(mut found) = Evaluation::run(base, passage, &mut rules)? {
                    found.chain = format!("{} ({} -t {})", found.chain, table.program, base.table);
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }
}

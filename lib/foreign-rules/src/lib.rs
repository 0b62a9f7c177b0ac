//! Reads other programs' firewall rules from the kernel and evaluates them. Covers nftables
//! (including iptables-nft) and iptables-legacy.
//!
//! - `per_packet`: Does a rule need to see every packet? See [`Ruleset::packet_rule`].
//! - `pod_traffic`: May any packet between pods skip the rules, or the bridge? See
//!   [`Ruleset::pair_rule`], [`Ruleset::bridge_rule`].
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
mod pod_traffic;
mod port_forwards;
mod refusal;
mod sets;
mod steps;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use netlink::Result;
use netlink::raw::{NETLINK_NETFILTER, Socket};

use self::evaluate::ChainReader;
pub use self::exemptions::{Exemption, nat_exemptions};
pub use self::first_packet::FirstPacket;
pub use self::legacy::{LegacyTable, has_legacy_ebtables};
pub use self::nat::{NatRule, nat_rules, reachable_chains};
pub use self::nftables::has_owner_rule;
use self::packet_flow::BaseChain;
pub use self::packet_flow::{Interface, PacketFlow, Role};
use self::per_packet::{Findings, Question};
pub use self::pod_traffic::{FORGIVING_PRIORITY, PodTraffic};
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
    /// The rule may drop or reject packets that must pass.
    Refusal,
    /// The rule may translate an address to a pod's.
    Translation,
    /// The rule matches on the bridge port.
    Port,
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
            Need::Refusal => to.write_str("may drop or reject packets"),
            Need::Translation => to.write_str("may translate an address to a pod's"),
            Need::Port => to.write_str("matches on the bridge port"),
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
    legacy: Vec<LegacyTable>,
    /// Whether `legacy` includes the `nat` tables. Only [`Self::pair_rule`] needs them, and
    /// kube-proxy makes them large.
    has_legacy_nat: bool,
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
            legacy: Vec::new(),
            has_legacy_nat: false,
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
    /// anything changed since the last read. The `nat` tables count once [`Self::pair_rule`] has
    /// been used.
    pub fn read_legacy(&mut self) -> Result<bool> {
        let tables = legacy::tables(|name| name != "nat" || self.has_legacy_nat)?;
        let has_ipset_changed = self.sets.refresh_ipset(&mut self.socket)?;
        let has_changed = has_ipset_changed || tables != self.legacy;
        self.legacy = tables;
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
        self.first_rule(|base, read| {
            // NAT chains see only the first packet of a connection.
            let views = flow.views(base).into_iter().filter(|_| !base.is_nat);
            per_packet::evaluate(base, views, Question::NeedsEachPacket, read)
        })
    }

    /// Finds the first rule or policy that may do anything to a packet of `traffic` except accept
    /// it, or whose NAT may make the replies of another connection look like `traffic`.
    ///
    /// # Errors
    /// If a chain cannot be read.
    pub fn pair_rule(&mut self, traffic: &PodTraffic<'_>) -> Result<Option<PacketRule>> {
        if !self.has_legacy_nat {
            self.legacy = legacy::tables(|_| true)?;
            self.has_legacy_nat = true;
        }
        self.first_rule(|base, read| traffic.evaluate(base, read))
    }

    /// Finds the first rule or policy for which it matters whether a pod's TCP or UDP frame for the
    /// gateway crosses the bridge, or is redirected to the bridge device.
    ///
    /// To stay cheap on a busy Kubernetes node, this misses a `physdev` match in or below
    /// kube-proxy's chains for Services, and, until [`Self::pair_rule`] is used, in the `nat`
    /// tables of iptables-legacy.
    ///
    /// # Errors
    /// If a chain cannot be read.
    pub fn bridge_rule(&mut self) -> Result<Option<PacketRule>> {
        self.first_rule(pod_traffic::evaluate_bridge)
    }

    /// Calls `evaluate` for each base chain, until it finds a rule. Reads and caches the nftables
    /// chains that it asks for.
    fn first_rule(
        &mut self,
        evaluate: impl Fn(&BaseChain, ChainReader<'_>) -> Result<Findings>,
    ) -> Result<Option<PacketRule>> {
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
            let findings = evaluate(base, &mut read_chain)?;
            // `first_rule` also considers the sets that the packets reach, whose elements may limit
            // or count them.
            if let Some(mut found) = self.sets.first_rule(&mut self.socket, base, findings)? {
                let family = nftables::family_name(base.family);
                found.chain = format!("{family} {} {}", base.table, found.chain);
                return Ok(Some(found));
            }
        }
        for table in &self.legacy {
            let mut read_chain = |chain: &str| Ok(table.rules(chain));
            for base in &table.base_chains {
                let findings = evaluate(base, &mut read_chain)?;
                if let Some(mut found) = self.sets.first_rule(&mut self.socket, base, findings)? {
                    found.chain = format!("{} ({} -t {})", found.chain, table.program, base.table);
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }
}

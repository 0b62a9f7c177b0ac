//! The rules of the table `inet heddle_egress`.
//!
//! A packet passes through three [stages](Stage). Each looks up the source address in a map, which
//! points to that stage's chain for the pod's [`Handling`]. A chain's name determines its rules, so
//! they only change between releases. A prefilter in each base chain skips pod-to-pod packets.

use egress::{Handling, MAX_SLOT, Treatment};
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::nft::{Expr, Hook, IpFamily, Op, Transaction, Type};
use node_api::config::Config;
use node_api::names::{EGRESS_MARK_MASK, egress_mark};
use node_api::tunnels::EncryptionMode;
use sha2::{Digest, Sha256};

use super::exempt_destinations::ExemptDestinations;
use crate::nft::AddressSet;
use crate::overlay::firewall::overlay_ports::POD_SOURCE_PORTS;

/// The set of links that connect to the pools' LANs.
pub(super) const LANS: &str = "lans";
/// The addresses of all nodes.
pub(super) const NODES: AddressSet = AddressSet("nodes4", "nodes6");
/// Accepts the packets that do not open or continue a connection to the outside.
const INSIDE: &str = "inside";
/// The chain for packets from a LAN whose source has no treatment.
const UNKNOWN_POD: &str = "unknown-pod";
/// Separates the treatment from the digest of the exclusions in a chain's name.
const EXCEPT: &str = "-except-";
/// The slot used to mark selected packets that need no gateway. They still need a mark, because the
/// `overlay_ports` guard leaves the translation of marked packets to this table. The guide's
/// routing rule for a second network matches this value.
const NO_GATEWAY: u8 = MAX_SLOT + 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Marks each packet for the routing rule of its gateway.
    Steer,
    /// Drops each packet that would leave with a wrong source.
    Check,
    /// Chooses the source of a new connection.
    Translate,
}

impl Stage {
    pub const ALL: [Self; 3] = [Self::Steer, Self::Check, Self::Translate];

    /// The name of the chain that looks up the source.
    pub fn name(self) -> &'static str {
        match self {
            Self::Steer => "steer",
            Self::Check => "check",
            Self::Translate => "translate",
        }
    }

    /// The name of the map from pod addresses to chains.
    pub fn map(self, family: IpFamily) -> String {
        format!("{}{}", self.name(), family.choose(4, 6))
    }

    /// The name of the chain for the pods with this handling.
    pub fn chain(self, handling: &Handling) -> String {
        let name = format!("{}-{}", self.name(), handling.treatment);
        let cidrs = handling.exclusions.cidrs();
        if cidrs.is_empty() {
            return name;
        }
        // Tenants choose the CIDRs, so they must not be able to craft a collision.
        let digest = Sha256::digest(cidrs.iter().join(","));
        format!("{name}{EXCEPT}{:02x}", digest[..16].iter().format(""))
    }

    /// Parses the treatment from a name produced by [`Self::chain`].
    pub fn treatment_of(self, chain: &str) -> Option<Treatment> {
        let name = chain.strip_prefix(self.name())?.strip_prefix('-')?;
        Treatment::from_name(name.split(EXCEPT).next()?)
    }

    fn base_chain(self) -> (&'static str, Hook) {
        match self {
            // After destination NAT, so that the destination is the endpoint of a Service.
            Self::Steer => ("prerouting", Hook::MANGLE_PREROUTING.shifted(60)),
            // After the NetworkPolicies, so that they get to report what they refuse.
            Self::Check => ("forward", Hook::FORWARD.shifted(10)),
            // After the guards and the flow log, but before any program that masquerades, since the
            // first translation wins.
            Self::Translate => ("postrouting", Hook::FIRST_SNAT_POSTROUTING.shifted(9)),
        }
    }
}

/// What the rules depend on.
#[derive(Debug)]
pub(super) struct Layout {
    cluster_cidrs: Vec<IpNetwork>,
    exempt_networks: Vec<IpNetwork>,
    /// The UDP ports of the guard `overlay_ports`.
    guarded_ports: Vec<u16>,
}

impl Layout {
    pub fn new(config: &Config, mode: EncryptionMode) -> Self {
        let guarded_ports = mode.guarded_ports(config).into_iter();
        Self {
            cluster_cidrs: config.cluster_cidrs.clone(),
            exempt_networks: ExemptDestinations::new(config).networks,
            guarded_ports: guarded_ports.map(|(_, port)| port).collect(),
        }
    }

    /// Adds the empty sets and maps, and the chains that do not depend on treatments.
    pub fn add_frame(&self, transaction: &mut Transaction) {
        transaction.add_set(LANS, Type::InterfaceName);
        NODES.define(transaction);
        add_chain(transaction, INSIDE, self.inside_rules());
        add_chain(transaction, UNKNOWN_POD, self.unknown_pod_rules());
        for stage in Stage::ALL {
            let mut rules = Vec::new();
            for family in IpFamily::ALL {
                transaction.add_verdict_map(&stage.map(family), Type::address(family));
                rules.push(Expr::source_vmap(family, &stage.map(family)));
            }
            if stage == Stage::Check {
                rules.push(Expr::input_interface_in_set(LANS).then(Expr::goto(UNKNOWN_POD)));
            }
            add_chain(transaction, stage.name(), rules);
            let (base_chain, hook) = stage.base_chain();
            transaction.add_base_chain(base_chain, hook);
            for cidr in &self.cluster_cidrs {
                let rule = Expr::may_leave(*cidr).then(Expr::goto(stage.name()));
                transaction.add_rule(base_chain, rule, None);
            }
        }
    }

    /// Adds a handling's chain for each stage. Each exclusion rule carries its CIDR as a comment,
    /// which `trace` reads.
    pub fn add_handling(&self, transaction: &mut Transaction, handling: &Handling) {
        for stage in Stage::ALL {
            let chain = stage.chain(handling);
            add_chain(transaction, &chain, vec![Expr::jump(INSIDE)]);
            for cidr in handling.exclusions.cidrs() {
                let exempt = Expr::destination(*cidr, Op::Equal).then(Expr::accept());
                transaction.add_rule(&chain, exempt, Some(&cidr.to_string()));
            }
            let rules = match stage {
                Stage::Steer => steering_rules(handling.treatment),
                Stage::Check => self.checking_rules(handling.treatment),
                Stage::Translate => self.translating_rules(handling.treatment),
            };
            for rule in rules {
                transaction.add_rule(&chain, rule, None);
            }
        }
    }

    fn inside_rules(&self) -> Vec<Expr> {
        let mut packets = vec![Expr::ct_direction_reply()];
        for network in &self.exempt_networks {
            packets.push(Expr::destination(*network, Op::Equal));
        }
        for family in IpFamily::ALL {
            packets.push(Expr::destination_in_set(family, NODES.name(family)));
        }
        let accepted = |packets: Expr| packets.then(Expr::accept());
        packets.into_iter().map(accepted).collect()
    }

    /// Drops packets that other nodes route through us while we don't know the pod or don't hold
    /// the address. The client will retransmit.
    fn unknown_pod_rules(&self) -> Vec<Expr> {
        let mut rules = vec![
            Expr::jump(INSIDE),
            Expr::ct_status_dnat().then(Expr::accept()),
        ];
        for cidr in &self.cluster_cidrs {
            rules.push(Expr::source(*cidr, Op::Equal).then(counted_drop()));
        }
        rules
    }

    /// NAT decides only once per connection, and skips invalid packets. These rules therefore check
    /// every packet, as its connection may predate the treatment.
    fn checking_rules(&self, treatment: Treatment) -> Vec<Expr> {
        match treatment {
            Treatment::Translate(address) => vec![
                Expr::ct_status_unconfirmed().then(Expr::accept()),
                Expr::ct_translated_source(address).then(Expr::accept()),
                counted_drop(),
            ],
            Treatment::Forward { address, .. } => vec![
                self.has_foreign_source(IpFamily::of(address))
                    .then(counted_drop()),
                Expr::next_hop(address).then(Expr::accept()),
                counted_drop(),
            ],
            Treatment::Refuse => vec![Expr::default().counted().then(Expr::reject_prohibited())],
        }
    }

    /// Matches the connections whose source address was translated. The SNAT status alone does not
    /// show that, because a changed source port sets it too.
    fn has_foreign_source(&self, family: IpFamily) -> Expr {
        self.cluster_cidrs
            .iter()
            .filter(|cidr| IpFamily::of(cidr.ip()) == family)
            .map(|cidr| Expr::ct_translated_source_outside(*cidr))
            .fold(Expr::ct_status_snat(), Expr::then)
    }

    /// With IPVS, the packets to a Service do not pass [`Stage::Check`], so these rules repeat its
    /// decision.
    fn translating_rules(&self, treatment: Treatment) -> Vec<Expr> {
        match treatment {
            Treatment::Translate(address) => {
                // Nodes recognise the datagrams of pods by these source ports.
                let guarded = |port: &u16| {
                    Expr::udp_destination_port(*port)
                        .then(Expr::snat_to_ports(address, &POD_SOURCE_PORTS))
                };
                let mut rules: Vec<_> = self.guarded_ports.iter().map(guarded).collect();
                rules.push(Expr::snat_to(address));
                rules
            }
            Treatment::Forward { address, .. } => vec![
                Expr::next_hop(address).then(Expr::keep_source(IpFamily::of(address))),
                counted_drop(),
            ],
            Treatment::Refuse => vec![counted_drop()],
        }
    }
}

fn steering_rules(treatment: Treatment) -> Vec<Expr> {
    let slot = match treatment {
        Treatment::Forward { slot, .. } => slot,
        Treatment::Translate(_) | Treatment::Refuse => NO_GATEWAY,
    };
    vec![Expr::replace_mark_bits(EGRESS_MARK_MASK, egress_mark(slot))]
}

fn counted_drop() -> Expr {
    Expr::default().counted().then(Expr::drop_packet())
}

fn add_chain(transaction: &mut Transaction, name: &str, rules: Vec<Expr>) {
    transaction.add_regular_chain(name);
    for rule in rules {
        transaction.add_rule(name, rule, None);
    }
}

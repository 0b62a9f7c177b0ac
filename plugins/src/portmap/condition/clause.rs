//! A single condition from `conditionsV4` or `conditionsV6`: how it translates to nftables
//! expressions, and whether it can overlap with another.

use ipnetwork::IpNetwork;
use netlink::nft::{Expr, Op};

/// A packet field and one value to compare it with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Term {
    Source(IpNetwork),
    Destination(IpNetwork),
    SourcePort(u16),
    Mark(u32),
    Interface(String),
    InterfacePrefix(String),
}

/// Matches packets that match any of the terms or, with [`Op::NotEqual`], none of them. All terms
/// refer to the same field.
#[derive(Clone, Debug)]
pub struct Clause {
    pub op: Op,
    pub terms: Vec<Term>,
}

impl Term {
    pub fn expression(&self, op: Op) -> Expr {
        match self {
            Self::Source(network) => Expr::source(*network, op),
            Self::Destination(network) => Expr::destination(*network, op),
            Self::SourcePort(port) => Expr::source_port(*port, op),
            Self::Mark(mark) => Expr::mark(*mark, op),
            Self::Interface(name) => Expr::input_interface(name, op),
            Self::InterfacePrefix(prefix) => Expr::input_interface_prefix(prefix, op),
        }
    }

    /// Whether every packet that matches `other` also matches this term.
    fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Source(own), Self::Source(other))
            | (Self::Destination(own), Self::Destination(other)) => {
                own.prefix() <= other.prefix() && own.contains(other.ip())
            }
            (Self::InterfacePrefix(own), Self::Interface(other) | Self::InterfacePrefix(other)) => {
                other.starts_with(own)
            }
            _ => self == other,
        }
    }

    /// Whether no packet can match both terms. Two prefixes are always either nested or disjoint.
    fn is_disjoint_from(&self, other: &Self) -> bool {
        self.field() == other.field() && !self.contains(other) && !other.contains(self)
    }

    fn field(&self) -> &'static str {
        match self {
            Self::Source(_) => "saddr",
            Self::Destination(_) => "daddr",
            Self::SourcePort(_) => "sport",
            Self::Mark(_) => "mark",
            Self::Interface(_) | Self::InterfacePrefix(_) => "iifname",
        }
    }
}

impl Clause {
    /// Whether no packet can match both clauses. Two negations always count as overlapping.
    pub fn is_disjoint_from(&self, other: &Self) -> bool {
        let mut terms = self.terms.iter();
        match (self.op, other.op) {
            (Op::Equal, Op::Equal) => {
                terms.all(|own| other.terms.iter().all(|term| own.is_disjoint_from(term)))
            }
            (Op::Equal, Op::NotEqual) => {
                terms.all(|own| other.terms.iter().any(|term| term.contains(own)))
            }
            (Op::NotEqual, Op::Equal) => other.is_disjoint_from(self),
            (Op::NotEqual, Op::NotEqual) => false,
        }
    }
}

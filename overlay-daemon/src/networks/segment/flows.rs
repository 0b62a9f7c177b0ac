//! The sets that remember the UDP and SCTP flows whose replies may cross the bridge.
//!
//! Each limited network has sets of its own, so that it cannot use up the room of the others. The
//! *general* sets are for the remaining pairs of ports that may connect in only one direction.

use std::net::SocketAddr;
use std::time::Duration;

use netlink::nft::KeyPart::{Destination, Port, Source, SourcePort};
use netlink::nft::{Concatenation, DynamicSet, Expr, Handle, IpFamily, Transaction, Type};

/// How long an idle flow is remembered. This matches conntrack's timeout for UDP streams in most
/// distributions. Requests and replies must use the same value: otherwise an element could have
/// more time left than its own timeout, and `nft` could not reload a saved ruleset.
pub const TIMEOUT: Duration = Duration::from_secs(180);
/// The capacity of each set, chosen to match the typical size of the conntrack table. Once a set is
/// full, replies to new flows are refused.
pub const MAX_FLOWS: u32 = 262_144;
const MAX_OVERFLOWS: u32 = 16;

/// A set of flows for each address family.
#[derive(Clone, Copy)]
pub enum Flows<'a> {
    General,
    OfNetwork(&'a str),
}

impl Flows<'_> {
    pub fn sets(self) -> [String; 2] {
        IpFamily::ALL.map(|family| self.set(family))
    }

    fn set(self, family: IpFamily) -> String {
        let base = family.choose("flows4", "flows6");
        match self {
            Self::General => base.to_owned(),
            Self::OfNetwork(network) => format!("{base}-{network}"),
        }
    }

    pub fn define(self, transaction: &mut Transaction) {
        for family in IpFamily::ALL {
            transaction.add_dynamic_set(&DynamicSet {
                name: &self.set(family),
                key: family.choose(Type::Ipv4Flow, Type::Ipv6Flow),
                size: MAX_FLOWS,
                timeout: Some(TIMEOUT),
            });
        }
    }

    /// The rules that record the flow of a request that `frames` matches, and accept it. If the set
    /// is full, they record the server instead, and leave the verdict to a later rule.
    pub fn record(self, frames: &Expr) -> Vec<Expr> {
        let rules = IpFamily::ALL.into_iter().flat_map(|family| {
            let flow = Concatenation::in_frame(family, &[Source, SourcePort, Port, Destination]);
            let server = Concatenation::in_frame(family, &[Destination, Port]);
            [
                flow.record(&self.set(family), &[], TIMEOUT)
                    .then(Expr::accept()),
                server.record(overflows(family), &[], TIMEOUT),
            ]
        });
        rules.map(|rule| frames.clone().then(rule)).collect()
    }

    /// The rule that accepts the reply of a recorded flow, and renews the record.
    pub fn accept_reply(self, family: IpFamily) -> Expr {
        let set = self.set(family);
        let renew = reply(family).record(&set, &[], TIMEOUT);
        reply(family).in_set(&set).then(renew).then(Expr::accept())
    }

    /// Matches a reply without a record.
    pub fn lack_reply(self, family: IpFamily) -> Expr {
        reply(family).not_in_set(&self.set(family))
    }
}

fn reply(family: IpFamily) -> Concatenation {
    Concatenation::in_frame(family, &[Destination, Port, SourcePort, Source])
}

/// The set of the servers for which a flow could not be recorded within the last [`TIMEOUT`].
fn overflows(family: IpFamily) -> &'static str {
    family.choose("overflows4", "overflows6")
}

pub fn define_overflows(transaction: &mut Transaction) {
    for family in IpFamily::ALL {
        transaction.add_dynamic_set(&DynamicSet {
            name: overflows(family),
            key: family.choose(Type::Ipv4AddressPort, Type::Ipv6AddressPort),
            size: MAX_OVERFLOWS,
            timeout: Some(TIMEOUT),
        });
    }
}

/// Reads the servers whose replies were recently refused for lack of room.
pub fn read_overflows(table: netlink::nft::Table) -> netlink::Result<Vec<SocketAddr>> {
    let mut handle = Handle::new()?;
    let mut servers = Vec::new();
    for family in IpFamily::ALL {
        let elements = handle.elements(table, overflows(family))?;
        servers.extend(elements.iter().filter_map(|it| it.key.socket_address()));
    }
    Ok(servers)
}

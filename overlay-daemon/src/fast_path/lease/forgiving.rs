//! The table `inet heddle_open_pairs`, which lets a connection of an open pair return to the slow
//! path at any time.
//!
//! Conntrack has missed that connection's packets, so it finds a SYN-ACK, FIN, RST or ICMP error
//! invalid, and many firewalls drop invalid packets. The table makes them untracked instead. It is
//! written before the first lease, and outlives the daemon, as the connections do.

use foreign_rules::FORGIVING_PRIORITY;
use ipnetwork::IpNetwork;
use netlink::nft::{Expr, Handle, Hook, IpFamily, Op, Transaction};
use nix::libc::{IPPROTO_ICMP, IPPROTO_ICMPV6};
use node_host::tables::OPEN_PAIRS_TABLE;

use crate::nft::{KernelTable, ManagedTable, Monitor};
use crate::system::waker::Waker;

const HOOK: Hook =
    Hook::RAW_PREROUTING.shifted(FORGIVING_PRIORITY - Hook::RAW_PREROUTING.priority());
const PREROUTING: &str = "prerouting";
const INVALID: &str = "invalid";

pub struct ForgivingTable {
    table: KernelTable,
    ranges: Vec<IpNetwork>,
    /// Whether this daemon or an earlier one has granted a lease.
    is_needed: bool,
}

impl ForgivingTable {
    pub fn new(ranges: Vec<IpNetwork>, monitor: &Monitor, waker: Waker) -> netlink::Result<Self> {
        Ok(Self {
            table: monitor.manage(OPEN_PAIRS_TABLE, move || waker.wake())?,
            ranges,
            is_needed: Handle::new()?.has_table(OPEN_PAIRS_TABLE)?,
        })
    }

    /// Writes the table, unless it is intact.
    pub fn require(&mut self) -> netlink::Result<()> {
        self.is_needed = true;
        self.repair()
    }

    /// Like [`Self::require`], but only on a host that has had open pairs.
    pub fn repair(&mut self) -> netlink::Result<()> {
        if self.is_needed && !self.table.is_intact() {
            self.table
                .verify_or_replace(|transaction| fill(transaction, &self.ranges))?;
        }
        Ok(())
    }
}

fn fill(transaction: &mut Transaction, ranges: &[IpNetwork]) {
    let mut rules = vec![Expr::destination_is_local().then(Expr::accept())];
    for &range in ranges {
        let family = IpFamily::of(range.ip());
        let sources = ranges
            .iter()
            .filter(|other| IpFamily::of(other.ip()) == family);
        // A peer can send an ICMP error from its underlay address.
        let errors = Expr::transport(family.choose(IPPROTO_ICMP, IPPROTO_ICMPV6) as u8);
        for packets in sources
            .map(|source| Expr::source(*source, Op::Equal))
            .chain([errors])
        {
            rules.push(
                Expr::destination(range, Op::Equal)
                    .then(packets)
                    .then(Expr::notrack()),
            );
        }
    }
    transaction.add_chain_with_rules(INVALID, None, rules);
    let invalid = Expr::ct_state_invalid().then(Expr::goto(INVALID));
    transaction.add_chain_with_rules(PREROUTING, Some(HOOK), vec![invalid]);
}

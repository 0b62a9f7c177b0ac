//! Chains: base chain hooks, encoding new chains, and querying existing ones.

use netlink_packet_core::Parseable;
use netlink_packet_netfilter::nftables::InetHookNumber::{
    Forward, LocalIn, LocalOut, PostRouting, PreRouting,
};
use netlink_packet_netfilter::nftables::{
    self, ChainAttribute, ChainMessage, HookNumber, InetHookNumber,
};

use super::message::{Attributes, GET_CHAIN, Table, body, message, read_comment};
use crate::error::{Error, Result};
use crate::netfilter::NF_DROP;
use crate::socket::Socket;

#[derive(Debug)]
pub struct Chain<'a> {
    pub name: &'a str,
    /// Hook of a base chain; `None` for a regular chain, which packets enter only by a jump.
    pub hook: Option<Hook>,
}

/// Where a base chain attaches. The chain's policy is always `accept`.
#[derive(Clone, Copy, Debug)]
pub struct Hook {
    number: InetHookNumber,
    priority: i32,
    /// The type of the chain: `filter`, `nat` or `route`.
    kind: &'static str,
}

/// An existing chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainInfo {
    pub name: String,
    /// Use count: the chain's own rules, and the rules and elements that jump to it.
    pub uses: u32,
    pub base: bool,
    /// The priority of a base chain, otherwise 0.
    pub priority: i32,
    /// Whether the policy is `drop`.
    pub drops: bool,
    /// The comment with which the chain was created (Linux 5.10).
    pub comment: Option<String>,
}

impl Hook {
    /// `type nat hook postrouting priority srcnat`.
    pub const SNAT_POSTROUTING: Self = Self::new("nat", PostRouting, 100);
    /// `type nat hook postrouting priority srcnat - 1`: before other programs' source NAT.
    pub const EARLY_SNAT_POSTROUTING: Self = Self::new("nat", PostRouting, 99);
    /// `type nat hook postrouting priority srcnat + 20`: after the source NAT of iptables and of
    /// firewalld (`srcnat + 10`). The first chain that translates a connection decides, so the
    /// administrator's rules win.
    pub const LATE_SNAT_POSTROUTING: Self = Self::SNAT_POSTROUTING.shifted(20);
    /// `type filter hook postrouting priority 300`: after NAT.
    pub const LAST_POSTROUTING: Self = Self::new("filter", PostRouting, 300);
    /// `type nat hook postrouting priority -199`: sees the first packet of every connection. The
    /// kernel skips the remaining NAT chains once one has translated the packet, and accepts no
    /// lower priority.
    pub const FIRST_SNAT_POSTROUTING: Self = Self::new("nat", PostRouting, -199);
    /// `type nat hook input priority -199`: sees the first packet of every connection to this host.
    pub const FIRST_SNAT_INPUT: Self = Self::new("nat", LocalIn, -199);
    /// `type nat hook prerouting priority dstnat`.
    pub const DNAT_PREROUTING: Self = Self::new("nat", PreRouting, -100);
    /// `type nat hook output priority -100`, which is `dstnat`: for packets from the host itself.
    pub const DNAT_OUTPUT: Self = Self::new("nat", LocalOut, -100);
    /// `type filter hook forward priority filter`.
    pub const FORWARD: Self = Self::new("filter", Forward, 0);
    /// `type filter hook input priority 110`: after IPVS, which takes the packets to its virtual
    /// servers at priority 99 (`ip_vs_ops4` in net/netfilter/ipvs/ip_vs_core.c).
    pub const LATE_INPUT: Self = Self::new("filter", LocalIn, 110);
    /// `type filter hook output priority filter`.
    pub const OUTPUT: Self = Self::new("filter", LocalOut, 0);
    /// `type filter hook prerouting priority raw`: before connection tracking.
    pub const RAW_PREROUTING: Self = Self::new("filter", PreRouting, -300);
    /// `type filter hook prerouting priority raw - 1`: before the chains with
    /// [`Self::RAW_PREROUTING`].
    pub const EARLY_RAW_PREROUTING: Self = Self::new("filter", PreRouting, -301);
    /// `type filter hook output priority raw`: before connection tracking.
    pub const RAW_OUTPUT: Self = Self::new("filter", LocalOut, -300);
    /// `type route hook output priority raw - 10`: a changed packet is routed again, before
    /// conntrack sees it.
    pub const RAW_REROUTE: Self = Self::new("route", LocalOut, -310);
    /// `type filter hook prerouting priority mangle`: after conntrack, and before destination NAT.
    pub const MANGLE_PREROUTING: Self = Self::new("filter", PreRouting, -150);
    /// `type filter hook prerouting priority dstnat` of a bridge: before all other chains.
    pub const BRIDGE_PREROUTING: Self = Self::new("filter", PreRouting, -300);

    const fn new(kind: &'static str, number: InetHookNumber, priority: i32) -> Self {
        Self {
            number,
            priority,
            kind,
        }
    }

    /// The same hook with `offset` added to its priority. A positive offset runs later.
    #[must_use]
    pub const fn shifted(self, offset: i32) -> Self {
        Self {
            priority: self.priority + offset,
            ..self
        }
    }

    /// Chains with lower numbers are evaluated first.
    pub const fn priority(self) -> i32 {
        self.priority
    }
}

impl Chain<'_> {
    /// The module that provides this type of chain; `None` if `nf_tables` itself does.
    pub(super) fn module(&self) -> Option<&'static str> {
        let is_nat = self.hook.is_some_and(|hook| hook.kind == "nat");
        is_nat.then_some("nft_chain_nat")
    }

    pub(super) fn attributes(&self, table: Table) -> Vec<ChainAttribute> {
        let mut attributes = by_name(table, self.name);
        if let Some(hook) = self.hook {
            attributes.push(ChainAttribute::Hook(vec![
                nftables::Hook::Number(HookNumber::Inet(hook.number)),
                nftables::Hook::Priority(hook.priority.cast_unsigned()),
            ]));
            attributes.push(ChainAttribute::Type(hook.kind.to_owned()));
        }
        attributes
    }
}

pub(super) fn by_name(table: Table, name: &str) -> Vec<ChainAttribute> {
    vec![
        ChainAttribute::Table(table.name.to_owned()),
        ChainAttribute::Name(name.to_owned()),
    ]
}

pub(super) fn get(socket: &mut Socket, table: Table, name: &str) -> Result<Option<ChainInfo>> {
    let query = message(table.family, &Attributes(&by_name(table, name)));
    let found = socket.get(
        GET_CHAIN,
        &query,
        || format!("chain {name}"),
        |payload| parse(table, payload),
    )?;
    Ok(found.flatten())
}

pub(super) fn list(socket: &mut Socket, table: Table) -> Result<Vec<ChainInfo>> {
    let no_attributes: &[ChainAttribute] = &[];
    let query = message(table.family, &Attributes(no_attributes));
    socket.dump(GET_CHAIN, &query, "chains", |_, payload| {
        parse(table, payload)
    })
}

/// Parses a chain; `None` if it belongs to another table: the kernel lists the chains of all tables
/// of a family.
pub(crate) fn parse(table: Table, payload: &[u8]) -> Result<Option<ChainInfo>> {
    let message = ChainMessage::parse(body(payload)).map_err(Error::decode("a chain"))?;
    let mut chain = ChainInfo::default();
    let mut in_table = false;
    for attribute in message.attributes {
        match attribute {
            ChainAttribute::Table(name) => in_table = name == table.name,
            ChainAttribute::Name(name) => chain.name = name,
            ChainAttribute::Use(uses) => chain.uses = uses,
            ChainAttribute::Hook(attributes) => {
                chain.base = true;
                for attribute in attributes {
                    if let nftables::Hook::Priority(priority) = attribute {
                        chain.priority = priority.cast_signed();
                    }
                }
            }
            ChainAttribute::Policy(policy) => chain.drops = policy == NF_DROP,
            ChainAttribute::UserData(bytes) => chain.comment = read_comment(&bytes),
            _ => {}
        }
    }
    Ok(in_table.then_some(chain))
}

//! Reads the tables of iptables-legacy. The structures are in include/uapi/linux/netfilter_ipv4/ip_tables.h and
//! netfilter_ipv6/ip6_tables.h; the offsets are those of 64-bit machines.
//!
//! Reading needs `CAP_NET_ADMIN`. Unlike `iptables-legacy-save`, it needs no raw socket and no lock, loads no module and creates no table.

mod socket;

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::AsFd;
use std::sync::Arc;

use netlink::nft::IpFamily;
use netlink::raw::text;
use netlink::{Error, Result};
use nix::errno::Errno;
use nix::libc::{IPPROTO_IP, IPPROTO_IPV6};
use nix::sys::socket::{AddressFamily, SockFlag, SockType};

use self::socket::get_option;
use super::extension::{self, half, word};
use super::first_packet::FirstPacket;
use super::nat::NatRule;
use super::passage::{BaseChain, IPV4, IPV6};
use super::refusal::{FilterHook, Refusal};
use super::steps::{Field, Header, Rule, Step, Verdict, masked};

/// `IPT_SO_GET_INFO` and `IPT_SO_GET_ENTRIES`.
const GET_INFO: i32 = 64;
const GET_ENTRIES: i32 = 65;
/// `XT_TABLE_MAXNAMELEN`, and the sizes of `struct ipt_getinfo`, `struct ipt_get_entries` and `struct xt_entry_match`.
const NAME_LENGTH: usize = 32;
const INFO_LENGTH: usize = 84;
const ENTRIES_HEADER: usize = 40;
const EXTENSION_HEADER: usize = 32;
const HOOKS: [&str; 5] = ["PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"];
/// Reads of a table that another program replaces meanwhile.
const READ_ATTEMPTS: usize = 5;

/// A table of iptables-legacy, which the kernel evaluates in addition to nftables, and which netlink does not show.
#[derive(Debug, PartialEq, Eq)]
pub struct LegacyTable {
    pub(super) program: &'static str,
    family: u8,
    pub(super) base_chains: Vec<BaseChain>,
    pub(super) chains: BTreeMap<String, Arc<[Rule]>>,
}

impl LegacyTable {
    /// `None` if the table does not exist. Equals `iptables-legacy-save -t NAME`.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn read(family: IpFamily, name: &str) -> Result<Option<Self>> {
        let [ipv4, ipv6] = &LAYOUTS;
        Ok(family.choose(ipv4, ipv6).tables(|it| it == name)?.pop())
    }

    /// The number of rules in a chain; `None` if the chain does not exist.
    pub fn chain_length(&self, chain: &str) -> Option<usize> {
        self.chains.get(chain).map(|rules| rules.len())
    }

    /// Why the chain at a hook refuses the packet, if it does.
    pub fn refusal(&self, hook: FilterHook, packet: &FirstPacket) -> Option<Refusal> {
        let mut chains = self.base_chains.iter();
        let base = chains.find(|base| base.hook == hook.number())?;
        Refusal::find(base, packet, &mut |chain| Ok(self.rules(chain))).ok()?
    }

    /// All rules, as far as they translate destinations.
    pub fn nat_rules(&self) -> Vec<NatRule> {
        let chains = self.chains.iter();
        chains
            .flat_map(|(chain, rules)| rules.iter().map(move |rule| (chain, rule)))
            .map(|(chain, rule)| NatRule::of(self.family, chain.clone(), rule))
            .collect()
    }

    pub(super) fn rules(&self, chain: &str) -> Arc<[Rule]> {
        self.chains.get(chain).cloned().unwrap_or_default()
    }
}

/// What differs between `struct ipt_entry` and `struct ip6t_entry`.
pub(crate) struct Layout {
    program: &'static str,
    names_file: &'static str,
    family: u8,
    domain: AddressFamily,
    level: i32,
    address_length: usize,
    /// The offset of the source address in the IP header.
    source: usize,
    /// The offsets of `flags`, `target_offset` and the first match.
    flags: usize,
    target: usize,
    matches: usize,
    /// `IPT_F_GOTO`.
    goto: u8,
}

pub(crate) const LAYOUTS: [Layout; 2] = [
    Layout {
        program: "iptables-legacy",
        names_file: "/proc/thread-self/net/ip_tables_names",
        family: IPV4,
        domain: AddressFamily::Inet,
        level: IPPROTO_IP,
        address_length: 4,
        source: 12,
        flags: 82,
        target: 88,
        matches: 112,
        goto: 2,
    },
    Layout {
        program: "ip6tables-legacy",
        names_file: "/proc/thread-self/net/ip6_tables_names",
        family: IPV6,
        domain: AddressFamily::Inet6,
        level: IPPROTO_IPV6,
        address_length: 16,
        source: 8,
        flags: 131,
        target: 140,
        matches: 168,
        goto: 4,
    },
];

impl Layout {
    /// The wanted tables that exist. A request for any other table would load its module and create it.
    pub(super) fn tables(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<LegacyTable>> {
        let names = fs::read_to_string(self.names_file).unwrap_or_default();
        let table = |name: &str| {
            let failed = |errno: Errno| {
                Error::io(format!("read the table {name} of {}", self.program))(errno.into())
            };
            let mut attempts = std::iter::repeat_with(|| self.read(name)).take(READ_ATTEMPTS);
            let (info, entries) = attempts
                .find(|result| !matches!(result, Err(Errno::EAGAIN)))
                .unwrap_or(Err(Errno::EAGAIN))
                .map_err(failed)?;
            self.parse(name, &info, &entries)
                .ok_or_else(|| failed(Errno::EBADMSG))
        };
        names
            .lines()
            .filter(|name| is_wanted(name))
            .map(table)
            .collect()
    }

    /// `struct ipt_getinfo`, and the entries.
    fn read(&self, table: &str) -> nix::Result<(Vec<u8>, Vec<u8>)> {
        let socket = nix::sys::socket::socket(
            self.domain,
            SockType::Datagram,
            SockFlag::SOCK_CLOEXEC,
            None,
        )?;
        let mut info = table.as_bytes().to_vec();
        info.resize(INFO_LENGTH, 0);
        get_option(socket.as_fd(), self.level, GET_INFO, &mut info)?;
        let size = &info[INFO_LENGTH - 4..];
        let mut request = [&info[..NAME_LENGTH], size].concat();
        request.resize(ENTRIES_HEADER + word(size).unwrap_or(0) as usize, 0);
        get_option(socket.as_fd(), self.level, GET_ENTRIES, &mut request)?;
        Ok((info, request.split_off(ENTRIES_HEADER)))
    }

    /// The entries of all chains follow each other. The last one of a chain is its policy, or returns.
    pub(crate) fn parse(&self, table: &str, info: &[u8], bytes: &[u8]) -> Option<LegacyTable> {
        let valid_hooks = word(info.get(NAME_LENGTH..)?)?;
        let mut starts = BTreeMap::new();
        let mut base_chains = Vec::new();
        for (hook, name) in (0..)
            .zip(HOOKS)
            .filter(|(hook, _)| valid_hooks & (1 << hook) != 0)
        {
            let start = word(info.get(NAME_LENGTH + 4 + 4 * hook as usize..)?)?;
            starts.insert(start as usize, name.to_owned());
            base_chains.push(BaseChain {
                family: self.family,
                table: table.to_owned(),
                name: name.to_owned(),
                hook,
                drops: false,
                devices: Vec::new(),
            });
        }
        let mut entries = Vec::new();
        let mut offset = 0;
        while offset < bytes.len() {
            let length = usize::from(half(bytes, offset + self.target + 2)?);
            let entry = bytes.get(offset..offset + length)?;
            let (name, _, data) =
                split_extension(entry.get(usize::from(half(entry, self.target)?)..)?)?;
            // This entry precedes a chain of the user, and contains the name of that chain.
            if name == "ERROR" {
                starts.insert(offset + length, text(data));
            } else {
                entries.push((offset, entry));
            }
            offset += length;
        }
        let mut chains: BTreeMap<String, Vec<Rule>> = BTreeMap::new();
        for (offset, entry) in entries {
            let (_, chain) = starts.range(..=offset).next_back()?;
            chains
                .entry(chain.clone())
                .or_default()
                .push(self.rule(entry, &starts)?);
        }
        for (name, rules) in &mut chains {
            let policy = rules.pop()?;
            if let Some(base) = base_chains.iter_mut().find(|base| base.name == *name) {
                base.drops = policy.last() == Some(&Step::Verdict(Verdict::Refuse));
            }
        }
        Some(LegacyTable {
            program: self.program,
            family: self.family,
            base_chains,
            chains: chains
                .into_iter()
                .map(|(name, rules)| (name, rules.into()))
                .collect(),
        })
    }

    fn rule(&self, entry: &[u8], starts: &BTreeMap<usize, String>) -> Option<Rule> {
        let mut rule = self.conditions(entry)?;
        let target = usize::from(half(entry, self.target)?);
        let mut matches = entry.get(self.matches..target)?;
        while !matches.is_empty() {
            let (name, revision, info) = split_extension(matches)?;
            rule.extend(extension::condition(&name, revision.into(), info));
            matches = matches.get(EXTENSION_HEADER + info.len()..)?;
        }
        rule.push(Step::Counter);
        let (name, revision, data) = split_extension(entry.get(target..)?)?;
        if !name.is_empty() {
            rule.push(extension::target(&name, revision.into(), data, self.family));
            return Some(rule);
        }
        let is_goto = entry.get(self.flags)? & self.goto != 0;
        // `-NF_DROP - 1`, `-NF_ACCEPT - 1`, `XT_RETURN`, or an offset. That of a rule without a target leads to the next rule.
        rule.extend(match word(data)?.cast_signed() {
            -1 => Some(Step::Verdict(Verdict::Refuse)),
            -2 => Some(Step::Verdict(Verdict::Accept)),
            -5 => Some(Step::Verdict(Verdict::Return)),
            ..0 => Some(Step::Effect("QUEUE".into())),
            offset => starts.get(&(offset as usize)).cloned().map(|chain| {
                Step::Verdict(if is_goto {
                    Verdict::Goto(chain)
                } else {
                    Verdict::Jump(chain)
                })
            }),
        });
        Some(rule)
    }

    /// `struct ipt_ip`: two addresses, their masks, two interfaces, their masks, the protocol and flags.
    fn conditions(&self, entry: &[u8]) -> Option<Rule> {
        /// `IPT_INV_*`: source and destination, input and output interface, fragment, protocol.
        const INVERTED_ADDRESSES: [u8; 2] = [0x08, 0x10];
        const INVERTED_INTERFACES: [u8; 2] = [0x01, 0x02];
        const INVERTED_FRAGMENT: u8 = 0x20;
        const INVERTED_PROTOCOL: u8 = 0x40;
        /// `IPT_F_FRAG`.
        const FRAGMENT: u8 = 1;
        let [flags, inverted] = *entry.get(self.flags..)?.first_chunk()?;
        let length = self.address_length;
        let mut rule = Rule::new();
        let mut compare = |field: Field, start: usize, length: usize, bit: u8| {
            let part = |start: usize| entry.get(start..start + length);
            let (value, mask) = (part(start)?, part(start + 2 * length)?);
            if mask.iter().any(|byte| *byte != 0) || inverted & bit != 0 {
                rule.extend(masked(field, mask, value, inverted & bit != 0));
            }
            Some(())
        };
        for (side, interface) in [Field::InputName, Field::OutputName]
            .into_iter()
            .enumerate()
        {
            let address = Field::Header(Header::Network, self.source + side * length, length);
            compare(address, side * length, length, INVERTED_ADDRESSES[side])?;
            compare(
                interface,
                4 * length + side * 16,
                16,
                INVERTED_INTERFACES[side],
            )?;
        }
        let protocol = u8::try_from(half(entry, 4 * length + 64)?).ok()?;
        if protocol != 0 {
            rule.extend(masked(
                Field::Protocol,
                &[0xff],
                &[protocol],
                inverted & INVERTED_PROTOCOL != 0,
            ));
        }
        if self.family == IPV4 && flags & FRAGMENT != 0 {
            let offset = Field::Header(Header::Network, 6, 2);
            rule.extend(masked(
                offset,
                &[0x1f, 0xff],
                &[0, 0],
                inverted & INVERTED_FRAGMENT == 0,
            ));
        }
        Some(rule)
    }
}

/// The name, the revision and the data of the match or target at the start.
fn split_extension(bytes: &[u8]) -> Option<(String, u8, &[u8])> {
    let (header, data) = bytes
        .get(..usize::from(half(bytes, 0)?))?
        .split_first_chunk::<EXTENSION_HEADER>()?;
    let [_, _, name @ .., revision] = header;
    Some((text(name), *revision, data))
}

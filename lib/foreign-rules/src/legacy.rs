//! Reads iptables-legacy tables. The structures are defined in
//! include/uapi/linux/netfilter_ipv4/ip_tables.h and netfilter_ipv6/ip6_tables.h; the offsets
//! assume a 64-bit machine.
//!
//! The kernel returns a table as one block of entries, one for each rule, and the offsets at which
//! the base chains begin. [`Layout::parse`] splits the block into chains, and translates each entry
//! to [`Step`]s.
//!
//! Reading needs `CAP_NET_ADMIN`. Unlike `iptables-legacy-save`, it needs no raw socket and no
//! lock, loads no module and creates no table.

mod socket;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

use netlink::netfilter::{NFPROTO_IPV4, NFPROTO_IPV6};
use netlink::nft::IpFamily;
use netlink::raw::{text, u32_at};
use netlink::{Error, Result};
use nix::errno::Errno;
use nix::libc::{IPPROTO_IP, IPPROTO_IPV6};
use nix::sys::socket::{AddressFamily, SockFlag, SockType};

use self::socket::{get_option, knows_option};
use super::extension::{self, u16_at};
use super::first_packet::FirstPacket;
use super::nat::NatRule;
use super::packet_flow::BaseChain;
use super::refusal::{ChainRefusal, FilterHook};
use super::steps::{
    DecodedRule, Field, Header, IpHeader, Step, Verdict, compare_masked, has_any_bit,
};

/// `IPT_SO_GET_INFO` and `IPT_SO_GET_ENTRIES`.
const GET_INFO: i32 = 64;
const GET_ENTRIES: i32 = 65;
/// `EBT_SO_GET_INFO`.
const EBTABLES_GET_INFO: i32 = 128;
/// `XT_TABLE_MAXNAMELEN`, and the sizes of `struct ipt_getinfo`, `struct ipt_get_entries` and
/// `struct xt_entry_match`.
const NAME_LENGTH: usize = 32;
const INFO_LENGTH: usize = 84;
const ENTRIES_HEADER: usize = 40;
const EXTENSION_HEADER: usize = 32;
/// The offsets of `valid_hooks`, of the array `hook_entry` and of `size` in `struct ipt_getinfo`.
const VALID_HOOKS_OFFSET: usize = 32;
const HOOK_ENTRIES_OFFSET: usize = 36;
const SIZE_OFFSET: usize = 80;
/// Base chain names, indexed by hook number.
const HOOKS: [&str; 5] = ["PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"];
/// How many times to try reading a table while another program keeps replacing it.
const READ_ATTEMPTS: usize = 5;

/// Whether ebtables-legacy is loaded or built into the kernel. Its rules cannot be checked: the
/// kernel does not list its tables, and asking for one would create it.
///
/// # Errors
/// If no socket can be opened.
pub fn has_legacy_ebtables() -> Result<bool> {
    let flags = SockFlag::SOCK_CLOEXEC;
    let socket = nix::sys::socket::socket(AddressFamily::Inet, SockType::Datagram, flags, None)
        .map_err(|errno| Error::io("look for ebtables-legacy")(errno.into()))?;
    Ok(knows_option(socket.as_fd(), IPPROTO_IP, EBTABLES_GET_INFO))
}

/// Reads the existing IPv4 and IPv6 tables whose names `is_wanted` accepts.
pub(super) fn tables(is_wanted: impl Fn(&str) -> bool) -> Result<Vec<LegacyTable>> {
    let mut tables = Vec::new();
    for layout in &LAYOUTS {
        tables.extend(layout.tables(&is_wanted)?);
    }
    Ok(tables)
}

/// A table of iptables-legacy, which the kernel evaluates in addition to nftables, and which
/// netlink does not show.
#[derive(Debug, PartialEq, Eq)]
pub struct LegacyTable {
    /// The command that shows the table.
    pub(super) program: &'static str,
    /// `NFPROTO_…`.
    pub(super) family: u8,
    pub(super) base_chains: Vec<BaseChain>,
    pub(super) chains: BTreeMap<String, Arc<[DecodedRule]>>,
}

impl LegacyTable {
    /// Reads a table; `None` if it does not exist. Equivalent to `iptables-legacy-save -t NAME`.
    pub fn read(family: IpFamily, name: &str) -> Result<Option<Self>> {
        let [ipv4, ipv6] = &LAYOUTS;
        let mut tables = family.choose(ipv4, ipv6).tables(|table| table == name)?;
        Ok(tables.pop())
    }

    /// Checks whether a table exists, without reading its rules. Returns false if the list of
    /// tables is unreadable, because this process could then not use the table either.
    pub fn exists(family: IpFamily, name: &str) -> bool {
        let [ipv4, ipv6] = &LAYOUTS;
        let names = family.choose(ipv4, ipv6).table_names();
        names.is_ok_and(|names| names.iter().any(|table| table == name))
    }

    /// The number of rules in a chain; `None` if the chain does not exist.
    pub fn chain_length(&self, chain: &str) -> Option<usize> {
        self.chains.get(chain).map(|rules| rules.len())
    }

    /// Why the chain at a hook refuses the packet, if it does.
    pub fn refusal(&self, hook: FilterHook, packet: &FirstPacket) -> Option<ChainRefusal> {
        let mut chains = self.base_chains.iter();
        let base = chains.find(|base| base.hook == hook.number())?;
        // Only reading a chain can fail, and these chains are in memory.
        ChainRefusal::find(base, packet, &mut |chain| Ok(self.rules(chain))).ok()?
    }

    /// Summarises every rule in every chain, keeping the parts that decide where NAT sends a
    /// connection.
    pub fn nat_rules(&self) -> Vec<NatRule> {
        let mut summaries = Vec::new();
        for (chain, rules) in &self.chains {
            for rule in rules.iter() {
                summaries.push(NatRule::of(self.family, chain.clone(), rule));
            }
        }
        summaries
    }

    /// The rules of a chain; none if it does not exist.
    pub(super) fn rules(&self, chain: &str) -> Arc<[DecodedRule]> {
        self.chains.get(chain).cloned().unwrap_or_default()
    }
}

/// The differences between iptables-legacy and ip6tables-legacy, mainly between `struct ipt_entry`
/// and `struct ip6t_entry`.
pub(crate) struct Layout {
    program: &'static str,
    /// The file that lists the existing tables.
    names_file: &'static str,
    /// `NFPROTO_…`.
    family: u8,
    /// The socket's domain and its `getsockopt` level.
    domain: AddressFamily,
    level: i32,
    ip_header: IpHeader,
    /// The offset of `flags` in an entry. `invflags` comes next.
    flags_offset: usize,
    /// The offset of `target_offset` in an entry. `next_offset`, the entry's length, comes next.
    target_field_offset: usize,
    /// The offset of the first match in an entry.
    matches_offset: usize,
    /// `IPT_F_GOTO` or `IP6T_F_GOTO`.
    goto_flag: u8,
}

pub(crate) const LAYOUTS: [Layout; 2] = [
    Layout {
        program: "iptables-legacy",
        names_file: "/proc/thread-self/net/ip_tables_names",
        family: NFPROTO_IPV4,
        domain: AddressFamily::Inet,
        level: IPPROTO_IP,
        ip_header: IpHeader::IPV4,
        flags_offset: 82,
        target_field_offset: 88,
        matches_offset: 112,
        goto_flag: 2,
    },
    Layout {
        program: "ip6tables-legacy",
        names_file: "/proc/thread-self/net/ip6_tables_names",
        family: NFPROTO_IPV6,
        domain: AddressFamily::Inet6,
        level: IPPROTO_IPV6,
        ip_header: IpHeader::IPV6,
        flags_offset: 131,
        target_field_offset: 140,
        matches_offset: 168,
        goto_flag: 4,
    },
];

/// A table as the kernel returns it.
struct RawTable {
    /// `struct ipt_getinfo`.
    info: Vec<u8>,
    entries: Vec<u8>,
}

/// Chain names, keyed by the offset of each chain's first entry.
type ChainStarts = BTreeMap<usize, String>;

impl Layout {
    /// Reads the wanted tables, but only if they already exist: requesting a missing table would
    /// load its module and create it.
    fn tables(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<LegacyTable>> {
        self.table_names()?
            .iter()
            .filter(|name| is_wanted(name))
            .map(|name| self.table(name))
            .collect()
    }

    fn table_names(&self) -> Result<Vec<String>> {
        match fs::read_to_string(self.names_file) {
            Ok(names) => Ok(names.lines().map(str::to_owned).collect()),
            // The module is not loaded, so there are no tables.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(Error::io(format!("read {}", self.names_file))(error)),
        }
    }

    /// Reads and parses a table that exists.
    fn table(&self, name: &str) -> Result<LegacyTable> {
        let failure = |errno: Errno| {
            Error::io(format!("read the table {name} of {}", self.program))(errno.into())
        };
        let raw = self.read_with_retry(name).map_err(failure)?;
        // Report a malformed table as `EBADMSG`.
        self.parse(name, &raw.info, &raw.entries)
            .ok_or_else(|| failure(Errno::EBADMSG))
    }

    fn read_with_retry(&self, table: &str) -> nix::Result<RawTable> {
        for _ in 0..READ_ATTEMPTS {
            match self.read(table) {
                // Another program replaced the table between our two requests.
                Err(Errno::EAGAIN) => {}
                outcome => return outcome,
            }
        }
        Err(Errno::EAGAIN)
    }

    /// Asks the kernel for the size of a table, and then for its entries.
    fn read(&self, table: &str) -> nix::Result<RawTable> {
        let flags = SockFlag::SOCK_CLOEXEC;
        let socket = nix::sys::socket::socket(self.domain, SockType::Datagram, flags, None)?;
        let mut info = table.as_bytes().to_vec();
        info.resize(INFO_LENGTH, 0);
        get_option(socket.as_fd(), self.level, GET_INFO, &mut info)?;
        let size = u32_at(&info, SIZE_OFFSET).ok_or(Errno::EBADMSG)?;
        // `struct ipt_get_entries`: the name and the size, followed by room for the entries.
        let mut buffer = info[..NAME_LENGTH].to_vec();
        buffer.extend(size.to_ne_bytes());
        buffer.resize(ENTRIES_HEADER + size as usize, 0);
        get_option(socket.as_fd(), self.level, GET_ENTRIES, &mut buffer)?;
        let entries = buffer.split_off(ENTRIES_HEADER);
        Ok(RawTable { info, entries })
    }

    /// Parses a table from its `struct ipt_getinfo` and its entries; `None` if they are malformed.
    pub(crate) fn parse(&self, table: &str, info: &[u8], entries: &[u8]) -> Option<LegacyTable> {
        let valid_hooks = u32_at(info, VALID_HOOKS_OFFSET)?;
        let mut starts = ChainStarts::new();
        let mut base_chains = Vec::new();
        for (hook, name) in (0_u32..).zip(HOOKS) {
            if valid_hooks & (1 << hook) == 0 {
                continue;
            }
            let start = u32_at(info, HOOK_ENTRIES_OFFSET + 4 * hook as usize)?;
            starts.insert(start as usize, name.to_owned());
            base_chains.push(BaseChain {
                family: self.family,
                table: table.to_owned(),
                name: name.to_owned(),
                hook,
                // -300 is `NF_IP_PRI_RAW`. All other tables run after connection tracking, so their
                // exact priority does not matter here.
                priority: if table == "raw" { -300 } else { 0 },
                is_nat: table == "nat",
                // The policy is set below, from the last entry of the chain.
                drops: false,
                devices: Vec::new(),
            });
        }
        let mut chains = BTreeMap::new();
        for (name, mut rules) in self.parse_chains(entries, starts)? {
            // A chain's last entry isn't a real rule: it is the policy in a base chain, and an
            // implicit return in any other chain.
            let policy = rules.pop()?;
            if let Some(base) = base_chains.iter_mut().find(|base| base.name == name) {
                base.drops = policy.last() == Some(&Step::Verdict(Verdict::Refuse));
            }
            chains.insert(name, Arc::from(rules));
        }
        Some(LegacyTable {
            program: self.program,
            family: self.family,
            base_chains,
            chains,
        })
    }

    /// Translates the entries, which are stored back to back for all chains, and groups them by
    /// chain. `starts` initially holds the base chains. Returns `None` if an entry is malformed.
    fn parse_chains(
        &self,
        entries: &[u8],
        mut starts: ChainStarts,
    ) -> Option<BTreeMap<String, Vec<DecodedRule>>> {
        // A jump names its target by an offset, so the starts of all chains must be known first.
        let mut rule_entries = Vec::new();
        let mut offset = 0;
        while offset < entries.len() {
            // An entry's length is in `next_offset`, two bytes after `target_offset`.
            let length = usize::from(u16_at(entries, offset + self.target_field_offset + 2)?);
            let entry = entries.get(offset..offset + length)?;
            let target = Extension::parse(entry.get(self.target_offset(entry)?..)?)?;
            if target.name == "ERROR" {
                // This entry precedes a user-defined chain and holds its name.
                starts.insert(offset + length, text(target.info));
            } else {
                rule_entries.push((offset, entry));
            }
            offset += length;
        }
        let mut chains: BTreeMap<String, Vec<DecodedRule>> = BTreeMap::new();
        for (offset, entry) in rule_entries {
            // An entry belongs to the last chain that starts at or before it.
            let (_, chain) = starts.range(..=offset).next_back()?;
            let rule = self.parse_rule(entry, &starts)?;
            chains.entry(chain.clone()).or_default().push(rule);
        }
        Some(chains)
    }

    /// Where the matches of an entry end and its target begins.
    fn target_offset(&self, entry: &[u8]) -> Option<usize> {
        u16_at(entry, self.target_field_offset).map(usize::from)
    }

    /// Translates an entry: its built-in conditions, its matches, its counter and its target.
    /// `None` if it is malformed.
    fn parse_rule(&self, entry: &[u8], starts: &ChainStarts) -> Option<DecodedRule> {
        let mut rule = self.built_in_conditions(entry)?;
        let target_offset = self.target_offset(entry)?;
        let mut matches = entry.get(self.matches_offset..target_offset)?;
        while !matches.is_empty() {
            let Extension {
                name,
                revision,
                info,
            } = Extension::parse(matches)?;
            rule.extend(extension::condition(&name, revision, info));
            matches = matches.get(EXTENSION_HEADER + info.len()..)?;
        }
        // Every iptables rule counts the packets that pass all its matches.
        rule.push(Step::Counter);
        let Extension {
            name,
            revision,
            info,
        } = Extension::parse(entry.get(target_offset..)?)?;
        // The standard target has no name, and contains a verdict.
        if name.is_empty() {
            let is_goto = entry.get(self.flags_offset)? & self.goto_flag != 0;
            let verdict = u32_at(info, 0)?.cast_signed();
            rule.extend(standard_target(verdict, is_goto, starts));
        } else {
            rule.extend(extension::target(&name, revision, info, self.family));
        }
        Some(rule)
    }

    /// Translates the `struct ipt_ip` or `struct ip6t_ip6` at the start of an entry: the conditions
    /// on addresses, interfaces, protocol and fragments. Returns `None` if the entry is malformed.
    fn built_in_conditions(&self, entry: &[u8]) -> Option<DecodedRule> {
        const IPT_INV_VIA_IN: u8 = 0x01;
        const IPT_INV_VIA_OUT: u8 = 0x02;
        const IPT_INV_SRCIP: u8 = 0x08;
        const IPT_INV_DSTIP: u8 = 0x10;
        const IPT_INV_FRAG: u8 = 0x20;
        const IPT_INV_PROTO: u8 = 0x40;
        const IPT_F_FRAG: u8 = 1;
        const IFNAMSIZ: usize = 16;
        /// The flags and the fragment offset in the IPv4 header, and the bits of the offset (RFC
        /// 791, section 3.1).
        const FRAGMENT_FIELD: Field = Field::Header(Header::Network, 6, 2);
        const FRAGMENT_OFFSET_BITS: [u8; 2] = [0x1f, 0xff];
        let [flags, inverted] = *entry.get(self.flags_offset..)?.first_chunk()?;
        let is_inverted = |flag: u8| inverted & flag != 0;

        // The structure has two addresses and their masks, two interfaces and their masks, and the
        // protocol.
        let address_length = self.ip_header.address_length;
        let (addresses, rest) = entry.split_at_checked(4 * address_length)?;
        let (interfaces, rest) = rest.split_at_checked(4 * IFNAMSIZ)?;
        let address = |position: usize| &addresses[position * address_length..][..address_length];
        let interface = |position: usize| &interfaces[position * IFNAMSIZ..][..IFNAMSIZ];
        let mut rule = DecodedRule::new();
        for (field, value, mask, inversion) in [
            (
                self.ip_header.source_field(),
                address(0),
                address(2),
                IPT_INV_SRCIP,
            ),
            (Field::InputName, interface(0), interface(2), IPT_INV_VIA_IN),
            (
                self.ip_header.destination_field(),
                address(1),
                address(3),
                IPT_INV_DSTIP,
            ),
            (
                Field::OutputName,
                interface(1),
                interface(3),
                IPT_INV_VIA_OUT,
            ),
        ] {
            let matches_all = mask.iter().all(|byte| *byte == 0) && !is_inverted(inversion);
            if !matches_all {
                rule.extend(compare_masked(field, mask, value, is_inverted(inversion)));
            }
        }
        // A protocol above 255 makes the entry malformed, which the caller reports. 0 stands for
        // all protocols.
        let protocol = u8::try_from(u16_at(rest, 0)?).ok()?;
        if protocol != 0 {
            rule.extend(compare_masked(
                Field::Protocol,
                &[0xff],
                &[protocol],
                is_inverted(IPT_INV_PROTO),
            ));
        }
        if self.family == NFPROTO_IPV4 && flags & IPT_F_FRAG != 0 {
            rule.extend(has_any_bit(
                FRAGMENT_FIELD,
                &FRAGMENT_OFFSET_BITS,
                is_inverted(IPT_INV_FRAG),
            ));
        }
        Some(rule)
    }
}

/// Translates the standard target's `verdict`, which is either a negative code or the offset of the
/// next entry to evaluate. Returns `None` for a rule without a target, whose offset just points to
/// the next rule.
fn standard_target(verdict: i32, is_goto: bool, starts: &ChainStarts) -> Option<Step> {
    /// `-NF_DROP - 1`, `-NF_ACCEPT - 1`, `XT_RETURN`.
    const DROP: i32 = -1;
    const ACCEPT: i32 = -2;
    const RETURN: i32 = -5;
    let verdict = match verdict {
        DROP => Verdict::Refuse,
        ACCEPT => Verdict::Accept,
        RETURN => Verdict::Return,
        // The only other iptables verdict is `QUEUE`, which passes every packet to userspace.
        ..0 => return Some(Step::Effect("QUEUE".into())),
        offset => {
            let chain = starts.get(&(offset as usize))?.clone();
            if is_goto {
                Verdict::Goto(chain)
            } else {
                Verdict::Jump(chain)
            }
        }
    };
    Some(Step::Verdict(verdict))
}

/// A match or a target of an entry.
struct Extension<'a> {
    name: String,
    revision: u32,
    /// The C structure with the options.
    info: &'a [u8],
}

impl<'a> Extension<'a> {
    /// Parses the `struct xt_entry_match` or `struct xt_entry_target` at the start of `bytes`;
    /// `None` if it is truncated.
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let length = usize::from(u16_at(bytes, 0)?);
        let (header, info) = bytes
            .get(..length)?
            .split_first_chunk::<EXTENSION_HEADER>()?;
        // The first two bytes are the length.
        let [_, _, name @ .., revision] = header;
        Some(Self {
            name: text(name),
            revision: u32::from(*revision),
            info,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tables_listed_in(names_file: &'static str) -> Result<Vec<LegacyTable>> {
        let [ipv4, _] = LAYOUTS;
        Layout { names_file, ..ipv4 }.tables(|_| true)
    }

    #[test]
    fn only_a_missing_list_of_tables_means_no_tables() {
        assert_eq!(tables_listed_in("/proc/no-such-file").unwrap(), []);
        let error = tables_listed_in("/").unwrap_err();
        assert_eq!(error.errno(), Some(Errno::EISDIR), "{error}");
    }
}

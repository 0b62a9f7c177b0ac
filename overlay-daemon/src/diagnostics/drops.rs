//! Counts the packets that the host drops on the data path, using the kernel's and the guards'
//! counters.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_util::ticks;
use netlink::nft;
use node_api::Guard;
use node_api::names::DEVICES;
use node_api::status::drops::{
    CHECKSUM, CONNTRACK, OUTSIDE_VPN, REVERSE_PATH, SOURCE_CHECK, VXLAN,
};
use node_host::tables::TABLE;
use node_host::{cpu_statistics, source_check};
use parking_lot::Mutex;
use tracing::debug;

use crate::gate::GateDrops;
use crate::overlay::firewall::vpn_only::VPN_ONLY;

/// How often the counters are read. They are also read on request, unless the last reading is less
/// than [`MAX_AGE`] old.
const READ_INTERVAL: Duration = Duration::from_secs(5);
const MAX_AGE: Duration = Duration::from_secs(1);
/// The window that [`Drops::recent`] covers.
const RECENT: Duration = Duration::from_secs(10);

const SOURCE_CHECK_CHAIN: &str = "sources-check-drop";

/// The number of dropped packets by reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drops {
    /// Drops since boot or, for a guard, since its rules were created.
    pub total: BTreeMap<&'static str, u64>,
    /// Drops in the last ten seconds. Reasons with no drops are omitted.
    pub recent: BTreeMap<&'static str, u64>,
}

#[derive(Debug)]
struct Reading {
    time: Instant,
    counters: BTreeMap<&'static str, u64>,
}

/// The recent readings of the counters. Clones share them.
#[derive(Clone, Default)]
pub struct DropCounters(Arc<Mutex<Readings>>);

#[derive(Default)]
struct Readings {
    recent: VecDeque<Reading>,
    /// Kept open, because closing a netfilter socket can block.
    nft: Option<nft::Handle>,
    gate: GateDrops,
}

impl DropCounters {
    /// Reads the counters periodically, so that a request finds an earlier reading to compare with.
    pub async fn run(self, gate: GateDrops) -> Infallible {
        self.0.lock().gate = gate;
        let mut interval = ticks::every(READ_INTERVAL);
        loop {
            interval.tick().await;
            self.0.lock().refresh();
        }
    }

    /// Returns the drop counts, which are at most a second old.
    pub fn current(&self) -> Drops {
        let mut readings = self.0.lock();
        readings.refresh();
        let Some((oldest, newest)) = readings.recent.front().zip(readings.recent.back()) else {
            return Drops::default();
        };
        Drops {
            recent: increases(&oldest.counters, &newest.counters),
            total: newest.counters.clone(),
        }
    }
}

impl Readings {
    /// Discards readings older than [`RECENT`], and takes a new one unless the latest is less than
    /// [`MAX_AGE`] old.
    fn refresh(&mut self) {
        self.recent
            .retain(|reading| reading.time.elapsed() <= RECENT);
        if self
            .recent
            .back()
            .is_some_and(|newest| newest.time.elapsed() <= MAX_AGE)
        {
            return;
        }
        if self.nft.is_none() {
            match nft::Handle::new() {
                Ok(handle) => self.nft = Some(handle),
                Err(error) => debug!(%error, "cannot read the counters of the guards"),
            }
        }
        let mut counters = read_kernel_counters();
        counters.insert(Guard::MissingRules.name(), self.gate.count());
        if let Some(nft) = &mut self.nft {
            counters.extend(read_guards(nft));
        }
        self.recent.push_back(Reading {
            time: Instant::now(),
            counters,
        });
    }
}

/// Returns how much each counter rose from `first` to `last`. Counters that are unchanged, new or
/// reset are omitted.
fn increases(
    first: &BTreeMap<&'static str, u64>,
    last: &BTreeMap<&'static str, u64>,
) -> BTreeMap<&'static str, u64> {
    let increases = last.iter().filter_map(|(reason, count)| {
        let increase = count.checked_sub(*first.get(reason)?)?;
        (increase > 0).then_some((*reason, increase))
    });
    increases.collect()
}

/// Reads the drop counters of the guards, the source check and the VPN-only chain. A chain without
/// rules counts as 0, and an unreadable one is omitted.
fn read_guards(nft: &mut nft::Handle) -> Vec<(&'static str, u64)> {
    let guards = Guard::IN_TABLE.map(|guard| (guard.name(), TABLE, guard.chain()));
    let source_check = (SOURCE_CHECK, source_check::TABLE, SOURCE_CHECK_CHAIN);
    let vpn_only = (OUTSIDE_VPN, TABLE, VPN_ONLY);
    let all = guards.into_iter().chain([source_check, vpn_only]);
    let counters = all.filter_map(|(name, table, chain)| {
        let rules = nft
            .rule_handles(table, chain)
            .inspect_err(|error| debug!(%error, chain, "cannot read the counter of a guard"))
            .ok()?;
        Some((name, rules.iter().map(|rule| rule.packets).sum()))
    });
    counters.collect()
}

/// Reads the kernel's drop counters, by reason. Counters that this kernel lacks are 0.
///
/// We parse the files ourselves, because the `procfs` crate cannot read `netstat`. It also rejects
/// `snmp` and `snmp6` if any counter is missing, and recent kernels have no UDP-Lite counters.
fn read_kernel_counters() -> BTreeMap<&'static str, u64> {
    let checksum_v4 = value_in_column(&read_text("/proc/net/snmp"), "Udp:", "InCsumErrors");
    let checksum_v6 = value_in_line(&read_text("/proc/net/snmp6"), "Udp6InCsumErrors");
    let reverse_path = value_in_column(
        &read_text("/proc/net/netstat"),
        "TcpExt:",
        "IPReversePathFilter",
    );
    let conntrack = cpu_statistics::column(&read_text("/proc/net/stat/nf_conntrack"), "drop").sum();
    let vxlan = DEVICES.into_iter().map(device_drops).sum();
    BTreeMap::from([
        (CHECKSUM, checksum_v4 + checksum_v6),
        (REVERSE_PATH, reverse_path),
        (CONNTRACK, conntrack),
        (VXLAN, vxlan),
    ])
}

/// The packets that a VXLAN device has dropped; 0 if the device does not exist.
fn device_drops(device: &str) -> u64 {
    let statistics = Path::new("/sys/class/net").join(device).join("statistics");
    // Skip `tx_dropped`, because it counts frames that have no FDB entry. Those are just the
    // multicasts that the host sends on every interface, such as MLD and LLMNR.
    let counters = ["rx_dropped", "rx_errors", "tx_errors"];
    // The text is empty for a missing device, and otherwise a number.
    let value = |counter| {
        read_text(statistics.join(counter))
            .trim()
            .parse::<u64>()
            .unwrap_or(0)
    };
    counters.into_iter().map(value).sum()
}

/// The content of a file in /proc or /sys; empty if the file cannot be read.
fn read_text(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    // Preallocate: these files report no size, so `fs::read_to_string` would take ten system calls.
    let mut text = String::with_capacity(8192);
    let read = File::open(path).and_then(|mut file| file.read_to_string(&mut text));
    // A file is missing if the kernel lacks the feature or the device.
    if let Err(error) = read
        && error.kind() != ErrorKind::NotFound
    {
        debug!(file = %path.display(), %error, "cannot read counters of dropped packets");
    }
    text
}

/// Looks up the column `name` in a pair of lines that start with `prefix`, where the first line has
/// the names and the second the values. Returns 0 if the kernel lacks this counter.
fn value_in_column(text: &str, prefix: &str, name: &str) -> u64 {
    let mut lines = text.lines().filter(|line| line.starts_with(prefix));
    let Some(names) = lines.next() else { return 0 };
    let Some(values) = lines.next() else { return 0 };
    let mut columns = names.split_whitespace().zip(values.split_whitespace());
    let column = columns.find(|(found, _)| *found == name);
    column
        .and_then(|(_, value)| value.parse().ok())
        .unwrap_or(0)
}

/// The value that follows `name` on the same line; 0 if the kernel does not have this counter.
fn value_in_line(text: &str, name: &str) -> u64 {
    let value = text.lines().find_map(|line| line.strip_prefix(name));
    value
        .and_then(|value| value.trim().parse().ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_found_by_name() {
        let snmp = "Ip: A B\nIp: 1 2\nUdp: InDatagrams InCsumErrors\nUdp: 5 7\nUdpLite: InCsumErrors\nUdpLite: 9\n";
        assert_eq!(value_in_column(snmp, "Udp:", "InCsumErrors"), 7);
        assert_eq!(value_in_column(snmp, "Udp:", "Absent"), 0);
        assert_eq!(value_in_column("", "Udp:", "InCsumErrors"), 0);
        let snmp6 = "Udp6InErrors      \t3\nUdp6InCsumErrors  \t4\n";
        assert_eq!(value_in_line(snmp6, "Udp6InCsumErrors"), 4);
    }

    #[test]
    fn recent_drops_contain_only_increased_counters() {
        let first = BTreeMap::from([(CHECKSUM, 5), (CONNTRACK, 3), (VXLAN, 2)]);
        let last = BTreeMap::from([(CHECKSUM, 8), (CONNTRACK, 3), (VXLAN, 1), (REVERSE_PATH, 4)]);
        assert_eq!(increases(&first, &last), BTreeMap::from([(CHECKSUM, 3)]));
    }
}

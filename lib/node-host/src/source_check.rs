//! Reads the source check that the `bridge` plugin keeps in the `bridge heddle_cni` table
//! (plugins/src/shared/source_check/table.rs).
//!
//! The source check drops frames that a pod sends with a spoofed source MAC or address.
//! `source_ports` lists the bridge ports to check, `sources4` and `sources6` their allowed MAC and
//! address pairs, and `source_macs` their allowed MACs. An *exemption* lets a pod use additional
//! address ranges; `source_ranges` maps the pod's port to the chain that lists them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink::Mac;
use netlink::nft::{Family, Handle, Key, Table, Value};

/// The plugins' table for bridged frames.
pub const TABLE: Table = Table::new(Family::Bridge, "heddle_cni");
/// Tells the operator how to allow frames that the source check drops.
pub const REMEDY: &str = "if the pod needs other addresses or MACs, allow them in \"source_exemptions\", list them in its annotation heddle.dev/allowed-sources and create it again, or set \"source_check\" to false";

/// The dropped-frame count for each bridge port that dropped a frame in the last minute.
pub fn dropping_ports(nft: &mut Handle) -> netlink::Result<BTreeMap<String, u64>> {
    let elements = nft.elements(TABLE, "source_drops")?.into_iter();
    let counts = elements.filter_map(|element| match element.value {
        Some(Value::Packets(count)) => Some((element.key.as_interface()?, count)),
        _ => None,
    });
    Ok(counts.collect())
}

/// The port, MAC and address of each source that the pods own.
pub fn own_sources(nft: &mut Handle) -> netlink::Result<Vec<(String, Mac, IpAddr)>> {
    let mut elements = nft.elements(TABLE, "sources4")?;
    elements.extend(nft.elements(TABLE, "sources6")?);
    let keys = elements.iter().map(|element| &element.key);
    Ok(keys.filter_map(Key::as_interface_source).collect())
}

/// Whether a bridge port lets through ordinary packets with this source MAC and address. Performs
/// the same lookups as the table's rules.
pub fn accepts(nft: &mut Handle, port: &str, mac: Mac, source: IpAddr) -> netlink::Result<bool> {
    let set = IpFamily::of(source).choose("sources4", "sources6");
    let mut has = |set, key| nft.element(TABLE, set, &key).map(|found| found.is_some());
    let is_checked = has("source_ports", Key::interface(port))?;
    if !is_checked {
        return Ok(true);
    }
    let is_own_source = has(set, Key::interface_source(port, mac, source))?;
    if is_own_source {
        return Ok(true);
    }
    let is_allowed_mac = has("source_macs", Key::interface_mac(port, mac))?;
    if !is_allowed_mac {
        return Ok(false);
    }
    is_exempt(nft, port, source)
}

/// Whether an address is in one of the ranges that an exemption allows on a bridge port.
fn is_exempt(nft: &mut Handle, port: &str, source: IpAddr) -> netlink::Result<bool> {
    let ranges = nft.element(TABLE, "source_ranges", &Key::interface(port))?;
    let Some(Value::Jump(chain)) = ranges.and_then(|element| element.value) else {
        return Ok(false);
    };
    // The port's chain has a rule for each range, with the range as its comment. Other rules allow
    // no range.
    let rules = nft.rule_handles(TABLE, &chain)?.into_iter();
    let mut ranges = rules.filter_map(|rule| rule.comment?.parse::<IpNetwork>().ok());
    Ok(ranges.any(|range| range.contains(source)))
}

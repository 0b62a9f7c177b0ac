//! Reduces results and kernel state to what must be equal: removes random names and numbers, and
//! the intended differences between Heddle and the reference plugins. Each function lists these
//! differences with their reasons.
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use lab::inspect::{self, ip};
use lab::{Result, Space};
use serde_json::{Map, Value, json};

/// A result without
/// - the name of the host's veth end (random in the reference plugins, derived from the attachment
///   in Heddle) and MAC addresses (chosen by the kernel, or derived from the attachment by Heddle);
///   their form is checked;
/// - `mtu` of interfaces, which the reference plugins never return;
/// - an empty `dns` since 1.0.0, which the reference plugins print and Heddle omits.
pub fn result(result: &Value) -> Result<Value> {
    let mut result = result
        .as_object()
        .context("a result that is no object")?
        .clone();
    let interfaces = result.get_mut("interfaces").and_then(Value::as_array_mut);
    for interface in interfaces.into_iter().flatten() {
        let interface = interface
            .as_object_mut()
            .context("an interface that is no object")?;
        interface.remove("mtu");
        if let Some(name) = interface
            .get_mut("name")
            .filter(|name| name.as_str().is_some_and(|name| name.starts_with("veth")))
        {
            *name = "veth".into();
        }
        if let Some(mac) = interface.get_mut("mac") {
            ensure!(mac.as_str().is_some_and(|mac| mac.len() == 17), "mac {mac}");
            *mac = "a MAC".into();
        }
    }
    let since_1_0 = result.get("cniVersion").and_then(Value::as_str) >= Some("1");
    if since_1_0 && result.get("dns") == Some(&json!({})) {
        result.remove("dns");
    }
    Ok(result.into())
}

/// A pod's links, addresses, routes and rules, as `ip` shows them, without
/// - `txqlen`: the reference plugins set 0 on a veth, Heddle keeps the kernel's default, which a
///   later queueing discipline needs;
/// - `nodad` of addresses: both skip duplicate address detection, the reference plugins with the
///   sysctl accept_dad, Heddle for each address;
/// - link-local addresses and their routes, which the kernel derives from the MAC address.
pub fn pod(pod: &Space) -> Result<Value> {
    let mut found = Vec::new();
    for link in ip(pod, "address show")? {
        found.push(link_state(&link));
        found.extend(addresses(&link));
    }
    for family in ["-4", "-6"] {
        for route in ip(pod, &format!("{family} route show table all"))? {
            if !route["dst"]
                .as_str()
                .is_some_and(|dst| dst.starts_with("fe80:"))
            {
                found.push(route);
            }
        }
        found.extend(ip(pod, &format!("{family} rule show"))?);
    }
    Ok(found.into())
}

/// A link without the state that a kernel thread updates later (net/core/link_watch.c): `operstate`
/// and the flag `NO-CARRIER`. The carrier itself is the flag `LOWER_UP`.
fn link_state(link: &Value) -> Value {
    let mut shown = keep(link, &["ifname", "flags", "mtu", "qdisc", "group"]);
    if let Some(flags) = shown["flags"].as_array_mut() {
        flags.retain(|flag| flag != "NO-CARRIER");
    }
    shown
}

/// A bridge, its addresses and ports, and the forwarding sysctls, reduced as in [`pod`].
pub fn bridge(node: &Space, name: &str) -> Result<Value> {
    let mut found = Vec::new();
    for link in ip(node, &format!("address show dev {name}"))? {
        found.push(link_state(&link));
        found.extend(addresses(&link));
    }
    for mut port in ip(node, &format!("link show master {name}"))? {
        let settings = port
            .pointer_mut("/linkinfo/info_slave_data")
            .map(Value::take);
        let mut settings = settings.context("a port without settings")?;
        // Identifiers derived from the MAC address, and running timers.
        settings
            .as_object_mut()
            .context("settings")?
            .retain(|key, _| {
                !key.contains("id")
                    && !key.ends_with("_timer")
                    && key != "designated_bridge"
                    && key != "designated_root"
            });
        let mut shown = link_state(&port);
        // The port names differ.
        shown["ifname"].take();
        shown["port"] = settings;
        found.push(shown);
    }
    for key in ["net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"] {
        found.push(
            format!(
                "{key} = {}",
                inspect::sh(node, &format!("sysctl -n {key}"))?.trim()
            )
            .into(),
        );
    }
    Ok(found.into())
}

/// A link's addresses, except link-local ones.
fn addresses(link: &Value) -> Vec<Value> {
    let mut addresses = link["addr_info"].as_array().cloned().unwrap_or_default();
    addresses.retain(|address| address["scope"] != "link");
    for address in addresses.iter_mut().filter_map(Value::as_object_mut) {
        address.remove("nodad");
    }
    addresses
}

fn keep(object: &Value, keys: &[&str]) -> Value {
    let kept = keys
        .iter()
        .filter_map(|key| Some((key.to_string(), object.get(key)?.clone())));
    kept.collect::<Map<_, _>>().into()
}

/// The files of `host-local` and their content, without
/// - the mode: 0644 with Debian's 1.1.1, 0600 with Heddle and newer reference plugins;
/// - Heddle's index, which the reference plugins do not use.
pub fn leases(node: &Space) -> Result<Value> {
    fn walk(dir: &Path, found: &mut BTreeMap<String, String>) -> std::io::Result<()> {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                found.insert(
                    entry.path().display().to_string(),
                    fs::read_to_string(entry.path())?,
                );
            } else if entry.file_name() != ".heddle" {
                walk(&entry.path(), found)?;
            }
        }
        Ok(())
    }
    let mut found = BTreeMap::new();
    node.run(|| walk(Path::new("/var/lib/cni/networks"), &mut found))?;
    Ok(found
        .into_iter()
        .map(|(file, bytes)| Value::from(format!("{file} {bytes:?}")))
        .collect())
}

//! Opens and closes ports in firewalld, over D-Bus (firewalld.dbus(5)). Each change is made in the
//! running and in the permanent configuration, so that no reload is needed.
//!
//! We recognise our rich rules by their priority. A zone's sources have no priority, so we can't
//! mark the sources that we add.

use std::collections::BTreeSet;
use std::fs;

use base::Protocol;
use cli_common::output::{Failure, Result, print_error};
use dbus::{Arguments, Bus, Method, Reply};
use ipnetwork::IpNetwork;
use itertools::Itertools;
use local_node::firewall::Opening;
use local_node::firewall::firewalld::{
    TRUSTED_ZONE, ZONE_FILES, has_own_rule, is_unrestricted_port_rule, port_rule, port_rule_to,
    trusted_rules,
};
use netlink::Handle;
use node_api::config::Config;
use node_api::tunnels::EncryptionMode;
use overlay_daemon::inspect::{self, Uplink};

use super::Report;

const SERVICE: &str = "org.fedoraproject.FirewallD1";
const ROOT: &str = "/org/fedoraproject/FirewallD1";

/// Adds the missing rules and sources if firewalld runs.
///
/// Ports are opened with rich rules in the uplink's zone. If `vpn` lists interfaces, the rules are
/// also added to the zones of those interfaces. The rules then match only packets to the VPN's
/// addresses, unless we have already opened the ports to everyone.
///
/// To allow forwarding, this adds the cluster CIDRs as sources of the trusted zone. That zone also
/// accepts packets to all of the host's ports, so call [`restrict_trusted_zone`] first.
pub(super) fn open(
    config: &Config,
    needed: &[Opening],
    vpn: Option<&[String]>,
    report: Report,
) -> Result<()> {
    let Some(mut firewalld) = Firewalld::connect()? else {
        return Ok(());
    };
    let uplink = inspect::uplink(&mut Handle::new()?, config)?;
    let uplink_zone = firewalld.zone_of(&uplink.name)?;
    let present = firewalld.list(&Zone::Running(uplink_zone.clone()), ZoneItem::RichRule)?;
    let is_open = present.iter().any(|rule| is_unrestricted_port_rule(rule));
    let destinations = (vpn.is_some() && !is_open).then(|| vpn_destinations(&uplink));
    let mut port_zones = BTreeSet::from([uplink_zone]);
    for interface in vpn.unwrap_or_default() {
        port_zones.insert(firewalld.zone_of(interface)?);
    }
    let trusted = BTreeSet::from([TRUSTED_ZONE.to_owned()]);
    for opening in needed {
        let (zones, item, values) = match opening {
            Opening::Forwarding(range) => (&trusted, ZoneItem::Source, vec![range.to_string()]),
            Opening::Ports {
                protocol,
                ports,
                from: None,
            } => {
                let rules = port_rules(*protocol, ports, destinations.as_deref());
                (&port_zones, ZoneItem::RichRule, rules)
            }
            // The trusted zone's rules already open the ports that the cluster CIDRs need. Applying
            // an `Access` opening would require reloading firewalld, so we leave that to the
            // operator, and print the commands elsewhere.
            Opening::Ports { .. } | Opening::Access { .. } => continue,
        };
        let restriction = match (opening, &destinations) {
            (Opening::Ports { .. }, Some(_)) => format!(" on the addresses of {}", uplink.name),
            _ => String::new(),
        };
        for zone in zones {
            let is_new = firewalld.add(zone, item, &values)?;
            if is_new {
                let rule = format!("{opening}{restriction}, in the zone {zone}");
                report("firewalld", &rule)?;
            }
        }
    }
    Ok(())
}

/// Whether firewalld runs, and one of our rules opens a port only on a VPN's addresses.
pub(super) fn has_vpn_rules() -> Result<bool> {
    has_rule(|rule| rule.contains(" destination "))
}

/// Whether firewalld runs, and one of our rules matches.
pub(super) fn has_rule(matches: fn(&str) -> bool) -> Result<bool> {
    let Some(mut firewalld) = Firewalld::connect()? else {
        return Ok(false);
    };
    let rules = firewalld.own_rules()?;
    Ok(rules.iter().any(|(_, rule)| matches(rule)))
}

/// This host's addresses to which other nodes send. A VPN address is replaced with the VPN's whole
/// range, so that the rules still match if the VPN assigns a new address.
fn vpn_destinations(uplink: &Uplink) -> Vec<IpNetwork> {
    let others = uplink.endpoints.iter().filter(|ip| !uplink.is_in_vpn(**ip));
    let ranges = uplink.vpn_ranges.iter().copied();
    ranges
        .chain(others.map(|ip| (*ip).into()))
        .unique()
        .collect()
}

/// The rich rules that open `ports` to other nodes. If `destinations` is given, the rules match
/// only packets to those addresses.
fn port_rules(
    protocol: Protocol,
    ports: &[u16],
    destinations: Option<&[IpNetwork]>,
) -> Vec<String> {
    let mut rules = Vec::new();
    for &port in ports {
        match destinations {
            Some(ranges) => rules.extend(ranges.iter().map(|to| port_rule_to(*to, protocol, port))),
            None => rules.push(port_rule(None, protocol, port)),
        }
    }
    rules
}

/// If firewalld runs, adds the [`trusted_rules`], which limit the host ports that the cluster's
/// containers can reach. Also removes such rules if they were made for an earlier configuration or
/// node CIDR.
pub(super) fn restrict_trusted_zone(
    config: &Config,
    mode: EncryptionMode,
    own_cidrs: &[IpNetwork],
    report: Report,
) -> Result<()> {
    let Some(mut firewalld) = Firewalld::connect()? else {
        return Ok(());
    };
    let wanted = trusted_rules(config, mode, own_cidrs);
    let is_new = firewalld.add(TRUSTED_ZONE, ZoneItem::RichRule, &wanted)?;
    if own_cidrs.is_empty() {
        return Ok(());
    }
    if is_new {
        report(
            "firewalld",
            "all ports to this host's containers, and only Heddle's to the rest of the cluster",
        )?;
    }
    for zone in firewalld.find_zone(TRUSTED_ZONE)? {
        // Keep rules without a source: they open the node's ports if the uplink is in this zone.
        for rule in firewalld.list(&zone, ZoneItem::RichRule)? {
            if has_own_rule(&rule) && rule.contains(" source ") && !wanted.contains(&rule) {
                firewalld.remove(&zone, ZoneItem::RichRule, &rule)?;
            }
        }
    }
    Ok(())
}

/// Removes our rich rules from all zones, and the cluster CIDRs from the trusted zone's sources. If
/// we have no rich rules, changes nothing and returns false.
pub(super) fn close(needed: &[Opening]) -> Result<bool> {
    let Some(mut firewalld) = Firewalld::connect()? else {
        warn_about_stored_rules();
        return Ok(false);
    };
    let rules = firewalld.own_rules()?;
    // Our rules are the only evidence that Heddle changed this firewall. Without them, any source
    // must be the administrator's.
    if rules.is_empty() {
        return Ok(false);
    }
    for zone in firewalld.find_zone(TRUSTED_ZONE)? {
        for source in firewalld.list(&zone, ZoneItem::Source)? {
            if is_forwarded_range(&source, needed) {
                firewalld.remove(&zone, ZoneItem::Source, &source)?;
            }
        }
    }
    for (zone, rule) in rules {
        firewalld.remove(&zone, ZoneItem::RichRule, &rule)?;
    }
    Ok(true)
}

/// Whether the zone source `source` is one of the ranges that [`open`] adds for `needed`.
fn is_forwarded_range(source: &str, needed: &[Opening]) -> bool {
    needed.iter().any(|opening| match opening {
        Opening::Forwarding(range) => range.to_string() == source,
        Opening::Ports { .. } | Opening::Access { .. } => false,
    })
}

/// Warns about each zone file that contains our rules, because a stopped firewalld cannot be asked
/// to remove them.
fn warn_about_stored_rules() {
    // Most hosts have no firewalld. The warning is only a hint, so skip unreadable files too.
    let Ok(entries) = fs::read_dir(ZONE_FILES) else {
        return;
    };
    for entry in entries.flatten() {
        let file = entry.path();
        if file.extension().is_none_or(|extension| extension != "xml") {
            continue;
        }
        let has_our_rules = fs::read_to_string(&file).is_ok_and(|text| has_own_rule(&text));
        if has_our_rules {
            print_error(&format!(
                "warning: firewalld is not running, so {} keeps Heddle's rules: start it, and run `heddle cleanup`",
                file.display()
            ));
        }
    }
}

/// A zone in either the running or the permanent configuration.
#[derive(Clone, Debug)]
enum Zone {
    /// A zone of the running configuration, by its name.
    Running(String),
    /// A zone of the permanent configuration, by the path of its D-Bus object.
    Permanent(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ZoneItem {
    RichRule,
    Source,
}

impl ZoneItem {
    /// The word in the names of the D-Bus methods, such as `addRichRule` and `getSources`.
    fn name(self) -> &'static str {
        match self {
            Self::RichRule => "RichRule",
            Self::Source => "Source",
        }
    }
}

/// A connection to the system bus, on which firewalld runs.
struct Firewalld(Bus);

impl Firewalld {
    /// `None` if firewalld does not run.
    fn connect() -> Result<Option<Self>> {
        let Some(mut bus) = Bus::connect().map_err(failure)? else {
            return Ok(None);
        };
        let is_running = bus.has_owner(SERVICE).map_err(failure)?;
        Ok(is_running.then_some(Self(bus)))
    }

    /// The name of the zone to which the interface is assigned, or of the default zone if the
    /// interface is unassigned.
    fn zone_of(&mut self, interface: &str) -> Result<String> {
        let reply = self.call(ROOT, ".zone", "getZoneOfInterface", &interface)?;
        let zone = reply_string(reply);
        if zone.is_empty() {
            return self.call(ROOT, "", "getDefaultZone", &()).map(reply_string);
        }
        Ok(zone)
    }

    /// The zone with this name in the running and in the permanent configuration.
    fn find_zone(&mut self, name: &str) -> Result<[Zone; 2]> {
        let config = format!("{ROOT}/config");
        let path = self.call(&config, ".config", "getZoneByName", &name)?;
        Ok([
            Zone::Running(name.to_owned()),
            Zone::Permanent(reply_string(path)),
        ])
    }

    /// All zones, each in both configurations.
    fn zones(&mut self) -> Result<Vec<Zone>> {
        let mut zones = Vec::new();
        for name in reply_strings(self.call(ROOT, ".zone", "getZones", &())?) {
            zones.extend(self.find_zone(&name)?);
        }
        Ok(zones)
    }

    /// Our rich rules in all zones.
    fn own_rules(&mut self) -> Result<Vec<(Zone, String)>> {
        let mut rules = Vec::new();
        for zone in self.zones()? {
            for rule in self.list(&zone, ZoneItem::RichRule)? {
                if has_own_rule(&rule) {
                    rules.push((zone.clone(), rule));
                }
            }
        }
        Ok(rules)
    }

    fn list(&mut self, zone: &Zone, item: ZoneItem) -> Result<Vec<String>> {
        let member = format!("get{}s", item.name());
        let reply = match zone {
            Zone::Running(name) => self.call(ROOT, ".zone", &member, name),
            Zone::Permanent(path) => self.call(path, ".config.zone", &member, &()),
        };
        reply.map(reply_strings)
    }

    /// Adds rich rules or sources to a zone in both configurations. Returns whether any was
    /// missing.
    fn add(&mut self, zone: &str, item: ZoneItem, values: &[String]) -> Result<bool> {
        let mut is_new = false;
        for zone in self.find_zone(zone)? {
            let present = self.list(&zone, item)?;
            for value in values.iter().filter(|value| !present.contains(value)) {
                match (&zone, item) {
                    // The running configuration also takes a rule timeout; 0 means none.
                    (Zone::Running(name), ZoneItem::RichRule) => {
                        self.call(ROOT, ".zone", "addRichRule", &(name, value, 0_i32))?
                    }
                    _ => self.call_zone(&zone, &format!("add{}", item.name()), value)?,
                };
                is_new = true;
            }
        }
        Ok(is_new)
    }

    fn remove(&mut self, zone: &Zone, item: ZoneItem, value: &str) -> Result<()> {
        self.call_zone(zone, &format!("remove{}", item.name()), value)?;
        Ok(())
    }

    /// Calls a D-Bus method on a zone. A running zone is selected by passing its name as the first
    /// argument, whereas a permanent zone has its own D-Bus object.
    fn call_zone(&mut self, zone: &Zone, member: &str, value: &str) -> Result<Reply> {
        match zone {
            Zone::Running(name) => self.call(ROOT, ".zone", member, &(name, value)),
            Zone::Permanent(path) => self.call(path, ".config.zone", member, &value),
        }
    }

    /// Calls a D-Bus method of firewalld. `interface` is appended to [`SERVICE`] to form the name
    /// of the D-Bus interface.
    fn call(
        &mut self,
        path: &str,
        interface: &str,
        member: &str,
        arguments: &impl Arguments,
    ) -> Result<Reply> {
        let method = Method {
            destination: SERVICE,
            path,
            interface: &format!("{SERVICE}{interface}"),
            member,
        };
        match self.0.call(method, arguments).map_err(failure)? {
            Reply::Error { message, .. } => Err(Failure::new(format!(
                "firewalld refuses {member} ({message})"
            ))),
            reply => Ok(reply),
        }
    }
}

/// The string in a reply; empty for a reply of another type.
fn reply_string(reply: Reply) -> String {
    match reply {
        Reply::String(text) => text,
        _ => String::new(),
    }
}

/// The strings in a reply; none for a reply of another type.
fn reply_strings(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Strings(strings) => strings,
        _ => Vec::new(),
    }
}

fn failure(error: std::io::Error) -> Failure {
    Failure::new(format!("cannot call firewalld over D-Bus ({error})"))
}

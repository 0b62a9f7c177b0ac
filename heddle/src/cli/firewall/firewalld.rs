//! firewalld, over D-Bus (firewalld.dbus(5)). Each change is made in the running and in the permanent configuration, so that no reload is needed.

use std::fs;

use cli_common::output::{Failure, Result, print_error};
use dbus::{Argument, Bus, Method, Reply};
use diagnosis::firewall::{FIREWALLD_PRIORITY, FIREWALLD_TRUSTED_ZONE, Opening};
use netlink::Handle;
use node_api::config::Config;
use overlay_daemon::inspect;

const SERVICE: &str = "org.fedoraproject.FirewallD1";
const ROOT: &str = "/org/fedoraproject/FirewallD1";
const ZONE_FILES: &str = "/etc/firewalld/zones";

/// Adds the missing rules and sources if firewalld runs, and returns them.
pub(super) fn open(config: &Config, needed: &[Opening]) -> Result<Vec<String>> {
    let Some(mut firewalld) = Firewalld::connect()? else {
        return Ok(Vec::new());
    };
    let uplink = inspect::uplink(&mut Handle::new()?, config)?.name;
    let zone = firewalld.zone_of(&uplink)?;
    let mut opened = Vec::new();
    for opening in needed {
        let (zone, item, values) = match opening {
            Opening::Forwarding(range) => (
                FIREWALLD_TRUSTED_ZONE,
                Item::Source,
                vec![range.to_string()],
            ),
            Opening::Ports { .. } => (zone.as_str(), Item::RichRule, opening.firewalld_rules()),
        };
        let mut is_new = false;
        for value in values {
            is_new |= firewalld.add(zone, item, &value)?;
        }
        if is_new {
            opened.push(format!("{opening}, in the zone {zone}"));
        }
    }
    Ok(opened)
}

/// Removes our rich rules from all zones. If there were any, it also removes the sources. Returns whether there were any.
pub(super) fn close(needed: &[Opening]) -> Result<bool> {
    let Some(mut firewalld) = Firewalld::connect()? else {
        warn_about_stored_rules();
        return Ok(false);
    };
    let mut rules = Vec::new();
    for zone in firewalld.zones()? {
        for rule in firewalld.list(&zone, Item::RichRule)? {
            if rule.contains(FIREWALLD_PRIORITY) {
                rules.push((zone.clone(), rule));
            }
        }
    }
    if rules.is_empty() {
        return Ok(false);
    }
    let trusted = Zone::all(FIREWALLD_TRUSTED_ZONE, &mut firewalld)?;
    for zone in &trusted {
        let sources = firewalld.list(zone, Item::Source)?;
        let is_ours = |source: &&String| {
            needed.iter().any(|opening| matches!(opening, Opening::Forwarding(range) if range.to_string() == **source))
        };
        for source in sources.iter().filter(is_ours) {
            firewalld.call_zone(
                zone,
                &format!("remove{}", Item::Source.name()),
                &[Argument::String(source)],
            )?;
        }
    }
    for (zone, rule) in rules {
        firewalld.call_zone(
            &zone,
            &format!("remove{}", Item::RichRule.name()),
            &[Argument::String(&rule)],
        )?;
    }
    Ok(true)
}

/// A stopped firewalld cannot be asked to remove them.
fn warn_about_stored_rules() {
    for file in fs::read_dir(ZONE_FILES)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
    {
        let is_zone = file.extension().is_some_and(|extension| extension == "xml");
        if is_zone && fs::read_to_string(&file).is_ok_and(|text| text.contains(FIREWALLD_PRIORITY))
        {
            print_error(&format!(
                "warning: firewalld does not run, so {} keeps the rules with {FIREWALLD_PRIORITY}: start it, and run `heddle cleanup`",
                file.display()
            ));
        }
    }
}

/// A zone in one of the two configurations.
#[derive(Clone, Debug)]
enum Zone {
    /// Its name.
    Running(String),
    /// The path of its object.
    Permanent(String),
}

impl Zone {
    fn all(name: &str, firewalld: &mut Firewalld) -> Result<[Self; 2]> {
        let path = firewalld.call(
            &format!("{ROOT}/config"),
            ".config",
            "getZoneByName",
            &[Argument::String(name)],
        )?;
        Ok([Self::Running(name.to_owned()), Self::Permanent(text(path))])
    }
}

/// What a zone contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Item {
    RichRule,
    Source,
}

impl Item {
    /// As in the names of the methods.
    fn name(self) -> &'static str {
        match self {
            Self::RichRule => "RichRule",
            Self::Source => "Source",
        }
    }
}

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

    fn zone_of(&mut self, interface: &str) -> Result<String> {
        let zone = text(self.call(
            ROOT,
            ".zone",
            "getZoneOfInterface",
            &[Argument::String(interface)],
        )?);
        if zone.is_empty() {
            return self.call(ROOT, "", "getDefaultZone", &[]).map(text);
        }
        Ok(zone)
    }

    fn zones(&mut self) -> Result<Vec<Zone>> {
        let mut zones = Vec::new();
        for name in texts(self.call(ROOT, ".zone", "getZones", &[])?) {
            zones.extend(Zone::all(&name, self)?);
        }
        Ok(zones)
    }

    fn list(&mut self, zone: &Zone, item: Item) -> Result<Vec<String>> {
        self.call_zone(zone, &format!("get{}s", item.name()), &[])
            .map(texts)
    }

    /// Returns whether one of the configurations lacked the value.
    fn add(&mut self, zone: &str, item: Item, value: &str) -> Result<bool> {
        let mut is_new = false;
        for zone in Zone::all(zone, self)? {
            if self
                .list(&zone, item)?
                .iter()
                .any(|existing| existing == value)
            {
                continue;
            }
            let mut arguments = vec![Argument::String(value)];
            if item == Item::RichRule && matches!(zone, Zone::Running(_)) {
                // No timeout.
                arguments.push(Argument::Integer(0));
            }
            self.call_zone(&zone, &format!("add{}", item.name()), &arguments)?;
            is_new = true;
        }
        Ok(is_new)
    }

    fn call_zone(&mut self, zone: &Zone, member: &str, arguments: &[Argument]) -> Result<Reply> {
        match zone {
            Zone::Running(name) => self.call(
                ROOT,
                ".zone",
                member,
                &[&[Argument::String(name)], arguments].concat(),
            ),
            Zone::Permanent(path) => self.call(path, ".config.zone", member, arguments),
        }
    }

    /// `interface` is what follows the name of the service.
    fn call(
        &mut self,
        path: &str,
        interface: &str,
        member: &str,
        arguments: &[Argument],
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

fn text(reply: Reply) -> String {
    match reply {
        Reply::String(text) => text,
        _ => String::new(),
    }
}

fn texts(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Strings(texts) => texts,
        _ => Vec::new(),
    }
}

fn failure(error: std::io::Error) -> Failure {
    Failure::new(format!("cannot call firewalld over D-Bus ({error})"))
}

//! Heddle's firewalld entries, formatted the way firewalld lists them.

use base::{IpFamily, Protocol};
use ipnetwork::IpNetwork;
use node_api::config::Config;
use node_api::tunnels::EncryptionMode;

use super::{Opening, openings};

/// The zone that accepts and forwards all packets of its sources. A zone of our own would need a
/// reload, which discards the administrator's runtime settings.
pub const TRUSTED_ZONE: &str = "trusted";
/// The directory that holds the zones' permanent configuration.
pub const ZONE_FILES: &str = "/etc/firewalld/zones";
/// These priorities identify our rich rules. They are positive, so the administrator's rules come
/// first.
const ACCEPTING: &str = r#"priority="176""#;
pub const REJECTING: &str = r#"priority="177""#;
/// A policy is the only way to let a network into a zone without opening the host's ports to it.
const POLICY: &str = "heddle";

/// Whether `text`, a rich rule or a zone file, contains one of our rules.
pub fn has_own_rule(text: &str) -> bool {
    text.contains(ACCEPTING) || text.contains(REJECTING)
}

/// The rich rule that opens a port, to everybody or to a range.
pub fn port_rule(from: Option<IpNetwork>, protocol: Protocol, port: u16) -> String {
    accepting_rule(&from.map(source).unwrap_or_default(), protocol, port)
}

/// The rich rule that opens a port on this host's addresses within `to`. This is how we restrict a
/// port to a VPN: rich rules cannot match an interface, and the VPN interface usually shares its
/// zone with the other interfaces.
pub fn port_rule_to(to: IpNetwork, protocol: Protocol, port: u16) -> String {
    accepting_rule(&address_match("destination", to), protocol, port)
}

/// Whether a rich rule is ours, and opens a port to everybody on all addresses.
pub fn is_unrestricted_port_rule(rule: &str) -> bool {
    rule.starts_with(&format!("rule {ACCEPTING} port "))
}

fn accepting_rule(addresses: &str, protocol: Protocol, port: u16) -> String {
    let protocol = protocol.keyword();
    format!(r#"rule {ACCEPTING} {addresses}port port="{port}" protocol="{protocol}" accept"#)
}

/// The rich rules for the trusted zone. They close the host's ports to the cluster again, except
/// for the daemon's ports. Containers in `own_cidrs` can still reach all ports, as they could on
/// their runtime's bridge. Adding the rules in this order interrupts no traffic.
pub fn trusted_rules(
    config: &Config,
    mode: EncryptionMode,
    own_cidrs: &[IpNetwork],
) -> Vec<String> {
    let mut rules = Vec::new();
    if !config.has_overlay_source() {
        return rules;
    }
    for cidr in own_cidrs {
        rules.push(format!("rule {ACCEPTING} {}accept", source(*cidr)));
    }
    for opening in openings(config, mode) {
        match opening {
            Opening::Ports {
                protocol,
                ports,
                from: from @ Some(_),
            } => {
                rules.extend(ports.iter().map(|port| port_rule(from, protocol, *port)));
            }
            Opening::Forwarding(range) => {
                let icmp = IpFamily::of(range.ip()).choose("icmp", "ipv6-icmp");
                let source = source(range);
                rules.push(format!(
                    r#"rule {ACCEPTING} {source}protocol value="{icmp}" accept"#
                ));
                rules.push(format!("rule {REJECTING} {source}reject"));
            }
            Opening::Ports { .. } | Opening::Access { .. } => {}
        }
    }
    rules
}

fn source(range: IpNetwork) -> String {
    address_match("source", range)
}

fn address_match(side: &str, range: IpNetwork) -> String {
    let family = IpFamily::of(range.ip()).choose("ipv4", "ipv6");
    format!(r#"family="{family}" {side} address="{range}" "#)
}

/// The commands that make firewalld accept the refused openings.
pub(super) fn commands(refused: &[Opening], has_trusted_rules: bool) -> Vec<String> {
    let mut options = Vec::new();
    let mut policy_rules = Vec::new();
    for opening in refused {
        match opening {
            Opening::Ports {
                protocol,
                ports,
                from: None,
            } => {
                let option = |port| format!("--add-port={port}/{}", protocol.keyword());
                options.push(Vec::from_iter(ports.iter().map(option)).join(" "));
            }
            Opening::Ports {
                from: Some(range), ..
            }
            | Opening::Forwarding(range) => {
                options.push(format!("--zone={TRUSTED_ZONE} --add-source={range}"));
            }
            Opening::Access {
                from: Some(from),
                to,
            } => {
                let rule = format!(r#"rule {}destination address="{to}" accept"#, source(*from));
                policy_rules.push(format!("--add-rich-rule='{rule}'"));
            }
            // Only the administrator knows who "all networks" should be.
            Opening::Access { from: None, .. } => {}
        }
    }
    // firewalld keeps separate permanent and runtime configurations.
    let twice = |option| {
        [
            format!("firewall-cmd {option} --permanent"),
            format!("firewall-cmd {option}"),
        ]
    };
    let mut commands: Vec<String> = options.iter().flat_map(twice).collect();
    if has_trusted_rules && !commands.is_empty() {
        // The sources alone would open all ports, and the rules are too many to type.
        commands = vec!["heddle init".to_owned()];
    }
    if !policy_rules.is_empty() {
        // firewall-cmd accepts only one kind of change per call.
        let edit = |option: &str| format!("firewall-cmd --permanent --policy={POLICY} {option}");
        commands.extend([
            format!("firewall-cmd --permanent --new-policy={POLICY}"),
            edit("--add-ingress-zone=ANY"),
            edit(&format!("--add-egress-zone={TRUSTED_ZONE}")),
            edit(&policy_rules.join(" ")),
            "firewall-cmd --reload".to_owned(),
        ]);
    }
    commands
}

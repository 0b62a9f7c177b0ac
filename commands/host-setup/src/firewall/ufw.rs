//! Opens and closes ports in ufw, whose only interface is its command line.

use std::fs;
use std::io::{self, ErrorKind};
use std::process::Command;

use base::IpFamily;
use cli_common::output::{Failure, Result, print, print_error};
use local_node::firewall::{Opening, UFW_COMMENT, UFW_RULES};

use super::Report;
use crate::process::output_of;

/// The actions of ufw rules. We ignore them when comparing rules, because ufw replaces an existing
/// rule if a new one differs only in its action or comment.
const ACTIONS: [&str; 4] = ["allow", "deny", "reject", "limit"];

/// If ufw is enabled, adds the missing rules. If `vpn` lists interfaces, the ports for other nodes
/// are opened only on those interfaces, unless we have already opened the ports to everyone.
pub(super) fn open(needed: &[Opening], vpn: Option<&[String]>, report: Report) -> Result<()> {
    if !is_enabled()? {
        return Ok(());
    }
    let added = run_ufw("show added")?;
    if vpn.is_some_and(<[String]>::is_empty) && !has_unrestricted_ports(&added) {
        print_error(
            "warning: no interface has the address that \"underlay\" selects, so ufw admits no other node: repeat the command once it exists",
        );
    }
    let wanted = wanted_rules(needed, vpn, &added)?;
    for rule in missing(&wanted, &added) {
        run_ufw(&format!("{rule} comment {UFW_COMMENT}"))?;
        report("ufw", rule)?;
    }
    Ok(())
}

/// If ufw is enabled, deletes our forwarding rules that are not in `needed`. Rules for unneeded
/// ports are kept, because the daemon may use those ports until it has reloaded its configuration.
pub(super) fn close_unneeded_routes(needed: &[Opening], vpn: Option<&[String]>) -> Result<()> {
    if !is_enabled()? {
        return Ok(());
    }
    let added = run_ufw("show added")?;
    let wanted = wanted_rules(needed, vpn, &added)?;
    for rule in own_rules(&added) {
        if rule.starts_with("route ") && !wanted.iter().any(|wanted| wanted == rule) {
            delete(rule)?;
            print(&format!("deleted in ufw: {rule}"))?;
        }
    }
    Ok(())
}

/// Whether [`open`] would add a rule.
pub(super) fn lacks_rules(needed: &[Opening], vpn: Option<&[String]>) -> Result<bool> {
    if !is_enabled()? {
        return Ok(false);
    }
    let added = run_ufw("show added")?;
    Ok(!missing(&wanted_rules(needed, vpn, &added)?, &added).is_empty())
}

/// The ufw rules for the `needed` openings. `added` is the output of `ufw show added`.
fn wanted_rules(needed: &[Opening], vpn: Option<&[String]>, added: &str) -> Result<Vec<String>> {
    let has_ipv6 = is_set("/etc/default/ufw", "IPV6")?;
    let interfaces = vpn.filter(|_| !has_unrestricted_ports(added));
    Ok(needed
        .iter()
        .filter(|opening| has_ipv6 || opening.family() != Some(IpFamily::Ipv6))
        .flat_map(|opening| opening.ufw_rules(interfaces))
        .collect())
}

/// The `wanted` rules that ufw lacks. If an existing rule matches the same packets, the wanted rule
/// counts as present even if the actions differ. Adding our rule would replace the administrator's.
fn missing<'a>(wanted: &'a [String], added: &str) -> Vec<&'a String> {
    let existing: Vec<_> = listed(added).map(|(rule, _)| packets_of(rule)).collect();
    let is_missing = |rule: &&String| !existing.contains(&packets_of(rule));
    wanted.iter().filter(is_missing).collect()
}

/// Whether ufw is enabled, and one of our rules opens ports on a single interface.
pub(super) fn has_vpn_rules() -> Result<bool> {
    has_rule(|rule| rule.contains(" in on "))
}

/// Whether ufw is enabled, and one of our rules matches.
pub(super) fn has_rule(matches: fn(&str) -> bool) -> Result<bool> {
    if !is_enabled()? {
        return Ok(false);
    }
    let added = run_ufw("show added")?;
    Ok(own_rules(&added).into_iter().any(matches))
}

/// Deletes our rules, even if ufw is disabled. Returns whether there were any.
pub(super) fn close() -> Result<bool> {
    if !is_installed()? {
        return Ok(false);
    }
    let added = run_ufw("show added")?;
    let own = own_rules(&added);
    for rule in &own {
        delete(rule)?;
    }
    Ok(!own.is_empty())
}

fn own_rules(added: &str) -> Vec<&str> {
    listed(added)
        .filter(|(_, comment)| *comment == Some(UFW_COMMENT))
        .map(|(rule, _)| rule)
        .collect()
}

/// Whether one of our rules opens ports to everybody on all interfaces. We recognise such a rule by
/// its short syntax, such as `allow 7946/tcp`, which ufw uses for no other rules.
fn has_unrestricted_ports(added: &str) -> bool {
    own_rules(added)
        .iter()
        .any(|rule| packets_of(rule).len() == 1)
}

fn delete(rule: &str) -> Result<()> {
    // For forwarding rules, ufw expects `delete` after `route`.
    let deletion = match rule.strip_prefix("route ") {
        Some(rest) => format!("route delete {rest}"),
        None => format!("delete {rule}"),
    };
    run_ufw(&deletion).map(drop)
}

/// The rules in the output of `ufw show added`, each with its comment.
fn listed(output: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    let rules = output.lines().filter_map(|line| line.strip_prefix("ufw "));
    rules.map(|rule| match rule.split_once(" comment '") {
        Some((rule, comment)) => (rule, comment.strip_suffix('\'')),
        None => (rule, None),
    })
}

/// The words that say which packets a rule matches. These are all words except the action and the
/// options `log` and `log-all`.
fn packets_of(rule: &str) -> Vec<&str> {
    let words = rule.split_whitespace();
    words
        .filter(|word| !ACTIONS.contains(word) && !word.starts_with("log"))
        .collect()
}

/// Whether a shell-style file sets `variable` to `yes`. False if the file is missing.
fn is_set(file: &str, variable: &str) -> Result<bool> {
    let bytes = match fs::read(file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(unreadable(file, &error)),
    };
    let text = String::from_utf8_lossy(&bytes);
    let last_value = text
        .lines()
        .rev()
        .find_map(|line| line.trim().strip_prefix(variable)?.strip_prefix('='));
    Ok(last_value.is_some_and(|value| value.trim_matches(['"', '\'']).eq_ignore_ascii_case("yes")))
}

fn is_enabled() -> Result<bool> {
    Ok(is_set("/etc/ufw/ufw.conf", "ENABLED")? && is_installed()?)
}

/// Whether both ufw's binary and its rule files exist. The files alone prove nothing, because
/// removing the package without `purge` leaves them in /etc.
fn is_installed() -> Result<bool> {
    if installer::find_in_path("ufw").is_none() {
        return Ok(false);
    }
    fs::exists(UFW_RULES[0]).map_err(|error| unreadable(UFW_RULES[0], &error))
}

fn unreadable(file: &str, error: &io::Error) -> Failure {
    Failure::new(format!("cannot read {file} ({error})"))
}

/// Runs ufw with space-separated arguments, and returns its output.
#[allow(clippy::disallowed_methods, reason = "ufw has no other interface")]
fn run_ufw(arguments: &str) -> Result<String> {
    let program = installer::find_in_path("ufw").unwrap_or_else(|| "ufw".into());
    let mut command = Command::new(program);
    command.args(arguments.split(' ')).env("LC_ALL", "C");
    output_of(&mut command)
        .map_err(|cause| Failure::new(format!("`ufw {arguments}` failed ({cause})")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_configuration_does_not_count_as_disabled() {
        let directory = env!("CARGO_MANIFEST_DIR");
        assert!(is_set(directory, "ENABLED").is_err());
        let missing = format!("{directory}/ufw.conf");
        assert!(matches!(is_set(&missing, "ENABLED"), Ok(false)));
    }

    #[test]
    fn only_our_rules_without_an_interface_or_source_are_unrestricted() {
        let restricted = "ufw allow 22/tcp\n\
                          ufw allow in on wg0 to any port 7946 proto tcp comment 'heddle'\n\
                          ufw allow from 10.32.0.0/12 to any port 7947 proto udp comment 'heddle'\n\
                          ufw route allow from 10.32.0.0/12 comment 'heddle'\n";
        assert!(!has_unrestricted_ports(restricted));
        assert!(has_unrestricted_ports(
            "ufw allow 7946/tcp comment 'heddle'"
        ));
    }

    #[test]
    fn rules_of_the_administrator_are_recognised_whatever_their_action() {
        let output = "Added user rules (see 'ufw status' for running firewall):\nufw deny log 7946/tcp comment 'no joins'\n\
                      ufw route allow to 10.32.0.0/12 comment 'heddle'\nufw limit 22/tcp\n";
        let rules: Vec<_> = listed(output).collect();
        assert_eq!(
            rules[1..],
            [
                ("route allow to 10.32.0.0/12", Some("heddle")),
                ("limit 22/tcp", None)
            ]
        );
        assert_eq!(packets_of(rules[0].0), packets_of("allow 7946/tcp"));
        assert_ne!(packets_of(rules[1].0), packets_of("allow to 10.32.0.0/12"));
    }
}

//! Opens what a node needs in ufw and firewalld, in their own terms, and closes it again. Both keep the rules through a reload and a reboot.
//! Our rules are recognised by a mark in them, so nothing else is stored, and a rule of the administrator is never changed.
//!
//! An *opening* describes packets that the firewall has to accept: those to ports of this host, or the forwarded ones
//! of a cluster CIDR. The mark is a comment in ufw, and a priority in firewalld.

mod firewalld;
mod ufw;

use cli_common::output::{Failure, Result, print};
use diagnosis::firewall::openings;
use node_api::config::Config;

/// Opens what is missing in each active firewall, and prints it.
pub fn open(config: &Config) -> Result<()> {
    let needed = openings(config);
    let remedy = |error: Failure| {
        Failure::new(format!(
            "{error}: correct that, or open the ports yourself and use --no-firewall"
        ))
    };
    for rule in ufw::open(&needed).map_err(remedy)? {
        print(&format!("opened in ufw: {rule}"))?;
    }
    for rule in firewalld::open(config, &needed).map_err(remedy)? {
        print(&format!("opened in firewalld: {rule}"))?;
    }
    Ok(())
}

/// Removes our rules, and returns what was removed.
pub fn close(config: &Config) -> Result<Vec<String>> {
    let mut closed = Vec::new();
    let had_ufw_rules = ufw::close()?;
    if had_ufw_rules {
        closed.push("the rules in ufw".to_owned());
    }
    let had_firewalld_rules = firewalld::close(&openings(config))?;
    if had_firewalld_rules {
        closed.push("the rules in firewalld".to_owned());
    }
    Ok(closed)
}

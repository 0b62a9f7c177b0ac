//! Hosts anywhere, which `heddle init` and `heddle join` make a cluster.

use std::fs;

use anyhow::ensure;

use super::Member;
use crate::inspect::sh;
use crate::nat::{FIRST_HOST, Nat, Site};
use crate::{Fabric, Result, Trust};

/// Servers on switch 1, and the routers of sites on switch 2.
#[derive(Debug)]
pub struct Internet {
    pub fabric: Fabric,
    /// The [`Trust`] for new hosts. Changing it does not affect existing hosts.
    pub trust: Trust,
}

impl Internet {
    /// Without hosts.
    pub fn new() -> Result<Internet> {
        let fabric = Fabric::new()?;
        fabric.switch(1)?;
        fabric.switch(2)?;
        Ok(Internet {
            fabric,
            trust: Trust::default(),
        })
    }

    /// A host at 192.0.1.`number`.
    pub fn server(&self, name: &str, number: u8) -> Result<Member> {
        self.host(&self.fabric, name, number)
    }

    /// A site at 192.0.2.`number`, and its first host.
    pub fn home(&self, name: &str, number: u8, nat: Nat) -> Result<(Member, Site)> {
        let site = Site::new(&self.fabric, number, nat)?;
        Ok((self.host(&site.fabric, name, FIRST_HOST)?, site))
    }

    fn host(&self, fabric: &Fabric, name: &str, number: u8) -> Result<Member> {
        let member = Member::unconfigured(fabric, name, number)?;
        member.node.space().set_trust(self.trust);
        Ok(member)
    }
}

impl Member {
    /// A host on switch 1 without a configuration, and without a name server.
    pub fn unconfigured(fabric: &Fabric, name: &str, number: u8) -> Result<Member> {
        let member = Member::new(fabric, name, 1, number, "")?;
        member.node.run(|| fs::remove_dir_all("/etc/heddle"))?;
        sh(
            member.node.space(),
            "rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 >/etc/resolv.conf",
        )?;
        Ok(member)
    }

    /// Runs `heddle init` with these options, and waits until the node is ready.
    pub fn init(&mut self, options: &str) -> Result {
        let output = self
            .heddle(&format!(
                "init --no-install --node-name {} {options}",
                self.node.name()
            ))
            .ok()?;
        ensure!(output.contains("next: run `heddle daemon`"), "{output}");
        self.start()?;
        self.wait_ready(0).map(drop)
    }

    /// The arguments of `heddle` with which this host joins.
    pub fn join_command(&self, issuer: &Member) -> Result<String> {
        Ok(format!(
            "join --no-install --node-name {} {}",
            self.node.name(),
            issuer.heddle("token create").ok()?
        ))
    }

    /// Runs `heddle join` and starts the daemon. Returns the output.
    pub fn join(&mut self, issuer: &Member) -> Result<String> {
        let output = self.heddle(&self.join_command(issuer)?).ok()?;
        self.start()?;
        Ok(output)
    }
}

/// Waits until two nodes reach each other through one of these relays; directly if there is none.
/// Returns the relay.
pub fn wait_for_route(a: &Member, b: &Member, relays: &[&str]) -> Result<String> {
    let mut used = String::new();
    for (own, name) in [(a, b.node.name()), (b, a.node.name())] {
        let status = own.wait_for(&format!("route to {name} through {relays:?}"), |status| {
            let peer = &status["peers"][name];
            let relay = peer["relay"]["node"].as_str();
            status["ready"] == true
                && peer["state"] == "established"
                && relay.map_or(relays.is_empty(), |it| relays.contains(&it))
        })?;
        used = status["peers"][name]["relay"]["node"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
    }
    Ok(used)
}

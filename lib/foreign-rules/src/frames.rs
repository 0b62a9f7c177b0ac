//! Finds the rules for which a frame must pass its bridge on the way from a port to the host.

use std::path::Path;

use netlink::Result;

use super::passage::{BRIDGE, INET, INET_INGRESS, INGRESS, INPUT, NETDEV, PREROUTING};
use super::steps::{Field, Rule, Step};
use super::{Ruleset, legacy, nftables};

impl Ruleset {
    /// Names a chain that sees such frames before the IP stack does, or that asks for their port. `harmless` is a table that is left out.
    ///
    /// # Errors
    /// If a chain cannot be read.
    pub fn frame_chain(&mut self, harmless: &str) -> Result<Option<String>> {
        if let Some(module) = ["ebtable_broute", "ebtable_filter", "ebtable_nat"]
            .into_iter()
            .find(|name| is_loaded(name))
        {
            return Ok(Some(format!("of the module {module}")));
        }
        // Reading all rules can take seconds. If `x_tables` is a module, so is the match.
        let has_physdev = !is_loaded("x_tables") || is_loaded("xt_physdev");
        for layout in legacy::LAYOUTS.iter().filter(|_| has_physdev) {
            let mut chains = layout
                .tables(|_| true)?
                .into_iter()
                .flat_map(|table| table.chains);
            if let Some((name, _)) = chains.find(|(_, rules)| rules.iter().any(asks_for_port)) {
                return Ok(Some(name));
            }
        }
        if self.frame_chains.is_none() {
            let mut found = if has_physdev {
                nftables::chains_with(&mut self.socket, asks_for_port)?
            } else {
                Vec::new()
            };
            for base in self
                .base_chains
                .iter()
                .filter(|base| base.table != harmless)
            {
                let is_early = matches!(
                    (base.family, base.hook),
                    (BRIDGE, PREROUTING | INPUT) | (NETDEV, INGRESS) | (INET, INET_INGRESS)
                );
                if is_early
                    && (base.drops
                        || !nftables::rules(&mut self.socket, base, &base.name)?.is_empty())
                {
                    found.push(base.name.clone());
                }
            }
            self.frame_chains = Some(found);
        }
        Ok(self.frame_chains.iter().flatten().next().cloned())
    }
}

fn asks_for_port(rule: &Rule) -> bool {
    rule.iter()
        .any(|step| matches!(step, Step::Load(_, Field::Port)))
}

/// False for a part of the kernel itself.
fn is_loaded(module: &str) -> bool {
    Path::new("/sys/module")
        .join(module)
        .join("initstate")
        .exists()
}

//! Caches which sets limit or count packets. A set is only read once a packet can reach a rule that
//! looks it up.

use std::collections::HashMap;

use netlink::Result;
use netlink::raw::Socket;

use super::packet_flow::BaseChain;
use super::per_packet::Findings;
use super::steps::SetId;
use super::{Need, PacketRule, ipset, nftables};

/// Tracks the *stateful* sets: sets whose elements limit or count packets.
#[derive(Debug, Default)]
pub(super) struct StatefulSets {
    /// Whether a set's elements have statements, keyed by family, table and set name.
    nftables: HashMap<(u8, String, String), bool>,
    /// The names of the stateful ipsets by index; `None` until a rule needs them.
    ipset: Option<HashMap<u16, String>>,
}

impl StatefulSets {
    /// Returns the first rule in `findings` that needs to see every packet: a rule that looks up a
    /// stateful set, or else the rule at which evaluation of the `base` chain stopped.
    pub fn first_rule(
        &mut self,
        socket: &mut Socket,
        base: &BaseChain,
        findings: Findings,
    ) -> Result<Option<PacketRule>> {
        for lookup in findings.lookups {
            let stateful_set = match lookup.set {
                SetId::Nftables(name) => self
                    .is_stateful_in_nftables(socket, base, &name)?
                    .then_some(name),
                SetId::Ipset(index) => self.stateful_ipset(socket, index)?,
            };
            if let Some(name) = stateful_set {
                return Ok(Some(PacketRule {
                    chain: lookup.chain,
                    position: lookup.position,
                    need: Need::Elements(name),
                }));
            }
        }
        Ok(findings.rule)
    }

    /// Clears the cache of nftables sets. Call it when the ruleset changes.
    pub fn forget_nftables(&mut self) {
        self.nftables.clear();
    }

    /// Rereads the ipsets, if any rule has needed them. Returns whether the stateful ones changed.
    pub fn refresh_ipset(&mut self, socket: &mut Socket) -> Result<bool> {
        // Take the cached value, so that after an error the next lookup reads the sets again.
        let Some(known) = self.ipset.take() else {
            return Ok(false);
        };
        let current = ipset::counting_sets(socket)?;
        let has_changed = current != known;
        self.ipset = Some(current);
        Ok(has_changed)
    }

    /// Whether the set `name` in `base`'s table is stateful. Reads the set on a cache miss.
    fn is_stateful_in_nftables(
        &mut self,
        socket: &mut Socket,
        base: &BaseChain,
        name: &str,
    ) -> Result<bool> {
        let key = (base.family, base.table.clone(), name.to_owned());
        if let Some(is_stateful) = self.nftables.get(&key) {
            return Ok(*is_stateful);
        }
        let is_stateful = nftables::has_statements(socket, base, name)?;
        self.nftables.insert(key, is_stateful);
        Ok(is_stateful)
    }

    /// Returns the name of the ipset with this index, if it is stateful. Reads the sets on first
    /// use.
    fn stateful_ipset(&mut self, socket: &mut Socket, index: u16) -> Result<Option<String>> {
        if self.ipset.is_none() {
            self.ipset = Some(ipset::counting_sets(socket)?);
        }
        Ok(self
            .ipset
            .as_ref()
            .and_then(|sets| sets.get(&index).cloned()))
    }
}

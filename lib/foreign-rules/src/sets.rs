//! Remembers which sets limit or count packets. A set is read when a packet can reach a rule that looks it up.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use netlink::Result;
use netlink::raw::Socket;

use super::passage::BaseChain;
use super::per_packet::Lookup;
use super::steps::SetId;
use super::{Need, PacketRule, ipset, nftables};

#[derive(Debug, Default)]
pub(super) struct StatefulSets {
    /// By family, table and name: whether the elements have statements.
    nftables: HashMap<(u8, String, String), bool>,
    ipset: Option<HashMap<u16, String>>,
}

impl StatefulSets {
    /// The first of these rules in the table of `base` that looks up such a set.
    pub fn first_rule(
        &mut self,
        socket: &mut Socket,
        base: &BaseChain,
        lookups: Vec<Lookup>,
    ) -> Result<Option<PacketRule>> {
        for Lookup {
            chain,
            position,
            set,
        } in lookups
        {
            if let Some(name) = self.name_if_stateful(socket, base, set)? {
                return Ok(Some(PacketRule {
                    chain,
                    position,
                    need: Need::Elements(name),
                }));
            }
        }
        Ok(None)
    }

    pub fn forget_nftables(&mut self) {
        self.nftables.clear();
    }

    /// Returns whether a result for ipset has changed.
    pub fn poll_ipset(&mut self, socket: &mut Socket) -> Result<bool> {
        let Some(known) = self.ipset.take() else {
            return Ok(false);
        };
        Ok(*self.ipset.insert(ipset::counting_sets(socket)?) != known)
    }

    fn name_if_stateful(
        &mut self,
        socket: &mut Socket,
        base: &BaseChain,
        set: SetId,
    ) -> Result<Option<String>> {
        Ok(match set {
            SetId::Nftables(name) => {
                match self
                    .nftables
                    .entry((base.family, base.table.clone(), name.clone()))
                {
                    Entry::Occupied(known) => known.get().then_some(name),
                    Entry::Vacant(new) => new
                        .insert(nftables::has_statements(socket, base, &name)?)
                        .then_some(name),
                }
            }
            SetId::Ipset(index) => {
                let sets = self
                    .ipset
                    .take()
                    .map_or_else(|| ipset::counting_sets(socket), Ok)?;
                self.ipset.insert(sets).get(&index).cloned()
            }
        })
    }
}

//! Passes only the changed members to the compiler, so that the start of a container does not depend on the size of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cni::networks::DEFAULT;
use policy::isolation::{self, Isolation};

use super::ledger::Ledger;
use super::segment::{Port, Ports};
use crate::names::members::{Member, Members};
use crate::names::outputs::LocalMember;

/// The members that the compiler has.
#[derive(Debug, Default)]
pub(super) struct Compilation {
    pub isolation: Isolation,
    /// By node.
    remote: BTreeMap<String, Arc<Members>>,
    /// With the nodes that are unaware of each.
    local: BTreeMap<IpAddr, (Arc<LocalMember>, BTreeSet<String>)>,
}

impl Compilation {
    pub fn is_empty(&self) -> bool {
        self.remote.is_empty() && self.local.is_empty()
    }

    /// The classes are those of the last changes that were taken.
    pub fn ports(&self) -> Ports {
        let chains = &self.isolation.rules().egress;
        let ports = self.local.iter().map(|(&address, (local, _))| {
            let class = chains
                .get(&address)
                .map(|chain| chain.as_str().to_owned())
                .unwrap_or_default();
            (
                local.port.clone(),
                Port {
                    address,
                    class,
                    is_closed: !local.member.networks.contains(DEFAULT),
                },
            )
        });
        ports.collect()
    }

    pub fn set_members(&mut self, remote: BTreeMap<String, Arc<Members>>, ledger: &Ledger) {
        let mut local = BTreeMap::new();
        for (address, member) in ledger.members() {
            // Only an outdated record of a member could open a wrong connection.
            let unaware = ledger
                .unaware_nodes(*address)
                .filter(|node| remote.contains_key(*node));
            local.insert(*address, (Arc::clone(member), unaware.cloned().collect()));
        }
        let mut changed: BTreeSet<IpAddr> = differences(&self.local, &local).copied().collect();
        for node in differences(&self.remote, &remote) {
            let [old, new] =
                [&self.remote, &remote].map(|all| all.get(node).cloned().unwrap_or_default());
            changed.extend(differences(&old, &new));
        }
        self.remote = remote;
        self.local = local;
        for address in changed {
            let member = match self.local.get(&address) {
                Some((local, unaware)) => Some(isolation::Member {
                    is_local: true,
                    unaware_nodes: unaware.clone(),
                    ..converted(&local.member)
                }),
                None => self
                    .remote
                    .values()
                    .find_map(|members| members.get(&address))
                    .map(converted),
            };
            self.isolation.set_member(address, member);
        }
    }
}

/// The keys whose values differ. Clones of an `Arc` are equal without a comparison of their content.
fn differences<'a, K: Ord, V: Eq>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = &'a K> {
    let changed = new
        .iter()
        .filter(|(key, value)| old.get(key) != Some(value))
        .map(|(key, _)| key);
    changed.chain(old.keys().filter(|key| !new.contains_key(key)))
}

fn converted(Member { networks, .. }: &Member) -> isolation::Member {
    isolation::Member {
        networks: networks
            .names()
            .filter(|name| *name != DEFAULT)
            .map(str::to_owned)
            .collect(),
        is_in_default: networks.contains(DEFAULT),
        is_internal: networks.are_internal(),
        ..isolation::Member::default()
    }
}

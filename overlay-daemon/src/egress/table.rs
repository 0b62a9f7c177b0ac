//! Writes the table `inet heddle_egress`, as a patch if possible, and reads it back for other
//! modules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use egress::Handling;
use netlink::nft::{Element, Family, Handle, IpFamily, Key, Table, Transaction, Value};
use node_api::config::Config;
use node_api::tunnels::EncryptionMode;
use tracing::debug;

use super::exempt_destinations::ExemptDestinations;
use super::rules::{LANS, Layout, NODES, Stage};
use crate::nft::{ManagedTable, update_set};

pub const TABLE: Table = Table::new(Family::Inet, "heddle_egress");

/// The parts of the table that change at runtime.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TableContent {
    /// The names of the links that connect to the pools' LANs.
    pub lans: BTreeSet<String>,
    /// The addresses of all nodes.
    pub nodes: BTreeSet<IpAddr>,
    /// Keyed by pod address.
    pub pods: BTreeMap<IpAddr, Handling>,
}

#[derive(Debug)]
pub(super) struct EgressTable<T> {
    table: T,
    layout: Layout,
    /// The content of the last successful write.
    written: TableContent,
}

impl<T: ManagedTable> EgressTable<T> {
    pub fn new(table: T, config: &Config, mode: EncryptionMode) -> Self {
        Self {
            table,
            layout: Layout::new(config, mode),
            written: TableContent::default(),
        }
    }

    /// Writes `content` to the table. Returns the pods whose handling in the kernel may have
    /// changed.
    pub fn write(&mut self, content: TableContent) -> netlink::Result<BTreeSet<IpAddr>> {
        let (layout, written) = (&self.layout, &self.written);
        let is_patched = self
            .table
            .try_patch(|transaction| change(transaction, layout, written, &content));
        let mut pods: BTreeSet<IpAddr> = written.pods.keys().copied().collect();
        pods.extend(content.pods.keys());
        if is_patched {
            pods.retain(|pod| written.pods.get(pod) != content.pods.get(pod));
        } else {
            // The table may have been left by a previous daemon.
            pods.extend(installed_pods(&mut self.table)?);
            let has_changed = self.restore(&content)?;
            if !has_changed {
                pods.clear();
            }
        }
        self.written = content;
        Ok(pods)
    }

    /// Writes `content` to a table whose state is unknown. Returns whether the table differed.
    fn restore(&mut self, content: &TableContent) -> netlink::Result<bool> {
        let layout = &self.layout;
        let fill = |transaction: &mut Transaction| {
            layout.add_frame(transaction);
            change(transaction, layout, &TableContent::default(), content);
        };
        if self.table.verify(fill)? {
            return Ok(false);
        }
        // After an upgrade, only the rules differ. They are rewritten in place, because a packet
        // that arrives during a replacement can miss both the old base chain and the new one.
        let handlings: BTreeSet<_> = content.pods.values().collect();
        let rewritten = self.table.patch(|transaction| {
            for handling in handlings {
                for stage in Stage::ALL {
                    transaction.flush_chain(&stage.chain(handling));
                }
                layout.add_handling(transaction, handling);
            }
        });
        if let Err(error) = rewritten {
            debug!(%error, "cannot rewrite the egress chains in place");
        }
        let is_replaced = self.table.verify_or_replace(fill)?;
        debug!(
            is_replaced,
            pods = content.pods.len(),
            "restored the egress table"
        );
        Ok(true)
    }
}

/// Adds the operations that turn `old` into `new`, if they differ.
fn change(transaction: &mut Transaction, layout: &Layout, old: &TableContent, new: &TableContent) {
    let link = |name: &String| Element::from(Key::interface(name));
    update_set(transaction, LANS, &old.lans, &new.lans, link);
    NODES.update(transaction, &old.nodes, &new.nodes);

    let old_handlings: BTreeSet<_> = old.pods.values().collect();
    let new_handlings: BTreeSet<_> = new.pods.values().collect();
    for handling in new_handlings.difference(&old_handlings) {
        layout.add_handling(transaction, handling);
    }
    for family in IpFamily::ALL {
        let [old, new] = [old, new].map(|content| {
            let pods = content.pods.iter();
            BTreeSet::from_iter(pods.filter(|(pod, _)| IpFamily::of(**pod) == family))
        });
        for stage in Stage::ALL {
            let jump = |&(pod, handling): &(&IpAddr, &Handling)| Element {
                value: Some(Value::Jump(stage.chain(handling))),
                ..Key::from(*pod).into()
            };
            update_set(transaction, &stage.map(family), &old, &new, jump);
        }
    }
    for handling in old_handlings.difference(&new_handlings) {
        for stage in Stage::ALL {
            transaction.delete_chain(&stage.chain(handling));
        }
    }
}

/// The pod's handling in the kernel's table; `None` if the pod is not selected, or if no pod uses
/// an egress address for this destination.
pub fn installed_handling(
    nft: &mut Handle,
    config: &Config,
    [pod, destination]: [IpAddr; 2],
) -> netlink::Result<Option<Handling>> {
    let stage = Stage::Check;
    let element = nft.element(TABLE, &stage.map(IpFamily::of(pod)), &pod.into())?;
    let Some(Value::Jump(chain)) = element.and_then(|element| element.value) else {
        return Ok(None);
    };
    let exempt = ExemptDestinations {
        nodes: installed_nodes(nft)?,
        ..ExemptDestinations::new(config)
    };
    if exempt.contains(destination) {
        return Ok(None);
    }
    let rules = nft.rule_handles(TABLE, &chain)?.into_iter();
    let exclusions = rules
        .filter_map(|rule| rule.comment?.parse().ok())
        .collect();
    Ok(stage.treatment_of(&chain).map(|treatment| Handling {
        treatment,
        exclusions,
    }))
}

/// The pods that have a handling in the kernel's table.
pub(super) fn installed_pods(table: &mut impl ManagedTable) -> netlink::Result<BTreeSet<IpAddr>> {
    let mut pods = BTreeSet::new();
    for family in IpFamily::ALL {
        let keys = table.keys(&Stage::Check.map(family))?;
        pods.extend(keys.iter().filter_map(Key::address));
    }
    Ok(pods)
}

/// The addresses of the nodes in the kernel's table.
pub(super) fn installed_nodes(nft: &mut Handle) -> netlink::Result<BTreeSet<IpAddr>> {
    NODES.read(nft, TABLE)
}

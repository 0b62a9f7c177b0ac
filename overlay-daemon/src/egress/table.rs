//! Writes the table `inet heddle_egress`, as a patch if possible, and reads it for others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use egress::Treatment;
use netlink::nft::{Element, Family, Handle, IpFamily, Key, Table, Transaction, Value};
use node_api::config::Config;

use super::inside::Inside;
use super::rules::{LANS, Layout, Stage, node_set};
use crate::nft::{KernelTable, ManagedTable};

pub(super) const TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_egress",
};

/// What changes while the daemon runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TableContent {
    /// The names of the links to the LANs of the pools.
    pub lans: BTreeSet<String>,
    /// The addresses of all nodes.
    pub nodes: BTreeSet<IpAddr>,
    /// By the address of the pod.
    pub treatments: BTreeMap<IpAddr, Treatment>,
}

#[derive(Debug)]
pub(super) struct EgressTable {
    table: KernelTable,
    layout: Layout,
    /// The content of the last successful write.
    written: TableContent,
}

impl EgressTable {
    pub fn new(table: KernelTable, config: &Config) -> Self {
        Self {
            table,
            layout: Layout::new(config),
            written: TableContent::default(),
        }
    }

    /// Gives the table this content. Returns the pods whose treatment in the kernel may have
    /// changed.
    pub fn write(&mut self, content: TableContent) -> netlink::Result<BTreeSet<IpAddr>> {
        let (layout, written) = (&self.layout, &self.written);
        let is_patched = self
            .table
            .try_patch(|transaction| change(transaction, layout, written, &content));
        let mut pods: BTreeSet<IpAddr> = written.treatments.keys().copied().collect();
        pods.extend(content.treatments.keys());
        if is_patched {
            pods.retain(|pod| written.treatments.get(pod) != content.treatments.get(pod));
        } else {
            // The table can be that of an earlier daemon.
            pods.extend(installed_pods(&mut Handle::new()?)?);
            let is_replaced = self.table.verify_or_replace(|transaction| {
                layout.add_frame(transaction);
                change(transaction, layout, &TableContent::default(), &content);
            })?;
            if !is_replaced {
                pods.clear();
            }
        }
        self.written = content;
        Ok(pods)
    }
}

/// Adds the changes from one content to another; none if they are equal.
fn change(transaction: &mut Transaction, layout: &Layout, old: &TableContent, new: &TableContent) {
    let link = |name: &String| Element::from(Key::interface(name));
    let removed_lans: Vec<_> = old.lans.difference(&new.lans).map(link).collect();
    let added_lans: Vec<_> = new.lans.difference(&old.lans).map(link).collect();
    transaction.delete_elements(LANS, &removed_lans);
    transaction.add_elements(LANS, &added_lans);

    let old_treatments: BTreeSet<_> = old.treatments.values().copied().collect();
    let new_treatments: BTreeSet<_> = new.treatments.values().copied().collect();
    for treatment in new_treatments.difference(&old_treatments) {
        layout.add_treatment(transaction, *treatment);
    }
    for family in IpFamily::ALL {
        transaction.delete_elements(node_set(family), &extra_nodes(family, old, new));
        transaction.add_elements(node_set(family), &extra_nodes(family, new, old));
        for stage in Stage::ALL {
            let keys = extra_pods(family, old, new).map(|(pod, _)| Key::from(pod).into());
            transaction.delete_elements(&stage.map(family), &keys.collect::<Vec<_>>());
            let entries = extra_pods(family, new, old).map(|(pod, treatment)| Element {
                key: pod.into(),
                value: Some(Value::Jump(stage.chain(treatment))),
                comment: None,
            });
            transaction.add_elements(&stage.map(family), &entries.collect::<Vec<_>>());
        }
    }
    for treatment in old_treatments.difference(&new_treatments) {
        for stage in Stage::ALL {
            transaction.delete_chain(&stage.chain(*treatment));
        }
    }
}

/// The elements for the addresses of nodes that `content` has, and `other` lacks.
fn extra_nodes(family: IpFamily, content: &TableContent, other: &TableContent) -> Vec<Element> {
    content
        .nodes
        .difference(&other.nodes)
        .filter(|address| IpFamily::of(**address) == family)
        .map(|address| Key::from(*address).into())
        .collect()
}

/// The pods of `content` that have no treatment in `other`, or another one.
fn extra_pods(
    family: IpFamily,
    content: &TableContent,
    other: &TableContent,
) -> impl Iterator<Item = (IpAddr, Treatment)> {
    content
        .treatments
        .iter()
        .filter(move |(pod, _)| IpFamily::of(**pod) == family)
        .filter(|(pod, treatment)| other.treatments.get(*pod) != Some(*treatment))
        .map(|(pod, treatment)| (*pod, *treatment))
}

/// The treatment that the kernel's table has for a connection of a pod; `None` if the connection
/// does not use an egress address.
pub fn installed_treatment(
    nft: &mut Handle,
    config: &Config,
    [pod, destination]: [IpAddr; 2],
) -> netlink::Result<Option<Treatment>> {
    let stage = Stage::Check;
    let element = nft.element(TABLE, &stage.map(IpFamily::of(pod)), &pod.into())?;
    let Some(Value::Jump(chain)) = element.and_then(|element| element.value) else {
        return Ok(None);
    };
    let inside = Inside {
        nodes: installed_nodes(nft)?,
        ..Inside::new(config)
    };
    if inside.contains(destination) {
        return Ok(None);
    }
    let name = chain.strip_prefix(&format!("{}-", stage.name()));
    Ok(name.and_then(Treatment::from_name))
}

/// The pods that have a treatment in the kernel's table.
pub(super) fn installed_pods(nft: &mut Handle) -> netlink::Result<BTreeSet<IpAddr>> {
    addresses_in(nft, |family| Stage::Check.map(family))
}

/// The addresses of the nodes in the kernel's table.
pub(super) fn installed_nodes(nft: &mut Handle) -> netlink::Result<BTreeSet<IpAddr>> {
    addresses_in(nft, |family| node_set(family).to_owned())
}

fn addresses_in(
    nft: &mut Handle,
    set: impl Fn(IpFamily) -> String,
) -> netlink::Result<BTreeSet<IpAddr>> {
    let mut addresses = BTreeSet::new();
    for family in IpFamily::ALL {
        let elements = nft.elements(TABLE, &set(family))?;
        addresses.extend(elements.iter().filter_map(|element| element.key.address()));
    }
    Ok(addresses)
}

//! Why the daemon refuses a new attachment.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use cni::admission::{Admission, UNAVAILABLE};
use cni::networks::{InvalidNetworks, MAX_PER_CONTAINER};
use names::{MAX_TABLE_SIZE, NodeTable, Table};
use node_api::Problem;

use crate::names::directory::Content;
use crate::names::outputs::LocalResident;
use crate::names::residents::Resident;

/// The maximum number of networks in a cluster. It can be exceeded if several nodes add networks
/// concurrently.
const MAX_PER_CLUSTER: usize = 4096;
/// An upper bound for the size in bytes of a resident's record in a name table.
const MAX_RECORD_SIZE: usize = 128;

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    /// The rules are not applied. This is the only refusal worth retrying.
    #[error("{0}")]
    NoRules(Problem),
    #[error("{UNAVAILABLE}")]
    Unavailable,
    #[error(
        "the lease of {0} does not have the container's networks: use the daemon's conflist, and plugins of its version"
    )]
    NoLease(IpAddr),
    #[error(transparent)]
    Invalid(InvalidNetworks),
    #[error("the networks of this node's containers exceed {} KiB: use fewer networks or shorter names", MAX_TABLE_SIZE / 1024)]
    TableFull,
    #[error(
        "the network {0:?} would exceed the {MAX_PER_CLUSTER} that a cluster can have: remove the containers of another one"
    )]
    ClusterFull(String),
}

/// Checks a new attachment against its leases and all limits. `local` has the residents of this
/// node according to their leases, including the new one.
pub(super) fn check(
    new: &Admission,
    local: &BTreeMap<IpAddr, Arc<LocalResident>>,
    directory: &Content,
) -> Result<(), Refusal> {
    let in_default_network = Resident::default();
    for address in &new.addresses {
        let resident = match local.get(address) {
            Some(local) => &local.resident,
            None => &in_default_network,
        };
        // `attached` holds the interface's networks, and `networks` the whole container's.
        let has_requested_networks = resident.attached.names().eq(new.networks.names());
        if !has_requested_networks {
            return Err(Refusal::NoLease(*address));
        }
        let count = resident.networks.names().count();
        if count > MAX_PER_CONTAINER {
            return Err(Refusal::Invalid(InvalidNetworks::TooMany(count)));
        }
    }
    if new.networks.are_default() {
        return Ok(());
    }
    // A resident that doesn't fit into this node's name table is missing from the directory, and
    // peers never learn of it. Check only the new addresses for this: other residents may differ
    // from the directory just because their containers are starting or stopping.
    let is_published = |address: &IpAddr| {
        let published = directory
            .resident(*address)
            .map(|it| it.attached.without_ports());
        published
            == local
                .get(address)
                .map(|it| it.resident.attached.without_ports())
    };
    let is_own = |entry: &&NodeTable| new.addresses.iter().any(|it| entry.owns(*it));
    let mut entries = directory.index.entries().map(|(_, entry)| entry);
    let own = entries.find(is_own);
    if !new.addresses.iter().all(is_published) || own.is_some_and(|it| is_full(&it.table)) {
        return Err(Refusal::TableFull);
    }
    check_networks_of_cluster(new, directory)
}

/// Whether the table has no room for another resident record, even if all names were dropped.
fn is_full(table: &Table) -> bool {
    table.bytes().len() + MAX_RECORD_SIZE > MAX_TABLE_SIZE
        && table.essential_records().count() == table.records().count()
}

/// Fails if the attachment adds a network to a cluster that has [`MAX_PER_CLUSTER`] already.
fn check_networks_of_cluster(new: &Admission, directory: &Content) -> Result<(), Refusal> {
    // Count only one address family, since one address per interface is enough.
    let counts_ipv4 = new.addresses.iter().any(IpAddr::is_ipv4);
    let networks_of_others = directory
        .residents()
        .values()
        .flat_map(|residents| residents.iter())
        .filter(|(address, _)| !new.addresses.contains(address))
        .filter(|(address, _)| address.is_ipv4() == counts_ipv4)
        .map(|(_, resident)| resident.attached.names());
    // This sum counts a network once per resident. It is usually below the limit anyway, which
    // saves us building the set.
    let upper_bound: usize = networks_of_others.clone().map(|names| names.len()).sum();
    if upper_bound + MAX_PER_CONTAINER <= MAX_PER_CLUSTER {
        return Ok(());
    }
    let mut networks: BTreeSet<&str> = networks_of_others.flatten().collect();
    for name in new.networks.names() {
        let is_new = networks.insert(name);
        if is_new && networks.len() > MAX_PER_CLUSTER {
            return Err(Refusal::ClusterFull(name.to_owned()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use names::{Origin, Record};

    use super::*;

    /// Admits a container to a cluster whose other containers have the networks `n0` and so on.
    fn admit(network: &str, others: usize, is_published: bool) -> String {
        let (old, new) = (IpAddr::from([10, 32, 0, 2]), IpAddr::from([10, 32, 0, 3]));
        let mut names: Vec<_> = (0..others)
            .map(|number| (format!("-.n{number}.-attached"), old))
            .collect();
        names.extend(is_published.then(|| (format!("-.{network}.-attached"), new)));
        let table = Table::new(names.iter().map(|(name, address)| Record {
            name,
            address: *address,
            origin: Origin::Manual,
        }))
        .0
        .into();
        let mut directory = Content::default();
        directory.insert(
            "n1",
            NodeTable {
                cidrs: vec!["10.32.0.0/24".parse().unwrap()],
                is_hidden: false,
                table,
            },
        );
        let networks = || network.parse().unwrap();
        let resident = Resident {
            attached: networks(),
            networks: networks(),
        };
        let resident = Arc::new(LocalResident {
            resident,
            port: String::new(),
            container: String::new(),
        });
        // Simulate a container that is stopping: it is still a local resident, but is missing from
        // the directory.
        let gone = IpAddr::from([10, 32, 0, 4]);
        let local = [(new, Arc::clone(&resident)), (gone, resident)].into();
        format!(
            "{:?}",
            check(
                &Admission {
                    addresses: vec![new],
                    networks: networks()
                },
                &local,
                &directory
            )
        )
    }

    #[test]
    fn a_full_cluster_refuses_only_new_networks() {
        assert_eq!(admit("shop", MAX_PER_CLUSTER - 1, true), "Ok(())");
        assert_eq!(admit("n7", MAX_PER_CLUSTER, true), "Ok(())");
        assert_eq!(
            admit("shop", MAX_PER_CLUSTER, true),
            r#"Err(ClusterFull("shop"))"#
        );
    }

    #[test]
    fn networks_that_the_peers_cannot_learn_are_refused() {
        assert_eq!(admit("shop", 1, false), "Err(TableFull)");
    }
}

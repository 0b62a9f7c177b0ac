//! Warns when a Compose service that keeps data on this node also runs on another node.
//! `depends_on` can silently start such a second database, and Docker's resolver prefers the local
//! one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use cni::files::{self, Limit};
use itertools::Itertools;
use names::Index;
use node_api::status::Warning;
use node_host::volumes::ServiceWithVolume;

use super::directory::Directory;
use super::scope::ScopedName;
use super::warning;

/// The file that Docker's driver writes; `None` while the feature is off.
#[derive(Debug, Default, PartialEq)]
pub(super) struct VolumesFile(pub Option<PathBuf>);

impl VolumesFile {
    /// Reads the file, and returns a warning for each of its services that also runs on another
    /// node.
    pub fn warnings(&self, directory: &Directory, node: &str) -> Vec<Warning> {
        let Some(path) = &self.0 else {
            return Vec::new();
        };
        match files::read_json::<Vec<ServiceWithVolume>>(path, Limit::Default) {
            Ok(Some(services)) => duplicates(&services, &directory.read().index, node),
            Ok(None) => Vec::new(),
            Err(error) => {
                let text = format!("cannot read {}: {error}", path.display());
                vec![warning(text, "systemctl restart heddle-docker")]
            }
        }
    }
}

/// Returns a warning for each local service that has a duplicate on another node, meaning the same
/// container name in the same network. The service name alone could belong to another project.
fn duplicates(services: &[ServiceWithVolume], index: &Index, own_node: &str) -> Vec<Warning> {
    let Some(own) = index.get(own_node) else {
        return Vec::new();
    };
    let by_address: BTreeMap<_, _> = services
        .iter()
        .map(|service| (service.address, service))
        .collect();
    // The nodes with a duplicate, by service and container.
    let mut other_nodes: BTreeMap<(&str, &str), BTreeSet<&str>> = BTreeMap::new();
    for record in own.records() {
        let Some(local) = by_address.get(&record.address) else {
            continue;
        };
        let is_container_name = ScopedName::parse(record.name)
            .is_some_and(|scoped| scoped.name.eq_ignore_ascii_case(&local.container));
        if !is_container_name {
            continue;
        }
        for address in index.addresses(record.name) {
            if own.owns(address) {
                continue;
            }
            let owners = index.entries().filter(|(_, entry)| entry.owns(address));
            other_nodes
                .entry((&local.service, &local.container))
                .or_default()
                .extend(owners.map(|(node, _)| node));
        }
    }
    other_nodes
        .iter()
        .map(|((service, container), nodes)| duplicate_warning(service, container, nodes))
        .collect()
}

fn duplicate_warning(service: &str, container: &str, nodes: &BTreeSet<&str>) -> Warning {
    let nodes = nodes.iter().join(", ");
    warning(
        format!(
            "service {service:?} has a volume, and its container {container} also runs on {nodes}: each host has its own data"
        ),
        "remove the unwanted container, and start other services with `docker compose up --no-deps`; for intended copies, set another `container_name` on each host",
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use names::{NodeTable, Origin, Record, Table};

    use super::*;

    /// The node n1 has `shop-db-1` with a volume in the network `shop`, and n2 has these records.
    fn warnings_with(remote: &[&str]) -> Vec<String> {
        let mut index = Index::default();
        let own = ["shop-db-1.shop.-name", "db.shop.-name"];
        for (number, names) in [(1, &own[..]), (2, remote)] {
            let records = names.iter().map(|name| Record {
                name,
                address: [10, 32, number, 2].into(),
                origin: Origin::Manual,
            });
            let entry = NodeTable {
                cidrs: vec![format!("10.32.{number}.0/24").parse().unwrap()],
                is_hidden: false,
                table: Arc::new(Table::new(records).0),
            };
            index.insert(&format!("n{number}"), entry);
        }
        let service = ServiceWithVolume {
            address: [10, 32, 1, 2].into(),
            container: "shop-db-1".to_owned(),
            service: "db".to_owned(),
        };
        let warnings = duplicates(&[service], &index, "n1");
        warnings.into_iter().map(|warning| warning.text).collect()
    }

    #[test]
    fn same_container_on_another_node_is_reported() {
        assert_eq!(
            warnings_with(&["shop-db-1.shop.-name", "db.shop.-name"]),
            [
                r#"service "db" has a volume, and its container shop-db-1 also runs on n2: each host has its own data"#
            ]
        );
    }

    #[test]
    fn other_project_or_network_is_not_reported() {
        assert!(warnings_with(&["blog-db-1.shop.-name", "db.shop.-name"]).is_empty());
        assert!(warnings_with(&["shop-db-1.test.-name", "shop-db-1"]).is_empty());
    }
}

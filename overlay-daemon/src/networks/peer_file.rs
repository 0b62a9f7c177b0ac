//! Writes the [`network_residents`] file, which the Docker driver uses to set up routes in
//! containers with several interfaces. The daemon lacks `CAP_SYS_ADMIN`, so it cannot change a
//! container's routes itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use cni::network_residents::{self, HOSTS, NetworkResidents};
use cni::networks::DEFAULT;

use crate::core::state_files::WriteRetry;
use crate::names::outputs::LocalResident;
use crate::names::residents::Residents;

#[derive(Debug)]
pub(super) struct PeerFile {
    run_dir: PathBuf,
    /// The content of the file; `None` before the first write, and after a failed one.
    written: Option<NetworkResidents>,
    pub retry: WriteRetry,
}

impl PeerFile {
    pub fn new(run_dir: PathBuf) -> Self {
        Self {
            run_dir,
            written: None,
            retry: WriteRetry::default(),
        }
    }

    /// Writes the file for these residents, unless it is up to date. If that fails, the next call
    /// retries; meanwhile, a container may connect from the wrong one of its addresses.
    pub fn update(
        &mut self,
        local: &BTreeMap<IpAddr, Arc<LocalResident>>,
        remote: &BTreeMap<String, Arc<Residents>>,
        hosts: &[IpAddr],
    ) {
        let mut content = content(local, remote);
        if !content.is_empty() {
            content.insert(HOSTS.to_owned(), hosts.iter().copied().collect());
        }
        if self.written.as_ref() == Some(&content) {
            return;
        }
        let written = network_residents::write(&self.run_dir, &content)
            .map_err(|error| format!("cannot write {}: {error}", network_residents::FILE));
        self.written = written.is_ok().then_some(content);
        self.retry.record(written);
    }
}

/// Lists the addresses, on all nodes, of each relevant network. A network is relevant if it has a
/// local container whose interfaces are in different networks.
fn content(
    local: &BTreeMap<IpAddr, Arc<LocalResident>>,
    remote: &BTreeMap<String, Arc<Residents>>,
) -> NetworkResidents {
    let local = local
        .iter()
        .map(|(address, local)| (address, &local.resident));
    let mut networks: NetworkResidents = local
        .clone()
        .filter(|(_, resident)| resident.attached != resident.networks)
        .flat_map(|(_, resident)| resident.attached.names())
        .filter(|name| *name != DEFAULT)
        .map(|name| (name.to_owned(), BTreeSet::new()))
        .collect();
    if networks.is_empty() {
        return networks;
    }
    let remote = remote.values().flat_map(|residents| residents.iter());
    for (address, resident) in local.chain(remote) {
        for name in resident.attached.names() {
            if let Some(addresses) = networks.get_mut(name) {
                addresses.insert(*address);
            }
        }
    }
    networks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::residents::Resident;

    fn resident(last: u8, attached: &str, networks: &str) -> (IpAddr, Resident) {
        let resident = Resident {
            attached: attached.parse().unwrap(),
            networks: networks.parse().unwrap(),
        };
        ([10, 32, 0, last].into(), resident)
    }

    #[test]
    fn only_the_networks_of_local_containers_with_several_interfaces_are_listed() {
        let local = [
            resident(2, "shop", "shop,heddle"),
            resident(3, "heddle", "shop,heddle"),
            resident(4, "blog", "blog"),
        ];
        let local = local.map(|(address, resident)| {
            (
                address,
                Arc::new(LocalResident {
                    resident,
                    port: String::new(),
                    container: String::new(),
                }),
            )
        });
        let remote = [
            resident(5, "shop", "shop,wiki"),
            resident(6, "wiki", "shop,wiki"),
        ];
        let remote = [("n2".to_owned(), Arc::new(remote.into()))];
        assert_eq!(
            format!("{:?}", content(&local.into(), &remote.into())),
            r#"{"shop": {10.32.0.2, 10.32.0.5}}"#
        );
    }
}

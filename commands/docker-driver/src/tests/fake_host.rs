//! A host in memory, with the ranges 10.32.0.0/22 and fd32::/64.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use cni::{Attachment, IpConfig, identity};
use ipam::{HOLDER_ARG, Memory, Record};
use ipnetwork::IpNetwork;
use node_host::port_mapping::PortMapping;
use parking_lot::{Mutex, MutexGuard};

use crate::container::Container;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::host::{Gateway, Host, NodeNetwork, Phase};
use crate::queries::Existing;
use crate::system;

const CIDRS: [&str; 2] = ["10.32.0.0/22", "fd32::/64"];

#[derive(Debug, Default)]
pub struct FakeHost(Mutex<HostState>);

#[derive(Debug, Default)]
pub struct HostState {
    pub files: BTreeMap<Attachment, Endpoint>,
    pub links: BTreeSet<String>,
    /// Also those of other runtimes.
    pub leases: BTreeSet<IpAddr>,
    last_number: u16,
    pub memory: Memory,
    /// As before Docker 28, until the container starts.
    pub lacks_namespaces: bool,
    /// Where Docker puts the gateway of a container with ports; by default in `docker_gwbridge`.
    pub gateway: Option<Gateway>,
    /// Host ports of other programs.
    pub busy_ports: BTreeSet<u16>,
    /// What `portmap` has.
    pub mappings: BTreeMap<Attachment, Vec<PortMapping>>,
    pub names: BTreeMap<IpAddr, Vec<String>>,
    /// The endpoints whose interface the driver has added.
    pub added: BTreeSet<Attachment>,
    pub unplugged: BTreeSet<Attachment>,
    pub is_guarded: bool,
    pub awaited_rules: usize,
    /// The socket of a fake daemon, for whose response a disconnection waits as on a real host.
    pub daemon_socket: Option<PathBuf>,
    pub services_with_volumes: Vec<String>,
    /// One for each operation, and one for each file or link that it reads.
    pub work: usize,
}

impl HostState {
    /// As Docker does with an interface that it has moved into a container.
    pub fn return_interface(&mut self, id: &str) {
        let moved = self
            .files
            .values()
            .filter(|it| it.has_id(id) && !it.is_deferred());
        self.links.extend(moved.map(Endpoint::link_name));
    }
}

impl FakeHost {
    pub fn state(&self) -> MutexGuard<'_, HostState> {
        self.0.lock()
    }

    fn work(&self, amount: usize) -> MutexGuard<'_, HostState> {
        let mut state = self.state();
        state.work += amount;
        state
    }
}

/// The address with this number in each range.
fn addresses(number: u16) -> [IpAddr; 2] {
    let [high, low] = number.to_be_bytes();
    [
        Ipv4Addr::new(10, 32, high, low).into(),
        Ipv6Addr::new(0xfd32, 0, 0, 0, 0, 0, 0, number).into(),
    ]
}

impl Host for FakeHost {
    fn node(&self) -> Result<NodeNetwork, Error> {
        Ok(NodeNetwork {
            cidrs: CIDRS.map(|cidr| cidr.parse().unwrap()).into(),
            mtu: 1450,
        })
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        let files: Vec<_> = self.state().files.values().cloned().collect();
        drop(self.work(files.len()));
        files
    }

    fn links(&self) -> Result<BTreeSet<String>, Error> {
        let links = self.state().links.clone();
        drop(self.work(links.len()));
        Ok(links)
    }

    /// Allocates like `host-local`: the requested addresses, else the holder's previous ones, else
    /// the next ones in round-robin order.
    fn add(&self, endpoint: &mut Endpoint) -> Result<(), Error> {
        let mut state = self.work(1);
        let requested = endpoint.requested();
        let holder = endpoint.conf.args.iter().find(|it| it.0 == HOLDER_ARG);
        let holder = holder.map(|it| it.1.clone()).filter(|it| !it.is_empty());
        let record = holder.as_ref().and_then(|holder| state.memory.get(holder));
        let mut known = record.cloned().unwrap_or_default().addresses;
        known.retain(|it| !state.leases.contains(it));
        known.splice(..0, requested.clone());
        if requested.iter().any(|it| state.leases.contains(it)) {
            return Err(cni::Error::invalid_config("the address is leased").into());
        }
        state.last_number = state.last_number.max(1) + 1;
        let next = addresses(state.last_number);
        for ((cidr, next), gateway) in CIDRS.into_iter().zip(next).zip(addresses(1)) {
            let cidr: IpNetwork = cidr.parse().unwrap();
            let wanted = known.iter().find(|address| cidr.contains(**address));
            let address = wanted.copied().unwrap_or(next);
            state.leases.insert(address);
            endpoint.result.ips.push(IpConfig {
                interface: None,
                address: IpNetwork::new(address, cidr.prefix()).unwrap(),
                gateway: Some(gateway),
            });
        }
        let port = identity::host_link_name(&endpoint.conf.attachment);
        state.links.insert(port);
        let leased = Vec::from_iter(endpoint.leased());
        state
            .memory
            .record_add(holder.as_deref(), &leased, &requested);
        Ok(())
    }

    fn memory(&self) -> Memory {
        self.work(1).memory.clone()
    }

    fn remember(&self, records: Vec<Record>) -> Result<(), Error> {
        let mut state = self.work(1);
        records.into_iter().for_each(|it| state.memory.insert(it));
        Ok(())
    }

    fn save(&self, endpoint: &Endpoint) -> Result<(), Error> {
        let attachment = endpoint.conf.attachment.clone();
        self.work(1).files.insert(attachment, endpoint.clone());
        Ok(())
    }

    fn del(&self, endpoint: &Endpoint) -> Result<(), Error> {
        let mut state = self.work(1);
        let attachment = &endpoint.conf.attachment;
        state.files.remove(attachment);
        state.mappings.remove(attachment);
        state.added.remove(attachment);
        state.links.remove(&identity::host_link_name(attachment));
        state.links.remove(&endpoint.link_name());
        state.memory.record_del(&Vec::from_iter(endpoint.leased()));
        for address in endpoint.leased() {
            state.leases.remove(&address);
            state.names.remove(&address);
        }
        Ok(())
    }

    fn passes_check(&self, _: &Endpoint) -> bool {
        drop(self.work(1));
        true
    }

    fn admit(&self, _: &Container, _: &Endpoint) -> Result<(), Error> {
        drop(self.work(1));
        Ok(())
    }

    fn await_rules(&self, container: &Container) {
        let socket = self.state().daemon_socket.clone();
        if let Some(socket) = socket {
            system::await_daemon(&socket, container).unwrap();
        }
        self.work(1).awaited_rules += 1;
    }

    fn redirect_queries(&self, _: &Container, _: Existing) -> Result<bool, Error> {
        Ok(!self.work(1).lacks_namespaces)
    }

    fn restore_queries(&self, _: &Endpoint) -> Result<(), Error> {
        drop(self.work(1));
        Ok(())
    }

    fn make_room(&self, _: &Container, _: &Endpoint) -> Result<bool, Error> {
        Ok(!self.work(1).lacks_namespaces)
    }

    fn move_default_routes(&self, _: &Container) -> Result<(), Error> {
        Ok(())
    }

    fn follow_priority(&self, _: &Container, _: bool) -> Result<(), Error> {
        Ok(())
    }

    fn route_replies(&self, _: &Container, _: &Endpoint) -> Result<(), Error> {
        Ok(())
    }

    fn hand_back(&self, _: &Endpoint) -> Result<(), Error> {
        Ok(())
    }

    fn add_interfaces(&self, container: &Container) -> Result<bool, Error> {
        let mut state = self.work(1);
        if state.lacks_namespaces {
            return Ok(false);
        }
        let endpoints = container.endpoints().iter();
        let additional = endpoints.filter(|it| it.details.is_additional);
        state
            .added
            .extend(additional.map(|it| it.conf.attachment.clone()));
        Ok(true)
    }

    fn guard_gwbridge(&self) -> Result<(), Error> {
        self.work(1).is_guarded = true;
        Ok(())
    }

    fn unplug_gwbridge(&self, container: &Container, _: Phase) -> Result<Option<Gateway>, Error> {
        let mut state = self.work(1);
        if state.lacks_namespaces {
            return Ok(None);
        }
        state
            .unplugged
            .insert(container.first().conf.attachment.clone());
        Ok(Some(state.gateway.unwrap_or(Gateway::Gwbridge)))
    }

    fn await_progress(&self, _: &Container) -> Result<Duration, Error> {
        Ok(Duration::from_secs(60))
    }

    fn map_ports(&self, endpoint: &Endpoint) -> Result<(), Error> {
        let mut state = self.work(1);
        let attachment = endpoint.conf.attachment.clone();
        let mappings = endpoint.mappings();
        if mappings.is_empty() {
            state.mappings.remove(&attachment);
        } else {
            state
                .mappings
                .entry(attachment)
                .or_default()
                .extend(mappings);
        }
        Ok(())
    }

    fn is_free(&self, mapping: &PortMapping) -> bool {
        !self.work(1).busy_ports.contains(&mapping.host_port)
    }

    fn store_names(&self, endpoint: &Endpoint, names: &[String]) -> Result<(), Error> {
        let mut state = self.work(1);
        for address in endpoint.leased() {
            state.names.insert(address, names.to_vec());
        }
        Ok(())
    }

    fn inform_daemon(&self, endpoints: &[&Endpoint]) -> Result<(), Error> {
        let descriptions = endpoints.iter().flat_map(|it| &it.details.description);
        let services = descriptions.filter_map(|it| it.service_with_volume.clone());
        self.work(endpoints.len()).services_with_volumes = services.collect();
        Ok(())
    }

    fn other_node_with(&self, _: &str) -> Option<String> {
        None
    }

    fn set_docker_version(&self, _: &str) {}

    fn set_gwbridge_link(&self, _: &str) -> bool {
        false
    }

    fn repair_container(&self, _: &Container) -> Result<(), Error> {
        drop(self.work(1));
        Ok(())
    }

    fn repair_host(&self) -> Result<(), Error> {
        drop(self.work(1));
        Ok(())
    }
}

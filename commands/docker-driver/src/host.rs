//! What the driver needs from the kernel, the plugins and the daemon. `system` implements it, and
//! the tests have a fake.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

use cni::runtime::Conflist;
use ipam::{Memory, Record};
use ipnetwork::IpNetwork;
use node_host::own_conflist::OwnConflist;
use node_host::port_mapping::PortMapping;

use super::container::Container;
use super::endpoint::Endpoint;
use super::error::Error;
use super::queries::Existing;

/// The host that the driver runs on. All methods may block. Calls for the same container are
/// serialized, as are all calls to [`Host::add`].
pub trait Host: Debug + Send + Sync {
    /// The node's ranges and MTU. Fails while the node must not allocate addresses.
    fn node(&self) -> Result<NodeNetwork, Error>;

    /// Reads the files of all endpoints.
    fn endpoints(&self) -> Vec<Endpoint>;

    /// The names of all links in the host's namespace.
    fn links(&self) -> Result<BTreeSet<String>, Error>;

    /// Runs ADD and stores the result in the endpoint. The interface is left in the host's
    /// namespace for Docker to pick up.
    fn add(&self, endpoint: &mut Endpoint) -> Result<(), Error>;

    /// Reads `host-local`'s records of the containers' previous addresses. The result is empty if
    /// the records cannot be read.
    fn memory(&self) -> Memory;

    /// Adds the records to [`Host::memory`], in this order.
    fn remember(&self, records: Vec<Record>) -> Result<(), Error>;

    /// Writes the endpoint's file.
    fn save(&self, endpoint: &Endpoint) -> Result<(), Error>;

    /// Runs DEL, and removes all forwarding to the endpoint.
    fn del(&self, endpoint: &Endpoint) -> Result<(), Error>;

    fn passes_check(&self, endpoint: &Endpoint) -> bool;

    /// Stores the container's networks next to its leases, and waits until the daemon has applied
    /// the rules for the `new` endpoint.
    fn admit(&self, container: &Container, new: &Endpoint) -> Result<(), Error>;

    /// Waits until a running daemon has withdrawn the rules of the networks that the container has
    /// left.
    fn await_rules(&self, container: &Container);

    /// Redirects the container's DNS queries to the daemon. Returns false if the container's
    /// namespace doesn't exist.
    fn redirect_queries(&self, container: &Container, existing: Existing) -> Result<bool, Error>;

    /// Reverts [`Host::redirect_queries`] after `endpoint`, the container's last, was deleted.
    fn restore_queries(&self, endpoint: &Endpoint) -> Result<(), Error>;

    /// Moves routes aside so that Docker can add another endpoint's interface. Returns false if the
    /// namespace doesn't exist.
    fn make_room(&self, container: &Container, new: &Endpoint) -> Result<bool, Error>;

    /// Replaces default routes that were deleted along with an interface.
    fn move_default_routes(&self, container: &Container) -> Result<(), Error>;

    /// Takes over the default routes from another driver's network, or hands them back.
    fn follow_priority(&self, container: &Container, has_priority: bool) -> Result<(), Error>;

    /// Makes the packets from an endpoint's addresses use its interface.
    fn route_replies(&self, container: &Container, endpoint: &Endpoint) -> Result<(), Error>;

    /// Hands the gateway back to Docker after `endpoint`, the container's last, was deleted.
    fn hand_back(&self, endpoint: &Endpoint) -> Result<(), Error>;

    /// Adds the interfaces and routes that Docker does not add. Returns false if Docker has yet to
    /// add one.
    fn add_interfaces(&self, container: &Container) -> Result<bool, Error>;

    /// Blocks traffic from `docker_gwbridge` into the cluster. Call this before a container gets an
    /// interface there.
    fn guard_gwbridge(&self) -> Result<(), Error>;

    /// Stops all traffic on the container's `docker_gwbridge` interface. Returns `None` if Docker
    /// hasn't set a gateway yet.
    fn unplug_gwbridge(
        &self,
        container: &Container,
        phase: Phase,
    ) -> Result<Option<Gateway>, Error>;

    /// Waits until Docker may have made progress with a starting container. Returns the time that
    /// has passed.
    fn await_progress(&self, container: &Container) -> Result<Duration, Error>;

    /// Passes the endpoint's mappings to `portmap`: by ADD, or by DEL if there are none.
    fn map_ports(&self, endpoint: &Endpoint) -> Result<(), Error>;

    /// Whether the host port is unused.
    fn is_free(&self, mapping: &PortMapping) -> bool;

    /// Gives the endpoint's addresses these names in the cluster.
    fn store_names(&self, endpoint: &Endpoint, names: &[String]) -> Result<(), Error>;

    /// Writes the files that tell the daemon about `--dns` and volumes. `endpoints` are all
    /// endpoints of the node.
    fn inform_daemon(&self, endpoints: &[&Endpoint]) -> Result<(), Error>;

    /// Another node on which a running container has this listed name. `None` also if the daemon
    /// does not answer.
    fn other_node_with(&self, name: &str) -> Option<String>;

    fn set_docker_version(&self, version: &str);

    /// Sets the link name of the `docker_gwbridge` network. Returns whether it changed.
    fn set_gwbridge_link(&self, name: &str) -> bool;

    /// Restores a container's missing configuration, except for default routes, which the container
    /// may have changed on purpose.
    fn repair_container(&self, container: &Container) -> Result<(), Error>;

    /// Restores the driver's nftables table for `docker_gwbridge`, if another program has changed
    /// it.
    fn repair_host(&self) -> Result<(), Error>;
}

/// How far Docker has got in setting up a container's networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Docker may still add interfaces and set the gateway.
    Joining,
    /// Docker has set up all networks.
    Joined,
}

/// Where Docker has put the IPv4 gateway of a container, and thus its ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gateway {
    Gwbridge,
    /// In a network of another driver.
    OtherDriver,
    /// Nowhere, so that the driver's default route applies.
    Own,
}

/// What the conflist says about the addresses of this node.
#[derive(Clone, Debug)]
pub struct NodeNetwork {
    pub cidrs: Vec<IpNetwork>,
    pub mtu: u64,
}

impl NodeNetwork {
    /// Reads the keys of `bridge`, the first plugin of the daemon's conflist.
    pub fn of(list: &Conflist) -> Result<Self, Error> {
        let conflist = OwnConflist::of(&serde_json::from_slice(&list.bytes)?);
        Ok(Self {
            cidrs: conflist.pod_cidrs(),
            mtu: conflist.bridge.mtu,
        })
    }
}

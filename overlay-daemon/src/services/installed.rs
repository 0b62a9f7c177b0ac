//! Works out what the kernel's table does with a new connection, by making the same lookups as its
//! rules. This needs no daemon.

use std::net::{IpAddr, SocketAddr};

use ipnetwork::IpNetwork;
use netlink::nft::{self, IpFamily};
use node_host::tables::SERVICES_TABLE;
use services::{Element, Frontend, Group};

use super::rules::REQUIRED_CHAINS;
use super::sets::{self, Set};

/// The Services table in the caller's network namespace. All methods pass on the kernel's errors.
#[derive(Debug)]
pub struct InstalledTable(nft::Handle);

/// Where a connection comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientOrigin {
    /// A pod on this node.
    LocalPod,
    /// This node, or a pod on another node.
    Cluster,
    /// Any other host.
    Outside,
}

/// What happens to a new connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// The connection goes to an endpoint.
    Translated {
        /// The candidate endpoints.
        endpoints: Vec<SocketAddr>,
        choice: EndpointChoice,
        /// Whether the client is masqueraded. A pod that connects to itself always is.
        is_masqueraded: bool,
    },
    /// The connection is dropped, because the client is outside the source ranges.
    Forbidden,
    /// The connection is rejected, because no node has an endpoint.
    Rejected,
    /// The connection is dropped, because a `Local` policy has no endpoint on this node.
    NoLocalEndpoint,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointChoice {
    Random,
    /// A random endpoint on this node, because of `externalTrafficPolicy: Local`.
    Local,
    /// The same endpoint as the client's previous connection.
    Affinity,
}

impl InstalledTable {
    /// `None` if the table does not exist, or one of the chains that every connection needs is
    /// empty.
    pub fn open() -> netlink::Result<Option<Self>> {
        let mut nft = nft::Handle::new()?;
        for chain in REQUIRED_CHAINS {
            if nft.rule_handles(SERVICES_TABLE, chain)?.is_empty() {
                return Ok(None);
            }
        }
        Ok(Some(Self(nft)))
    }

    /// The frontends with this address, in order.
    pub fn frontends_at(&mut self, address: IpAddr) -> netlink::Result<Vec<Frontend>> {
        let set = Set::Frontends.name(IpFamily::of(address));
        let elements = self.0.elements(SERVICES_TABLE, &set)?;
        let mut frontends: Vec<_> = elements
            .iter()
            .filter_map(|element| sets::decode_frontend(&element.key))
            .filter(|frontend| frontend.address == address)
            .collect();
        frontends.sort();
        frontends.dedup();
        Ok(frontends)
    }

    /// Whether connections to ports without a frontend are rejected.
    pub fn refuses_other_ports(&mut self, address: IpAddr) -> netlink::Result<bool> {
        self.has(Element::Address(address))
    }

    /// What happens to a client's new connection to `frontend`, which must come from
    /// [`Self::frontends_at`].
    pub fn treatment(
        &mut self,
        frontend: Frontend,
        client: IpAddr,
        origin: ClientOrigin,
    ) -> netlink::Result<Treatment> {
        if self.has(Element::Restricted(frontend))? && !self.allows(frontend, client)? {
            return Ok(Treatment::Forbidden);
        }
        let is_local =
            origin == ClientOrigin::Outside && self.has(Element::LocalPolicy(frontend))?;
        let (endpoints, choice) = match self.affinity(frontend, client)? {
            Some(endpoint) => (vec![endpoint], EndpointChoice::Affinity),
            None if is_local => (self.slots(Group::Local, frontend)?, EndpointChoice::Local),
            None => (self.slots(Group::Main, frontend)?, EndpointChoice::Random),
        };
        if endpoints.is_empty() {
            let is_rejected = self.has(Element::Rejected(frontend))?;
            return Ok(if is_rejected {
                Treatment::Rejected
            } else {
                Treatment::NoLocalEndpoint
            });
        }
        let may_keep_address = origin == ClientOrigin::LocalPod || is_local;
        let is_masqueraded = !may_keep_address || self.has(Element::Masqueraded(frontend))?;
        Ok(Treatment::Translated {
            endpoints,
            choice,
            is_masqueraded,
        })
    }

    /// Whether one of the frontend's source ranges contains the client. Tries every prefix length.
    fn allows(&mut self, frontend: Frontend, client: IpAddr) -> netlink::Result<bool> {
        // The only error is a prefix that is too long for the family, which ends the list.
        let ranges = (0..).map_while(|prefix| IpNetwork::new(client, prefix).ok());
        for range in ranges {
            if self.has(Element::Source(frontend, range))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The endpoint to which a session affinity binds the client, if any.
    fn affinity(
        &mut self,
        frontend: Frontend,
        client: IpAddr,
    ) -> netlink::Result<Option<SocketAddr>> {
        if !self.has(Element::Sticky(frontend))? {
            return Ok(None);
        }
        let key = sets::frontend_key(frontend).with_address(client);
        let map = Set::Affinity.name(IpFamily::of(client));
        let element = self.0.element(SERVICES_TABLE, &map, &key)?;
        Ok(element.as_ref().and_then(sets::decode_endpoint))
    }

    /// The endpoints in the slots of a group. The slots have no gaps, so the first empty one is the
    /// end.
    fn slots(&mut self, group: Group, frontend: Frontend) -> netlink::Result<Vec<SocketAddr>> {
        // A slot's value is not part of its key.
        let any_endpoint = SocketAddr::new(frontend.address, 0);
        let mut endpoints = Vec::new();
        for index in 0.. {
            let slot = self.get(Element::Slot(group, frontend, index, any_endpoint))?;
            let Some(endpoint) = slot.as_ref().and_then(sets::decode_endpoint) else {
                break;
            };
            endpoints.push(endpoint);
        }
        Ok(endpoints)
    }

    fn has(&mut self, element: Element) -> netlink::Result<bool> {
        Ok(self.get(element)?.is_some())
    }

    /// Looks up the kernel's element with the same key. Returns `None` if it is missing, or if
    /// `element` is a rule parameter, which is not stored in any set.
    fn get(&mut self, element: Element) -> netlink::Result<Option<nft::Element>> {
        let Some(((set, family), encoded)) = sets::encode(element) else {
            return Ok(None);
        };
        self.0
            .element(SERVICES_TABLE, &set.name(family), &encoded.key)
    }
}

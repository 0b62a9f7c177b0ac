//! Reads what the kernel's table does with a new connection, by the same lookups as its rules. It needs no daemon.

use std::net::{IpAddr, SocketAddr};

use ipnetwork::IpNetwork;
use netlink::nft::{self, IpFamily, Key, Value};
use node_host::tables::SERVICES_TABLE;
use services::{Element, Frontend, Group};

use super::rules::REQUIRED_CHAINS;
use super::sets::{self, Set};

/// The table of the Services in the caller's network namespace. All methods fail with the kernel's error.
#[derive(Debug)]
pub struct InstalledTable(nft::Handle);

/// Where a connection comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A pod of this node.
    LocalPod,
    /// This node, or a pod of another one.
    Cluster,
    /// Any other host.
    Outside,
}

/// What happens to a new connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// It goes to an endpoint.
    Translated {
        /// The possible ones.
        endpoints: Vec<SocketAddr>,
        /// Why these.
        choice: Choice,
        /// Whether the client is masqueraded. One that reaches itself always is.
        is_masqueraded: bool,
    },
    /// It is dropped, because the client is in no source range.
    Forbidden,
    /// It is rejected, because no node has an endpoint.
    Rejected,
    /// It is dropped, because a `Local` policy has no endpoint on this node.
    NoLocalEndpoint,
}

/// How the endpoint is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// At random.
    Random,
    /// At random among those of this node, by `externalTrafficPolicy: Local`.
    Local,
    /// It is that of the client's previous connection.
    Affinity,
}

impl InstalledTable {
    /// `None` if the table does not exist, or one of the chains that every connection needs is empty.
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

    /// For one of [`Self::frontends_at`].
    pub fn treatment(
        &mut self,
        frontend: Frontend,
        client: IpAddr,
        origin: Origin,
    ) -> netlink::Result<Treatment> {
        if self.has(Element::Restricted(frontend))? && !self.allows(frontend, client)? {
            return Ok(Treatment::Forbidden);
        }
        let is_local = origin == Origin::Outside && self.has(Element::LocalPolicy(frontend))?;
        let (endpoints, choice) = match self.affinity(frontend, client)? {
            Some(endpoint) => (vec![endpoint], Choice::Affinity),
            None if is_local => (self.slots(Group::Local, frontend)?, Choice::Local),
            None => (self.slots(Group::Main, frontend)?, Choice::Random),
        };
        Ok(if !endpoints.is_empty() {
            let keeps_address = origin == Origin::LocalPod || is_local;
            Treatment::Translated {
                endpoints,
                choice,
                is_masqueraded: !keeps_address || self.has(Element::Masqueraded(frontend))?,
            }
        } else if self.has(Element::Rejected(frontend))? {
            Treatment::Rejected
        } else {
            Treatment::NoLocalEndpoint
        })
    }

    fn allows(&mut self, frontend: Frontend, client: IpAddr) -> netlink::Result<bool> {
        for range in (0..).map_while(|prefix| IpNetwork::new(client, prefix).ok()) {
            if self.has(Element::Source(frontend, range))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn affinity(
        &mut self,
        frontend: Frontend,
        client: IpAddr,
    ) -> netlink::Result<Option<SocketAddr>> {
        if !self.has(Element::Sticky(frontend))? {
            return Ok(None);
        }
        let key = Key::service_at(frontend.address, frontend.protocol.number(), frontend.port);
        let map = Set::Affinity.name(IpFamily::of(client));
        let element = self
            .0
            .element(SERVICES_TABLE, &map, &key.with_address(client))?;
        Ok(element.and_then(endpoint))
    }

    /// The slots have no gaps.
    fn slots(&mut self, group: Group, frontend: Frontend) -> netlink::Result<Vec<SocketAddr>> {
        // The value of a slot is no part of its key.
        let any = SocketAddr::new(frontend.address, 0);
        (0..)
            .map_while(|index| {
                let slot = self.get(Element::Slot(group, frontend, index, any));
                slot.map(|slot| slot.and_then(endpoint)).transpose()
            })
            .collect()
    }

    fn has(&mut self, element: Element) -> netlink::Result<bool> {
        Ok(self.get(element)?.is_some())
    }

    fn get(&mut self, element: Element) -> netlink::Result<Option<nft::Element>> {
        sets::encode(element).map_or(Ok(None), |((set, family), element)| {
            self.0
                .element(SERVICES_TABLE, &set.name(family), &element.key)
        })
    }
}

fn endpoint(element: nft::Element) -> Option<SocketAddr> {
    match element.value {
        Some(Value::AddressPort(address, port)) => Some(SocketAddr::new(address, port)),
        _ => None,
    }
}

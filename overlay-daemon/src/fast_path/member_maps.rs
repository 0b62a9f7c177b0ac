//! The maps that `bpf/fast_path/open.h` reads. Each setter removes its entry if it gets no value.

use std::net::IpAddr;
use std::time::Duration;

use aya::Pod as Plain;
use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{Array, HashMap, Map, MapData, MapError, PerCpuArray};
use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink::Mac;
use nix::libc::{AF_INET, AF_INET6, AF_UNSPEC, ETH_P_IP, ETH_P_IPV6};
use policy::isolation::{Class, DEFAULT_CLASS};

use super::layout::{ENDPOINT_SIZE, HOP_SIZE, LEASE_SIZE, MEMBER_SIZE};
use super::maps::{NO_FLAGS, address_bytes, pack};
use crate::system::clocks::monotonic_time;

/// How long the programs go on without the daemon.
const VALIDITY: Duration = Duration::from_secs(2);

/// A protocol number and a port.
pub type Port = (u8, u16);

/// One address of a local pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalPod {
    /// The index of the pod's bridge port.
    pub link: u32,
    pub mac: Mac,
    pub mtu: u32,
    /// Whether packets may skip the host's end of the pod's link.
    pub enters_pod: bool,
    /// The ports to which the host translates its published ports, in ascending order.
    pub published: Vec<Port>,
}

/// The kinds of packets that the lease lets the programs forward.
#[derive(Clone, Copy)]
pub enum Forwarded {
    OpenPair,
    PastTheBridge,
}

/// The route to a peer's subnet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hop {
    pub link: u32,
    pub mtu: u16,
    pub is_vxlan: bool,
    /// `None` for WireGuard.
    pub gateway: Option<IpAddr>,
}

/// What the programs may do. The default permits nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    pub has_open_pairs: bool,
    pub passes_bridge: bool,
    /// The bridge's index and MAC address.
    pub bridge: u32,
    pub gateway: [u8; 6],
}

pub struct MemberMaps {
    lease: Array<MapData, [u8; LEASE_SIZE]>,
    members: HashMap<MapData, [u8; 16], [u8; MEMBER_SIZE]>,
    hops: LpmTrie<MapData, [u8; 16], [u8; HOP_SIZE]>,
    pairs: HashMap<MapData, [Class; 2], u8>,
    published: HashMap<MapData, [u8; ENDPOINT_SIZE], u8>,
    packets: PerCpuArray<MapData, u64>,
}

impl MemberMaps {
    /// `take` removes a map from the loaded object.
    pub fn new(mut take: impl FnMut(&str) -> Option<Map>) -> Result<Self, MapError> {
        let mut take = |name: &str| {
            take(name).ok_or_else(|| MapError::InvalidName {
                name: name.to_owned(),
            })
        };
        Ok(Self {
            lease: take(".data.lease")?.try_into()?,
            members: take("members")?.try_into()?,
            hops: take("hops")?.try_into()?,
            pairs: take("pairs")?.try_into()?,
            published: take("published")?.try_into()?,
            packets: take("forwarded")?.try_into()?,
        })
    }

    /// Replaces the lease with one that lapses after [`VALIDITY`].
    pub fn set_lease(&mut self, lease: Lease) -> Result<(), MapError> {
        let end = (monotonic_time() + VALIDITY).as_nanos() as u64;
        let until = |is_granted: bool| if is_granted { end } else { 0 }.to_ne_bytes();
        let bytes = pack(&[
            &until(lease.has_open_pairs),
            &until(lease.passes_bridge),
            &[0; 2],
            &lease.gateway,
            &lease.bridge.to_ne_bytes(),
        ]);
        self.lease.set(0, &bytes, NO_FLAGS)
    }

    pub fn set_member(
        &mut self,
        address: IpAddr,
        class: Class,
        pod: Option<&LocalPod>,
    ) -> Result<(), MapError> {
        let ether_type = IpFamily::of(address).choose(ETH_P_IP, ETH_P_IPV6) as u16;
        let member = match pod {
            Some(pod) => Some(pack(&[
                &pod.mac.bytes(),
                &ether_type.to_be_bytes(),
                &class.to_ne_bytes(),
                &pod.link.to_ne_bytes(),
                &pod.mtu.to_ne_bytes(),
                &[(!pod.published.is_empty()).into(), pod.enters_pod.into()],
            ])),
            None if class == DEFAULT_CLASS => None,
            None => Some(pack(&[&[0; 8], &class.to_ne_bytes()])),
        };
        set(&mut self.members, address_bytes(address), member)
    }

    pub fn set_hop(&mut self, subnet: IpNetwork, hop: Option<&Hop>) -> Result<(), MapError> {
        let zeros = 128 - IpFamily::of(subnet.ip()).bits();
        let key = Key::new(
            (zeros + subnet.prefix()).into(),
            address_bytes(subnet.network()),
        );
        let Some(hop) = hop else {
            return self.hops.remove(&key);
        };
        let (family, gateway) = match hop.gateway {
            Some(IpAddr::V4(gateway)) => (AF_INET, gateway.octets().to_vec()),
            Some(IpAddr::V6(gateway)) => (AF_INET6, gateway.octets().to_vec()),
            None => (AF_UNSPEC, Vec::new()),
        };
        let bytes = pack(&[
            &hop.link.to_ne_bytes(),
            &hop.mtu.to_ne_bytes(),
            &u16::from(hop.is_vxlan).to_ne_bytes(),
            &family.to_ne_bytes(),
            &gateway,
        ]);
        self.hops.insert(&key, &bytes, NO_FLAGS)
    }

    pub fn set_pair(&mut self, classes: [Class; 2], is_open: bool) -> Result<(), MapError> {
        set(&mut self.pairs, classes, is_open.then_some(0))
    }

    pub fn set_published(
        &mut self,
        address: IpAddr,
        (protocol, port): Port,
        is_published: bool,
    ) -> Result<(), MapError> {
        let key = pack(&[&address_bytes(address), &port.to_be_bytes(), &[protocol]]);
        set(&mut self.published, key, is_published.then_some(0))
    }

    pub fn packets(&self, kind: Forwarded) -> Result<u64, MapError> {
        Ok(self.packets.get(&(kind as u32), NO_FLAGS)?.iter().sum())
    }
}

fn set<K: Plain, V: Plain>(
    map: &mut HashMap<MapData, K, V>,
    key: K,
    value: Option<V>,
) -> Result<(), MapError> {
    if let Some(value) = value {
        return map.insert(&key, &value, NO_FLAGS);
    }
    // The removal fails only if there is no entry.
    let _ = map.remove(&key);
    Ok(())
}

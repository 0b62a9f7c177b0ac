//! The pairs of nodes that are compared. They are alike in all that neither product decides: the
//! uplink and its offloads, the MTU of pods, hairpin mode and br_netfilter.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use lab::inspect::sh;
use lab::kubernetes::FakeObjects;
use lab::overlay::{Cluster, Placed};
use lab::probe::ping;
use lab::{Result, wait};
use netlink::nft::IpFamily;
use serde_json::json;

use super::paths::{self, Families};
use super::turns::{self, Entry, Work};
use super::{TestPath, flannel};
use crate::flanneld::Backend;
use crate::policy::pair::add_pod;
use crate::progress;
use crate::release::{self, Programs, RELEASE};
use crate::row::Row;

/// Fits every backend of both products.
const POD_MTU: u16 = 1420;
/// Extra addresses on the second node's uplink. They are not its underlay addresses, so they stand
/// in for a host outside the cluster.
const OUTSIDE_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 1, 99));
const OUTSIDE_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd00, 1, 0, 0, 0, 0, 0, 0x99));

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Settings {
    Flannel,
    Chart(Families),
    Init,
    /// Those of `init`, with the pods in an isolated network.
    Isolated,
    /// The defaults of the configuration file, with IPv4.
    Plain,
    WithoutEbpf,
}

impl Settings {
    /// A part of an id, and a description.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Flannel => ("control", "control: flannel again"),
            Self::Chart(_) => ("chart", "Helm chart"),
            Self::Init => ("init", "`heddle init`"),
            Self::Isolated => ("isolated", "isolated network"),
            Self::Plain => ("plain", "without policies"),
            Self::WithoutEbpf => ("slow", "without policies and eBPF"),
        }
    }

    fn is_measured_with(self, family: IpFamily) -> bool {
        match self {
            Self::Flannel | Self::Init | Self::Isolated => true,
            Self::Chart(Families::Both) => family == IpFamily::Ipv6,
            Self::Chart(Families::Ipv4) | Self::Plain | Self::WithoutEbpf => {
                family == IpFamily::Ipv4
            }
        }
    }
}

/// Where the server runs, as seen from the client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    SameNode,
    OtherNode,
    /// The server listens on an extra address of the other node, so the connection is masqueraded
    /// and bypasses the tunnel.
    Outside,
}

/// Where packets go, with the beginning of its ids and its description.
pub struct Way {
    pub id: &'static str,
    pub what: &'static str,
    pub destination: Destination,
}

impl Way {
    /// `id` and `what` distinguish the path from the others that go this way.
    pub fn entry(&self, id: &str, what: &str, path: TestPath) -> Entry {
        Entry {
            id: format!("{}.{id}", self.id),
            what: format!("{}, {what}", self.what),
            path,
        }
    }
}

pub struct Side {
    settings: Settings,
    /// A client, a server on its node, and one on the other node.
    pub pods: [Placed; 3],
    /// Keeps the daemons running.
    _cluster: Option<Cluster>,
    /// The objects of the API server. Only the daemons with the chart's settings watch them.
    pub objects: FakeObjects,
}

impl Side {
    /// `programs` replace those of this build.
    pub fn new(settings: Settings, backend: Backend, programs: Option<&Programs>) -> Result<Self> {
        progress(&format!("nodes for {}", settings.names().1));
        let (path, config, options) = match backend {
            Backend::Vxlan => ("vxlan", "routing = \"vxlan\"", ""),
            Backend::HostGateway => ("direct", "", ""),
            Backend::Wireguard => ("wireguard", "", "--encrypt"),
        };
        let objects = FakeObjects::default();
        objects.set("namespaces", json!({"metadata": {"name": "default"}}));
        let with = |more: &str| format!("{config}\n{more}");
        let with_gossip = |more| paths::with_gossip(programs, Families::Ipv4, &with(more));
        let cluster = match settings {
            Settings::Flannel => {
                return Self::connected(settings, flannel::pods(backend)?, None, objects);
            }
            Settings::Chart(families) => {
                let config = with("network_policy = true\nhttp = \"127.0.0.1:7948\"");
                paths::on_kubernetes(programs, families, &config, &objects)?
            }
            Settings::Init | Settings::Isolated => paths::initialised(programs, options, config)?,
            Settings::Plain if backend == Backend::Wireguard => {
                with_gossip("encryption = \"required\"")?
            }
            Settings::Plain => with_gossip("")?,
            Settings::WithoutEbpf => with_gossip("fast_path = false")?,
        };
        cluster.ready()?;
        paths::wait_for_path(&cluster, path)?;
        let [first, second] = [0, 1].map(|index: usize| &cluster.members[index]);
        let add = |member, name| match settings {
            Settings::Chart(_) => add_pod(&objects, member, "default", name),
            Settings::Isolated => {
                member.add_pod_with_args(name, "IgnoreUnknown=1;HEDDLE_NETWORKS=shop")
            }
            _ => member.add_pod(name),
        };
        let pods = [
            add(first, "client")?,
            add(first, "near")?,
            add(second, "far")?,
        ];
        paths::wait_for_fast_path(first, 2)?;
        paths::wait_for_fast_path(second, 1)?;
        Self::connected(settings, pods, Some(cluster), objects)
    }

    fn connected(
        settings: Settings,
        pods: [Placed; 3],
        cluster: Option<Cluster>,
        objects: FakeObjects,
    ) -> Result<Self> {
        for placed in &pods {
            sh(
                placed.pod.space(),
                &format!("ip link set eth0 mtu {POD_MTU}"),
            )?;
        }
        // `preferred_lft 0` deprecates the IPv6 address, so that it is not chosen as a source.
        let outside = format!(
            "ip address add {OUTSIDE_V4}/24 dev eth0; ip address add {OUTSIDE_V6}/64 dev eth0 nodad preferred_lft 0"
        );
        sh(pods[2].pod.node().space(), &outside)?;
        for &address in pods[1..].iter().flat_map(|server| &server.addresses) {
            wait::until(wait::TIMEOUT, "an echo", || {
                ping(pods[0].pod.space(), address)
            })?;
        }
        Ok(Self {
            settings,
            pods,
            _cluster: cluster,
            objects,
        })
    }

    /// `None` if these settings are not measured with this family.
    fn entry(&self, way: &Way, family: IpFamily) -> Option<Entry> {
        let (id, what) = self.settings.names();
        let version = family.choose(4, 6);
        self.settings.is_measured_with(family).then(|| {
            way.entry(
                &format!("v{version}.{id}"),
                &format!("IPv{version}, {what}"),
                self.path(what, way, family),
            )
        })
    }

    fn path(&self, name: &'static str, way: &Way, family: IpFamily) -> TestPath {
        let [client, near, far] = &self.pods;
        let to_pod = |server: &Placed| TestPath {
            address: server.addresses[family.choose(0, 1)],
            ..paths::between(name, client, server)
        };
        match way.destination {
            Destination::SameNode => to_pod(near),
            Destination::OtherNode => to_pod(far),
            Destination::Outside => TestPath {
                to: far.pod.node().space().clone(),
                address: family.choose(OUTSIDE_V4, OUTSIDE_V6),
                ..to_pod(far)
            },
        }
    }

    /// Makes the uplinks split and merge large packets, which a veth pair passes whole.
    pub fn segment(&self) -> Result {
        for server in &self.pods[1..] {
            sh(server.pod.node().space(), "ethtool -K eth0 tso off gro on")?;
        }
        Ok(())
    }
}

/// Sides that take turns with one peer.
pub struct Contest {
    pub peer: Side,
    pub peer_name: &'static str,
    pub sides: Vec<Side>,
}

impl Contest {
    /// Returns the contests to run. Normally this is a single contest against flannel. With
    /// `PEER=release`, there is one contest against the previous release for each of `settings`.
    pub fn requested(backend: Backend, settings: &[Settings]) -> Result<Vec<Self>> {
        if !release::is_only_peer() {
            return Ok(vec![Self::with_flannel(backend, settings)?]);
        }
        let released = Programs::released()?;
        let contests = settings.iter().map(|&settings| {
            Ok(Self {
                peer: Side::new(settings, backend, Some(&released))?,
                peer_name: RELEASE,
                sides: vec![Side::new(settings, backend, None)?],
            })
        });
        contests.collect()
    }

    /// A second pair with flannel is the control.
    pub fn with_flannel(backend: Backend, settings: &[Settings]) -> Result<Self> {
        let side = |&settings| Side::new(settings, backend, None);
        let with_control = [Settings::Flannel].iter().chain(settings);
        Ok(Self {
            peer: side(&Settings::Flannel)?,
            peer_name: "flannel",
            sides: with_control.map(side).collect::<Result<_>>()?,
        })
    }

    /// Each work comes with its number of rounds.
    pub fn measure(&self, way: &Way, works: &[(Work, usize)]) -> Result<Vec<Row>> {
        progress(&format!("packet: {}", way.what));
        let mut rows = Vec::new();
        for family in IpFamily::ALL {
            let entries: Vec<_> = self
                .sides
                .iter()
                .filter_map(|side| side.entry(way, family))
                .collect();
            if entries.is_empty() {
                continue;
            }
            let peer = self.peer.path(self.peer_name, way, family);
            rows.extend(turns::compare(&peer, &entries, works)?);
        }
        Ok(rows)
    }
}

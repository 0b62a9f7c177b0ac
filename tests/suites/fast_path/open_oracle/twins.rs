//! The *twins* are two clusters with the same containers and addresses. Only the second one has the
//! fast path.
use std::net::IpAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{bail, ensure};
use ipnetwork::IpNetwork;
use lab::inspect::{sh, wait_for_final_addresses};
use lab::overlay::{Cluster, Member};
use lab::{Random, Result, Space, wait};
use serde_json::{Value, json};

use super::{in_parallel, pick};
use crate::encryption::REQUIRED;
use crate::network_policy::testbed::send_all_errors;
use crate::networks::containers::{Containers, wrong_cells};

/// The only one of the servers' ports that [`LIMITED`] allows.
pub const LISTED_PORT: u16 = 7000;
/// The container port behind [`Interface::host_port`].
pub const PUBLISHED_PORT: u16 = 7001;
pub const ORDINARY_PORT: u16 = 7002;
/// A network with a port list. It allows the ephemeral UDP ports, which `wrong_cells` probes.
pub const LIMITED: &str = "pg:7000:7000/udp:32768-65535/udp";

/// The node, the name and the interfaces of the permanent containers. The first two nodes have
/// direct routes, and the third is behind a router.
const CONTAINERS: [(usize, &str, &[&str]); 12] = [
    (0, "a1", &["heddle"]),
    (0, "b1", &["heddle,shop"]),
    (0, "c1", &["shop", LIMITED]),
    (0, "d1", &["blog", "shop"]),
    (0, "e1", &[LIMITED, "blog"]),
    (1, "a2", &["shop"]),
    (1, "b2", &["heddle"]),
    (1, "c2", &["shop,blog", LIMITED]),
    (2, "a3", &["heddle,shop"]),
    (2, "b3", &["heddle"]),
    (2, "c3", &["blog"]),
    (2, "d3", &[LIMITED, "shop"]),
];
/// The first interface of these containers publishes [`PUBLISHED_PORT`] on this host port.
const HOST_PORTS: [(&str, u16); 7] = [
    ("a1", 8001),
    ("c1", 8002),
    ("a2", 8003),
    ("a3", 8004),
    ("guest1", 8005),
    ("guest2", 8006),
    ("heir3", 8007),
];
/// A connection must not depend on earlier ones.
const CONTAINER_SETTINGS: &str =
    "sysctl -qw net.ipv4.tcp_invalid_ratelimit=0 net.ipv4.tcp_no_metrics_save=1";
/// Conntrack's entries must not expire during a seed, however long a busy machine takes for it.
const NODE_SETTINGS: &str = "cd /proc/sys/net/netfilter
    for key in udp_timeout udp_timeout_stream tcp_timeout_fin_wait tcp_timeout_close_wait; do
        echo 600 >nf_conntrack_$key
    done";
/// `heddle status` costs more CPU time than the traffic, so it runs less often than elsewhere.
const STATUS_PAUSE: Duration = Duration::from_millis(400);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setup {
    Default,
    /// Without the guard that keeps frames from skipping the bridge.
    PastTheBridge,
    Encrypted,
}

#[derive(Clone, Copy, Debug)]
pub enum Family {
    Ipv4,
    Ipv6,
}

impl Family {
    pub fn draw(random: &mut Random) -> Self {
        pick(random, [Self::Ipv4, Self::Ipv6])
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    pub node: usize,
    pub container: &'static str,
    pub name: String,
    /// The value of `HEDDLE_NETWORKS`.
    pub networks: &'static str,
    pub host_port: Option<u16>,
    /// Indexed by [`Family`].
    addresses: Vec<IpNetwork>,
}

impl Interface {
    pub fn address(&self, family: Family) -> IpAddr {
        self.addresses[family as usize].ip()
    }

    pub fn gateway(&self, family: Family) -> IpAddr {
        self.addresses[family as usize].iter().nth(1).unwrap()
    }

    fn shares_a_network_with(&self, other: &Self) -> bool {
        let is_shared = |network| other.networks.split(',').any(|it| it == network);
        self.networks.split(',').any(is_shared)
    }
}

pub struct Testbed {
    pub cluster: Cluster,
    containers: Containers,
}

impl Testbed {
    pub fn space(&self, container: &str) -> &Space {
        self.containers[container].space()
    }
}

pub struct Twins {
    pub testbeds: [Testbed; 2],
    pub interfaces: Vec<Interface>,
    pub setup: Setup,
}

impl Twins {
    pub fn start(setup: Setup) -> Result<Self> {
        let settings = match setup {
            Setup::Default => "",
            Setup::PastTheBridge => r#"disabled_guards = ["missing_rules"]"#,
            Setup::Encrypted => REQUIRED,
        };
        let mut testbeds = in_parallel([false, true], |has_fast_path| {
            let config = format!("fast_path = {has_fast_path}\n{settings}");
            Ok(Testbed {
                cluster: crate::networks::cluster(&config)?,
                containers: Containers::default(),
            })
        })?;
        let mut twins = Self {
            testbeds: [testbeds.remove(0), testbeds.remove(0)],
            interfaces: Vec::new(),
            setup,
        };
        for (node, container, interfaces) in CONTAINERS {
            for networks in interfaces {
                twins.connect(node, container, networks, "")?;
            }
        }
        twins.on_nodes(&[0, 1, 2], |space| {
            sh(space, NODE_SETTINGS)?;
            send_all_errors(space)?;
            wait_for_final_addresses(space)
        })?;
        twins.wait_for_isolation()?;
        Ok(twins)
    }

    /// Adds an interface, and the container if it is new. `args` are further `CNI_ARGS`.
    pub fn connect(
        &mut self,
        node: usize,
        container: &'static str,
        networks: &'static str,
        args: &str,
    ) -> Result {
        let is_first = self.interfaces.iter().all(|it| it.container != container);
        let published = HOST_PORTS.iter().find(|it| is_first && it.0 == container);
        let host_port = published.map(|it| it.1);
        let mappings = host_port.iter().flat_map(|port| {
            ["tcp", "udp"].map(|protocol| {
                json!({"hostPort": port, "containerPort": PUBLISHED_PORT, "protocol": protocol})
            })
        });
        let capabilities = json!({"portMappings": mappings.collect::<Value>()}).to_string();
        let mut added = in_parallel(&mut self.testbeds, |testbed| {
            let (member, all) = (&testbed.cluster.members[node], &mut testbed.containers);
            all.connect_with(member, container, networks, args, &capabilities)?;
            if is_first {
                sh(all[container].space(), CONTAINER_SETTINGS)?;
                send_all_errors(all[container].space())?;
            }
            Ok(all[container].interfaces[networks].clone())
        })?;
        ensure!(added[0] == added[1], "the twins differ: {added:?}");
        let (name, addresses) = added.remove(0);
        self.interfaces.push(Interface {
            node,
            container,
            name,
            networks,
            host_port,
            addresses,
        });
        Ok(())
    }

    /// Returns the argument for [`Twins::connect`] that requests the released addresses.
    pub fn disconnect(&mut self, interface: &Interface) -> Result<String> {
        self.interfaces.retain(|it| it != interface);
        let mut requests = in_parallel(&mut self.testbeds, |testbed| {
            let (container, networks) = (interface.container, interface.networks);
            testbed.containers.disconnect(container, networks)
        })?;
        Ok(requests.remove(0))
    }

    /// Draws interfaces of two containers, mostly with a common network. The first one belongs to
    /// `container`, if that is set.
    pub fn draw_pair(
        &self,
        random: &mut Random,
        container: Option<&str>,
    ) -> (Interface, Interface) {
        let all = self.interfaces.iter();
        let is_wanted = |it: &&Interface| container.is_none_or(|name| name == it.container);
        let first = pick(random, all.clone().filter(is_wanted));
        let is_arbitrary = random.one_in(5);
        let others = all.filter(|it| it.container != first.container);
        let candidates = others.filter(|it| is_arbitrary || it.shares_a_network_with(first));
        (first.clone(), pick(random, candidates).clone())
    }

    /// Fails if a datagram passes between containers without a common network.
    pub fn ensure_no_leaks(&self) -> Result {
        self.probe_all_pairs().map(drop)
    }

    /// Waits until the datagrams between all other containers arrive. Fails at the first leak.
    pub fn wait_for_isolation(&self) -> Result {
        wait::until(wait::TIMEOUT, "connectivity", || {
            match self.probe_all_pairs() {
                Ok(losses) if !losses.is_empty() => bail!("{losses:?} are lost"),
                outcome => Ok(outcome.map(drop)),
            }
        })?
    }

    /// Returns the allowed datagrams that were lost, and fails if a forbidden one arrives.
    fn probe_all_pairs(&self) -> Result<Vec<(String, IpAddr)>> {
        let names = ["without", "with"];
        let losses = in_parallel(self.testbeds.iter().zip(names), |(testbed, name)| {
            let [leaks, losses] = wrong_cells(&testbed.containers.parties()?)?;
            ensure!(leaks.is_empty(), "{leaks:?} leak {name} the fast path");
            Ok(losses)
        })?;
        Ok(losses.concat())
    }

    /// Calls `work` for these nodes of both twins.
    pub fn on_nodes(&self, nodes: &[usize], work: impl Fn(&Space) -> Result + Sync) -> Result {
        let members = self.testbeds.iter().flat_map(|testbed| {
            let members = &testbed.cluster.members;
            nodes.iter().map(|node| &members[*node])
        });
        in_parallel(members, |member| work(member.node.space())).map(drop)
    }

    /// Calls `work` for this node of both twins.
    pub fn on_members(&mut self, node: usize, work: fn(&mut Member) -> Result) -> Result {
        let members = self
            .testbeds
            .iter_mut()
            .map(|it| &mut it.cluster.members[node]);
        in_parallel(members, work).map(drop)
    }

    /// The nodes with the fast path.
    pub fn fast_members(&mut self) -> &mut [Member] {
        &mut self.testbeds[1].cluster.members
    }
}

/// Waits until `good` accepts the status of the fast path, and returns that.
pub fn wait_for_fast_path(member: &Member, good: impl Fn(&Value) -> bool) -> Result<Value> {
    let what = format!("expected fast path on {}", member.node.name());
    wait::until(wait::TIMEOUT, &what, || {
        let attempt = || {
            let state = member.status()?["fast_path"].take();
            ensure!(good(&state), "{state}");
            Ok(state)
        };
        attempt().inspect_err(|_| sleep(STATUS_PAUSE))
    })
}

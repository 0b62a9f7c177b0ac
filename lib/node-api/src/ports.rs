//! The ports that a node listens on. `docs/reference/ports.md` is generated from this list.

use std::net::{IpAddr, Ipv6Addr};

use base::IpFamily;
use base::Protocol;

/// A port with one purpose.
#[derive(Clone, Copy, Debug)]
pub struct ReceivingPort {
    /// The setting that holds the port number, or that enables the port.
    pub key: &'static str,
    pub number: Number,
    pub protocols: &'static [Protocol],
    /// When the port is open.
    pub used: &'static str,
    /// Who needs to be able to reach the port.
    pub reached_by: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Number {
    /// Set by `key`, which must have the same value on all nodes.
    SameOnAllNodes,
    /// Set by `key`, which can differ between nodes.
    OfNode,
    /// Set by a Kubernetes object.
    OfService,
    /// Fixed by a standard or by another program.
    Fixed(u16),
}

impl ReceivingPort {
    /// The number of a [`Number::Fixed`] port, for use in constants.
    ///
    /// # Panics
    /// If the number is not fixed. In a constant, this is a compile error.
    #[allow(clippy::panic, reason = "it is evaluated at compile time")]
    pub const fn fixed_number(self) -> u16 {
        match self.number {
            Number::Fixed(number) => number,
            _ => panic!("the port has no fixed number"),
        }
    }
}

const TCP: &[Protocol] = &[Protocol::Tcp];
const UDP: &[Protocol] = &[Protocol::Udp];
const BOTH: &[Protocol] = &[Protocol::Udp, Protocol::Tcp];

/// The all-hosts multicast group, to which [`HEARTBEAT`] datagrams are sent.
pub fn heartbeat_group(family: IpFamily) -> IpAddr {
    family.choose(
        [224, 0, 0, 1].into(),
        Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).into(),
    )
}

catalog! {
    ReceivingPort;
    /// VXLAN.
    VXLAN = ReceivingPort {
        key: "vxlan_port",
        number: Number::SameOnAllNodes,
        protocols: UDP,
        used: "always",
        reached_by: "all nodes",
    };
    /// Health probes, path queries, status summaries, new pods' addresses, DNS names and multicast
    /// groups.
    CHANNEL = ReceivingPort {
        key: "probe_port",
        number: Number::SameOnAllNodes,
        protocols: UDP,
        used: "always",
        reached_by: "all nodes",
    };
    /// Collecting flows from other nodes.
    FLOWS = ReceivingPort {
        key: "probe_port",
        number: Number::SameOnAllNodes,
        protocols: TCP,
        used: "while a peer has a key",
        reached_by: "all nodes, through the overlay",
    };
    /// Gossip.
    GOSSIP = ReceivingPort {
        key: "gossip_port",
        number: Number::SameOnAllNodes,
        protocols: UDP,
        used: "with gossip",
        reached_by: "all nodes",
    };
    /// Joining with a token.
    JOIN = ReceivingPort {
        key: "gossip_port",
        number: Number::SameOnAllNodes,
        protocols: TCP,
        used: "while the node has issued a valid token",
        reached_by: "new nodes",
    };
    /// WireGuard. Relayed packets use this port plus 2, but only inside the tunnel.
    WIREGUARD = ReceivingPort {
        key: "wireguard_port",
        number: Number::SameOnAllNodes,
        protocols: UDP,
        used: "while the node encrypts",
        reached_by: "all nodes",
    };
    /// DNS on the gateway addresses, where port 53 is redirected to this port. For an address
    /// family without a gateway, the server listens on the loopback address.
    DNS = ReceivingPort {
        key: "names_port",
        number: Number::OfNode,
        protocols: BOTH,
        used: "with `names`",
        reached_by: "containers and nodes",
    };
    /// The status page and the health checks.
    HTTP = ReceivingPort {
        key: "http",
        number: Number::OfNode,
        protocols: TCP,
        used: "if set",
        reached_by: "the node itself",
    };
    /// Metrics, on the underlay addresses.
    METRICS = ReceivingPort {
        key: "metrics_port",
        number: Number::OfNode,
        protocols: TCP,
        used: "if set",
        reached_by: "Prometheus",
    };
    /// BGP. The node connects to this port of its peers, and listens on it if a peer is `passive`.
    BGP = ReceivingPort {
        key: "bgp",
        number: Number::Fixed(179),
        protocols: TCP,
        used: "with `[bgp]`",
        reached_by: "routers",
    };
    /// BFD, from source ports above 49151.
    BFD = ReceivingPort {
        key: "bfd_milliseconds",
        number: Number::Fixed(3784),
        protocols: UDP,
        used: "with `bfd_milliseconds`",
        reached_by: "routers",
    };
    /// Heartbeats from the nodes that hold load balancer addresses, sent to 224.0.0.1 and ff02::1.
    /// The port is below the range that masqueraded pods and RPC clients use.
    HEARTBEAT = ReceivingPort {
        key: "load_balancer",
        number: Number::Fixed(596),
        protocols: UDP,
        used: "with a `layer2` pool",
        reached_by: "nodes on the same LAN",
    };
    /// The health of the node's Services, as kube-proxy reports it.
    PROXY_HEALTH = ReceivingPort {
        key: "services",
        number: Number::Fixed(10_256),
        protocols: TCP,
        used: "with `services`",
        reached_by: "external load balancers",
    };
    /// kube-proxy's `/proxyMode`, on 127.0.0.1.
    PROXY_MODE = ReceivingPort {
        key: "services",
        number: Number::Fixed(10_249),
        protocols: TCP,
        used: "with `services`",
        reached_by: "the node itself",
    };
    /// The `healthCheckNodePort` of each Service.
    SERVICE_HEALTH = ReceivingPort {
        key: "services",
        number: Number::OfService,
        protocols: TCP,
        used: "with `services`",
        reached_by: "external load balancers",
    };
}

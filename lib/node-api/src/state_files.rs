//! The files in `state_dir`.

use std::path::{Path, PathBuf};

/// A file in `state_dir`. Every later release must be able to read it.
#[derive(Clone, Copy, Debug)]
pub struct StateFile {
    pub name: &'static str,
}

impl StateFile {
    pub fn path(self, state_dir: &Path) -> PathBuf {
        state_dir.join(self.name)
    }
}

const fn file(name: &'static str) -> StateFile {
    StateFile { name }
}

/// Files that only earlier releases use. `heddle cleanup` deletes them. On Kubernetes, the daemon
/// also deletes them at startup.
pub const OBSOLETE: [StateFile; 3] = [
    file("policy.json"),
    file("proxy.json"),
    file("wireguard-ingress"),
];

/// Whether any release writes a file of this name.
pub fn is_listed(name: &str) -> bool {
    let current = ALL.iter().map(|(file, _)| file);
    current.chain(&OBSOLETE).any(|file| file.name == name)
}

catalog! {
    StateFile;
    /// Except with Kubernetes: the name and the addresses with which this node last owned its
    /// CIDRs. They distinguish a renamed host from a clone.
    NODE = file("node.json");
    /// The previous values of the sysctls that the daemon has changed, for `heddle cleanup`.
    SYSCTLS = file("sysctls.json");
    /// With gossip: the claim, the grants of an elector, the known and the removed nodes, and the
    /// electors and keys that commands have set.
    GOSSIP = file("gossip.json");
    /// With gossip: the hashes of the join tokens that this node has issued, and its key for TLS.
    TOKENS = file("tokens.json");
    /// With relays: the path to each peer that has needed one, so that a restart changes none.
    PATHS = file("paths.json");
    /// The IPv6 addresses of the peers that are unreachable over IPv4, stored so that the daemon
    /// still uses IPv6 for them after a restart.
    FALLBACKS = file("fallbacks.json");
    /// The addresses of the peers whose direct paths drop pod traffic, stored so that the daemon
    /// still avoids those paths after a restart.
    FILTERED_PATHS = file("filtered-paths.json");
    /// With etcd: the CIDRs of this node.
    ETCD = file("etcd.json");
    /// With etcd: a copy of the nodes, for a start while etcd is unreachable.
    ETCD_NODES = file("etcd-nodes.json");
    /// With Kubernetes: a copy of the nodes, for a start while the API server is unreachable.
    KUBERNETES = file("kubernetes.json");
    /// With Kubernetes: the cluster CIDRs that the daemon has discovered.
    CLUSTER_CIDRS = file("cluster-cidrs.json");
    /// Without gossip: the private key with which the node authenticates itself to its peers.
    NODE_KEY = file("pod-announcements.key");
    /// With WireGuard: the private key.
    WIREGUARD_KEY = file("wireguard.key");
    /// An empty file that exists while the node runs WireGuard.
    WIREGUARD_IN_USE = file("wireguard-in-use");
    /// The subnets of the peers that need encryption, and the peers that stay unencrypted until
    /// their first handshake.
    UNTRUSTED_PEERS = file("untrusted-peers.json");
    /// The VPN that each peer is reached through. With gossip, also this node's addresses in the
    /// network in which it last reached a trusted peer.
    TRUSTED_LINKS = file("trusted-links.json");
    /// With Kubernetes: the journal of the Nodes.
    NODES = file("nodes.jsonl");
    /// With `network_policy`: the journal of the namespaces.
    NAMESPACES = file("namespaces.jsonl");
    /// With `network_policy`: the journal of the pods.
    PODS = file("pods.jsonl");
    /// With `network_policy`: the journal of the NetworkPolicies.
    NETWORK_POLICIES = file("networkpolicies.jsonl");
    /// With `network_policy`: the journal of the ClusterNetworkPolicies.
    CLUSTER_POLICIES = file("clusternetworkpolicies.jsonl");
    /// With `domainNames`: the addresses of the DNS Service, for a start while the API server is
    /// unreachable.
    RESOLVERS = file("resolvers.json");
    /// With `services` or announced addresses of Services: the journal of the Services.
    SERVICES = file("services.jsonl");
    /// With `services` or announced addresses of Services: the journal of the EndpointSlices.
    SLICES = file("endpointslices.jsonl");
    /// With `services`: the journal of the ServiceCIDRs.
    SERVICE_CIDRS = file("servicecidrs.jsonl");
    /// With `services`: the Service that has each address and port that several Services want.
    PROXY_OWNERS = file("proxy-owners.json");
    /// With `services`: the endpoints of the API servers, for a start while their ClusterIP is not
    /// translated.
    API_SERVERS = file("api-servers.json");
    /// With `[bgp]`: the peers that may hold routes of this node. `run_dir` has a file with the
    /// same name.
    BGP = file("bgp.json");
    /// With `[bgp]`: the announced addresses of Services.
    BGP_SERVICES = file("services.json");
    /// With a `layer2` pool: the addresses of load balancers that the nodes have to hold.
    ANNOUNCED = file("announced.json");
    /// With `egress`: the journal of the annotations, selectors and addresses of the Services.
    EGRESS_SERVICES = file("egress-services.jsonl");
    /// With `names`: a copy of the names and the networks of the containers of all nodes.
    NAMES = file("names.json");
    /// With `names`: the changes by `heddle names add` and `heddle names remove`.
    MANUAL_NAMES = file("manual-names.json");
    /// With Docker: the network for which each of its ids stands, because its API does not answer
    /// while containers start at boot.
    DOCKER_NETWORKS = file("docker-networks.json");
    /// With Docker: the addresses that the containers of each network have had, so that they get
    /// them again.
    DOCKER_ADDRESSES = file("docker-addresses.json");
    /// With `flow_history`: the recorded connections.
    FLOWS = file("flows.json.gz");
    /// Until `heddle upgrade` succeeds: the peers that the node reached before it.
    UPGRADE = file("upgrade.json");
}

//! The files in `state_dir`.

use std::path::{Path, PathBuf};

/// A file in `state_dir`. Every later release must be able to read it.
#[derive(Clone, Copy, Debug)]
pub struct StateFile {
    pub name: &'static str,
    /// The release that fixed the file's format, followed by the releases that extended it.
    pub since: &'static str,
}

impl StateFile {
    pub fn path(self, state_dir: &Path) -> PathBuf {
        state_dir.join(self.name)
    }
}

const fn file(name: &'static str, since: &'static str) -> StateFile {
    StateFile { name, since }
}

catalog! {
    StateFile;
    /// Except with Kubernetes: the name and the addresses with which this node last owned its
    /// CIDRs. They distinguish a renamed host from a clone.
    NODE = file("node.json", "0.1.0 build 3");
    /// The previous values of the sysctls that the daemon has changed, for `heddle cleanup`.
    SYSCTLS = file("sysctls.json", "0.1.0 build 1");
    /// With gossip: the claim, the grants of an elector, the known and the removed nodes, and the
    /// electors and keys that commands have set.
    GOSSIP = file("gossip.json", "0.1.0 build 1; signatures 0.1.0 build 2; changed electors and keys 0.1.0 build 3; keys of electors 0.2.0");
    /// With gossip: the hashes of the join tokens that this node has issued, and its key for TLS.
    TOKENS = file("tokens.json", "0.1.0 build 3");
    /// With relays: the path to each peer that has needed one, so that a restart changes none.
    PATHS = file("paths.json", "0.2.0");
    /// With etcd: the CIDRs of this node.
    ETCD = file("etcd.json", "0.1.0 build 2");
    /// With etcd: a copy of the nodes, for a start while etcd is unreachable.
    ETCD_NODES = file("etcd-nodes.json", "0.1.0 build 2");
    /// With Kubernetes: a copy of the nodes, for a start while the API server is unreachable.
    KUBERNETES = file("kubernetes.json", "0.1.0 build 1");
    /// With Kubernetes: the cluster CIDRs that the daemon has discovered.
    CLUSTER_CIDRS = file("cluster-cidrs.json", "0.1.0 build 3");
    /// Without gossip: the private key with which the node authenticates itself to its peers.
    NODE_KEY = file("pod-announcements.key", "0.1.0 build 2");
    /// With `encryption`: the private keys of the WireGuard devices.
    WIREGUARD_KEY = file("wireguard.key", "0.1.0 build 2");
    /// With `encryption`: an empty file, created when a WireGuard device has an `ingress` qdisc. It
    /// keeps the fast path from taking that qdisc's place after a reboot.
    WIREGUARD_INGRESS = file("wireguard-ingress", "0.6.0");
    /// With Kubernetes: the journal of the Nodes.
    NODES = file("nodes.jsonl", "0.2.0");
    /// With `network_policy`: the journal of the namespaces.
    NAMESPACES = file("namespaces.jsonl", "0.2.0");
    /// With `network_policy`: the journal of the pods.
    PODS = file("pods.jsonl", "0.2.0");
    /// With `network_policy`: the journal of the NetworkPolicies.
    NETWORK_POLICIES = file("networkpolicies.jsonl", "0.2.0");
    /// With `network_policy`: the journal of the ClusterNetworkPolicies.
    CLUSTER_POLICIES = file("clusternetworkpolicies.jsonl", "0.2.0");
    /// With `domainNames`: the addresses of the DNS Service, for a start while the API server is
    /// unreachable.
    RESOLVERS = file("resolvers.json", "0.2.0");
    /// With `services` or announced addresses of Services: the journal of the Services.
    SERVICES = file("services.jsonl", "0.2.0");
    /// With `services` or announced addresses of Services: the journal of the EndpointSlices.
    SLICES = file("endpointslices.jsonl", "0.2.0");
    /// With `services`: the journal of the ServiceCIDRs.
    SERVICE_CIDRS = file("servicecidrs.jsonl", "0.2.0");
    /// The policies, namespaces and pods of 0.1.0. It stands in for their journals, and is deleted
    /// when those are written.
    POLICY = file("policy.json", "0.1.0 build 2");
    /// The Services and endpoints of 0.1.0. It stands in for their journals, and is deleted when
    /// those are written.
    PROXY = file("proxy.json", "0.1.0 build 3");
    /// With `services`: the Service that has each address and port that several Services want.
    PROXY_OWNERS = file("proxy-owners.json", "0.1.0 build 3");
    /// With `services`: the endpoints of the API servers, for a start while their ClusterIP is not
    /// translated.
    API_SERVERS = file("api-servers.json", "0.1.0 build 3");
    /// With `[bgp]`: the peers that may hold routes of this node. `run_dir` has a file with the
    /// same name.
    BGP = file("bgp.json", "0.1.0 build 3");
    /// With `[bgp]`: the announced addresses of Services.
    BGP_SERVICES = file("services.json", "0.1.0 build 3");
    /// With a `layer2` pool: the addresses of load balancers that the nodes have to hold.
    ANNOUNCED = file("announced.json", "0.1.0 build 3");
    /// With `egress`: the journal of the annotations, selectors and addresses of the Services.
    EGRESS_SERVICES = file("egress-services.jsonl", "0.5.0");
    /// With `names`: a copy of the names and the networks of the containers of all nodes.
    NAMES = file("names.json", "0.1.0 build 3");
    /// With `names`: the changes by `heddle names add` and `heddle names remove`.
    MANUAL_NAMES = file("manual-names.json", "0.1.0 build 3");
    /// With Docker: the network for which each of its ids stands, because its API does not answer
    /// while containers start at boot.
    DOCKER_NETWORKS = file("docker-networks.json", "0.2.0");
    /// With Docker: the addresses that the containers of each network have had, so that they get
    /// them again.
    DOCKER_ADDRESSES = file("docker-addresses.json", "0.3.0");
    /// With `flow_history`: the recorded connections.
    FLOWS = file("flows.json.gz", "0.1.0 build 3");
    /// Until `heddle upgrade` succeeds: the peers that the node reached before it.
    UPGRADE = file("upgrade.json", "0.6.0");
}

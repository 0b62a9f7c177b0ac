//! The headings of the page of settings, each with its top-level keys.

pub const GROUPS: &[(&str, &[&str])] = &[
    (
        "Node and addresses",
        &[
            "node_name",
            "underlay",
            "cluster_cidrs",
            "node_prefix_v4",
            "node_prefix_v6",
            "reserved_addresses",
            "prefer_ipv4",
        ],
    ),
    (
        "Paths between nodes",
        &[
            "routing",
            "vni",
            "vxlan_port",
            "probe_port",
            "fast_path",
            "multicast",
            "previous_devices",
            "bgp",
        ],
    ),
    (
        "Encryption and NAT",
        &[
            "encryption",
            "trusted_networks",
            "wireguard_port",
            "key_rotation_days",
            "public_address",
        ],
    ),
    (
        "Firewall and guards",
        &[
            "direct_access",
            "masquerade",
            "masquerade_exclude",
            "forward_rules",
            "max_connections_per_pod",
            "disabled_guards",
            "source_check",
            "source_exemptions",
            "ingress_policy",
        ],
    ),
    (
        "Names of containers",
        &["names", "names_domain", "names_port"],
    ),
    (
        "Membership",
        &[
            "membership",
            "nodes_file",
            "quarantine_seconds",
            "grace_seconds",
        ],
    ),
    (
        "Gossip",
        &["electors", "automatic_electors", "keys", "gossip_port"],
    ),
    (
        "etcd",
        &[
            "etcd_endpoints",
            "etcd_prefix",
            "etcd_ca",
            "etcd_certificate",
            "etcd_key",
            "etcd_user",
            "etcd_password",
        ],
    ),
    ("Kubernetes API", &["kubeconfig", "api_servers"]),
    (
        "NetworkPolicies",
        &[
            "network_policy",
            "trusted_resolvers",
            "domain_min_seconds",
            "domain_queue",
        ],
    ),
    (
        "Services",
        &[
            "services",
            "external_ip_ranges",
            "node_port_addresses",
            "max_service_elements_per_namespace",
            "max_service_elements",
            "conntrack",
            "load_balancer",
        ],
    ),
    (
        "Monitoring",
        &[
            "http",
            "metrics_port",
            "flow_history",
            "flow_log_group",
            "log_format",
        ],
    ),
    (
        "CNI configuration",
        &["network", "bridge", "cni_conf_dir", "chained_plugins"],
    ),
    ("Directories", &["state_dir", "run_dir", "sysctl_dir"]),
];

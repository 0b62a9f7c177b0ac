//! Decides, for each setting, whether changing it would cut containers off.
//!
//! [`check`] destructures every field of [`Config`], so a new setting doesn't compile until it is
//! given a rule or a reason why it needs none.

use ipnetwork::IpNetwork;
use node_api::config::{Config, Encryption, MembershipKind, Routing, Secret};
use node_api::status::PeerPath;
use node_api::{Problem, contains};

use super::usage::Usage;
use crate::core::settings_table;

/// Why a change is refused, and how to make it anyway.
#[derive(Clone, Copy)]
struct Harm {
    reason: &'static str,
    remedy: &'static str,
}

const RESTORE: &str = "restore the old value, or ";
const RESTART: &str = "accept that with `systemctl restart heddle`";
const IDENTITY: Harm = Harm {
    reason: "it identifies what this node has created",
    remedy: "drain the node, then run `systemctl stop heddle`, `heddle cleanup` with the old configuration, and `systemctl start heddle`",
};
/// With gossip, a node that restarts under another name keeps its CIDRs.
const RENAME: Harm = Harm {
    reason: "the other nodes know this node by its old name",
    remedy: "rename the node with `systemctl restart heddle`",
};
const RANGES: Harm = Harm {
    reason: "the addresses of all nodes and containers are derived from it",
    remedy: "create a new cluster with the new value",
};
const SHARED: Harm = Harm {
    reason: "the other nodes use the old value",
    remedy: "change it on all nodes, and accept the interruption with `systemctl restart heddle` on each",
};
const ADDRESS: Harm = Harm {
    reason: "the other nodes reach this one at its current address",
    remedy: RESTART,
};
const OTHER_NODES: Harm = Harm {
    reason: "the new file does not have the content of the old one",
    remedy: "copy the old file, and edit the copy after the reload",
};
const KEYS: Harm = Harm {
    reason: "this node and the others could not decrypt each other's gossip",
    remedy: "replace the key with `heddle gossip-key rotate`",
};
const ELECTORS: Harm = Harm {
    reason: "no elector would stay",
    remedy: "change them with `heddle electors set`",
};
const ENCRYPTION: Harm = Harm {
    reason: "the traffic to some peers is not encrypted yet",
    remedy: "set \"trusted_networks\" to [] first, and wait until `heddle peers` shows the path wireguard",
};
const NO_WIREGUARD: Harm = Harm {
    reason: "this kernel has no WireGuard",
    remedy: "run `modprobe wireguard`",
};
const ROUTERS: Harm = Harm {
    reason: "without [bgp], the routers may have no routes to the containers",
    remedy: "add the routes, and confirm that with `systemctl restart heddle`",
};
const IN_USE: Harm = Harm {
    reason: "running containers rely on the old value",
    remedy: "stop them first, or accept that with `systemctl restart heddle`",
};

/// Checks that the daemon can switch from `old` to `new`.
///
/// # Errors
/// Names the first setting whose change would cut containers off.
pub(super) fn check(old: &Config, new: &Config, usage: &Usage) -> Result<(), Problem> {
    let Config {
        node_name,
        network,
        bridge,
        state_dir,
        run_dir,
        cni_conf_dir,
        membership,
        cluster_cidrs,
        node_prefix_v4,
        node_prefix_v6,
        etcd_prefix,
        nodes_file,
        underlay,
        public_address,
        electors,
        keys,
        gossip_port,
        probe_port,
        vni,
        vxlan_port,
        wireguard_port,
        encryption,
        routing,
        bgp,
        masquerade,
        forward_rules,
        names,
        names_domain,
        names_port,
        services,
        sysctl_dir,
        // Only containers that start later are affected.
        reserved_addresses: _,
        prefer_ipv4: _,
        source_check: _,
        source_exemptions: _,
        ingress_policy: _,
        chained_plugins: _,
        // These settings are meant to change which traffic passes.
        masquerade_exclude: _,
        direct_access: _,
        max_connections_per_pod: _,
        disabled_guards: _,
        multicast: _,
        network_policy: _,
        trusted_resolvers: _,
        domain_min_seconds: _,
        external_ip_ranges: _,
        node_port_addresses: _,
        max_service_elements_per_namespace: _,
        max_service_elements: _,
        load_balancer: _,
        // The daemon keeps the known nodes while it cannot reach its membership source.
        etcd_endpoints: _,
        etcd_ca: _,
        etcd_certificate: _,
        etcd_key: _,
        etcd_user: _,
        etcd_password: _,
        kubeconfig: _,
        api_servers: _,
        // Running containers stay connected whatever these are set to.
        previous_devices: _,
        key_rotation_days: _,
        trusted_networks: _,
        fast_path: _,
        automatic_electors: _,
        quarantine_seconds: _,
        grace_seconds: _,
        conntrack: _,
        domain_queue: _,
        flow_history: _,
        flow_log_group: _,
        http: _,
        metrics_port: _,
        log_format: _,
        // These fields are not settings.
        exposed: _,
        warnings: _,
        discovered_cidrs: _,
    } = new;
    // Refuses the change with `$harm` if the setting changed and the optional condition holds.
    macro_rules! refuse {
        ($key:ident, $harm:expr) => {
            if *$key != old.$key {
                return Err(refusal(stringify!($key), old, new, $harm));
            }
        };
        ($key:ident, $harm:expr, $condition:expr) => {
            if *$key != old.$key && $condition {
                return Err(refusal(stringify!($key), old, new, $harm));
            }
        };
    }
    let has_pods = usage.has_pods;
    let has_peers = !usage.peers.is_empty();
    let is_in_use = has_pods || has_peers;
    let is_source = |kind| old.membership == kind;
    let has_gossip = has_peers && is_source(MembershipKind::Gossip);
    // These sources derive the pod CIDRs from the cluster CIDRs and the prefix lengths.
    let divides_range = is_source(MembershipKind::Gossip) || is_source(MembershipKind::Etcd);
    let uses = |path| usage.peers.iter().any(|peer| peer.path == path);
    // Multicast always travels by VXLAN, whatever the path to a peer is.
    let uses_vxlan =
        uses(PeerPath::Vxlan) || uses(PeerPath::DirectAndVxlan) || (has_peers && old.multicast);
    let uses_routers = uses(PeerPath::Native);

    refuse!(node_name, RENAME, is_source(MembershipKind::Gossip));
    refuse!(node_name, IDENTITY);
    refuse!(network, IDENTITY);
    refuse!(bridge, IDENTITY);
    refuse!(state_dir, IDENTITY);
    refuse!(run_dir, IDENTITY);
    refuse!(cni_conf_dir, IDENTITY);

    refuse!(membership, RANGES, is_in_use);
    refuse!(node_prefix_v4, RANGES, is_in_use && divides_range);
    refuse!(node_prefix_v6, RANGES, is_in_use && divides_range);
    let moves_ranges = if divides_range {
        old.cluster_identity() != new.cluster_identity()
    } else {
        excludes_pod_cidr(old, new, &usage.pod_cidrs)
    };
    refuse!(cluster_cidrs, RANGES, is_in_use && moves_ranges);
    let has_etcd = is_in_use && is_source(MembershipKind::Etcd);
    refuse!(etcd_prefix, RANGES, has_etcd);
    let has_nodes_file = is_in_use && is_source(MembershipKind::Static);
    refuse!(
        nodes_file,
        OTHER_NODES,
        has_nodes_file && usage.replaces_nodes
    );

    refuse!(underlay, ADDRESS, has_peers && usage.moves_underlay);
    refuse!(public_address, ADDRESS, has_peers);
    let keeps_elector = electors
        .iter()
        .any(|elector| old.electors.contains(elector));
    refuse!(electors, ELECTORS, has_gossip && !keeps_elector);
    refuse!(keys, KEYS, has_gossip && !keys_fit(old, new, &usage.keys));
    refuse!(gossip_port, SHARED, has_gossip);
    refuse!(probe_port, SHARED, has_peers);
    refuse!(vni, SHARED, uses_vxlan);
    refuse!(vxlan_port, SHARED, uses_vxlan);
    refuse!(wireguard_port, SHARED, uses(PeerPath::Wireguard));

    // Switching to "required" blocks unencrypted paths at once, which would cut off the peers that
    // still use one. Changing `trusted_networks` is safe, because each peer keeps its unencrypted
    // path until its first WireGuard handshake.
    let mut paths = usage.peers.iter().map(|peer| peer.path);
    let has_plain_peers = paths.any(|path| !matches!(path, PeerPath::Wireguard | PeerPath::None));
    let is_required = *encryption == Encryption::Required;
    refuse!(encryption, NO_WIREGUARD, usage.lacks_wireguard);
    refuse!(encryption, ENCRYPTION, is_required && has_plain_peers);

    let is_native = *routing == Routing::Native;
    refuse!(routing, SHARED, uses_routers);
    refuse!(routing, ROUTERS, uses_vxlan && is_native && bgp.is_none());
    refuse!(bgp, ROUTERS, has_pods && uses_routers && bgp.is_none());
    refuse!(
        masquerade,
        ROUTERS,
        has_pods && !masquerade && !new.is_routed()
    );

    refuse!(forward_rules, IN_USE, has_pods && old.forward_rules);
    refuse!(names, IN_USE, has_pods && old.names);
    refuse!(names_domain, IN_USE, has_pods && old.names);
    refuse!(names_port, IN_USE, has_pods && old.names);
    refuse!(services, IN_USE, has_pods && old.services);
    refuse!(sysctl_dir, IN_USE, has_pods);
    Ok(())
}

/// Whether a pod CIDR would lie outside the cluster CIDRs, which makes it invalid. An empty list
/// excludes nothing.
fn excludes_pod_cidr(old: &Config, new: &Config, pod_cidrs: &[IpNetwork]) -> bool {
    let admits = |config: &Config, cidr: IpNetwork| {
        let ranges = &config.cluster_cidrs;
        ranges.is_empty() || ranges.iter().any(|range| contains(*range, cidr))
    };
    pod_cidrs
        .iter()
        .any(|cidr| admits(old, *cidr) && !admits(new, *cidr))
}

/// Whether this node, using the keys in `new`, and the other nodes, using the `applied` keys,
/// could decrypt each other's gossip. A node encrypts with its first key and decrypts with any of
/// them.
fn keys_fit(old: &Config, new: &Config, applied: &[String]) -> bool {
    let applied: Vec<&str> = applied.iter().map(String::as_str).collect();
    let mut keys = Vec::new();
    for key in &new.keys {
        // A configured key that a rotation has since replaced stands for the currently active keys.
        if old.keys.contains(key) && !applied.contains(&key.reveal()) {
            keys.extend(&applied);
        } else {
            keys.push(Secret::reveal(key));
        }
    }
    let encrypts_for = |sender: &[&str], receiver: &[&str]| {
        sender.first().is_some_and(|key| receiver.contains(key))
    };
    encrypts_for(&keys, &applied) && encrypts_for(&applied, &keys)
}

/// Builds the error that refuses a change to `key`, showing the old and new values.
fn refusal(key: &str, old: &Config, new: &Config, harm: Harm) -> Problem {
    let value = |config: &Config| {
        settings_table(config)
            .get(key)
            .map_or("no value".into(), ToString::to_string)
    };
    let change = match key {
        // These values contain secrets.
        "keys" | "bgp" => "the change".to_owned(),
        _ => format!("the change from {} to {}", value(old), value(new)),
    };
    let cause = format!("{change} would cut containers off, because {}", harm.reason);
    Problem::new(format!("\"{key}\""), cause).with_remedy(format!("{RESTORE}{}", harm.remedy))
}

/// Rewords a refusal for `heddle config set`, which has not changed the file yet.
pub(super) fn for_proposal(mut refusal: Problem) -> Problem {
    refusal.remedy = refusal.remedy.map(|remedy| {
        remedy
            .trim_start_matches(RESTORE)
            .replace("systemctl restart heddle", "heddle config set --force")
    });
    refusal
}

#[cfg(test)]
mod tests;

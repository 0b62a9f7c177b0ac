//! The kernel features that the daemon and its conflist use with a configuration.

use installer::kernel::feature_remedy;
use ipnetwork::IpNetwork;
use netlink::features::{self, Feature, forbids_rewriting};
use node_api::config::{Config, Encryption, FastPath};
use node_api::{Problem, Severity, gateway};

use crate::workload;

/// A kernel feature that this node uses, and what happens if it is missing.
#[derive(Debug)]
pub struct FeatureUse {
    pub feature: Feature,
    pub severity: Severity,
    effect: String,
}

impl FeatureUse {
    pub fn cause(&self) -> String {
        format!("the kernel does not have this feature: {}", self.effect)
    }
}

/// The check that `heddle init` and `heddle join` run before they change the host. It passes
/// if the kernel cannot be probed.
///
/// # Errors
/// Returns the first missing feature that containers cannot work without.
pub fn check_kernel_usable(config: &Config) -> Result<(), Problem> {
    // Probe each feature separately, so that one failed probe doesn't hide the other results.
    let is_missing = |used: &FeatureUse| {
        features::missing(&[used.feature]).is_some_and(|missing| !missing.is_empty())
    };
    match essential_uses(config).into_iter().find(is_missing) {
        Some(used) => Err(Problem::new(used.feature.name, used.cause())
            .with_remedy(feature_remedy(&used.feature))),
        None => Ok(()),
    }
}

/// The features that containers cannot work without. NAT features only count if the daemon's table
/// needs them. Otherwise, their absence only breaks host ports.
fn essential_uses(config: &Config) -> Vec<FeatureUse> {
    let mut uses = uses(config);
    uses.retain(|used| used.severity == Severity::Error);
    if !config.masquerade {
        uses.retain(|used| used.feature != features::MASQUERADE);
    }
    if !config.has_overlay_source() {
        uses.retain(|used| used.feature != features::DNAT);
    }
    uses
}

/// The features that this configuration uses, in output order.
pub fn uses(config: &Config) -> Vec<FeatureUse> {
    let workload = workload(config);
    let mut uses = Vec::new();
    let mut add = |feature, severity, effect: &str| {
        uses.push(FeatureUse {
            feature,
            severity,
            effect: effect.to_owned(),
        });
    };
    for feature in [features::VETH, features::BRIDGE] {
        add(
            feature,
            Severity::Error,
            &format!("no {workload} can start"),
        );
    }
    for feature in features::OVERLAY {
        add(
            feature,
            Severity::Error,
            "the daemon cannot connect this node",
        );
    }
    add(
        features::MASQUERADE,
        Severity::Error,
        "masquerading and host ports do not work",
    );
    // With `has_overlay_source`, the daemon adds an SNAT rule for traffic from the host to other
    // nodes' pods. That rule needs the same kernel module as DNAT, so a missing module then breaks
    // more than host ports.
    let effect = if config.has_overlay_source() {
        "the daemon cannot connect this node"
    } else {
        "host ports do not work"
    };
    add(features::DNAT, Severity::Error, effect);
    match config.source_check_required_by() {
        Some(key) => {
            let effect =
                format!("no {workload} can start, because \"{key}\" requires the source check");
            add(features::BRIDGE_FILTER, Severity::Error, &effect);
        }
        None if config.source_check => {
            let effect = format!(
                "the source check is off, so that a {workload} can use the addresses of others"
            );
            add(features::BRIDGE_FILTER, Severity::Warning, &effect);
        }
        None => {}
    }
    if config.network_policy {
        add(
            features::REJECT,
            Severity::Error,
            "NetworkPolicies cannot be enforced",
        );
    }
    // Testing for WireGuard loads its module, so test only if encryption is required. In other
    // configurations, the `encryption` check reports a missing module once a peer needs WireGuard.
    if config.encryption == Encryption::Required {
        add(
            features::WIREGUARD,
            Severity::Error,
            "the daemon does not start",
        );
    }
    add(
        features::CONNTRACK_NETLINK,
        Severity::Warning,
        &format!(
            "connections of deleted {workload}s remain, and there is neither a connection limit nor a fast path"
        ),
    );
    add(
        features::SHAPING,
        Severity::Warning,
        &format!("{workload}s with a bandwidth limit cannot start"),
    );
    if config.fast_path != FastPath::Off {
        add(features::CLSACT, Severity::Warning, "there is no fast path");
    }
    if config.http.is_some() {
        add(
            features::LIMIT,
            Severity::Warning,
            "connections to the status port are not limited",
        );
    }
    add(
        features::LIMITED_LOG,
        Severity::Warning,
        "no flows are recorded",
    );
    if config.ingress_policy.is_some() {
        add(
            features::IPTABLES_MATCH,
            Severity::Warning,
            &format!("{workload}s cannot start if iptables has a chain FORWARD"),
        );
    }
    uses
}

/// Recommends a `--dns` option for Docker's containers if the driver cannot redirect DNS queries in
/// the calling thread's network namespace. `pod_cidrs` are this node's pod CIDRs, if known.
pub fn dns_option_advice(pod_cidrs: &[IpNetwork]) -> Option<String> {
    if !forbids_rewriting() {
        return None;
    }
    let option = match pod_cidrs.iter().min_by_key(|cidr| cidr.is_ipv6()) {
        Some(cidr) => format!("`--dns {0}` (Compose: `dns: {0}`)", gateway(*cidr)),
        None => "the `--dns` option that `heddle doctor` prints".to_owned(),
    };
    Some(format!(
        "start Docker's containers with {option}: in unprivileged LXC and with userns-remap, this kernel does not let Heddle redirect their DNS queries"
    ))
}

//! The kernel features that the daemon and its conflist use with this configuration.

use netlink::features::{self, Feature};
use node_api::Severity;
use node_api::config::{Config, Encryption, FastPath};

use super::context::Context;
use super::problem::Problem;

/// A feature, and what happens without it.
struct Use {
    feature: Feature,
    severity: Severity,
    effect: String,
}

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let uses = uses(context.config);
    let all: Vec<_> = uses.iter().map(|used| used.feature).collect();
    let Some(missing) = features::missing(&all) else {
        let reason = "this needs root with all capabilities";
        return Some(vec![Problem::unknown("kernel features", reason)]);
    };
    let missing = uses.iter().filter(|used| missing.contains(&used.feature));
    let problems = missing.map(|used| Problem {
        severity: used.severity,
        ..Problem::error(
            used.feature.name,
            format!("the kernel does not have this feature: {}", used.effect),
            used.feature.remedy(),
        )
    });
    Some(problems.collect())
}

fn uses(config: &Config) -> Vec<Use> {
    let mut uses = Vec::new();
    let mut add = |feature, severity, effect: &str| {
        uses.push(Use {
            feature,
            severity,
            effect: effect.to_owned(),
        });
    };
    for feature in [features::VETH, features::BRIDGE] {
        add(feature, Severity::Error, "no pod can start");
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
    add(features::DNAT, Severity::Error, "host ports do not work");
    match config.source_check_required_by() {
        Some(key) => {
            let effect = format!("no pod can start, because \"{key}\" requires the source check");
            add(features::BRIDGE_FILTER, Severity::Error, &effect);
        }
        None if config.source_check => {
            let effect = "the source check is off, so that a pod can use the addresses of others";
            add(features::BRIDGE_FILTER, Severity::Warning, effect);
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
    match config.encryption {
        Encryption::Required => add(
            features::WIREGUARD,
            Severity::Error,
            "the daemon does not start",
        ),
        Encryption::Preferred => add(
            features::WIREGUARD,
            Severity::Warning,
            "packets are not encrypted",
        ),
        Encryption::Off => {}
    }
    let optional = [
        (
            true,
            features::CONNTRACK_NETLINK,
            "connections of deleted pods remain, and there is neither a connection limit nor a fast path",
        ),
        (
            true,
            features::SHAPING,
            "pods with a bandwidth limit cannot start",
        ),
        (
            config.fast_path != FastPath::Off,
            features::CLSACT,
            "there is no fast path",
        ),
        (
            config.http.is_some(),
            features::LIMIT,
            "connections to the status port are not limited",
        ),
        (true, features::LIMITED_LOG, "no flows are recorded"),
        (
            config.ingress_policy.is_some(),
            features::IPTABLES_MATCH,
            "pods cannot start if iptables has a chain FORWARD",
        ),
    ];
    for (_, feature, effect) in optional.into_iter().filter(|(is_used, ..)| *is_used) {
        add(feature, Severity::Warning, effect);
    }
    uses
}

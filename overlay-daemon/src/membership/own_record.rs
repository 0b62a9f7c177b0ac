//! Checks this node's own entry at a source that assigns its pod CIDRs: a file or Kubernetes.

use node_api::config::{Config, Encryption};
use node_api::status::{About, Warning};
use node_api::view::InvalidNode;
use node_api::{Problem, Severity, same_family};

use super::source::Membership;

/// The problem of a node whose entry the other nodes reject.
pub(super) fn rejection(subject: impl ToString, reason: &InvalidNode) -> Problem {
    let problem = Problem::new(subject, format!("the other nodes reject it: {reason}"));
    match reason {
        InvalidNode::ForeignEndpoint(_) => problem.with_remedy(
            "set \"underlay\" to the interface with the Node's InternalIP, or start kubelet with --node-ip",
        ),
        _ => problem,
    }
}

/// Removes pod CIDRs of a family without a cluster CIDR, whose packets to other nodes would be
/// masqueraded or bypass policies and encryption. If there is no cluster CIDR at all, a pod CIDR is
/// removed only if both apply. Warns about each CIDR that is removed or masqueraded.
pub(super) fn remove_cidrs_without_range(config: &Config, membership: &mut Membership) {
    // Policies and required encryption rely on the addresses of pods.
    let is_protected = config.network_policy || config.encryption == Encryption::Required;
    for cidr in std::mem::take(&mut membership.own_cidrs) {
        let has_range = same_family(&config.cluster_cidrs, cidr).is_some();
        if has_range || (!config.masquerades(cidr) && !is_protected) {
            membership.own_cidrs.push(cidr);
            continue;
        }
        let is_used =
            config.cluster_cidrs.is_empty() && !(is_protected && config.masquerades(cidr));
        if is_used {
            membership.own_cidrs.push(cidr);
        }
        let effect = if !is_used {
            "no addresses are assigned from it"
        } else if config.masquerades(cidr) {
            "its packets to other nodes' subnets are masqueraded"
        } else {
            continue;
        };
        membership.warnings.push(Warning::new(
            About::ADDRESSES,
            Severity::Warning,
            format!("\"cluster_cidrs\" has no range for the subnet {cidr}, so {effect}"),
            "add the range that contains the subnets of all nodes",
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn family_without_a_range_is_not_used() {
        let [v4, v6] = ["10.1.1.0/24", "fd01::/64"].map(|cidr| cidr.parse().unwrap());
        let range = vec!["10.1.0.0/16".parse().unwrap()];
        for (cluster_cidrs, masquerade, network_policy, expected, warnings) in [
            (range.clone(), true, false, vec![v4], 1),
            (range.clone(), false, true, vec![v4], 1),
            (range, false, false, vec![v4, v6], 0),
            (vec![], true, false, vec![v4, v6], 2),
            (vec![], false, true, vec![v4, v6], 0),
            (vec![], true, true, vec![], 2),
        ] {
            let config = Config {
                cluster_cidrs,
                masquerade,
                network_policy,
                ..Config::default()
            };
            let mut membership = Membership {
                own_cidrs: vec![v4, v6],
                ..Membership::default()
            };
            remove_cidrs_without_range(&config, &mut membership);
            assert_eq!(
                (membership.own_cidrs, membership.warnings.len()),
                (expected, warnings),
                "{config:?}"
            );
        }
    }
}

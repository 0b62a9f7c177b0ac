//! Follows a table's chains from a Service to its endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use foreign_rules::NatRule;
use itertools::Itertools;

use super::rules::Backends;

/// Prefixes of the chains that choose between all endpoints and this node's endpoints, for
/// `externalTrafficPolicy: Local`.
const EXTERNAL_CHAINS: [&str; 3] = ["KUBE-EXT-", "KUBE-XLB-", "external-"];

/// The rules of a table, by chain.
#[derive(Debug, Default)]
pub struct Chains(BTreeMap<String, Vec<NatRule>>);

impl FromIterator<NatRule> for Chains {
    fn from_iter<T: IntoIterator<Item = NatRule>>(rules: T) -> Self {
        let mut chains = Self::default();
        for rule in rules {
            chains.0.entry(rule.chain.clone()).or_default().push(rule);
        }
        chains
    }
}

impl Chains {
    /// The rules of a chain; none if it does not exist.
    pub fn rules(&self, chain: &str) -> &[NatRule] {
        self.0.get(chain).map_or(&[], Vec::as_slice)
    }

    pub fn all_rules(&self) -> impl Iterator<Item = &NatRule> {
        self.0.values().flatten()
    }

    /// The endpoints that can be reached from these chains.
    pub fn backends(&self, chains: &[String]) -> Backends {
        // In an external chain, the rules that match on the source send traffic from pods and the
        // node to all endpoints.
        let is_for_cluster = |rule: &NatRule| {
            let is_in_external_chain = EXTERNAL_CHAINS
                .iter()
                .any(|prefix| rule.chain.starts_with(prefix));
            rule.depends_on_source && is_in_external_chain
        };
        Backends {
            all: self.translations(chains, |_| true),
            external: self.translations(chains, |rule| !is_for_cluster(rule)),
        }
    }

    /// Collects the sorted DNAT targets in the `start` chains and in every chain that they jump to,
    /// following only the rules that `applies` accepts. The search is iterative because the number
    /// of chains is unbounded.
    fn translations(
        &self,
        start: &[String],
        applies: impl Fn(&NatRule) -> bool,
    ) -> Vec<SocketAddr> {
        let mut found = Vec::new();
        let mut seen = BTreeSet::new();
        let mut waiting: Vec<_> = start.iter().collect();
        while let Some(chain) = waiting.pop() {
            let is_new = seen.insert(chain);
            if !is_new {
                continue;
            }
            for rule in self.rules(chain).iter().filter(|rule| applies(rule)) {
                found.extend(&rule.translations);
                waiting.extend(&rule.targets);
            }
        }
        // The kernel lists map elements in arbitrary order.
        found.into_iter().sorted().dedup().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A recursive search would overflow the stack.
    #[test]
    fn long_sequence_of_chains_is_followed() {
        const LAST: usize = 200_000;
        let endpoint = SocketAddr::from(([10, 32, 1, 2], 8080));
        let rule = |number: usize| NatRule {
            chain: format!("KUBE-{number}"),
            targets: vec![format!("KUBE-{}", number + 1)],
            translations: Vec::from_iter((number == LAST).then_some(endpoint)),
            ..NatRule::default()
        };
        let chains: Chains = (0..=LAST).map(rule).collect();
        assert_eq!(chains.backends(&["KUBE-0".into()]).all, [endpoint]);
    }
}

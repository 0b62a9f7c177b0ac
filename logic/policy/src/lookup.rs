//! What a client has learned from DNS about its server.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Limit on each list in a [`Lookup`] in the flow history, so that an address with countless names
/// can't fill it.
const MAX_NAMES: usize = 16;

/// The DNS names by which a pod knows an address outside the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Lookup {
    /// The names that the pod looked up at a trusted resolver, most recent first.
    pub names: Vec<Arc<str>>,
    /// The other names in the CNAME chains of those lookups.
    pub aliases: Vec<Arc<str>>,
    /// Whether all answers had expired, so that they allowed no new connection.
    pub is_expired: bool,
    /// For a refused connection: a resolver that recently answered the pod but is not in
    /// `trusted_resolvers`.
    pub untrusted_resolver: Option<IpAddr>,
}

/// The response to `GET /policy/lookups/ADDRESS`: what a pod has resolved.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Lookups {
    /// Keyed by the address in the DNS answer.
    pub addresses: BTreeMap<IpAddr, Lookup>,
    /// See [`Lookup::untrusted_resolver`].
    pub untrusted_resolver: Option<IpAddr>,
}

impl Lookup {
    /// The names and their aliases, which is what rules are matched against.
    pub fn all_names(&self) -> Vec<Arc<str>> {
        [&self.names[..], &self.aliases].concat()
    }

    /// The names and aliases that count for a new connection: none if the answers have expired.
    pub fn valid_names(&self) -> Vec<Arc<str>> {
        if self.is_expired {
            Vec::new()
        } else {
            self.all_names()
        }
    }

    /// A possible reason why a rule with domain names didn't allow the connection.
    pub fn remark(&self) -> Option<String> {
        if let Some(address) = self.untrusted_resolver {
            Some(format!(
                "the pod has used the resolver {address}, which is not in trusted_resolvers"
            ))
        } else if self.is_expired {
            Some("the DNS answer has expired".to_owned())
        } else {
            None
        }
    }

    /// Merges the names and aliases from earlier connections into a later connection's lookup,
    /// creating it if necessary.
    pub fn add_earlier(later: &mut Option<Arc<Self>>, earlier: Option<&Self>) {
        let Some(earlier) = earlier.filter(|earlier| !earlier.names.is_empty()) else {
            return;
        };
        let later = Arc::make_mut(later.get_or_insert_default());
        append_missing(&mut later.names, &earlier.names);
        append_missing(&mut later.aliases, &earlier.aliases);
    }
}

/// Appends the names that `list` lacks, up to [`MAX_NAMES`].
fn append_missing(list: &mut Vec<Arc<str>>, names: &[Arc<str>]) {
    for name in names {
        if list.len() < MAX_NAMES && !list.contains(name) {
            list.push(Arc::clone(name));
        }
    }
}

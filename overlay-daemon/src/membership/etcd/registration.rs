//! The next write that registers this node and claims its CIDRs. A pure function of the known keys: after each write, and after each change of
//! another node, it is evaluated again.
//!
//! ```text
//!            register: nodes/NAME and owners/INSTANCE          claim: claims/CIDR, one for each address family
//!   ───▶ Unregistered ─────────────────────────────▶ Registered ──────────────────────▶ Complete
//!             ▲                                           ▲                                 │
//!             └────────── a lease has expired ────────────┴──── a claim was deleted ────────┘
//! ```
//! Each write names all keys on which the decision depends, with the revisions of their last changes. etcd executes it only if none of them
//! has changed, so two nodes never obtain the same CIDR.

use std::collections::BTreeSet;
use std::net::IpAddr;

use gossip::SlotOrder;
use ipnetwork::IpNetwork;
use node_api::config::Config;

use super::client::Update;
use super::records::{Claim, NodeRecord, Records, Stored};

/// This node as it registers itself.
#[derive(Clone, Debug)]
pub(super) struct Own<'a> {
    pub record: &'a NodeRecord,
    /// The CIDRs that this node owned last. It claims them again if etcd has lost its data.
    pub cidrs: &'a [IpNetwork],
    /// The name under which it owned them.
    pub last_name: Option<&'a str>,
    /// The lease of `nodes/NAME`.
    pub presence: i64,
    /// The lease of `owners/INSTANCE`.
    pub ownership: i64,
}

/// Why this node cannot register itself or claim a CIDR until something changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// A running node has the same name.
    DuplicateName(Vec<IpAddr>),
    /// The cluster in etcd has other CIDRs or prefix lengths.
    OtherCluster(String),
    /// All node CIDRs are owned.
    Exhausted,
}

/// The next write; `None` if this node is registered and has a CIDR of each address family.
pub(super) fn next_update(
    records: &Records,
    own: &Own<'_>,
    config: &Config,
) -> Result<Option<Update>, Obstacle> {
    let names = Names::new(config, own);
    if let Some(update) = register(records, own, config, &names)? {
        return Ok(Some(update));
    }
    if let Some(update) = rename(records, own, config, &names) {
        return Ok(Some(update));
    }
    if let Some(update) = release_surplus(records, own, config, &names) {
        return Ok(Some(update));
    }
    let missing = missing_ranges(records, own, config);
    if missing.is_empty() {
        return Ok(None);
    }
    let identity = config.cluster_identity();
    match &records.cluster {
        Some(Stored { value, .. }) if value.as_ref() != Some(&identity) => {
            Err(Obstacle::OtherCluster(value.clone().unwrap_or_default()))
        }
        Some(cluster) => claim(records, own, config, &names, &missing, cluster.revision).map(Some),
        None => Ok(Some(create_cluster(config))),
    }
}

/// Stores the cluster CIDRs and prefix lengths, which must be the same on all nodes.
pub(super) fn create_cluster(config: &Config) -> Update {
    let key = format!("{}/cluster", config.etcd_prefix);
    Update {
        expected: vec![(key.clone(), 0)],
        put: vec![(key, config.cluster_identity().into_bytes(), 0)],
        delete: Vec::new(),
    }
}

/// The CIDRs that this node owns and can use: one of each address family.
pub(super) fn own_cidrs(records: &Records, own: &Own<'_>, config: &Config) -> Vec<IpNetwork> {
    let claims: Vec<IpNetwork> = records
        .claims_of(&config.node_name, &own.record.instance)
        .collect();
    let ranges = config.cluster_cidrs.iter();
    ranges
        .filter_map(|range| {
            let mut usable = claims
                .iter()
                .filter(|cidr| config.is_node_cidr(**cidr, *range));
            // After an interrupted claim there may be two. The one that is in use has priority.
            let known = usable.clone().find(|cidr| own.cidrs.contains(cidr));
            known.or_else(|| usable.next()).copied()
        })
        .collect()
}

/// Deletes the record and the claims of a node, and the reservations for an address.
pub(super) fn forget(records: &Records, name: &str, prefix: &str) -> Vec<Update> {
    let record = records.nodes.get(name);
    let record = record.map(|record| (format!("{prefix}/nodes/{name}"), record.revision));
    let claims = || {
        let claims = records.claims.iter();
        claims.filter(|(_, claim)| claim.value.as_ref().is_some_and(|it| it.node == name))
    };
    let instances: BTreeSet<&str> = claims().filter_map(|(_, claim)| instance(claim)).collect();
    let owners = instances.into_iter().filter_map(|instance| {
        let owner = records.owners.get(instance)?;
        Some((owner_key(prefix, instance), owner.revision))
    });
    let claims = claims().map(|(cidr, claim)| (claim_key(prefix, *cidr), claim.revision));
    let keys = record.into_iter().chain(owners).chain(claims);
    let delete = keys.map(|(key, revision)| Update {
        expected: vec![(key.clone(), revision)],
        put: Vec::new(),
        delete: vec![key],
    });
    delete.collect()
}

/// Names of keys.
struct Names<'a> {
    prefix: &'a str,
    node: String,
    owner: String,
}

impl<'a> Names<'a> {
    fn new(config: &'a Config, own: &Own<'_>) -> Self {
        let prefix = &config.etcd_prefix;
        Self {
            prefix,
            node: format!("{prefix}/nodes/{}", config.node_name),
            owner: owner_key(prefix, &own.record.instance),
        }
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.prefix)
    }
}

/// The key that exists while the owner of a claim has contact to etcd.
pub(super) fn owner_key(prefix: &str, instance: &str) -> String {
    format!("{prefix}/owners/{instance}")
}

/// The key of a claim.
pub(super) fn claim_key(prefix: &str, cidr: IpNetwork) -> String {
    format!("{prefix}/claims/{cidr}")
}

fn revision<T>(stored: Option<&Stored<T>>) -> i64 {
    stored.map_or(0, |stored| stored.revision)
}

fn register(
    records: &Records,
    own: &Own<'_>,
    config: &Config,
    names: &Names<'_>,
) -> Result<Option<Update>, Obstacle> {
    let known = records.nodes.get(&config.node_name);
    let owner = records.owners.get(&own.record.instance);
    if let Some(other) = known.and_then(|known| known.value.as_ref())
        && !is_same_node(other, own.record)
    {
        return Err(Obstacle::DuplicateName(other.endpoints.clone()));
    }
    let is_registered = known.is_some_and(|known| {
        known.value.as_ref() == Some(own.record) && known.lease == own.presence
    });
    if is_registered && owner.is_some_and(|owner| owner.lease == own.ownership) {
        return Ok(None);
    }
    let mut expected = vec![
        (names.node.clone(), revision(known)),
        (names.owner.clone(), revision(owner)),
    ];
    // If the ownership has expired, other nodes may have taken over the claims.
    for cidr in records.claims_of(&config.node_name, &own.record.instance) {
        let claim = revision(records.claims.get(&cidr));
        expected.push((claim_key(names.prefix, cidr), claim));
    }
    let record = serde_json::to_vec(own.record).unwrap_or_default();
    let name = config.node_name.clone().into_bytes();
    Ok(Some(Update {
        expected,
        put: vec![
            (names.node.clone(), record, own.presence),
            (names.owner.clone(), name, own.ownership),
        ],
        delete: Vec::new(),
    }))
}

/// Whether a record is that of an earlier process of this node, or of this process. A copy of the node's disk in another host has another
/// address; it has to wait until the record of the running node expires.
fn is_same_node(known: &NodeRecord, own: &NodeRecord) -> bool {
    let has_own_address = known.endpoints.iter().any(|ip| own.endpoints.contains(ip));
    known.session == own.session || (known.instance == own.instance && has_own_address)
}

/// After a change of this node's name, deletes the record of the previous name and transfers its claims.
fn rename(records: &Records, own: &Own<'_>, config: &Config, names: &Names<'_>) -> Option<Update> {
    let previous = own.last_name.filter(|name| *name != config.node_name)?;
    let mut update = Update::default();
    let record = records.nodes.get(previous);
    let value = record.and_then(|record| record.value.as_ref());
    if value.is_some_and(|value| value.instance == own.record.instance) {
        let key = names.key(&format!("nodes/{previous}"));
        update.expected.push((key.clone(), revision(record)));
        update.delete.push(key);
    }
    for cidr in records.claims_of(previous, &own.record.instance) {
        let key = claim_key(names.prefix, cidr);
        update
            .expected
            .push((key.clone(), revision(records.claims.get(&cidr))));
        update.put.push((key, own_claim(own, config), 0));
    }
    (!update.expected.is_empty()).then_some(update)
}

/// The value of this node's claims.
fn own_claim(own: &Own<'_>, config: &Config) -> Vec<u8> {
    let claim = Claim {
        node: config.node_name.clone(),
        instance: Some(own.record.instance.clone()),
    };
    serde_json::to_vec(&claim).unwrap_or_default()
}

/// Deletes the claims that this node does not use: after an interrupted claim, or after a change of the cluster CIDRs.
fn release_surplus(
    records: &Records,
    own: &Own<'_>,
    config: &Config,
    names: &Names<'_>,
) -> Option<Update> {
    let used = own_cidrs(records, own, config);
    let surplus = records
        .claims_of(&config.node_name, &own.record.instance)
        .find(|cidr| !used.contains(cidr))?;
    let key = claim_key(names.prefix, surplus);
    Some(Update {
        expected: vec![(key.clone(), revision(records.claims.get(&surplus)))],
        put: Vec::new(),
        delete: vec![key],
    })
}

/// The cluster CIDRs of which this node owns no part.
fn missing_ranges(records: &Records, own: &Own<'_>, config: &Config) -> Vec<IpNetwork> {
    let owned = own_cidrs(records, own, config);
    let is_missing =
        |range: &&IpNetwork| !owned.iter().any(|cidr| config.is_node_cidr(*cidr, **range));
    config
        .cluster_cidrs
        .iter()
        .filter(is_missing)
        .copied()
        .collect()
}

/// Claims a node CIDR in each of the ranges.
fn claim(
    records: &Records,
    own: &Own<'_>,
    config: &Config,
    names: &Names<'_>,
    ranges: &[IpNetwork],
    cluster_revision: i64,
) -> Result<Update, Obstacle> {
    let mut cidrs = choose(records, own, config, ranges, false);
    if cidrs.is_none() {
        cidrs = choose(records, own, config, ranges, true);
    }
    let owner = revision(records.owners.get(&own.record.instance));
    let mut update = Update {
        expected: vec![
            (names.key("cluster"), cluster_revision),
            (names.owner.clone(), owner),
        ],
        ..Update::default()
    };
    for cidr in cidrs.ok_or(Obstacle::Exhausted)? {
        let known = records.claims.get(&cidr);
        let key = claim_key(names.prefix, cidr);
        update.expected.push((key.clone(), revision(known)));
        if let Some(previous) = known.and_then(instance) {
            update.expected.push((owner_key(names.prefix, previous), 0));
        }
        update.put.push((key, own_claim(own, config), 0));
    }
    // With two address families, both claims can have had the same owner.
    update.expected.sort();
    update.expected.dedup();
    Ok(update)
}

/// Chooses a node CIDR in each of the ranges: the one that this node had, one that is reserved for it, or that of the first slot which is
/// available in all remaining ranges. `take_over` also allows those whose owner had no contact to etcd during the quarantine.
fn choose(
    records: &Records,
    own: &Own<'_>,
    config: &Config,
    ranges: &[IpNetwork],
    take_over: bool,
) -> Option<Vec<IpNetwork>> {
    let is_free = |cidr: &IpNetwork| !records.claims.contains_key(cidr);
    let is_abandoned = |cidr: &IpNetwork| {
        let owner = records.claims.get(cidr).and_then(instance);
        owner.is_some_and(|owner| !records.owners.contains_key(owner))
    };
    let is_available = |cidr: &IpNetwork| is_free(cidr) || (take_over && is_abandoned(cidr));
    let own_addresses: Vec<String> = own
        .record
        .endpoints
        .iter()
        .map(ToString::to_string)
        .collect();
    let reserved = records.claims.iter().filter(|(_, claim)| {
        let claim = claim.value.as_ref();
        claim.is_some_and(|claim| claim.instance.is_none() && own_addresses.contains(&claim.node))
    });
    let reserved = reserved.map(|(cidr, _)| *cidr);
    // A restore can bring back the claim of an earlier owner.
    let previous = own
        .cidrs
        .iter()
        .copied()
        .filter(|cidr| is_free(cidr) || is_abandoned(cidr));
    let preferred: Vec<IpNetwork> = previous.chain(reserved).collect();

    let (mut chosen, mut remaining) = (Vec::new(), Vec::new());
    for range in ranges {
        let preferred = preferred
            .iter()
            .find(|cidr| config.is_node_cidr(**cidr, *range));
        match preferred {
            Some(cidr) => chosen.push(*cidr),
            None => remaining.push(*range),
        }
    }
    if remaining.is_empty() {
        return Some(chosen);
    }
    let slots = u64::from(config.slots());
    let order = SlotOrder::new(&config.node_name, slots)?;
    let search = |ranges: &[IpNetwork]| {
        let mut candidates = (0..slots).map(|position| {
            let cidrs = config.cidrs_of_slot(order.slot(position)).into_iter();
            cidrs.filter(|cidr| {
                ranges
                    .iter()
                    .any(|range| config.is_node_cidr(*cidr, *range))
            })
        });
        let found = candidates.find(|cidrs| cidrs.clone().all(|cidr| is_available(&cidr)));
        found.map(Iterator::collect::<Vec<_>>)
    };
    // If nodes own CIDRs of different slots, for example those of another network plugin, there may be no slot that is available in all ranges.
    let separate = || remaining.iter().map(|range| search(&[*range])).collect();
    let found: Option<Vec<Vec<_>>> = search(&remaining)
        .map(|cidrs| vec![cidrs])
        .or_else(separate);
    chosen.extend(found?.into_iter().flatten());
    Some(chosen)
}

/// The installation that owns a claim.
fn instance(claim: &Stored<Claim>) -> Option<&str> {
    claim.value.as_ref()?.instance.as_deref()
}

#[cfg(test)]
mod tests;

//! Computes the next write needed to register this node and claim its CIDRs. This is a pure
//! function of the known keys, re-evaluated after each write and each change by another node.
//!
//! 1. The node writes `nodes/NAME` and `owners/INSTANCE`, and does so again after a lease has
//!    expired.
//! 2. It writes `claims/CIDR` for each address family, and does so again after a claim was deleted.
//!
//! Each write is conditional on the revisions of all keys that the decision was based on. etcd
//! applies it only if none of them has changed, so two nodes never get the same CIDR.

use std::collections::BTreeSet;
use std::net::IpAddr;

use gossip::SlotOrder;
use ipnetwork::IpNetwork;
use node_api::config::Config;

use super::client::{ABSENT, NO_LEASE, Update};
use super::records::{Claim, EtcdRecords, NodeRecord, Stored};

/// The data that this node registers with.
#[derive(Clone, Debug)]
pub(super) struct OwnRegistration<'a> {
    pub record: &'a NodeRecord,
    pub values: OwnValues,
    /// The CIDRs that this node owned last. It claims them again if etcd has lost its data.
    pub cidrs: &'a [IpNetwork],
    /// The name under which this node owned `cidrs`.
    pub last_name: Option<&'a str>,
    /// The lease of `nodes/NAME`.
    pub presence: i64,
    /// The lease of `owners/INSTANCE`.
    pub ownership: i64,
}

/// The encoded values that this node writes to etcd.
#[derive(Clone, Debug)]
pub(super) struct OwnValues {
    /// The value of `nodes/NAME`.
    record: Vec<u8>,
    /// The value of each of its `claims/CIDR`.
    claim: Vec<u8>,
}

impl OwnValues {
    pub fn encode(node_name: &str, record: &NodeRecord) -> serde_json::Result<Self> {
        let claim = Claim {
            node: node_name.to_owned(),
            instance: Some(record.instance.clone()),
        };
        Ok(Self {
            record: serde_json::to_vec(record)?,
            claim: serde_json::to_vec(&claim)?,
        })
    }
}

/// Why this node cannot register itself or claim a CIDR until something changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RegistrationObstacle {
    /// A running node has the same name.
    DuplicateName(Vec<IpAddr>),
    /// The cluster in etcd has different CIDRs or prefix lengths.
    OtherCluster(String),
    /// All node CIDRs are owned.
    Exhausted,
}

/// The next write; `None` if this node is registered and has a CIDR of each address family.
pub(super) fn next_update(
    records: &EtcdRecords,
    own: &OwnRegistration<'_>,
    config: &Config,
) -> Result<Option<Update>, RegistrationObstacle> {
    if let Some(update) = register(records, own, config)? {
        return Ok(Some(update));
    }
    if let Some(update) = rename(records, own, config) {
        return Ok(Some(update));
    }
    if let Some(update) = release_surplus(records, own, config) {
        return Ok(Some(update));
    }
    let missing = missing_ranges(records, own, config);
    if missing.is_empty() {
        return Ok(None);
    }
    let identity = config.cluster_identity();
    match &records.cluster {
        Some(Stored { value, .. }) if value.as_ref() != Some(&identity) => Err(
            RegistrationObstacle::OtherCluster(value.clone().unwrap_or_default()),
        ),
        Some(cluster) => claim(records, own, config, &missing, cluster.revision).map(Some),
        None => Ok(Some(create_cluster(config))),
    }
}

/// Stores the cluster CIDRs and prefix lengths, which must be the same on all nodes.
pub(super) fn create_cluster(config: &Config) -> Update {
    let key = format!("{}/cluster", config.etcd_prefix);
    Update::put_if_unchanged(key, ABSENT, config.cluster_identity().into_bytes())
}

/// The CIDRs that this node owns and can use: one of each address family.
pub(super) fn own_cidrs(
    records: &EtcdRecords,
    own: &OwnRegistration<'_>,
    config: &Config,
) -> Vec<IpNetwork> {
    let claims: Vec<IpNetwork> = records
        .claims_of(&config.node_name, &own.record.instance)
        .collect();
    let ranges = config.cluster_cidrs.iter();
    ranges
        .filter_map(|range| {
            let mut usable = claims
                .iter()
                .filter(|cidr| config.is_node_cidr(**cidr, *range));
            // An interrupted claim can leave two. Prefer the one in use.
            let known = usable.clone().find(|cidr| own.cidrs.contains(cidr));
            known.or_else(|| usable.next()).copied()
        })
        .collect()
}

/// The updates that delete the record, the ownership and the claims of a node, in this order. If
/// `name` is an address, they delete its reservations.
pub(super) fn forget(records: &EtcdRecords, name: &str, prefix: &str) -> Vec<Update> {
    let mut updates = Vec::new();
    if let Some(record) = records.nodes.get(name) {
        updates.push(deletion(node_key(prefix, name), record.revision));
    }
    let claims: Vec<_> = records
        .claims
        .iter()
        .filter(|(_, stored)| {
            stored
                .value
                .as_ref()
                .is_some_and(|claim| claim.node == name)
        })
        .collect();
    let instances: BTreeSet<&str> = claims
        .iter()
        .filter_map(|(_, claim)| instance(claim))
        .collect();
    for instance in instances {
        if let Some(owner) = records.owners.get(instance) {
            updates.push(deletion(owner_key(prefix, instance), owner.revision));
        }
    }
    for (cidr, claim) in claims {
        updates.push(deletion(claim_key(prefix, *cidr), claim.revision));
    }
    updates
}

/// The update that deletes a key unless it has changed since `revision`.
fn deletion(key: String, revision: i64) -> Update {
    Update {
        expected: vec![(key.clone(), revision)],
        put: Vec::new(),
        delete: vec![key],
    }
}

fn node_key(prefix: &str, name: &str) -> String {
    format!("{prefix}/nodes/{name}")
}

/// The key that exists as long as a claim's owner stays in contact with etcd.
pub(super) fn owner_key(prefix: &str, instance: &str) -> String {
    format!("{prefix}/owners/{instance}")
}

pub(super) fn claim_key(prefix: &str, cidr: IpNetwork) -> String {
    format!("{prefix}/claims/{cidr}")
}

/// The revision to expect for a key, whether it exists or not.
pub(super) fn revision<T>(stored: Option<&Stored<T>>) -> i64 {
    stored.map_or(ABSENT, |stored| stored.revision)
}

/// The update that writes `nodes/NAME` and `owners/INSTANCE`; `None` if both are current and have
/// this node's leases.
fn register(
    records: &EtcdRecords,
    own: &OwnRegistration<'_>,
    config: &Config,
) -> Result<Option<Update>, RegistrationObstacle> {
    let prefix = &config.etcd_prefix;
    let known = records.nodes.get(&config.node_name);
    let owner = records.owners.get(&own.record.instance);
    if let Some(other) = known.and_then(|known| known.value.as_ref())
        && !is_same_node(other, own.record)
    {
        return Err(RegistrationObstacle::DuplicateName(other.endpoints.clone()));
    }
    let is_registered = known.is_some_and(|known| {
        known.value.as_ref() == Some(own.record) && known.lease == own.presence
    });
    if is_registered && owner.is_some_and(|owner| owner.lease == own.ownership) {
        return Ok(None);
    }
    let node_key = node_key(prefix, &config.node_name);
    let owner_key = owner_key(prefix, &own.record.instance);
    let mut expected = vec![
        (node_key.clone(), revision(known)),
        (owner_key.clone(), revision(owner)),
    ];
    // If the ownership has expired, other nodes may have taken over the claims.
    for cidr in records.claims_of(&config.node_name, &own.record.instance) {
        let claim = revision(records.claims.get(&cidr));
        expected.push((claim_key(prefix, cidr), claim));
    }
    let record = own.values.record.clone();
    let name = config.node_name.clone().into_bytes();
    Ok(Some(Update {
        expected,
        put: vec![
            (node_key, record, own.presence),
            (owner_key, name, own.ownership),
        ],
        delete: Vec::new(),
    }))
}

/// Whether `known` was written by this process or a previous daemon on this node. A clone of the
/// node's disk has a different address, so it must wait for the running node's record to expire.
fn is_same_node(known: &NodeRecord, own: &NodeRecord) -> bool {
    let has_own_address = known.endpoints.iter().any(|ip| own.endpoints.contains(ip));
    known.session == own.session || (known.instance == own.instance && has_own_address)
}

/// If this node was renamed, deletes the old name's record and transfers its claims.
fn rename(records: &EtcdRecords, own: &OwnRegistration<'_>, config: &Config) -> Option<Update> {
    let prefix = &config.etcd_prefix;
    let previous = own.last_name.filter(|name| *name != config.node_name)?;
    let mut update = Update::default();
    let record = records.nodes.get(previous);
    let value = record.and_then(|record| record.value.as_ref());
    if value.is_some_and(|value| value.instance == own.record.instance) {
        let key = node_key(prefix, previous);
        update.expected.push((key.clone(), revision(record)));
        update.delete.push(key);
    }
    for cidr in records.claims_of(previous, &own.record.instance) {
        let key = claim_key(prefix, cidr);
        update
            .expected
            .push((key.clone(), revision(records.claims.get(&cidr))));
        update.put.push((key, own.values.claim.clone(), NO_LEASE));
    }
    (!update.expected.is_empty()).then_some(update)
}

/// Deletes a claim that this node does not use, left over from an interrupted claim or a change of
/// the cluster CIDRs.
fn release_surplus(
    records: &EtcdRecords,
    own: &OwnRegistration<'_>,
    config: &Config,
) -> Option<Update> {
    let used = own_cidrs(records, own, config);
    let surplus = records
        .claims_of(&config.node_name, &own.record.instance)
        .find(|cidr| !used.contains(cidr))?;
    let key = claim_key(&config.etcd_prefix, surplus);
    Some(deletion(key, revision(records.claims.get(&surplus))))
}

/// The cluster CIDRs in which this node has no node CIDR yet.
fn missing_ranges(
    records: &EtcdRecords,
    own: &OwnRegistration<'_>,
    config: &Config,
) -> Vec<IpNetwork> {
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

/// Builds the update that claims a node CIDR in each range. Abandoned CIDRs are a last resort,
/// because their owners may return.
fn claim(
    records: &EtcdRecords,
    own: &OwnRegistration<'_>,
    config: &Config,
    ranges: &[IpNetwork],
    cluster_revision: i64,
) -> Result<Update, RegistrationObstacle> {
    let prefix = &config.etcd_prefix;
    let cidrs = choose(records, own, config, ranges, Candidates::Free)
        .or_else(|| choose(records, own, config, ranges, Candidates::FreeOrAbandoned));
    let owner = revision(records.owners.get(&own.record.instance));
    let mut update = Update {
        expected: vec![
            (format!("{prefix}/cluster"), cluster_revision),
            (owner_key(prefix, &own.record.instance), owner),
        ],
        ..Update::default()
    };
    for cidr in cidrs.ok_or(RegistrationObstacle::Exhausted)? {
        let known = records.claims.get(&cidr);
        let key = claim_key(prefix, cidr);
        update.expected.push((key.clone(), revision(known)));
        if let Some(previous) = known.and_then(instance) {
            // The previous owner must not have returned meanwhile.
            update.expected.push((owner_key(prefix, previous), ABSENT));
        }
        update.put.push((key, own.values.claim.clone(), NO_LEASE));
    }
    // With two address families, both claims may have had the same owner.
    update.expected.sort();
    update.expected.dedup();
    Ok(update)
}

/// The CIDRs that a search may choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Candidates {
    Free,
    /// Also CIDRs whose owner has been out of contact with etcd for the whole quarantine.
    FreeOrAbandoned,
}

/// Chooses a node CIDR in each range. Prefers this node's previous CIDR, then one reserved for it,
/// then the first slot that is available in all remaining ranges. Returns `None` if a range is
/// exhausted.
fn choose(
    records: &EtcdRecords,
    own: &OwnRegistration<'_>,
    config: &Config,
    ranges: &[IpNetwork],
    candidates: Candidates,
) -> Option<Vec<IpNetwork>> {
    let preferred = preferred_cidrs(records, own);
    let mut chosen = Vec::new();
    let mut remaining = Vec::new();
    for range in ranges {
        match preferred
            .iter()
            .find(|cidr| config.is_node_cidr(**cidr, *range))
        {
            Some(cidr) => chosen.push(*cidr),
            None => remaining.push(*range),
        }
    }
    if remaining.is_empty() {
        return Some(chosen);
    }
    if let Some(cidrs) = search_slot(records, config, &remaining, candidates) {
        chosen.extend(cidrs);
        return Some(chosen);
    }
    // No single slot may be free in all ranges if nodes own CIDRs from different slots, for example
    // CIDRs inherited from another network plugin.
    for range in remaining {
        chosen.extend(search_slot(records, config, &[range], candidates)?);
    }
    Some(chosen)
}

/// This node's previous CIDRs that are still available, followed by any reserved for one of its
/// addresses.
fn preferred_cidrs(records: &EtcdRecords, own: &OwnRegistration<'_>) -> Vec<IpNetwork> {
    // A restore can bring back the claim of an earlier owner.
    let previous = own
        .cidrs
        .iter()
        .filter(|cidr| is_available(records, cidr, Candidates::FreeOrAbandoned));
    let addresses: Vec<String> = own
        .record
        .endpoints
        .iter()
        .map(ToString::to_string)
        .collect();
    let is_own_reservation =
        |claim: &Claim| claim.instance.is_none() && addresses.contains(&claim.node);
    let reserved = records
        .claims
        .iter()
        .filter(|(_, claim)| claim.value.as_ref().is_some_and(is_own_reservation))
        .map(|(cidr, _)| cidr);
    previous.chain(reserved).copied().collect()
}

/// Finds the first slot, in this node's slot order, that is available in all `ranges`, and returns
/// its CIDRs.
fn search_slot(
    records: &EtcdRecords,
    config: &Config,
    ranges: &[IpNetwork],
    candidates: Candidates,
) -> Option<Vec<IpNetwork>> {
    let slots = u64::from(config.slots());
    let order = SlotOrder::new(&config.node_name, slots)?;
    for position in 0..slots {
        let mut cidrs = config.cidrs_of_slot(order.slot(position));
        cidrs.retain(|cidr| {
            ranges
                .iter()
                .any(|range| config.is_node_cidr(*cidr, *range))
        });
        if cidrs
            .iter()
            .all(|cidr| is_available(records, cidr, candidates))
        {
            return Some(cidrs);
        }
    }
    None
}

fn is_available(records: &EtcdRecords, cidr: &IpNetwork, candidates: Candidates) -> bool {
    let Some(claim) = records.claims.get(cidr) else {
        return true;
    };
    let is_abandoned = instance(claim).is_some_and(|owner| !records.owners.contains_key(owner));
    candidates == Candidates::FreeOrAbandoned && is_abandoned
}

/// The installation that owns a claim.
fn instance(claim: &Stored<Claim>) -> Option<&str> {
    claim.value.as_ref()?.instance.as_deref()
}

#[cfg(test)]
mod tests;

//! The addresses that have to be announced, and whether this node is eligible for them.
//!
//! The addresses are derived from the Services and Nodes. They are saved in `announced.json`, so
//! that the daemon can start without the API server.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use node_api::Problem;
use node_api::config::Config;
use serde::{Deserialize, Serialize};
use services::{Served, TrafficPolicy};
use tokio::sync::watch;

use super::report::BalancerReport;
use crate::core::cache::Cache;
use crate::core::{State, publish};
use crate::kube;
use crate::kube::external_addresses::{ExternalAddress, ExternalAddresses, ExternalRanges};
use crate::kube::notices::{self, Notice};
use crate::kube::progress::Origin;
use crate::kube::service_store::ServiceStore;
use crate::membership::{Membership, NodeFacts};

/// The output of [`run`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Wanted {
    /// `None` until the API server answers. If it is overdue, the addresses saved by a previous
    /// daemon are used instead, if any.
    pub addresses: Option<WantedAddresses>,
    /// Whether the addresses come from the API server.
    pub is_listed: bool,
    /// Why the addresses are not updated.
    pub problem: Option<Problem>,
}

/// The content of `announced.json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct WantedAddresses {
    /// Whether this node can serve each address.
    pub is_served: BTreeMap<IpAddr, bool>,
    /// Whether a label on our Node object excludes it from load balancers.
    pub is_excluded: bool,
}

/// Publishes the [`Wanted`] addresses in `pools`, and sends Kubernetes Events about their faults.
pub(super) async fn run(state: State, config: Config, pools: Vec<IpNetwork>) -> Infallible {
    let cache: Cache<WantedAddresses> = Cache::new(
        &state,
        node_api::state_files::ANNOUNCED.path(&config.state_dir),
        "after a restart, this node takes addresses of load balancers only when the API server is reachable",
    );
    let Ok(client) = kube::client(&state, &config).await else {
        // The membership source reports the same problem and stops the daemon.
        match std::future::pending::<Infallible>().await {}
    };
    let ranges = ExternalRanges {
        load_balancers: pools,
        external_ips: Vec::new(),
    };
    let reader = state.shared::<ServiceStore>().reader(&client, &config);
    let mut external = ExternalAddresses::new(reader, &config, ranges.clone());
    let notices = watch::Sender::default();
    tokio::spawn(notices::run(client, notices.subscribe()));
    let mut nodes = state.watch::<NodeFacts>();
    let mut report = state.watch::<BalancerReport>();
    let mut membership = state.watch::<Membership>();
    // Mirrors the cache's content.
    let mut known = cache.load();
    // The pools may have been changed since the addresses were stored.
    if let Some(known) = &mut known {
        known
            .is_served
            .retain(|address, _| ranges.contains(*address));
    }
    loop {
        tokio::select! {
            () = external.changed() => {}
            Ok(()) = membership.changed() => {}
            Ok(()) = nodes.changed() => {}
            Ok(()) = report.changed() => {}
        }
        let nodes = nodes.borrow_and_update();
        let mut new = known.clone();
        if let Some(current) = external.current()
            && nodes.origin >= Origin::Disk
        {
            new.get_or_insert_default().is_served = eligibility(current, &nodes, &config);
        }
        let listed = external.current().into_iter().flatten();
        publish(&notices, notices_of(listed, &report.borrow(), &nodes));
        if let Some(new) = &mut new {
            update_exclusion(new, &membership.borrow(), &config);
            if known.as_ref() != Some(new) {
                cache.store(new.clone());
            }
        }
        known = new;

        let progress = external.progress();
        // Stored addresses are used only when the API server has had its chance to answer.
        let is_usable = progress.origin.min(nodes.origin) > Origin::Pending;
        let wanted = Wanted {
            addresses: if is_usable { known.clone() } else { None },
            is_listed: progress.origin == Origin::ApiServer,
            problem: progress.problem.clone(),
        };
        publish(&state.output(), wanted);
    }
}

/// For each address, whether this node can serve it and its pool allows this node to announce it.
fn eligibility<'a>(
    addresses: impl Iterator<Item = &'a ExternalAddress>,
    nodes: &NodeFacts,
    config: &Config,
) -> BTreeMap<IpAddr, bool> {
    let uses = addresses.map(|external| {
        let policy = external.service.external_policy;
        (external.address, policy, external.served)
    });
    let mut by_address = served(uses);
    for (address, is_served) in &mut by_address {
        *is_served &= nodes.may_announce(config, *address);
    }
    by_address
}

/// Sets `is_excluded` from the label of this node, unless the configuration ignores the label.
fn update_exclusion(addresses: &mut WantedAddresses, membership: &Membership, config: &Config) {
    let ignores_label = config
        .load_balancer
        .as_ref()
        .is_some_and(|section| section.announce_if_excluded);
    // The cached Nodes have no labels, so the stored value stays until the membership has settled.
    if ignores_label {
        addresses.is_excluded = false;
    } else if membership.is_settled {
        addresses.is_excluded = membership.is_excluded_from_load_balancers;
    }
}

/// The Kubernetes Events that this node must create. A *reporter* is one of the few nodes that
/// create Events on behalf of all, so it reports every fault. Other nodes only report faults for
/// the addresses that they probe.
fn notices_of<'a>(
    addresses: impl Iterator<Item = &'a ExternalAddress>,
    report: &BalancerReport,
    nodes: &NodeFacts,
) -> BTreeSet<Notice> {
    let notice = |external: &ExternalAddress| {
        let fault = report.faults.get(&external.address)?;
        if !nodes.is_reporter && !report.probed.contains(&external.address) {
            return None;
        }
        Some(Notice {
            object: external.key.clone(),
            uid: external.service.uid.clone(),
            reason: fault.reason(),
            message: format!("{} {}: {}", fault.text(), external.address, fault.remedy()),
        })
    };
    addresses.filter_map(notice).collect()
}

/// Whether this node serves each address. `uses` has one item per Service and address. A node
/// serves a shared address if it serves every Service on it, ignoring Services that no node serves.
fn served(uses: impl Iterator<Item = (IpAddr, TrafficPolicy, Served)>) -> BTreeMap<IpAddr, bool> {
    // A verdict is `None` while no Service of the address has had a say.
    let mut verdicts: BTreeMap<IpAddr, Option<bool>> = BTreeMap::new();
    for (address, policy, served) in uses {
        let verdict = verdicts.entry(address).or_default();
        match (policy, served) {
            // No node serves this Service, so it has no say in which node holds the address.
            (TrafficPolicy::Local, Served::Nowhere) => {}
            (_, Served::Elsewhere) => *verdict = Some(false),
            // Without any endpoint, the holder rejects the clients.
            _ => *verdict = verdict.or(Some(true)),
        }
    }
    verdicts
        .into_iter()
        .map(|(address, verdict)| (address, verdict == Some(true)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_address_needs_an_endpoint_of_each_local_service_that_has_one() {
        use Served::{Elsewhere, Here, Nowhere};
        use TrafficPolicy::{Cluster, Local};
        let address = IpAddr::from([192, 0, 2, 1]);
        for (services, expected) in [
            (vec![(Cluster, Nowhere)], true),
            (vec![(Local, Nowhere)], false),
            (vec![(Local, Here), (Local, Nowhere)], true),
            (vec![(Local, Here), (Local, Elsewhere)], false),
            (vec![(Local, Elsewhere), (Cluster, Here)], false),
            (vec![(Local, Nowhere), (Cluster, Here)], true),
        ] {
            assert_eq!(
                served(
                    services
                        .iter()
                        .map(|(policy, served)| (address, *policy, *served))
                )[&address],
                expected,
                "{services:?}"
            );
        }
    }
}

//! The addresses that have to be announced, and whether this node is eligible for them.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use node_api::Problem;
use node_api::config::Config;
use serde::{Deserialize, Serialize};
use services::{Served, TrafficPolicy};
use tokio::sync::watch;

use super::report::Report;
use crate::core::cache::Cache;
use crate::core::{State, publish};
use crate::kube;
use crate::kube::external_addresses::{ExternalAddress, ExternalAddresses, Ranges};
use crate::kube::notices::{self, Notice};
use crate::kube::progress::Origin;
use crate::kube::service_store::ServiceStore;
use crate::membership::{Membership, NodeFacts};

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Wanted {
    /// `None` until the API server has answered, or is overdue and an earlier daemon has stored them.
    pub addresses: Option<Addresses>,
    /// Whether they come from the API server.
    pub is_listed: bool,
    /// Why they are not updated.
    pub problem: Option<Problem>,
}

/// The content of `announced.json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Addresses {
    /// Whether this node can serve each address.
    pub is_served: BTreeMap<IpAddr, bool>,
    /// Whether the label of the Node excludes it.
    pub is_excluded: bool,
}

/// Publishes the [`Wanted`] addresses in `pools`.
pub(super) async fn run(state: State, config: Config, pools: Vec<IpNetwork>) -> Infallible {
    let cache: Cache<Addresses> = Cache::new(
        &state,
        node_api::state_files::ANNOUNCED.path(&config.state_dir),
        "after a restart, this node takes addresses of load balancers only when the API server is reachable",
    );
    let Ok(client) = kube::client(&state, &config).await else {
        // The membership source reports the same problem and ends the daemon.
        return std::future::pending().await;
    };
    let ranges = Ranges {
        load_balancers: pools,
        external_ips: Vec::new(),
    };
    let reader = state.shared::<ServiceStore>().reader(&client, &config);
    let mut external = ExternalAddresses::new(reader, &config, ranges.clone());
    let notices = watch::Sender::default();
    tokio::spawn(notices::run(client, notices.subscribe()));
    let (mut nodes, mut report) = (state.watch::<NodeFacts>(), state.watch::<Report>());
    let mut membership = state.watch::<Membership>();
    let ignores_label = config
        .load_balancer
        .as_ref()
        .is_some_and(|section| section.announce_if_excluded);
    let mut known = cache.load();
    // The pools may have been changed since the addresses were stored.
    if let Some(known) = &mut known {
        known
            .is_served
            .retain(|address, _| ranges.contains(*address));
    }
    loop {
        let mut new = known.clone();
        tokio::select! {
            () = external.changed() => {}
            Ok(()) = membership.changed() => {}
            Ok(()) = nodes.changed() => {}
            Ok(()) = report.changed() => {}
        }
        let nodes = nodes.borrow_and_update();
        if let Some(current) = external.current().filter(|_| nodes.origin >= Origin::Disk) {
            let mut is_served =
                served(current.map(|it| (it.address, it.service.external_policy, it.served)));
            for (address, is_served) in &mut is_served {
                *is_served &= nodes.may_announce(&config, *address);
            }
            new.get_or_insert_default().is_served = is_served;
        }
        publish(
            &notices,
            notices_of(
                external.current().into_iter().flatten(),
                &report.borrow(),
                &nodes,
            ),
        );
        if let Some(new) = &mut new {
            let membership = membership.borrow();
            // The cached Nodes have no labels.
            if membership.is_settled {
                new.is_excluded = membership.is_excluded_from_load_balancers;
            }
            new.is_excluded &= !ignores_label;
            if known.as_ref() != Some(new) {
                cache.store(new.clone());
            }
        }
        known = new;
        let progress = external.progress();
        let is_usable = progress.origin.min(nodes.origin) > Origin::Pending;
        publish(
            &state.output(),
            Wanted {
                addresses: known.clone().filter(|_| is_usable),
                is_listed: progress.origin == Origin::ApiServer,
                problem: progress.problem.clone(),
            },
        );
    }
}

/// The problems of addresses that this node has to report.
fn notices_of<'a>(
    addresses: impl Iterator<Item = &'a ExternalAddress>,
    report: &Report,
    nodes: &NodeFacts,
) -> BTreeSet<Notice> {
    let notice = |external: &ExternalAddress| {
        let fault = report.faults.get(&external.address)?;
        (nodes.is_reporter || report.probed.contains(&external.address)).then(|| Notice {
            object: external.key.clone(),
            uid: external.service.uid.clone(),
            reason: fault.reason(),
            message: format!("{} {}: {}", fault.text(), external.address, fault.remedy()),
        })
    };
    addresses.filter_map(notice).collect()
}

/// A node serves a shared address if it serves each of its Services that any node serves.
fn served(uses: impl Iterator<Item = (IpAddr, TrafficPolicy, Served)>) -> BTreeMap<IpAddr, bool> {
    let mut verdicts: BTreeMap<IpAddr, Option<bool>> = BTreeMap::new();
    for (address, policy, served) in uses {
        let verdict = verdicts.entry(address).or_default();
        match (policy, served) {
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

//! The addresses that have to be announced, and whether this node is eligible for them.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use model::Problem;
use model::config::Config;
use serde::{Deserialize, Serialize};

use super::service_watch::{ExternalService, Ranges, Readiness, ServiceWatch};
use crate::core::cache::Cache;
use crate::core::{State, publish};
use crate::kube;
use crate::membership::Membership;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Wanted {
    /// `None` until the API server has answered, or is overdue and an earlier daemon has stored them.
    pub addresses: Option<Addresses>,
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
        model::state_files::ANNOUNCED.path(&config.state_dir),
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
    let mut watch = ServiceWatch::new(&client, &config.node_name, ranges.clone());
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
    let mut is_usable = false;
    loop {
        let mut new = known.clone();
        tokio::select! {
            () = watch.changed() => if let Some(services) = watch.services() {
                new.get_or_insert_default().is_served = served(services);
                is_usable = true;
            },
            Ok(()) = membership.changed() => {}
        }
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
        is_usable |= watch.is_overdue();
        publish(
            &state.output(),
            Wanted {
                addresses: known.clone().filter(|_| is_usable),
                problem: watch.problem(),
            },
        );
    }
}

/// A node serves a shared address if it serves each of its Services that any node serves.
fn served<'a>(
    services: impl Iterator<Item = (&'a ExternalService, Readiness)>,
) -> BTreeMap<IpAddr, bool> {
    let mut verdicts: BTreeMap<IpAddr, Option<bool>> = BTreeMap::new();
    for (service, readiness) in services {
        for address in &service.addresses {
            let verdict = verdicts.entry(*address).or_default();
            match (service.is_local, readiness) {
                (true, Readiness::None) => {}
                (true, Readiness::Remote) => *verdict = Some(false),
                _ => *verdict = verdict.or(Some(true)),
            }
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
        use Readiness::{Local, None, Remote};
        let address = IpAddr::from([192, 0, 2, 1]);
        let [cluster, local] = [false, true].map(|is_local| ExternalService {
            addresses: vec![address],
            is_local,
        });
        for (services, expected) in [
            (vec![(&cluster, None)], true),
            (vec![(&local, None)], false),
            (vec![(&local, Local), (&local, None)], true),
            (vec![(&local, Local), (&local, Remote)], false),
            (vec![(&local, Remote), (&cluster, Local)], false),
            (vec![(&local, None), (&cluster, Remote)], true),
        ] {
            assert_eq!(
                served(services.iter().copied())[&address],
                expected,
                "{services:?}"
            );
        }
    }
}

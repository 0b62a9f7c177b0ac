//! Watches the Services that have the egress annotation.
//!
//! This uses its own watch and journal, because the shared store keeps neither annotations nor
//! selectors. A daemon resuming from the store's journal would miss annotated Services.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use egress::{ApiService, Service};
use k8s_client::Client;
use node_api::config::Config;
use node_api::{Problem, state_files};

use crate::core::{State, publish};
use crate::kube;
use crate::kube::progress::{Origin, WatchProgress};
use crate::policy::selection;

/// The output of [`run`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct AnnotatedServices {
    /// `None` until the Services have been listed by the API server or loaded from the journal.
    pub services: Option<Vec<Service>>,
    /// Why updates are not arriving.
    pub problem: Option<Problem>,
    /// Whether the API server has listed the Services and updates are arriving.
    pub are_current: bool,
}

/// Publishes the [`AnnotatedServices`], and asks `policy/` for their pods.
pub(super) async fn run(client: &Client, config: &Config, state: &State) -> Infallible {
    let mut subscription =
        kube::subscribe::<ApiService>(client, config, state_files::EGRESS_SERVICES);
    let mut progress = WatchProgress::default();
    let mut services = BTreeMap::new();
    loop {
        let event = subscription.advance().await;
        if let Some((key, object)) = event.and_then(|event| progress.apply(event)) {
            let new = object.and_then(ApiService::into_model);
            if services.get(&key) == new.as_ref() {
                continue;
            }
            match new {
                Some(service) => services.insert(key, service),
                None => services.remove(&key),
            };
        }
        let is_known = progress.origin >= Origin::Disk;
        if is_known {
            let selectors = services.values().flat_map(|service| &service.selector);
            let distinct: BTreeSet<_> = selectors.collect();
            selection::follow(state, distinct.into_iter().cloned().collect());
        }
        let annotated = AnnotatedServices {
            services: is_known.then(|| services.values().cloned().collect()),
            problem: progress.problem.clone(),
            are_current: subscription.is_current(),
        };
        publish(&state.output(), annotated);
    }
}

//! Which pod had an address when the kernel saw a connection.
//!
//! The rules have to give a contested address to some pod, but a flow record must not name the
//! wrong one. A record therefore has no pod in these cases:
//! - A plugin or peer has reported a new sandbox with the address, but the API server only knows
//!   the previous pod.
//! - Several pods' statuses show the address.
//! - A remote pod is being deleted. Its node releases the address before the API server finds out.
//!
//! A *claimant* of an address is any pod that has that address according to the compiler.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use domain_rules::AnswerStore;
use flows::{Outcome, Sighting, Workload};
use itertools::Itertools;
use jiff::{SignedDuration, Timestamp};
use policy::description::PodScope;
use policy::{Lookup, Pod};

use super::Inventory;
use crate::policy::explanation::{self, Explanation, Owner};

/// Sightings are explained within this time.
const MAX_DELAY: SignedDuration = SignedDuration::from_secs(10);

/// What makes the owner of an address uncertain.
#[derive(Debug, Default)]
pub(super) struct OwnerUncertainty {
    handovers: HashMap<IpAddr, Handover>,
    /// The UIDs of the pods that are being deleted.
    terminating: HashSet<Arc<str>>,
}

/// The last change of owner for an address.
#[derive(Debug)]
struct Handover {
    time: Timestamp,
    /// The local pod that had the address before.
    previous: Option<Arc<flows::Pod>>,
    /// The UIDs of pods that have lost the address, although their status still shows it.
    outdated: Vec<Arc<str>>,
}

impl Inventory {
    /// Finds a sighting's pods, policies and domain names. `scope` is the scope for which the pods
    /// are up to date.
    pub fn explain(
        &self,
        sighting: &Sighting,
        scope: PodScope,
        answer_store: &AnswerStore,
    ) -> Explanation {
        let mut lookup = answer_store.lookup(sighting.client, sighting.server);
        // Explain a refusal with the names that were valid for a new connection, and possibly
        // mention an untrusted resolver. For an allowed connection, use all names, because an
        // answer may have expired since.
        let names = if sighting.outcome == Outcome::Policy {
            lookup.valid_names()
        } else {
            lookup.untrusted_resolver = None;
            answer_store.names(sighting.client, sighting.server)
        };
        Explanation {
            client: self.owner(sighting.client, sighting.time, scope),
            server: self.owner(sighting.server, sighting.time, scope),
            reason: explanation::reason(self.rules(), sighting, &names),
            dns: (lookup != Lookup::default()).then(|| lookup.into()),
            are_admitted: [sighting.client, sighting.server].map(|address| {
                self.rules().known.contains(&address) || self.admitted.others().contains(&address)
            }),
        }
    }

    /// Who had the address at `time`, if that is certain.
    fn owner(&self, address: IpAddr, time: Timestamp, scope: PodScope) -> Owner {
        let handover = self.uncertainty.handovers.get(&address);
        if let Some(handover) = handover.filter(|handover| time < handover.time) {
            return handover.previous.clone().map_or(Owner::Unknown, Owner::Pod);
        }
        // Our data on remote pods is only current while we watch all pods in the cluster.
        let is_certain = |pod: &Pod| {
            pod.is_local
                || (scope == PodScope::Cluster && !self.uncertainty.terminating.contains(&pod.uid))
        };
        match self.only_claimant(address) {
            Some(pod) if is_certain(pod) => Owner::Pod(self.flow_pod(pod)),
            None if self.admitted.others().contains(&address) => Owner::Container,
            _ => Owner::Unknown,
        }
    }

    /// The pod with this address; `None` if there is none or several. Pods that have lost the
    /// address do not count.
    fn only_claimant(&self, address: IpAddr) -> Option<&Pod> {
        let handover = self.uncertainty.handovers.get(&address);
        let outdated = handover.map_or(&[][..], |handover| &handover.outdated);
        let claimants = self.compiler.claimants(address);
        let uid = claimants
            .filter(|uid| !outdated.contains(uid))
            .exactly_one()
            .ok()?;
        self.pod(uid).map(Arc::as_ref)
    }

    /// Converts a pod to the form used in flows.
    fn flow_pod(&self, pod: &Pod) -> Arc<flows::Pod> {
        let workload = self.store.workloads.get(&pod.uid);
        Arc::new(flows::Pod {
            uid: pod.uid.clone(),
            namespace: Some(pod.namespace.clone()),
            name: pod.name.clone(),
            workload: workload.map(|workload| Workload::clone(workload)),
            labels: pod.labels.clone(),
            ports: pod.ports.clone(),
        })
    }

    /// Stores the pod details that only flows need.
    pub(super) fn set_details(
        &mut self,
        uid: &Arc<str>,
        workload: Option<Arc<Workload>>,
        is_terminating: bool,
    ) {
        if let Some(mut workload) = workload {
            self.shared.workloads.share(&mut workload);
            self.store.workloads.insert(uid.clone(), workload);
        } else {
            self.store.workloads.remove(uid);
        }
        if is_terminating {
            self.uncertainty.terminating.insert(uid.clone());
        } else {
            self.uncertainty.terminating.remove(uid);
        }
    }

    /// Removes what [`Self::set_details`] has stored.
    pub(super) fn forget_details(&mut self, uid: &str) {
        self.store.workloads.remove(uid);
        self.uncertainty.terminating.remove(uid);
    }

    /// Records the previous owners of `addresses`. Must be called before a local sandbox gets them.
    /// `uid` is empty for a pod outside Kubernetes.
    pub(super) fn hand_over_locally(&mut self, addresses: &[IpAddr], uid: &str) {
        for address in addresses {
            self.hand_over(*address, uid);
        }
    }

    /// Records a handover for each of `addresses` that another pod still claims. Must be called for
    /// every notified sandbox, even if its pod is unknown. An uncontested address gets no handover
    /// time, because the first packets can arrive before the notification.
    pub(super) fn hand_over_remotely(&mut self, addresses: &[IpAddr], uid: &str) {
        for address in addresses {
            let is_contested = self
                .compiler
                .claimants(*address)
                .any(|other| **other != *uid);
            if is_contested {
                self.hand_over(*address, uid);
            } else {
                self.uncertainty.handovers.remove(address);
            }
        }
    }

    /// Records a local pod as the previous owner of its addresses. It must be called before the pod
    /// ends or is removed, so that its last connections keep their names.
    pub(super) fn retire(&mut self, uid: &str) {
        for address in self.admitted.pods.get(uid).cloned().unwrap_or_default() {
            if self
                .only_claimant(address)
                .is_some_and(|pod| *pod.uid == *uid)
            {
                self.hand_over(address, uid);
            }
        }
    }

    /// Records that `address` passes to the pod `uid` now: which local pod had it, and which other
    /// pods still claim it.
    fn hand_over(&mut self, address: IpAddr, uid: &str) {
        let owner = self.only_claimant(address).filter(|pod| pod.is_local);
        // If the previous pod has already ended, `retire` has recorded it in the last handover.
        let retired = || self.uncertainty.handovers.get(&address)?.previous.clone();
        let others = self
            .compiler
            .claimants(address)
            .filter(|other| ***other != *uid);
        let handover = Handover {
            time: Timestamp::now(),
            previous: owner.map(|pod| self.flow_pod(pod)).or_else(retired),
            outdated: others.cloned().collect(),
        };
        self.uncertainty.handovers.insert(address, handover);
    }

    /// Removes handovers that are older than any pending sighting, unless an outdated status still
    /// shows the address.
    pub(super) fn forget_handovers(&mut self) {
        let now = Timestamp::now();
        self.uncertainty.handovers.retain(|address, handover| {
            let mut claimants = self.compiler.claimants(*address);
            now.duration_since(handover.time).abs() < MAX_DELAY
                || claimants.any(|uid| handover.outdated.contains(uid))
        });
    }
}

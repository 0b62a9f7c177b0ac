//! Reporting to operators and Service owners: conditions, status, metrics and Kubernetes Events.

use std::collections::BTreeSet;
use std::convert::Infallible;

use egress::{Handling, Report, Treatment};
use k8s_client::Client;
use node_api::status::{EgressAddress, EgressService, ListedProblem, Warning};
use node_api::{Problem, Severity};
use tokio::sync::watch;

use super::ABOUT;
use crate::core::conditions::{Conditions, Impact};
use crate::core::{Metrics, State, publish};
use crate::kube::notices::{self, Notice};
use crate::load_balancer::holders::Holders;
use crate::membership::NodeFacts;

/// The event loop's output. The default value describes the disabled feature.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EgressReport {
    pub services: Vec<Report>,
    pub treatments: TreatmentCounts,
    /// Whether the table has a treatment for a pod of this node.
    pub has_local_pods: bool,
    /// Why no pod can start.
    pub problem: Option<Problem>,
    /// Why a gateway has no route.
    pub route_error: Option<String>,
    /// Why Service updates are not arriving.
    pub watch_error: Option<String>,
}

/// How many pod addresses have each treatment in the kernel's table.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TreatmentCounts {
    pub translated: usize,
    pub forwarded: usize,
    pub refused: usize,
}

impl TreatmentCounts {
    pub fn of<'a>(pods: impl Iterator<Item = &'a Handling>) -> Self {
        let mut counts = Self::default();
        for pod in pods {
            match pod.treatment {
                Treatment::Translate(_) => counts.translated += 1,
                Treatment::Forward { .. } => counts.forwarded += 1,
                Treatment::Refuse => counts.refused += 1,
            }
        }
        counts
    }
}

pub(super) fn metrics(state: &State, metrics: &mut Metrics) {
    let counts = state.watch::<EgressReport>().borrow().treatments;
    metrics.gauges(
        "egress_pod_addresses",
        "Number of selected pod addresses, by what this node does with their outbound connections",
        ["state"],
        [
            (["translated"], counts.translated),
            (["forwarded"], counts.forwarded),
            (["refused"], counts.refused),
        ],
    );
}

pub(super) fn conditions(state: &State, conditions: &mut Conditions) {
    let report = state.watch::<EgressReport>();
    let report = report.borrow();
    conditions.fail(Impact::NoNewPods, report.problem.clone());
    let mut warn = |text: String, remedy: &str| {
        conditions.warn([Warning::new(ABOUT, Severity::Warning, text, remedy)]);
    };
    if let Some(error) = &report.route_error {
        warn(
            format!(
                "pods on this node cannot reach the node that holds their egress address: {error}"
            ),
            "the kernel needs policy routing, and only the holder may have the address: kube-proxy in IPVS mode gives it to all nodes",
        );
    }
    if let Some(error) = &report.watch_error {
        warn(
            format!("changes of egress addresses do not arrive: {error}"),
            "check that the API server is reachable and that the daemon may list and watch services",
        );
    }
}

/// The annotated Services for the status document.
pub(super) fn services(state: &State) -> Vec<EgressService> {
    let holders = state.watch::<Holders>().borrow().clone();
    let listed = |report: &Report| {
        let addresses = report.addresses.iter().map(|address| EgressAddress {
            address: *address,
            holder: holders.0.get(address).map(ToString::to_string),
        });
        let problems = report.problems.iter().map(|problem| ListedProblem {
            text: problem.to_string(),
            remedy: problem.remedy().to_owned(),
        });
        EgressService {
            name: report.key.clone(),
            egress_addresses: addresses.collect(),
            egress_exclude: report.exclusions.cidrs().to_vec(),
            problems: problems.collect(),
        }
    };
    let report = state.watch::<EgressReport>();
    let report = report.borrow();
    report.services.iter().map(listed).collect()
}

/// Creates a Kubernetes Event for each problem of a Service.
pub(super) async fn send_events(client: &Client, state: &State) -> Infallible {
    let notices = watch::Sender::default();
    tokio::spawn(notices::run(client.clone(), notices.subscribe()));
    let mut report = state.watch::<EgressReport>();
    let mut nodes = state.watch::<NodeFacts>();
    loop {
        tokio::select! {
            Ok(()) = report.changed() => {}
            Ok(()) = nodes.changed() => {}
        }
        publish(&notices, notices_of(&report.borrow(), &nodes.borrow()));
    }
}

/// The Events that this node must create. Problems that every node sees are left to the few nodes
/// that act as reporters.
fn notices_of(report: &EgressReport, nodes: &NodeFacts) -> BTreeSet<Notice> {
    let mut notices = BTreeSet::new();
    for service in &report.services {
        for problem in &service.problems {
            if nodes.is_reporter || problem.is_of_one_node() {
                notices.insert(Notice {
                    object: service.key.as_str().into(),
                    uid: service.uid.as_str().into(),
                    reason: problem.reason(),
                    message: format!("{problem}: {}", problem.remedy()),
                });
            }
        }
    }
    notices
}

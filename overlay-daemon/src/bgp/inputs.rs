//! Decides what the sessions announce.

use std::future::pending;

use ipnetwork::IpNetwork;
use node_api::config::{Bgp, Config};
use tokio::sync::watch;
use tracing::warn;

use super::announced::Announced;
use super::services::ServiceAddresses;
use super::state::BgpState;
use crate::core::State;
use crate::core::health::{Health, Verdict};
use crate::membership::Membership;
use crate::overlay::OverlayReport;

/// The daemon state that determines what is announced.
#[derive(Debug)]
pub(super) struct AnnouncementInputs {
    /// Whether this node carries pod traffic. If it does not, its routes are withdrawn.
    health: watch::Receiver<Health>,
    /// The programmed pod CIDRs and the underlay addresses.
    report: watch::Receiver<OverlayReport>,
    /// Whether the Node may receive the traffic of Services.
    membership: watch::Receiver<Membership>,
    /// Whether pods may be using this node's CIDRs: either the bridge existed at startup, or the
    /// claim has been valid at some point since. Until then, the CIDRs may belong to another node.
    may_have_pods: bool,
}

impl AnnouncementInputs {
    pub fn new(config: &Config, state: &State) -> Self {
        Self {
            health: state.watch(),
            report: state.watch(),
            membership: state.watch(),
            may_have_pods: has_bridge(config),
        }
    }

    /// Waits until any input changes.
    pub async fn changed(&mut self, services: &mut watch::Receiver<ServiceAddresses>) {
        tokio::select! {
            Ok(()) = self.health.changed() => {}
            Ok(()) = self.report.changed() => {}
            Ok(()) = self.membership.changed() => {}
            Ok(()) = services.changed() => {}
            // The tasks that produce the inputs have exited.
            else => pending().await,
        }
    }

    /// Computes what to announce and sends it to `out`, unless the node's health is still unknown.
    /// Also copies any Services problem to `state`.
    pub fn publish(
        &mut self,
        speaker: &Bgp,
        services: &watch::Receiver<ServiceAddresses>,
        state: &watch::Sender<BgpState>,
        out: &watch::Sender<Announced>,
    ) {
        let services = services.borrow();
        state.send_if_modified(|state| {
            let has_changed = state.services_problem != services.problem;
            state.services_problem.clone_from(&services.problem);
            has_changed
        });
        let traffic = self.health.borrow_and_update().traffic.clone();
        let report = self.report.borrow_and_update();
        let membership = self.membership.borrow_and_update();
        self.may_have_pods |= membership.may_assign_addresses;
        let pod_cidrs = report.programmed_cidrs.as_deref().unwrap_or_default();
        let mut prefixes = Vec::new();
        match traffic {
            Verdict::Unknown => return,
            Verdict::Ok if self.may_have_pods && !pod_cidrs.is_empty() => {
                prefixes.extend_from_slice(pod_cidrs);
                if may_announce_services(&membership, speaker) {
                    let addresses = services.addresses.iter().flatten();
                    prefixes.extend(addresses.map(|ip| IpNetwork::from(*ip)));
                }
            }
            // An empty list of prefixes withdraws all routes.
            Verdict::Ok | Verdict::Failing(_) => {}
        }
        // Without a usable uplink, keep the last known endpoints and uplink name.
        let new = match &report.underlay {
            Some(underlay) => Announced {
                prefixes,
                endpoints: underlay.endpoints.clone(),
                uplink: Some(underlay.name.clone()),
            },
            None => Announced {
                prefixes,
                ..out.borrow().clone()
            },
        };
        crate::core::publish(out, new);
    }
}

/// Whether the pods' bridge exists. A failed lookup counts as no bridge, which only delays the
/// announcement until the claim is confirmed.
fn has_bridge(config: &Config) -> bool {
    match netlink::Handle::new().and_then(|mut handle| handle.link(&config.bridge)) {
        Ok(bridge) => bridge.is_some(),
        Err(error) => {
            warn!(%error, "cannot look up the bridge: BGP waits until the subnet is confirmed");
            false
        }
    }
}

/// Whether the state of the Node allows it to attract the traffic of Services.
fn may_announce_services(membership: &Membership, speaker: &Bgp) -> bool {
    let is_withdrawn = membership.is_cordoned && speaker.withdraw_if_cordoned;
    let is_excluded = membership.is_excluded_from_load_balancers && !speaker.announce_if_excluded;
    !(membership.is_shutting_down || is_withdrawn || is_excluded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unconfirmed_claim_is_announced_only_if_pods_may_use_it() {
        let config = Config {
            bridge: "no-such-link".into(),
            ..Config::default()
        };
        let speaker: Bgp = toml::from_str("asn = 1\npeers = []").unwrap();
        let state = State::new(&config, &[]);
        let cidrs = vec!["10.32.1.0/24".parse().unwrap()];
        state.update_health();
        state
            .output::<OverlayReport>()
            .send_modify(|report| report.programmed_cidrs = Some(cidrs.clone()));
        let mut inputs = AnnouncementInputs::new(&config, &state);
        let mut announced = |is_confirmed| {
            let membership = state.output::<Membership>();
            membership.send_modify(|membership| membership.may_assign_addresses = is_confirmed);
            inputs.publish(&speaker, &state.watch(), &state.output(), &state.output());
            state.watch::<Announced>().borrow().prefixes.clone()
        };
        assert_eq!(announced(false), []);
        assert_eq!(announced(true), cidrs);
        assert_eq!(announced(false), cidrs);
    }
}

//! Decides what the sessions announce.

use std::future::pending;

use ipnetwork::IpNetwork;
use node_api::config::{Bgp, Config};
use tokio::sync::watch;

use super::announced::Announced;
use super::services::ServiceAddresses;
use super::state::BgpState;
use crate::core::State;
use crate::core::health::{Health, Verdict};
use crate::membership::Membership;
use crate::overlay::Report;

/// The state of the daemon on which the announcements depend.
#[derive(Debug)]
pub(super) struct Inputs {
    /// Whether this node carries pod traffic. Otherwise, its routes are withdrawn.
    health: watch::Receiver<Health>,
    /// The programmed pod CIDRs and the underlay addresses.
    report: watch::Receiver<Report>,
    /// Whether the Node may receive the traffic of Services.
    membership: watch::Receiver<Membership>,
    /// Whether pods can have addresses of this node's CIDRs: the bridge existed at the start, or the claim has been valid since. Until
    /// then, the CIDRs may belong to another node.
    may_have_pods: bool,
}

impl Inputs {
    pub fn new(config: &Config, state: &State) -> Self {
        Self {
            health: state.watch(),
            report: state.watch(),
            membership: state.watch(),
            may_have_pods: netlink::Handle::new()
                .and_then(|mut handle| handle.link(&config.bridge))
                .is_ok_and(|bridge| bridge.is_some()),
        }
    }

    /// Returns after a change.
    pub async fn changed(&mut self, services: &mut watch::Receiver<ServiceAddresses>) {
        tokio::select! {
            Ok(()) = self.health.changed() => {}
            Ok(()) = self.report.changed() => {}
            Ok(()) = self.membership.changed() => {}
            Ok(()) = services.changed() => {}
            // The other tasks have ended.
            else => pending().await,
        }
    }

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
        let has_services = !(membership.is_shutting_down
            || (membership.is_cordoned && speaker.withdraw_if_cordoned)
            || (membership.is_excluded_from_load_balancers && !speaker.announce_if_excluded));
        let previous = out.borrow().clone();
        let underlay = report.underlay.as_ref();
        let pod_cidrs = report.programmed_cidrs.as_deref().unwrap_or_default();
        let new = Announced {
            prefixes: match traffic {
                Verdict::Unknown => return,
                Verdict::Ok if self.may_have_pods && !pod_cidrs.is_empty() => {
                    let addresses = services.addresses.iter().flatten().filter(|_| has_services);
                    let addresses = addresses.map(|ip| IpNetwork::from(*ip));
                    pod_cidrs.iter().copied().chain(addresses).collect()
                }
                Verdict::Ok | Verdict::Failing(_) => Vec::new(),
            },
            endpoints: underlay.map_or(previous.endpoints, |underlay| underlay.endpoints.clone()),
            uplink: underlay
                .map(|underlay| underlay.name.clone())
                .or(previous.uplink),
        };
        crate::core::publish(out, new);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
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
            .output::<Report>()
            .send_modify(|report| report.programmed_cidrs = Some(cidrs.clone()));
        let mut inputs = Inputs::new(&config, &state);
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

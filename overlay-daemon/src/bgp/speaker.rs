//! Starts the tasks of all peers, and decides what they announce.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::pin;
use std::time::Duration;

use bgp::{Family, Session, Settings};
use ipnetwork::IpNetwork;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::announced::Announced;
use super::bfd::{Detector, Path};
use super::listener::Listener;
use super::services::ServiceAddresses;
use super::session::SessionTask;
use super::state::BgpState;
use crate::config::{Bgp, BgpPeer, Config};
use crate::core::State;
use crate::core::health::{Health, Verdict};
use crate::membership::Membership;
use crate::model::names::router_id_of;
use crate::overlay::Report;
use crate::status::BgpSession;

/// How long sessions wait for the API server to report the Services. It is less than the time for which peers keep the routes of a restarted
/// speaker.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of the daemon on which the announcements depend.
#[derive(Debug)]
pub(super) struct Inputs {
    /// Whether this node carries pod traffic. Otherwise, its routes are withdrawn.
    health: watch::Receiver<Health>,
    /// The programmed pod CIDRs and the underlay addresses.
    report: watch::Receiver<Report>,
    /// Whether the Node is cordoned.
    membership: watch::Receiver<Membership>,
    /// Whether the kernel has forwarded packets of pods before this process was started.
    has_restarted: bool,
    /// Whether pods can have addresses of this node's CIDRs: the bridge existed at the start, or the claim has been valid since. Until
    /// then, the CIDRs may belong to another node.
    may_have_pods: bool,
}

/// Maintains a session with each peer of the configuration.
pub(super) async fn run(
    config: Config,
    speaker: Bgp,
    mut inputs: Inputs,
    daemon: State,
) -> Infallible {
    let (speaker, unavailable_ports) = (&speaker, daemon.ports());
    let state = daemon.output::<BgpState>();
    let peers = speaker.peers_of(&config.node_name);
    state.send_modify(|state| {
        state.sessions = peers.iter().map(|peer| BgpSession::new(peer)).collect();
    });
    let mut tasks = JoinSet::new();
    let mut services = daemon.watch::<ServiceAddresses>();
    let (announced_out, announced) = watch::channel(Announced::default());
    let mut timeout = pin!(sleep(SERVICES_TIMEOUT));
    let mut has_services = !speaker.has_services();
    while announced.borrow().prefixes.is_empty() || !has_services {
        tokio::select! {
            () = inputs.changed(&mut services) => {}
            () = &mut timeout, if !has_services => has_services = true,
        }
        has_services |= services.borrow().addresses.is_some();
        inputs.publish(speaker, &services, &state, &announced_out);
    }
    let own_ipv4 = announced.borrow().next_hops.iter().find_map(|ip| match ip {
        IpAddr::V4(ip) => Some(*ip),
        IpAddr::V6(_) => None,
    });
    let router_id = speaker.router_id.or(own_ipv4);
    let router_id = router_id.unwrap_or_else(|| router_id_of(&config.node_name));

    let (listening_out, listening) = watch::channel(Vec::new());
    let mut passive = BTreeMap::new();
    let mut paths = Vec::new();
    for (index, peer) in peers.into_iter().enumerate() {
        let (incoming_out, incoming) = mpsc::channel(1);
        if peer.passive {
            passive.insert(peer.address, (peer.clone(), incoming_out));
        }
        let (path_out, path) = watch::channel(None);
        paths.extend(Path::new(peer, &config.node_name, path_out));
        let settings = settings(speaker.asn, router_id, peer);
        let task = SessionTask {
            session: Session::new(settings, inputs.has_restarted, Instant::now().into_std()),
            peer: peer.clone(),
            index,
            announced: announced.clone(),
            incoming,
            listening: listening.clone(),
            path,
            state: state.clone(),
        };
        tasks.spawn(task.run());
    }
    for family in Family::ALL {
        let listener = Listener::new(&passive, family, listening_out.clone());
        let ports = unavailable_ports.clone();
        if let Some(listener) = listener {
            tasks.spawn(async move { listener.run(&ports).await });
        }
        let detector = Detector {
            paths: paths
                .extract_if(.., |path| path.family() == family)
                .collect(),
            family,
        };
        if !detector.paths.is_empty() {
            let ports = unavailable_ports.clone();
            tasks.spawn(async move { detector.run(&ports).await });
        }
    }
    loop {
        inputs.changed(&mut services).await;
        inputs.publish(speaker, &services, &state, &announced_out);
    }
}

impl Inputs {
    pub fn new(config: &Config, state: &State) -> Self {
        Self {
            health: state.watch(),
            report: state.watch(),
            membership: state.watch(),
            has_restarted: crate::cni::has_restarted(config),
            may_have_pods: netlink::Handle::new()
                .and_then(|mut handle| handle.link(&config.bridge))
                .is_ok_and(|bridge| bridge.is_some()),
        }
    }

    /// Returns after a change.
    async fn changed(&mut self, services: &mut watch::Receiver<ServiceAddresses>) {
        tokio::select! {
            Ok(()) = self.health.changed() => {}
            Ok(()) = self.report.changed() => {}
            Ok(()) = self.membership.changed() => {}
            Ok(()) = services.changed() => {}
            // The other tasks have ended.
            else => pending().await,
        }
    }

    fn publish(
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
        let has_services = !(membership.is_cordoned && speaker.withdraw_if_cordoned);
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
            next_hops: match &report.underlay {
                Some(underlay) => underlay.endpoints.clone(),
                None => out.borrow().next_hops.clone(),
            },
        };
        crate::core::publish(out, new);
    }
}

fn settings(asn: u32, router_id: Ipv4Addr, peer: &BgpPeer) -> Settings {
    Settings {
        asn: peer.local_asn.unwrap_or(asn),
        peer_asn: peer.asn,
        router_id,
        hold_time: peer.hold_seconds,
        restart_time: peer.restart_seconds,
        is_passive: peer.passive,
        local_preference: peer.local_preference,
        med: peer.med,
        communities: peer.communities.clone(),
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

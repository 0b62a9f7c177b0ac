//! Starts the tasks of all peers.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use base::IpFamily;
use bgp::Session;
use node_api::config::{Bgp, Config};
use node_api::names::router_id_of;
use node_api::status::BgpSession;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::announced::Announced;
use super::bfd::{Detector, Path};
use super::connection::now;
use super::inputs::Inputs;
use super::listener::Listener;
use super::records::RecordStore;
use super::services::ServiceAddresses;
use super::session::{SessionTask, settings};
use super::shutdown::Shutdown;
use super::state::BgpState;
use crate::core::State;
use crate::system::addresses;

/// How long sessions wait for the API server to report the Services, at most.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(30);

/// The peers of the configuration, and what their tasks share.
pub(super) struct Speaker {
    pub config: Config,
    pub bgp: Bgp,
    pub daemon: State,
    pub inputs: Inputs,
    pub records: Arc<RecordStore>,
    pub shutdown: Shutdown,
    /// Whether an earlier daemon has run since the boot.
    pub has_restarted: bool,
}

impl Speaker {
    /// Maintains a session with each peer.
    pub async fn run(mut self) -> Infallible {
        let (bgp, state) = (self.bgp.clone(), self.daemon.output::<BgpState>());
        let peers = bgp.peers_of(&self.config.node_name);
        state.send_modify(|state| {
            state.sessions = peers.iter().map(|peer| BgpSession::new(peer)).collect();
        });
        let mut tasks = JoinSet::new();
        let (addresses_out, mut addresses) = watch::channel(Vec::new());
        tasks.spawn(async { match addresses::run(addresses_out).await {} });

        // BFD starts at once, because the peer may be waiting for it.
        let (mut paths, mut channels) = (Vec::new(), Vec::new());
        for peer in &peers {
            let (path_out, path) = watch::channel(None);
            let local = watch::Sender::new(None);
            if peer.bfd_milliseconds.is_some() || self.records.watch().borrow().has_bfd(peer) {
                let name = &self.config.node_name;
                paths.push(Path::new(peer, name, local.subscribe(), path_out));
            }
            channels.push((path, local));
        }
        for family in IpFamily::ALL {
            let paths = paths
                .extract_if(.., |path| path.family() == family)
                .collect();
            let detector = Detector {
                paths,
                family,
                shutdown: self.shutdown.clone(),
            };
            tasks.spawn(detector.run(self.daemon.ports()));
        }

        let mut services = self.daemon.watch::<ServiceAddresses>();
        let announced = watch::Sender::default();
        self.wait_for_routes(&mut services, &announced).await;
        let _ = addresses.changed().await;
        let router_id = self.router_id(&announced.borrow());
        let (listening_out, listening) = watch::channel(Vec::new());
        let mut passive = Vec::new();
        for (index, (peer, (path, local))) in peers.into_iter().zip(channels).enumerate() {
            let (incoming_out, incoming) = mpsc::channel(1);
            if peer.passive {
                passive.push((peer.clone(), incoming_out));
            }
            let record = self.records.get(index);
            let settings = settings(bgp.asn, router_id, peer, record.as_ref());
            let task = SessionTask {
                session: Session::new(settings, self.has_restarted || record.is_some(), now()),
                peer: peer.clone(),
                asn: bgp.asn,
                router_id,
                index,
                announced: announced.subscribe(),
                addresses: addresses.clone(),
                incoming,
                listening: listening.clone(),
                path,
                local,
                state: state.clone(),
                records: Arc::clone(&self.records),
            };
            tasks.spawn(task.run(self.daemon.exit_guard(), self.shutdown.clone()));
        }
        for family in IpFamily::ALL {
            if let Some(listener) = Listener::new(&passive, family, listening_out.clone()) {
                let ports = self.daemon.ports();
                tasks.spawn(async move { match listener.run(&ports).await {} });
            }
        }
        state.send_modify(|state| state.has_started = true);
        loop {
            self.inputs.changed(&mut services).await;
            self.inputs.publish(&bgp, &services, &state, &announced);
        }
    }

    /// Returns when all routes are known, or when the peers would soon remove those of the previous daemon.
    async fn wait_for_routes(
        &mut self,
        services: &mut watch::Receiver<ServiceAddresses>,
        announced: &watch::Sender<Announced>,
    ) {
        let peers = self.bgp.peers_of(&self.config.node_name).into_iter();
        let limits = peers
            .filter(|peer| peer.restart_seconds > 0)
            .map(|peer| Duration::from_secs(peer.restart_seconds.into()) / 2);
        let mut timeout = pin!(sleep(limits.fold(SERVICES_TIMEOUT, Duration::min)));
        let mut has_services = !self.bgp.has_services();
        while announced.borrow().prefixes.is_empty() || !has_services {
            tokio::select! {
                () = self.inputs.changed(services) => {}
                () = &mut timeout, if !has_services => has_services = true,
            }
            has_services |= services.borrow().addresses.is_some();
            self.inputs
                .publish(&self.bgp, services, &self.daemon.output(), announced);
        }
    }

    fn router_id(&self, announced: &Announced) -> Ipv4Addr {
        let own = announced.endpoints.iter().find_map(|ip| match ip {
            IpAddr::V4(ip) => Some(*ip),
            IpAddr::V6(_) => None,
        });
        let router_id = self.bgp.router_id.or(own);
        router_id.unwrap_or_else(|| router_id_of(&self.config.node_name))
    }
}

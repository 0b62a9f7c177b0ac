//! Starts the BGP tasks: BFD first, then the sessions and listeners once the routes are known.
//! After that, forwards each route change to the sessions.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use base::IpFamily;
use bgp::{BfdState, Session};
use node_api::config::{Bgp, BgpPeer, Config};
use node_api::names::router_id_of;
use node_api::status::BgpSession;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::announced::Announced;
use super::bfd::{BfdPath, Detector};
use super::connection::now;
use super::inputs::AnnouncementInputs;
use super::listener::Listener;
use super::records::RecordStore;
use super::services::ServiceAddresses;
use super::session::{SessionTask, settings};
use super::shutdown::Shutdown;
use super::state::BgpState;
use crate::core::State;
use crate::system::addresses;

/// The longest that sessions wait for the API server to report the Services.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(30);

/// The configured peers and the state that their tasks share.
pub(super) struct Speaker {
    pub config: Config,
    pub bgp: Bgp,
    pub daemon: State,
    pub inputs: AnnouncementInputs,
    pub records: Arc<RecordStore>,
    pub shutdown: Shutdown,
    /// Whether a previous daemon has run since boot.
    pub has_restarted: bool,
}

/// A BGP session's ends of its channels to and from BFD.
struct BfdChannels {
    /// Receives the state of the BFD session.
    path: watch::Receiver<Option<BfdState>>,
    /// Tells BFD this node's end of the BGP connection.
    local: watch::Sender<Option<SocketAddr>>,
}

impl Speaker {
    /// Maintains a session with each peer.
    pub async fn run(mut self) -> Infallible {
        let bgp = self.bgp.clone();
        let state = self.daemon.output::<BgpState>();
        let peers = bgp.peers_of(&self.config.node_name);
        state.send_modify(|state| {
            state.sessions = peers.iter().map(|peer| BgpSession::new(peer)).collect();
        });
        let mut tasks = JoinSet::new();
        let (addresses_out, mut addresses) = watch::channel(Vec::new());
        tasks.spawn(async { match addresses::run(addresses_out).await {} });

        // BFD starts at once, because the peer may be waiting for it.
        let channels = self.start_bfd(&peers, &mut tasks);

        let mut services = self.daemon.watch::<ServiceAddresses>();
        let announced = watch::Sender::default();
        self.wait_for_routes(&mut services, &announced).await;
        // Waits for the first list of addresses. The channel cannot close, because its task never
        // ends.
        let _ = addresses.changed().await;
        let router_id = self.router_id(&announced.borrow());
        let (listening_out, listening) = watch::channel(Vec::new());
        let mut passive = Vec::new();
        for (index, (peer, bfd)) in peers.into_iter().zip(channels).enumerate() {
            let (incoming_out, incoming) = mpsc::channel(1);
            if peer.passive {
                passive.push((peer.clone(), incoming_out));
            }
            let record = self.records.get(index);
            let settings = settings(bgp.asn, router_id, peer, record.as_ref());
            let has_restarted = self.has_restarted || record.is_some();
            let task = SessionTask {
                session: Session::new(settings, has_restarted, now()),
                peer: peer.clone(),
                asn: bgp.asn,
                router_id,
                index,
                announced: announced.subscribe(),
                addresses: addresses.clone(),
                incoming,
                listening: listening.clone(),
                path: bfd.path,
                local: bfd.local,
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

    /// Starts the detectors for peers that are configured for BFD or have a BFD session from a
    /// previous daemon. Returns channels for each of `peers`.
    fn start_bfd(&self, peers: &[&BgpPeer], tasks: &mut JoinSet<()>) -> Vec<BfdChannels> {
        let mut paths = Vec::new();
        let mut channels = Vec::new();
        for peer in peers {
            let (path_out, path) = watch::channel(None);
            let local = watch::Sender::new(None);
            if peer.bfd_milliseconds.is_some() || self.records.watch().borrow().has_bfd(peer) {
                let name = &self.config.node_name;
                paths.push(BfdPath::new(peer, name, local.subscribe(), path_out));
            }
            channels.push(BfdChannels { path, local });
        }
        for family in IpFamily::ALL {
            let detector = Detector {
                paths: paths
                    .extract_if(.., |path| path.family() == family)
                    .collect(),
                family,
                shutdown: self.shutdown.clone(),
            };
            tasks.spawn(detector.run(self.daemon.ports()));
        }
        channels
    }

    /// Waits until the pod CIDRs and Service addresses are known. Gives up on the Services before
    /// the peers would expire the previous daemon's routes.
    async fn wait_for_routes(
        &mut self,
        services: &mut watch::Receiver<ServiceAddresses>,
        announced: &watch::Sender<Announced>,
    ) {
        // Half of a peer's restart time is left for establishing the session.
        let patience = self
            .bgp
            .peers_of(&self.config.node_name)
            .into_iter()
            .filter(|peer| peer.restart_seconds > 0)
            .map(|peer| Duration::from_secs(peer.restart_seconds.into()) / 2)
            .fold(SERVICES_TIMEOUT, Duration::min);
        let mut timeout = pin!(sleep(patience));
        let mut awaits_services = self.bgp.has_services();
        while announced.borrow().prefixes.is_empty() || awaits_services {
            tokio::select! {
                () = self.inputs.changed(services) => {}
                () = &mut timeout, if awaits_services => awaits_services = false,
            }
            if services.borrow().addresses.is_some() {
                awaits_services = false;
            }
            self.inputs
                .publish(&self.bgp, services, &self.daemon.output(), announced);
        }
    }

    /// The configured router id, else the node's IPv4 endpoint, else an id that is derived from the
    /// node's name.
    fn router_id(&self, announced: &Announced) -> Ipv4Addr {
        let own = announced.endpoints.iter().find_map(|ip| match ip {
            IpAddr::V4(ip) => Some(*ip),
            IpAddr::V6(_) => None,
        });
        let router_id = self.bgp.router_id.or(own);
        router_id.unwrap_or_else(|| router_id_of(&self.config.node_name))
    }
}

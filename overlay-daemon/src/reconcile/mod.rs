//! The reconciler: one thread that compares the kernel state with the desired state and writes the differences.
//!
//! Its input is the current set of nodes ([`ReconcilerInput`]), its output a [`Report`]. [`plan`] and [`diff`] are pure
//! functions.

pub mod closure;
pub mod diff;
pub mod firewall;
mod first_handshakes;
mod kernel_events;
pub mod observed;
pub mod plan;
pub mod sysctls;
pub mod tunnel_state;
pub mod tunnels;
pub mod underlay;
mod worker;

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;

use ipnetwork::IpNetwork;
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::watch;

use self::plan::Peers;
use self::tunnels::OwnKeys;
use self::underlay::{ProbeFindings, Underlay};
use self::worker::Worker;
use crate::config::Config;
use crate::model::view::View;
use crate::model::{Node, Problem, TunnelKeys};

/// Upper bounds in seconds: a pass over one peer takes less than a millisecond, one over 5,000 peers about 0.1 s.
const PASS_BUCKETS: [f64; 9] = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.05, 0.1, 0.5, 2.5];

/// What the desired state is computed from.
#[derive(Clone, Debug)]
pub struct ReconcilerInput {
    /// The number of the membership change that caused this input, for the log.
    pub revision: u64,
    /// This node. Its endpoints are not used: the reconciler reads them from the kernel.
    pub own: Node,
    /// All nodes. `None` while they are unknown; until then the reconciler does not write.
    pub view: Option<Arc<View>>,
    /// Whether the view contains every node. After its start, a membership source needs time to learn about all nodes;
    /// until then the reconciler does not delete kernel objects.
    pub is_complete: bool,
    /// See [`Underlay::findings`].
    pub findings: Arc<ProbeFindings>,
    /// The keys of this node's WireGuard devices; `None` if encryption is off.
    pub tunnel_keys: Option<OwnKeys>,
}

/// The result of the passes so far.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The uplink and its addresses; `None` while there is no usable uplink.
    pub underlay: Option<Underlay>,
    /// How each peer is reached, by name.
    pub peers: Arc<Peers>,
    /// The keys of the WireGuard devices in the last pass.
    pub tunnel_keys: Option<TunnelKeys>,
    /// Whether a handshake with a peer is missing, for each WireGuard device.
    pub lacks_handshakes: [bool; 2],
    /// Whether a peer is replacing its WireGuard key.
    pub has_rotating_peer: bool,
    /// A hash of the WireGuard keys of all nodes.
    pub keys_hash: u64,
    /// Why WireGuard devices do not use the configured ports.
    pub replaced_tunnel_ports: Vec<String>,
    /// What prevented the last pass from reaching the desired state.
    pub problems: Vec<Problem>,
    /// Why the VXLAN devices do not use the configured port, if so.
    pub replaced_port: Option<String>,
    /// This node's pod CIDRs in the last pass that reached the desired state. `None` before the first such pass.
    pub programmed_cidrs: Option<Vec<IpNetwork>>,
    /// The number of passes.
    pub passes: u64,
    /// The number of changed kernel objects.
    pub writes: u64,
    /// The same by kind of object.
    pub changes: BTreeMap<&'static str, u64>,
    /// How long the passes took.
    pub pass_durations: PassDurations,
}

/// A histogram of durations in seconds. Clones share their content.
#[derive(Clone, Debug)]
pub struct PassDurations(pub Histogram);

impl Default for PassDurations {
    fn default() -> Self {
        Self(Histogram::new(PASS_BUCKETS))
    }
}

/// The handle of the reconciler's thread.
#[derive(Debug)]
pub struct Reconciler {
    inputs: watch::Sender<Option<ReconcilerInput>>,
    wake: UnixStream,
}

impl Reconciler {
    /// Starts the thread in the network namespace of the caller. It does not access the kernel before the first input.
    ///
    /// # Errors
    /// If the sockets or the thread cannot be created.
    pub fn start(config: Config) -> Result<(Self, watch::Receiver<Report>), Problem> {
        let cannot_start =
            |error: std::io::Error| Problem::new("reconciler", format!("cannot start: {error}"));
        let (wake, woken) = UnixStream::pair().map_err(cannot_start)?;
        for end in [&wake, &woken] {
            end.set_nonblocking(true).map_err(cannot_start)?;
        }
        let (inputs, receiver) = watch::channel(None);
        let (reports, report) = watch::channel(Report::default());
        let mut worker = Worker::new(config, woken, receiver, reports)
            .map_err(|error| netlink_problem(&error))?;
        thread::Builder::new()
            .name("netlink".into())
            .spawn(move || worker.run())
            .map_err(cannot_start)?;
        Ok((Self { inputs, wake }, report))
    }

    /// Replaces the input. Only the last input is processed.
    pub fn send(&self, input: ReconcilerInput) {
        self.inputs.send_replace(Some(input));
        // This fails if the socket is full, so that the thread wakes up anyway, or if the thread has ended.
        let _ = (&self.wake).write(&[1]);
    }
}

/// An error of the kernel with its remedy.
pub fn netlink_problem(error: &netlink::Error) -> Problem {
    use nix::errno::Errno;
    let problem = Problem::new("kernel", error);
    match error.errno() {
        Some(Errno::EPERM | Errno::EACCES) => {
            problem.with_remedy("run as root, or with CAP_NET_ADMIN")
        }
        Some(Errno::EOPNOTSUPP) => {
            problem.with_remedy("the kernel lacks this feature; try `modprobe vxlan`")
        }
        Some(Errno::EEXIST) => problem
            .with_remedy("another program created this object: remove it, or change its metric"),
        _ => problem,
    }
}

//! `heddle daemon`: starts the tasks and connects them.
//!
//! ```text
//! membership ──set of nodes──▶ reconciler (own thread) ──report──▶ conflist, probes, API
//!     ▲                                                    │
//!     └───────────── this node's underlay addresses ───────┘
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use netlink::{Handle, RouteFilter};
use nix::fcntl::OFlag;
use nix::sys::resource::{Resource, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tracing::{debug, info, warn};

use crate::api::events::{EventDetails, EventKind, EventLog};
use crate::api::state::DaemonState;
use crate::api::{http, status_diff, summaries};
use crate::config::{Config, Encryption};
use crate::dataplane::drops::DropCounters;
use crate::dataplane::fast_path::{self, RecordedPaths};
use crate::dataplane::probe::{self, ProbeTable};
use crate::dataplane::tunnel_counters::{self, TunnelCounters};
use crate::dataplane::{bgp, connection_limit};
use crate::membership::{self, Inputs, Membership, RequestCounts};
use crate::model::names::{PROTOCOL, vtep_mac};
use crate::model::view::{View, ViewTracker};
use crate::model::{Health, Node, Problem, Severity};
use crate::node::conflist::Conflist;
use crate::node::encryption::{self, KeyChannels};
use crate::node::ports::UnavailablePorts;
use crate::node::readiness::HealthTracker;
use crate::node::status_file::StatusFile;
use crate::node::{key, paths, plugin_calls};
use crate::policy::{self, Announcements, Enforcer};
use crate::reconcile::tunnels::OwnKeys;
use crate::reconcile::underlay::{ProbeFindings, Underlay};
use crate::reconcile::{Reconciler, ReconcilerInput, Report, closure, netlink_problem};
use crate::system::{service_manager, ticks};

/// The interval at which the conflist and the status file are checked without another reason.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// New pods to be announced, and announcements to be verified.
const MAX_QUEUED_ANNOUNCEMENTS: usize = 256;
const MAX_QUEUED_SUMMARY_QUERIES: usize = 16;

/// Why the daemon cannot start or continue.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration conflicts with the network of this host.
    #[error("{0}")]
    Configuration(Problem),
    /// Something is missing on this host: privileges, a port, a kernel feature, disk space.
    #[error("{0}")]
    Host(Problem),
}

/// Runs the daemon until SIGTERM or SIGINT. The kernel objects, the conflist and the claim stay in place.
///
/// # Errors
/// If the daemon cannot start or continue.
pub async fn run(mut config: Config) -> Result<(), Error> {
    // The memory contains keys. Lowering this limit does not fail.
    let _ = setrlimit(Resource::RLIMIT_CORE, 0, 0);
    paths::check_directories(&config).map_err(Error::Host)?;
    paths::check_credentials(&config).map_err(Error::Host)?;
    let _lock = lock(&config)?;
    check_routes(&config)?;
    match closure::apply_at_start(&config) {
        Err(error) if config.encryption == Encryption::Required => {
            return Err(Error::Host(netlink_problem(&error)));
        }
        Err(error) => warn!(%error, "cannot remove the barriers for unencrypted packets"),
        Ok(_) => {}
    }
    encryption::check_kernel(&mut config).map_err(Error::Configuration)?;
    let keys = encryption::load_keys(&config).map_err(Error::Host)?;
    let (public_keys_out, public_keys) = watch::channel(keys.as_ref().map(OwnKeys::public));
    let (tunnel_keys_out, tunnel_keys) = watch::channel(keys);
    let (rotations_out, rotations) = mpsc::channel(1);
    let paths = RecordedPaths::default();
    let fast_path = fast_path::start(&mut config, &paths).map_err(Error::Host)?;
    let (reconciler, report) = Reconciler::start(config.clone()).map_err(Error::Host)?;
    connection_limit::start(&config, report.clone()).map_err(Error::Host)?;
    let (new_pods_out, new_pods) = mpsc::channel(MAX_QUEUED_ANNOUNCEMENTS);
    let (datagrams_out, datagrams) = mpsc::channel(MAX_QUEUED_ANNOUNCEMENTS);
    let (queries_out, queries) = mpsc::channel(MAX_QUEUED_SUMMARY_QUERIES);
    let enforcer = Enforcer::start(&config, paths, new_pods_out).map_err(Error::Host)?;
    let key = config.network_policy.then(|| key::load(&config));
    let key = key.and_then(|key| key.inspect_err(|problem| warn!("{problem}")).ok());
    let announcements = Announcements {
        key: key.clone(),
        new_pods,
        datagrams,
    };
    let (endpoints_out, endpoints) = watch::channel(Vec::new());
    let (membership_out, membership) = watch::channel(Membership::default());
    let (probes_out, probes) = watch::channel(ProbeTable::default());
    let no_pass = Problem::new("conflist", "not written yet: the daemon is starting");
    let (conflist_out, conflist) = watch::channel(Err(no_pass));
    let (health_out, health) = watch::channel(Health::default());
    let (commands_out, commands) = mpsc::channel(8);
    let (reachable_out, reachable) = watch::channel(BTreeSet::new());
    let (counters_out, gossip_counters) = watch::channel(gossip::Counters::default());
    let etcd_requests = RequestCounts::default();
    let (tunnel_counters_out, tunnel_counters) = watch::channel(TunnelCounters::default());
    let plugin_calls = plugin_calls::new_durations();
    let unavailable_ports = UnavailablePorts::default();
    let (bgp_out, bgp_state) = watch::channel(bgp::BgpState::default());
    let notifying = service_manager::report_health(programmed(report.clone()), health.clone());
    let announcer = bgp::Inputs {
        health: health.clone(),
        report: report.clone(),
        membership: membership.clone(),
        has_restarted: StatusFile::new(&config).path().is_file(),
    };
    let events = EventLog::default();
    let state = DaemonState {
        node: config.node_name.clone(),
        network: config.network.clone(),
        membership: membership.clone(),
        report: report.clone(),
        probes: probes.clone(),
        gossip_counters,
        etcd_requests: etcd_requests.clone(),
        conflist,
        fast_path,
        plugin_calls: plugin_calls.clone(),
        unavailable_ports: unavailable_ports.clone(),
        drops: DropCounters::default(),
        enforcer: enforcer.clone(),
        bgp: bgp_state,
        events: events.clone(),
        commands: commands_out,
        encryption: config.encryption,
        wireguard_port: config.wireguard_port,
        rotations: rotations_out,
        tunnel_counters,
    };
    // The reconciler reads the underlay addresses, which the membership source needs, only after its first input.
    let first_input = reconciler_input(
        &config,
        &membership.borrow(),
        (None, Arc::default()),
        tunnel_keys.borrow().clone(),
        0,
    );
    reconciler.send(first_input);
    let membership_task = membership::run(Inputs {
        config: config.clone(),
        key: key.map(|key| key.public()),
        tunnel_keys: public_keys,
        endpoints,
        health,
        reachable,
        commands,
        gossip_counters: counters_out,
        etcd_requests,
        out: membership_out,
    });
    let coordinator = Coordinator {
        config: config.clone(),
        reconciler,
        conflist: Conflist::new(&config),
        status_file: StatusFile::new(&config),
        endpoints_out,
        conflist_out,
        health_out,
        reachable_out,
        events: events.clone(),
    };
    let key_channels = KeyChannels {
        own: tunnel_keys_out,
        public: public_keys_out,
    };
    record_start(&config, &events);
    // These are separate tasks, so that a membership change does not wait until `select!` has polled all other futures.
    let mut tasks = JoinSet::new();
    tasks.spawn(membership_task);
    let coordinating = coordinator.run(membership.clone(), report.clone(), probes, tunnel_keys);
    tasks.spawn(coordinating.map(Ok));
    tokio::select! {
        Some(ended) = tasks.join_next() => ended.unwrap_or_else(|error| Err(Problem::new("daemon", error))).map_err(Error::Host),
        never = bgp::run(&config, announcer, &unavailable_ports, bgp_out) => match never {},
        never = probe::run(config.clone(), unavailable_ports.clone(), report.clone(), probes_out, datagrams_out, queries_out) => match never {},
        result = policy::run(&config, &enforcer, membership.clone(), report.clone(), announcements) => result.map_err(Error::Host),
        result = http::serve(&config, state.clone()) => result.map_err(Error::Host),
        never = encryption::replace_keys(&config, key_channels, report.clone(), rotations) => match never {},
        never = notifying => match never {},
        () = tunnel_counters::run(&config, tunnel_counters_out) => Ok(()),
        () = plugin_calls::run(&config, plugin_calls) => Ok(()),
        () = state.drops.run() => Ok(()),
        () = status_diff::run(state.clone()) => Ok(()),
        () = summaries::run(state.clone(), queries) => Ok(()),
        signal = termination_signal() => {
            info!(signal = signal?, "exiting: pods keep their connectivity");
            Ok(())
        }
    }
}

/// Waits until the kernel has the objects for this node's pod CIDRs. After a reboot, the conflist exists before them.
async fn programmed(mut report: watch::Receiver<Report>) {
    let has_cidrs = |report: &Report| report.programmed_cidrs.iter().flatten().next().is_some();
    drop(report.wait_for(has_cidrs).await);
}

async fn termination_signal() -> Result<&'static str, Error> {
    let failed = |error: std::io::Error| Error::Host(Problem::new("signal handler", error));
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    Ok(tokio::select! {
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    })
}

fn record_start(config: &Config, events: &EventLog) {
    events.record(EventDetails {
        kind: EventKind::Daemon,
        severity: Severity::Ok,
        object: config.node_name.clone(),
        text: format!("heddle {} started", env!("CARGO_PKG_VERSION")),
        remedy: None,
    });
    if let Some(file) = &config.exposed {
        let file = file.display().to_string();
        events.record(EventDetails {
            kind: EventKind::Daemon,
            severity: Severity::Error,
            text: "it contains secrets, but other users can read or change it".into(),
            remedy: Some(format!(
                "chown root {file} && chmod 600 {file}, and replace the secrets in it if others use this host"
            )),
            object: file,
        });
    }
}

/// Only one daemon can use a run directory.
///
/// Processes without privileges must not be able to open the file: flock(2) requires no write access, so they could keep the
/// daemon from starting.
fn lock(config: &Config) -> Result<File, Error> {
    let path = config.run_dir.join("lock");
    let failed = |error: std::io::Error| {
        let problem = Problem::new(path.display(), format!("cannot lock the file: {error}"));
        Error::Host(problem.with_remedy("run as root, or set \"run_dir\""))
    };
    fs::create_dir_all(&config.run_dir).map_err(failed)?;
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags((OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits())
        .open(&path)
        .map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::Host(Problem::new(
            path.display(),
            "another heddle daemon is running and holds this lock",
        ))),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// Rejects cluster CIDRs that overlap the routes of the host, except for those of `previous_devices`.
fn check_routes(config: &Config) -> Result<(), Error> {
    let failed = |error: netlink::Error| Error::Host(netlink_problem(&error));
    let mut handle = Handle::new().map_err(failed)?;
    let endpoints = Underlay::find(&mut handle, config)
        .map(|underlay| underlay.endpoints)
        .unwrap_or_default();
    let links = handle.links().map_err(failed)?.into_iter();
    let expected = links
        .filter(|link| link.name == config.bridge || config.previous_devices.contains(&link.name));
    let expected: Vec<u32> = expected.map(|link| link.index).collect();
    let main = RouteFilter {
        table: Some(netlink::route::MAIN_TABLE),
        ..RouteFilter::default()
    };
    let routes = handle.routes(main).map_err(failed)?;
    let foreign = routes.iter().filter(|route| {
        let is_expected = route.dev.is_some_and(|dev| expected.contains(&dev));
        route.protocol != Some(PROTOCOL) && !is_expected
    });
    let foreign: Vec<_> = foreign.map(|route| route.dst).collect();
    config
        .validate_for_host(&endpoints, &foreign)
        .map_err(Error::Configuration)
}

/// The input that follows from the membership, with the view of its nodes once they are known.
fn reconciler_input(
    config: &Config,
    membership: &Membership,
    (view, findings): (Option<Arc<View>>, Arc<ProbeFindings>),
    tunnel_keys: Option<OwnKeys>,
    revision: u64,
) -> ReconcilerInput {
    let own = Node {
        name: config.node_name.clone(),
        endpoints: Vec::new(),
        vtep_mac: vtep_mac(&config.node_name),
        pod_cidrs: membership.own_cidrs.clone(),
        tunnel_keys: None,
    };
    ReconcilerInput {
        revision,
        own,
        view,
        is_complete: membership.is_settled,
        findings,
        tunnel_keys,
    }
}

/// Updates the findings, and returns whether they have changed.
fn update_findings(findings: &mut Arc<ProbeFindings>, probes: &ProbeTable) -> bool {
    let new = ProbeFindings {
        filtered: probes.filtered(),
        unreachable: probes.unreachable_endpoints().clone(),
    };
    let has_changed = **findings != new;
    if has_changed {
        *findings = Arc::new(new);
    }
    has_changed
}

/// Passes the results of one task to the others, and keeps the conflist and the status file up to date.
struct Coordinator {
    config: Config,
    reconciler: Reconciler,
    conflist: Conflist,
    status_file: StatusFile,
    endpoints_out: watch::Sender<Vec<IpAddr>>,
    conflist_out: watch::Sender<Result<String, Problem>>,
    health_out: watch::Sender<Health>,
    reachable_out: watch::Sender<BTreeSet<String>>,
    events: EventLog,
}

impl Coordinator {
    async fn run(
        self,
        mut membership: watch::Receiver<Membership>,
        mut report: watch::Receiver<Report>,
        mut probes: watch::Receiver<ProbeTable>,
        mut tunnel_keys: watch::Receiver<Option<OwnKeys>>,
    ) {
        let mut health_tracker = HealthTracker::default();
        let mut interval = ticks::every(FILE_CHECK_INTERVAL);
        let grace = Duration::from_secs(self.config.grace_seconds);
        let mut views = ViewTracker::new(self.config.cluster_cidrs.clone(), grace);
        let (mut view_expiry, mut write_problem) = (None, None);
        let mut findings = Arc::<ProbeFindings>::default();
        let mut revision = 0;
        loop {
            let mut has_changed = false;
            tokio::select! {
                Ok(()) = membership.changed() => has_changed = true,
                Ok(()) = tunnel_keys.changed() => has_changed = true,
                Ok(()) = report.changed() => {
                    self.publish_endpoints(report.borrow_and_update().underlay.as_ref());
                    views.prepare();
                }
                Ok(()) = probes.changed() => {
                    let probes = probes.borrow_and_update();
                    self.publish_reachable(&probes);
                    has_changed = update_findings(&mut findings, &probes);
                }
                _ = interval.tick() => {
                    has_changed = view_expiry.is_some_and(|expiry| expiry <= Instant::now());
                }
            }
            if has_changed {
                revision += 1;
                let membership = membership.borrow_and_update();
                debug!(
                    revision,
                    nodes = membership.nodes.len(),
                    "membership changed"
                );
                let now = Instant::now();
                let view = membership
                    .is_known
                    .then(|| views.update(&membership.nodes, &membership.rejected, now));
                view_expiry = views.next_expiry(now);
                let view = (view, Arc::clone(&findings));
                let keys = tunnel_keys.borrow_and_update().clone();
                let input = reconciler_input(&self.config, &membership, view, keys, revision);
                self.reconciler.send(input);
            }
            let conflist = self.update_conflist(&membership.borrow(), &report.borrow());
            let health = health_tracker.update(&membership.borrow(), &report.borrow(), &conflist);
            // The file is written before the other tasks are notified, so that the plugin never reports an older state than
            // the API.
            let is_file_outdated = *self.health_out.borrow() != health
                || write_problem.is_some()
                || !self.status_file.path().is_file();
            if is_file_outdated {
                let problem = self.status_file.write(&health).err();
                if problem != write_problem {
                    self.record_write_problem(problem.as_ref());
                    write_problem = problem;
                }
            }
            self.conflist_out.send_if_modified(|current| {
                std::mem::replace(current, conflist.clone()) != conflist
            });
            self.health_out
                .send_if_modified(|current| std::mem::replace(current, health.clone()) != health);
        }
    }

    /// A missing uplink does not change the published addresses, because nodes cannot communicate without one.
    fn publish_endpoints(&self, underlay: Option<&Underlay>) {
        let Some(underlay) = underlay else { return };
        self.endpoints_out.send_if_modified(|current| {
            let has_changed = *current != underlay.endpoints;
            if has_changed {
                current.clone_from(&underlay.endpoints);
            }
            has_changed
        });
    }

    /// Tells the membership source which peers answer probes.
    fn publish_reachable(&self, probes: &ProbeTable) {
        let reachable: BTreeSet<String> = probes.reachable().cloned().collect();
        self.reachable_out.send_if_modified(|current| {
            let has_changed = *current != reachable;
            *current = reachable;
            has_changed
        });
    }

    /// Writes, keeps or disables the conflist. Returns its path, or why there is none.
    fn update_conflist(&self, membership: &Membership, report: &Report) -> Result<String, Problem> {
        let path = self.conflist.path().display().to_string();
        if membership.own_cidrs.is_empty() {
            let cause = "not written yet: this node has no pod CIDR";
            return Err(Problem::new("conflist", cause));
        }
        if !membership.may_assign_addresses {
            if self.conflist.disable()? {
                let remedy = "`heddle status` shows the problem of its claim; the conflist is enabled again when it is solved";
                self.record_conflist(
                    Severity::Error,
                    "disabled: this node must not allocate addresses",
                    Some(remedy),
                );
            }
            let cause = "disabled: this node must not allocate addresses";
            return Err(Problem::new("conflist", cause));
        }
        let is_programmed = report.problems.is_empty()
            && report.programmed_cidrs.as_ref() == Some(&membership.own_cidrs);
        let Some(underlay) = report.underlay.as_ref().filter(|_| is_programmed) else {
            // An existing conflist stays: running pods are not affected, and the runtime needs it for DEL.
            return match self.conflist.exists() {
                true => Ok(path),
                false => Err(Problem::new(
                    "conflist",
                    "not written yet: the kernel state is incomplete",
                )),
            };
        };
        if self
            .conflist
            .write(&membership.own_cidrs, underlay.overlay_mtu())?
        {
            self.record_conflist(Severity::Ok, "written", None);
        }
        Ok(path)
    }

    fn record_conflist(&self, severity: Severity, text: &str, remedy: Option<&str>) {
        self.events.record(EventDetails {
            kind: EventKind::Conflist,
            severity,
            object: self.conflist.path().display().to_string(),
            text: text.to_owned(),
            remedy: remedy.map(str::to_owned),
        });
    }

    /// Records that the status file cannot be written, or that it can be written again.
    fn record_write_problem(&self, problem: Option<&Problem>) {
        let (severity, text) = match problem {
            Some(problem) => (
                Severity::Error,
                format!("{}: the plugin reports an outdated status", problem.cause),
            ),
            None => (Severity::Ok, "written again".to_owned()),
        };
        self.events.record(EventDetails {
            kind: EventKind::Problem,
            severity,
            object: self.status_file.path().display().to_string(),
            text,
            remedy: problem.and_then(|problem| problem.remedy.clone()),
        });
    }
}

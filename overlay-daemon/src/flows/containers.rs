//! Finds container names without the API server: from leases for local containers, and from the
//! `names` feature for remote ones.
//!
//! A *lease* is the file in which `host-local` records the owner of an address. It is named after
//! the address, and its modification time is the time of the assignment.

use std::collections::HashMap;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use cni::Attachment;
use cni::runtime::{CACHE_DIR, Runtime};
use flows::{Flow, Pod};
use ipam::NameStore;
use jiff::{SignedDuration, Timestamp};
use node_api::config::{Config, MembershipKind};
use node_host::leases;
use node_host::pod_name::PodName;
use policy::{Labels, Protocol, unknown_labels};
use tracing::debug;

use crate::core::State;
use crate::names::directory::Directory;
use crate::names::scope::ScopedName;

/// The length of a container id as runtimes print it.
const SHORT_ID: usize = 12;
/// The runtime stores the name after ADD, so a new lease may still get a name within this time.
const NAMING_TIME: SignedDuration = SignedDuration::from_secs(10);
/// After a container loses its lease, connections are still attributed to it for this long after
/// its last known one.
const AFTERLIFE: SignedDuration = SignedDuration::from_secs(1);
/// A container is forgotten after this long without a connection.
const UNUSED_LIFETIME: SignedDuration = SignedDuration::from_mins(10);

/// Looks up containers by address, and caches the local ones.
#[derive(Debug)]
pub(super) struct Containers {
    network: String,
    leases: PathBuf,
    /// Whether the containers are Kubernetes pods, whose labels only the API server knows.
    are_pods: bool,
    directory: Directory,
    known: HashMap<IpAddr, Container>,
    /// The lease times of the addresses looked up since the last [`Self::refresh`].
    lease_times: HashMap<IpAddr, Option<Timestamp>>,
}

#[derive(Debug)]
struct Container {
    pod: Arc<Pod>,
    leased: Timestamp,
    /// Whether `pod`'s name is final.
    is_final: bool,
    last_seen: Timestamp,
}

impl Containers {
    pub fn new(config: &Config, state: &State) -> Self {
        Self {
            network: config.network.clone(),
            leases: leases::directory(&config.network),
            are_pods: config.membership == MembershipKind::Kubernetes && !config.network_policy,
            directory: state.shared(),
            known: HashMap::new(),
            lease_times: HashMap::new(),
        }
    }

    /// Makes the next lookups check the leases again.
    pub fn refresh(&mut self) {
        self.lease_times = HashMap::new();
    }

    /// The currently leased addresses. Empty if the leases cannot be read, in which case listings
    /// lack the names of idle pods.
    pub fn addresses(&self) -> Vec<IpAddr> {
        match leases::leases(&self.network) {
            Ok(leases) => leases.iter().map(|lease| lease.address).collect(),
            Err(error) => {
                debug!(%error, "cannot list the leases for the names in flows");
                Vec::new()
            }
        }
    }

    /// When the address was leased, if it is. The result is cached until [`Self::refresh`].
    pub fn lease_time(&mut self, address: IpAddr) -> Option<Timestamp> {
        *self.lease_times.entry(address).or_insert_with(|| {
            // A missing file means that the address has no lease. Any other error only leaves a
            // flow without a name.
            let lease = fs::metadata(self.leases.join(address.to_string())).ok()?;
            lease.modified().ok()?.try_into().ok()
        })
    }

    /// The local container that had `address` at `time`. It is remembered for connections that are
    /// reported after its lease has ended.
    pub fn local(&mut self, address: IpAddr, time: Timestamp) -> Option<Arc<Pod>> {
        let is_first_lookup = !self.lease_times.contains_key(&address);
        // A lease can appear to be from the future if the clock was set back.
        let was_valid = |leased: &Timestamp| *leased <= time || *leased > Timestamp::now();
        let Some(leased) = self.lease_time(address).filter(was_valid) else {
            return self.previous_owner(address, time);
        };
        // Reread a container that may still get its name, once after each `refresh`. A different
        // lease time means a different container.
        let is_current =
            |known: &Container| known.leased == leased && (known.is_final || !is_first_lookup);
        if !self.known.get(&address).is_some_and(is_current) {
            self.known
                .retain(|_, known| time.duration_since(known.last_seen) < UNUSED_LIFETIME);
            self.known.insert(address, self.read(address, leased)?);
        }
        let known = self.known.get_mut(&address)?;
        known.last_seen = time;
        Some(known.pod.clone())
    }

    /// For an address whose lease is gone or is newer than `time`, returns the remembered container
    /// if it was seen shortly before `time`.
    fn previous_owner(&self, address: IpAddr, time: Timestamp) -> Option<Arc<Pod>> {
        let previous = self.known.get(&address)?;
        let is_alive =
            previous.leased <= time && time.duration_since(previous.last_seen) < AFTERLIFE;
        is_alive.then(|| previous.pod.clone())
    }

    /// Reads a lease's owner and its names. An unnamed container goes by its short id.
    fn read(&self, address: IpAddr, leased: Timestamp) -> Option<Container> {
        let lease = match ipam::read_lease(&self.leases, address) {
            Ok(lease) => lease?,
            Err(error) => {
                debug!(%error, %address, "cannot read a lease for the name in a flow");
                return None;
            }
        };
        // A lease has no owner if its file is empty, as after a power failure.
        let attachment = lease.owner?.0;
        let id = attachment.container_id.as_str();
        let names = self
            .names_of_runtime(&attachment)
            .or_else(|| self.names_of_lease(address));
        let now = Timestamp::now();
        let is_final = names.is_some() || now.duration_since(leased).abs() > NAMING_TIME;
        let (namespace, name) =
            names.unwrap_or_else(|| (None, id.chars().take(SHORT_ID).collect()));
        let labels = if self.are_pods {
            unknown_labels()
        } else {
            Labels::new()
        };
        let pod = Pod {
            uid: id.into(),
            namespace: namespace.map(Arc::from),
            labels: labels.into(),
            ..container(&name)
        };
        Some(Container {
            pod: pod.into(),
            leased,
            is_final,
            last_seen: now,
        })
    }

    /// Namespace and name in the runtime's cached result, as `heddle pods` shows them.
    fn names_of_runtime(&self, attachment: &Attachment) -> Option<(Option<String>, String)> {
        // We only read the cache, so no plugin directories are needed.
        let runtime = Runtime {
            path: Vec::new(),
            cache_dir: CACHE_DIR.into(),
        };
        let cached = runtime.attachment(&self.network, attachment)?;
        let name = PodName::of(&cached)?;
        Some((
            name.namespace().map(str::to_owned),
            name.without_namespace(),
        ))
    }

    /// The namespace and name stored by `host-local`. A pod's second name is `NAME.NAMESPACE`.
    fn names_of_lease(&self, address: IpAddr) -> Option<(Option<String>, String)> {
        let names = NameStore::new(&self.leases)
            .read(address)
            .inspect_err(|error| debug!(%error, %address, "cannot read the names of a lease"))
            .ok()?;
        let mut names = names.into_iter();
        let name = names.next()?;
        let namespace = match names.next() {
            Some(second) if self.are_pods => {
                second.strip_prefix(&format!("{name}.")).map(str::to_owned)
            }
            _ => None,
        };
        Some((namespace, name))
    }

    /// See [`Content::allows_port`](crate::names::directory::Content::allows_port).
    pub fn allows_port(&self, flow: &Flow) -> Option<bool> {
        let port = Protocol::from_number(flow.protocol).zip(flow.port);
        let directory = self.directory.read();
        directory.allows_port(flow.client.address, flow.server.address, port)
    }

    /// Looks up a container on another node, if that node publishes its name.
    pub fn remote(&self, node: &str, address: IpAddr) -> Option<Arc<Pod>> {
        let directory = self.directory.read();
        let entry = directory.index.get(node).filter(|entry| !entry.is_hidden)?;
        let is_its_name = |record: &names::Record| {
            record.address == address && record.origin == names::Origin::Container
        };
        let record = entry.table.records().find(is_its_name)?;
        // A published name can include a network, which flows do not show.
        Some(container(ScopedName::parse(record.name)?.name).into())
    }
}

/// A container for which only the name is known.
fn container(name: &str) -> Pod {
    Pod {
        uid: name.into(),
        namespace: None,
        name: name.into(),
        workload: None,
        labels: Arc::default(),
        ports: Arc::default(),
    }
}

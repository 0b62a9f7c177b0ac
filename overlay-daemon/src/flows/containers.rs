//! The names of containers without the API server: those of this node by their leases, and others by the feature `names`.

use std::collections::HashMap;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use cni::Attachment;
use cni::runtime::{CACHE_DIR, Runtime};
use flows::Pod;
use ipam::NameStore;
use jiff::{SignedDuration, Timestamp};
use node_api::config::{Config, MembershipKind};
use node_host::leases;
use node_host::pod_name::PodName;
use policy::{Labels, unknown_labels};

use crate::core::State;
use crate::names::directory::Directory;
use crate::names::scope::ScopedName;

/// The length of a container id as runtimes print it.
const SHORT_ID: usize = 12;
/// The runtime stores the name after ADD, so a lease may get one later within this time.
const NAMING_TIME: SignedDuration = SignedDuration::from_secs(10);
/// A container that has lost its lease still counts for connections within this time after its last known one.
const AFTERLIFE: SignedDuration = SignedDuration::from_secs(1);
const UNUSED_LIFETIME: SignedDuration = SignedDuration::from_mins(10);

#[derive(Debug)]
pub(super) struct Containers {
    network: String,
    leases: PathBuf,
    /// Whether they are pods of Kubernetes, whose labels only the API server knows.
    are_pods: bool,
    directory: Directory,
    known: HashMap<IpAddr, Container>,
    /// When the addresses were leased, as far as they were looked up since [`Self::refresh`].
    lease_times: HashMap<IpAddr, Option<Timestamp>>,
}

#[derive(Debug)]
struct Container {
    pod: Arc<Pod>,
    leased: Timestamp,
    /// Whether `pod` will not get another name.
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

    /// The addresses that are leased now.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let leases = leases::leases(&self.network).unwrap_or_default();
        leases.iter().map(|lease| lease.address).collect()
    }

    /// When the address was leased, if it is.
    pub fn lease_time(&mut self, address: IpAddr) -> Option<Timestamp> {
        *self.lease_times.entry(address).or_insert_with(|| {
            let lease = fs::metadata(self.leases.join(address.to_string())).ok()?;
            lease.modified().ok()?.try_into().ok()
        })
    }

    /// The container of this node that had the address at that time.
    pub fn local(&mut self, address: IpAddr, time: Timestamp) -> Option<Arc<Pod>> {
        let is_first_lookup = !self.lease_times.contains_key(&address);
        let leased = self.lease_time(address);
        // A lease is from the future after the clock was set back.
        let Some(leased) = leased.filter(|leased| *leased <= time || *leased > Timestamp::now())
        else {
            let previous = self.known.get(&address)?;
            let is_alive =
                previous.leased <= time && time.duration_since(previous.last_seen) < AFTERLIFE;
            return is_alive.then(|| previous.pod.clone());
        };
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

    fn read(&self, address: IpAddr, leased: Timestamp) -> Option<Container> {
        let attachment = ipam::read_lease(&self.leases, address).ok()??.owner?.0;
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
        let runtime = Runtime {
            path: Vec::new(),
            cache_dir: CACHE_DIR.into(),
        };
        let cached = runtime.attachments(&self.network);
        let name = PodName::of(cached.iter().find(|conf| conf.attachment == *attachment)?)?;
        Some((
            name.namespace().map(str::to_owned),
            name.without_namespace(),
        ))
    }

    /// Namespace and name that `host-local` has stored. The second name of a pod is `NAME.NAMESPACE`.
    fn names_of_lease(&self, address: IpAddr) -> Option<(Option<String>, String)> {
        let mut names = NameStore::new(&self.leases).read(address).ok()?.into_iter();
        let (name, second) = (names.next()?, names.next().filter(|_| self.are_pods));
        let namespace = second
            .and_then(|second| Some(second.strip_prefix(&name)?.strip_prefix('.')?.to_owned()));
        Some((namespace, name))
    }

    /// Whether the containers with these addresses are in a common network.
    pub fn share_network(&self, ends: [IpAddr; 2]) -> bool {
        let [one, other] = ends.map(|address| self.directory.read().networks(address));
        one.names().any(|name| other.contains(name))
    }

    /// The container of another node, if that node publishes its name.
    pub fn remote(&self, node: &str, address: IpAddr) -> Option<Arc<Pod>> {
        let directory = self.directory.read();
        let entry = directory.index.get(node).filter(|entry| !entry.is_hidden)?;
        let is_its_name = |record: &names::Record| {
            record.address == address && record.origin == names::Origin::Container
        };
        let record = entry.table.records().find(is_its_name)?;
        Some(container(ScopedName::parse(record.name)?.name).into())
    }
}

/// A container of which only the name is known.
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

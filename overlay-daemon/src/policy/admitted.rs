//! The addresses of admitted pods, which the plugins know before the API server does.
//!
//! The API server does not report the end of static pods or of pods outside Kubernetes, so these
//! last as long as their *leases*: the files in which `host-local` records each address's container
//! id. The caller must call `write` after `add_pod` and `add_others`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use cni::files::{self, Durability};
use node_api::Problem;
use node_host::leases::leases;
use node_host::state_file::{self, IfDamaged};
use policy::Pod;
use serde::{Deserialize, Serialize};
use tracing::{debug, warn};

use super::new_pod::NewPod;

/// Addresses that plugins have reported since the last boot. The file is on the tmpfs `/run`, so
/// that a reboot removes it with the pods.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AdmittedPods {
    #[serde(skip)]
    file: PathBuf,
    /// The name of the CNI network, which selects the leases.
    #[serde(skip)]
    network: String,
    #[serde(skip)]
    has_write_failed: bool,
    /// Keyed by UID. We can't rely on the pod's status, which has no address yet for a new pod and
    /// an old address for a restarted one.
    pub pods: BTreeMap<String, Vec<IpAddr>>,
    /// Addresses of pods outside Kubernetes, with the container id in their lease if they have one.
    others: BTreeMap<IpAddr, Option<String>>,
    /// The static pods among `pods`. They exist as long as their leases, whatever happens to their
    /// mirror pods.
    static_pods: BTreeMap<String, StaticPod>,
}

#[derive(Debug, Serialize, Deserialize)]
struct StaticPod {
    /// The pod as described by its last mirror pod.
    pod: Arc<Pod>,
    /// The container id in its leases, if it has any.
    owner: Option<String>,
}

impl AdmittedPods {
    /// Reads the pods saved by a previous daemon. If there is no file, policies were not enabled
    /// before, and all existing pods keep their connectivity until the API server has reported the
    /// policies.
    pub fn read(network: &str, file: PathBuf) -> Self {
        let stored = state_file::load(&file, IfDamaged::Ignore).unwrap_or_else(|| Self {
            others: known_lease_owners(network)
                .into_iter()
                .map(|(address, owner)| (address, Some(owner)))
                .collect(),
            ..Self::default()
        });
        Self {
            file,
            network: network.to_owned(),
            ..stored
        }
    }

    /// Whether our network is known to have no pods on this node, admitted or not.
    pub fn is_network_unused(&self) -> bool {
        self.pods.is_empty()
            && self.others.is_empty()
            && leases(&self.network).is_ok_and(|leases| leases.is_empty())
    }

    /// Adds a Kubernetes pod, and takes its addresses away from their previous owners.
    pub fn add_pod(&mut self, pod: NewPod) {
        self.take_from_pods(&pod.addresses);
        // The new sandbox has a different container id.
        self.static_pods.remove(&pod.uid);
        self.pods.insert(pod.uid, pod.addresses);
    }

    fn take_from_pods(&mut self, taken: &[IpAddr]) {
        for addresses in self.pods.values_mut() {
            addresses.retain(|address| !taken.contains(address));
        }
    }

    pub fn static_pod(&self, uid: &str) -> Option<&Arc<Pod>> {
        Some(&self.static_pods.get(uid)?.pod)
    }

    pub fn static_uids(&self) -> impl Iterator<Item = &str> {
        self.static_pods.keys().map(String::as_str)
    }

    /// Stores the description of a static pod, if it has been admitted.
    pub fn set_static_pod(&mut self, pod: &Pod) {
        let Some(address) = self.pods.get(&*pod.uid).and_then(|all| all.first()) else {
            return;
        };
        // A mirror pod's status may describe an earlier sandbox.
        let pod = Arc::new(Pod {
            addresses: Vec::new(),
            has_ended: false,
            ..pod.clone()
        });
        // Read the container id only once per sandbox: later, the lease may belong to another
        // container.
        let owner = match self.static_pods.get(&*pod.uid) {
            Some(stored) if stored.pod == pod => return,
            Some(stored) => stored.owner.clone(),
            None => known_lease_owners(&self.network).remove(address),
        };
        self.static_pods
            .insert(pod.uid.to_string(), StaticPod { pod, owner });
        self.write();
    }

    /// The addresses of pods outside Kubernetes, sorted.
    pub fn others(&self) -> impl Iterator<Item = &IpAddr> + Clone {
        self.others.keys()
    }

    /// Adds the addresses of a pod outside Kubernetes, and takes them from their previous owners.
    pub fn add_others(&mut self, addresses: &[IpAddr]) {
        self.take_from_pods(addresses);
        let owners = known_lease_owners(&self.network);
        for address in addresses {
            self.others.insert(*address, owners.get(address).cloned());
        }
    }

    pub fn remove_others(&mut self, addresses: &[IpAddr]) {
        self.others
            .retain(|address, _| !addresses.contains(address));
    }

    /// Removes static pods and pods outside Kubernetes whose lease is gone or has changed owner.
    /// Returns the UIDs of the removed static pods.
    pub fn remove_released(&mut self) -> Vec<String> {
        if self.others.is_empty() && self.static_pods.is_empty() {
            return Vec::new();
        }
        // If the leases cannot be read, the pods keep their connectivity.
        let owners = match lease_owners(&self.network) {
            Ok(owners) => owners,
            Err(problem) => {
                debug!("cannot find out which pods have ended: {problem}");
                return Vec::new();
            }
        };
        // Without a recorded container id, a release cannot be detected.
        let is_leased = |address: &IpAddr, owner: &Option<String>| {
            owner.is_none() || owners.get(address) == owner.as_ref()
        };
        let count = self.others.len();
        self.others
            .retain(|address, owner| is_leased(address, owner));
        let mut ended = Vec::new();
        for (uid, pod) in &self.static_pods {
            let addresses = self.pods.entry(uid.clone()).or_default();
            addresses.retain(|address| is_leased(address, &pod.owner));
            if addresses.is_empty() {
                ended.push(uid.clone());
            }
        }
        for uid in &ended {
            self.static_pods.remove(uid);
        }
        if self.others.len() < count || !ended.is_empty() {
            self.write();
        }
        ended
    }

    /// Saves the pods for the next daemon. Only the first of consecutive failures is logged.
    pub fn write(&mut self) {
        let written = serde_json::to_vec(self)
            .map_err(std::io::Error::other)
            .and_then(|content| files::replace(&self.file, &content, 0o600, Durability::None));
        if let Err(error) = &written
            && !self.has_write_failed
        {
            warn!(file = %self.file.display(), %error, "cannot store the addresses of new pods: they are unknown after a restart of the daemon");
        }
        self.has_write_failed = written.is_err();
    }

    pub fn repeat_failed_write(&mut self) {
        if self.has_write_failed {
            self.write();
        }
    }
}

/// Like [`lease_owners`], but logs any failure and returns an empty map. A pod that is admitted
/// without an owner is never considered released.
fn known_lease_owners(network: &str) -> BTreeMap<IpAddr, String> {
    lease_owners(network).unwrap_or_else(|problem| {
        warn!("cannot read the owners of the addresses of pods: {problem}");
        BTreeMap::new()
    })
}

/// The container id in each of this node's leases. It is empty if the lease has no owner.
fn lease_owners(network: &str) -> Result<BTreeMap<IpAddr, String>, Problem> {
    let owners = leases(network)?.into_iter().map(|lease| {
        let owner = lease.owner.map(|owner| owner.0.container_id);
        (lease.address, owner.unwrap_or_default())
    });
    Ok(owners.collect())
}

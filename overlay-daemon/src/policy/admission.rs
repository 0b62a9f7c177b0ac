//! Admission of new pods: ADD does not return until the transaction that applies the pod's policies
//! has been committed.

use std::mem;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::inventory::Inventory;
use super::new_pod::AdmissionRequest;

/// How long a static pod waits for its mirror pod. kubelet creates the mirror pod before the
/// sandbox, unless the API server rejects it.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(2);

/// The waiting plugins. A request goes through three steps: [`Self::request`], [`Self::compile`]
/// and [`Self::confirm`].
#[derive(Debug, Default)]
pub(super) struct Admissions {
    /// Pods that the API server has not reported yet.
    waiting: Vec<WaitingPod>,
    /// The plugins whose pods are in the inventory, but not in the kernel yet.
    compiled: Vec<oneshot::Sender<()>>,
}

#[derive(Debug)]
struct WaitingPod {
    request: AdmissionRequest,
    admitted: oneshot::Sender<()>,
    /// For a static pod, when it starts even without its mirror pod.
    deadline: Option<Instant>,
}

impl Admissions {
    /// Queues a plugin's request. The plugin waits on `admitted`.
    pub fn request(
        &mut self,
        request: AdmissionRequest,
        admitted: oneshot::Sender<()>,
        inventory: &mut Inventory,
    ) {
        // The pod's addresses must stay unknown until it is admitted, even if they previously
        // belonged to a pod outside Kubernetes.
        if request.pod.is_in_kubernetes() {
            inventory.admitted.remove_others(&request.pod.addresses);
        }
        // A static pod may start without its mirror pod after a timeout, but only if the runtime
        // passed its Kubernetes namespace. Without that, no policy can be applied, so the pod has
        // to wait for the API server.
        let is_static =
            !request.namespace.is_empty() && inventory.is_static(&request.pod.uid, &request.name);
        self.waiting.push(WaitingPod {
            request,
            admitted,
            deadline: is_static.then(|| Instant::now() + MIRROR_TIMEOUT),
        });
    }

    /// Forgets requests that have timed out. The runtime will retry them.
    pub fn remove_cancelled(&mut self) {
        self.waiting.retain(|waiting| !waiting.admitted.is_closed());
        self.compiled.retain(|admitted| !admitted.is_closed());
    }

    /// When [`Self::compile`] must be called even without an input.
    pub fn next_deadline(&self) -> Option<Instant> {
        let waiting = self.waiting.iter();
        waiting.filter_map(|waiting| waiting.deadline).min()
    }

    /// Sets the addresses of the waiting pods that can proceed: pods that the API server has
    /// reported, overdue static pods, and pods outside Kubernetes.
    pub fn compile(&mut self, inventory: &mut Inventory) {
        let count = self.compiled.len();
        let now = Instant::now();
        for waiting in mem::take(&mut self.waiting) {
            let pod = &waiting.request.pod;
            if !pod.is_in_kubernetes() {
                inventory.add_other_pod(&pod.addresses);
            } else if inventory.is_local(&pod.uid) {
                inventory.set_local_addresses(waiting.request.pod);
            } else if waiting.deadline.is_some_and(|deadline| deadline <= now) {
                inventory.add_pod_without_mirror(waiting.request);
            } else {
                self.waiting.push(waiting);
                continue;
            }
            self.compiled.push(waiting.admitted);
        }
        // The addresses are stored on disk, so that a restarted daemon knows them before the API
        // server does.
        if self.compiled.len() > count {
            inventory.admitted.write();
        }
    }

    /// Replies to the plugins. Call this only once the current rules are in the kernel.
    pub fn confirm(&mut self) {
        for admitted in self.compiled.drain(..) {
            // A plugin that has stopped waiting needs no reply.
            let _ = admitted.send(());
        }
    }
}

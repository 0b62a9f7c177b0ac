//! Admission of new pods: ADD returns only after the transaction that puts the policies for its pod in force.

use std::mem;

use tokio::sync::oneshot;

use super::inventory::Inventory;
use super::new_pod::NewPod;

#[derive(Debug, Default)]
pub(super) struct Admissions {
    /// Pods that the API server has not reported yet.
    waiting: Vec<(NewPod, oneshot::Sender<()>)>,
    /// The plugins whose pods are in the inventory, but not in the kernel yet.
    compiled: Vec<oneshot::Sender<()>>,
}

impl Admissions {
    pub fn request(
        &mut self,
        pod: NewPod,
        admitted: oneshot::Sender<()>,
        inventory: &mut Inventory,
    ) {
        // Until the pod is admitted, its addresses are unknown, even if an ended pod had them.
        if pod.is_in_kubernetes() {
            inventory.admitted.remove_others(&pod.addresses);
        }
        self.waiting.push((pod, admitted));
    }

    /// Forgets the requests that have timed out. The runtime repeats them.
    pub fn remove_cancelled(&mut self) {
        self.waiting.retain(|(_, admitted)| !admitted.is_closed());
        self.compiled.retain(|admitted| !admitted.is_closed());
    }

    /// Sets the addresses of the waiting pods that the API server has reported, and of those outside Kubernetes.
    pub fn compile(&mut self, inventory: &mut Inventory) {
        let count = self.compiled.len();
        for (pod, admitted) in mem::take(&mut self.waiting) {
            if !pod.is_in_kubernetes() {
                inventory.admitted.add_others(&pod.addresses);
            } else if inventory.is_local(&pod.uid) {
                inventory.set_local_addresses(pod);
            } else {
                self.waiting.push((pod, admitted));
                continue;
            }
            self.compiled.push(admitted);
        }
        if self.compiled.len() > count {
            inventory.admitted.write();
        }
    }

    /// Replies to the plugins. The kernel must have the current rules.
    pub fn confirm(&mut self) {
        for admitted in self.compiled.drain(..) {
            let _ = admitted.send(());
        }
    }
}

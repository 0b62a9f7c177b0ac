//! Lets `egress/` learn which pods its Services select before those pods send their first packet.
//!
//! `egress/` registers its selectors with [`follow`] and reads the [`SelectedPods`] output. Each
//! new pod then waits for it in the [`WaitingPod`] queue.

use std::collections::BTreeMap;
use std::future::pending;

use cni::daemon::POD_PATIENCE;
use policy::{SelectedAddress, ServiceSelector};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::enforcer::Enforcer;
use super::input::PolicyInput;
use crate::core::State;

/// The pods of each selector; `None` until the selectors and the pods are known.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SelectedPods(pub Option<BTreeMap<ServiceSelector, Vec<SelectedAddress>>>);

/// A plugin waiting for `egress/`. If its pod is selected, it is already in [`SelectedPods`]. The
/// pod starts after the reply.
#[derive(Debug)]
pub struct WaitingPod(pub oneshot::Sender<()>);

/// Replaces the selectors of the [`SelectedPods`].
pub fn follow(state: &State, selectors: Vec<ServiceSelector>) {
    if let Some(enforcer) = &*state.watch::<Option<Enforcer>>().borrow() {
        enforcer.send(PolicyInput::Selectors(selectors));
    }
}

/// Waits until `egress/` has applied the current [`SelectedPods`]. Returns false if that takes
/// longer than [`POD_PATIENCE`].
pub(super) async fn wait_until_applied(state: &State) -> bool {
    let (reply, applied) = oneshot::channel();
    let wait = async {
        // A failure drops `reply`.
        let _ = state.queue().send(WaitingPod(reply)).await;
        if applied.await.is_err() {
            // The daemon is exiting. When its connection closes, the plugin asks the next daemon.
            pending::<()>().await;
        }
    };
    timeout(POD_PATIENCE, wait).await.is_ok()
}

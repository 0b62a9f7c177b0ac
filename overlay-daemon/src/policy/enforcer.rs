//! A handle to the policy thread.

use std::future::pending;
use std::pin::pin;

use cni::daemon::POD_PATIENCE;
use node_api::Problem;
use node_api::status::PolicyState;
use policy::description::Description;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::input::PolicyInput;
use super::new_pod::{AdmissionRequest, NewPod};

/// Sends inputs to the policy thread, and reads its state. Clones reach the same thread.
#[derive(Clone, Debug)]
pub(super) struct Enforcer {
    pub inputs: mpsc::UnboundedSender<PolicyInput>,
    pub state: watch::Receiver<Option<PolicyState>>,
    /// Admitted pods, for the notifier.
    pub new_pods: mpsc::Sender<NewPod>,
    /// Whether an admitted pod also has to wait for its egress address.
    pub has_egress: bool,
}

impl Enforcer {
    /// Returns once the policies for a new pod are applied.
    ///
    /// # Errors
    /// If, after [`POD_PATIENCE`], they are still held up by something other than load on this
    /// node.
    pub async fn admit(&self, request: AdmissionRequest) -> Result<(), Problem> {
        let pod = request.pod.clone();
        let mut reply = pin!(self.request(|admitted| PolicyInput::Admit { request, admitted }));
        loop {
            match timeout(POD_PATIENCE, &mut reply).await {
                Ok(Some(())) => break,
                // The daemon is exiting. When its connection closes, the plugin asks the next
                // daemon.
                Ok(None) => return pending().await,
                Err(_elapsed) => {}
            }
            if let Some(cause) = self.obstacle(&pod).await {
                let cause = format!("the policies for the pod are not applied: {cause}");
                return Err(Problem::new("NetworkPolicy", cause));
            }
        }
        if pod.is_in_kubernetes() {
            // If the queue is full, peers learn the addresses from the API server.
            let _ = self.new_pods.try_send(pod);
        }
        Ok(())
    }

    /// Why a pod cannot be admitted, or `None` if the policy thread was merely busy.
    async fn obstacle(&self, pod: &NewPod) -> Option<String> {
        let inquiry = self.request(|reply| PolicyInput::IsUnreported(pod.clone(), reply));
        let is_unreported = inquiry.await?;
        let state = self.state.borrow().clone()?;
        if state.problem.is_some() || !is_unreported {
            return state.problem;
        }
        let unreported = "the API server has not reported this pod to the daemon yet";
        Some(match state.outdated {
            Some(failure) => format!("{unreported}: {failure}"),
            None => unreported.to_owned(),
        })
    }

    /// The current rules and pods, or `None` if the thread has exited.
    pub async fn describe(&self) -> Option<Description> {
        self.request(PolicyInput::Describe).await
    }

    /// Sends an input and waits for the reply. Returns `None` if the thread has exited.
    pub async fn request<T>(
        &self,
        input: impl FnOnce(oneshot::Sender<T>) -> PolicyInput,
    ) -> Option<T> {
        let (sender, reply) = oneshot::channel();
        self.send(input(sender));
        reply.await.ok()
    }

    pub fn send(&self, input: PolicyInput) {
        // Sending fails only if the thread has exited, which also stops the daemon.
        let _ = self.inputs.send(input);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn busy_policy_thread_is_waited_for() {
        let (inputs, mut received) = mpsc::unbounded_channel();
        let enforcer = Enforcer {
            inputs,
            state: watch::channel(Some(PolicyState::default())).1,
            new_pods: mpsc::channel(1).0,
            has_egress: false,
        };
        let thread = async {
            let Some(PolicyInput::Admit { admitted, .. }) = received.recv().await else {
                panic!("no admission");
            };
            let Some(PolicyInput::IsUnreported(_, reply)) = received.recv().await else {
                panic!("no inquiry");
            };
            sleep(POD_PATIENCE).await;
            reply.send(false).unwrap();
            sleep(POD_PATIENCE / 2).await;
            admitted.send(()).unwrap();
        };
        let (result, ()) = tokio::join!(enforcer.admit(AdmissionRequest::default()), thread);
        assert_eq!(result, Ok(()));
    }
}

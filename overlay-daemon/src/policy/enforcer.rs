//! The handle of the policy thread.

use std::time::Duration;

use node_api::Problem;
use node_api::status::PolicyState;
use policy::description::Description;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::input::Input;
use super::new_pod::{AdmissionRequest, NewPod};

/// How long ADD waits for the policies of its pod. The watch normally reports the pod before the runtime calls the plugin.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) struct Enforcer {
    pub inputs: mpsc::UnboundedSender<Input>,
    pub state: watch::Receiver<Option<PolicyState>>,
    /// Admitted pods, for the notifier.
    pub new_pods: mpsc::Sender<NewPod>,
}

impl Enforcer {
    /// Returns when the policies for a new pod are in force.
    ///
    /// # Errors
    /// If they are not within [`ADMISSION_TIMEOUT`].
    pub async fn admit(&self, request: AdmissionRequest) -> Result<(), Problem> {
        let pod = request.pod.clone();
        let reply = self.request(|admitted| Input::Admit { request, admitted });
        if let Ok(Some(())) = timeout(ADMISSION_TIMEOUT, reply).await {
            if pod.is_in_kubernetes() {
                // If the queue is full, peers learn the addresses from the API server.
                let _ = self.new_pods.try_send(pod);
            }
            return Ok(());
        }
        let state = self.state.borrow();
        let cause = state
            .as_ref()
            .and_then(|state| state.problem.as_deref())
            .unwrap_or("the API server has not reported this pod to the daemon yet");
        let cause = format!("the policies for the pod are not in force: {cause}");
        Err(Problem::new("NetworkPolicy", cause))
    }

    pub async fn describe(&self) -> Option<Description> {
        self.request(Input::Describe).await
    }

    /// Sends an input and waits for the reply; `None` if the thread has ended.
    pub async fn request<T>(&self, input: impl FnOnce(oneshot::Sender<T>) -> Input) -> Option<T> {
        let (sender, reply) = oneshot::channel();
        self.send(input(sender));
        reply.await.ok()
    }

    pub fn send(&self, input: Input) {
        // This fails only if the thread has ended, which ends the daemon.
        let _ = self.inputs.send(input);
    }
}

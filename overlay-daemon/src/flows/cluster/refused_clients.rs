//! Looks up the name of a refused client by asking its node while the pod still exists. Watching
//! all pods instead would cost memory on every node.

use std::collections::HashSet;
use std::convert::Infallible;
use std::time::Duration;

use ::flows::Tenancies;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::client::FlowClient;
use super::messages::PeerRequest;
use crate::core::State;
use crate::flows::recorder::Unnamed;
use crate::flows::records::SharedRecords;

/// Refusals beyond this limit, or from more than [`MAX_NODES`] nodes in one round, are recorded
/// without a name.
const MAX_WAITING: usize = 1024;
const MAX_NODES: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a round, per node asked.
const PAUSE: Duration = Duration::from_millis(500);

/// Opens the queue immediately, so that the recorder finds it. The returned future names and
/// records the queued flows in batches.
pub(super) fn run(state: State) -> impl Future<Output = Infallible> {
    let mut queue = state.open_queue::<Unnamed>(MAX_WAITING);
    async move {
        let mut waiting = Vec::new();
        while queue.recv_many(&mut waiting, MAX_WAITING).await > 0 {
            let asked = record(&state, std::mem::take(&mut waiting)).await;
            sleep(PAUSE * asked).await;
        }
        // The queue is closed, so no further flow arrives.
        std::future::pending().await
    }
}

/// Asks the clients' nodes for their pods, and records the flows with any names found. Returns the
/// number of nodes asked.
async fn record(state: &State, waiting: Vec<Unnamed>) -> u32 {
    let client = FlowClient::new(state);
    let names: HashSet<&str> = waiting
        .iter()
        .filter_map(|Unnamed(flow)| flow.client.node.as_deref())
        .collect();
    let requests: Vec<_> = client
        .membership
        .nodes
        .iter()
        .filter(|node| names.contains(node.name.as_str()))
        .take(MAX_NODES)
        .map(|node| timeout(TIMEOUT, client.ask(node, PeerRequest::without_flows())))
        .collect();
    let asked = requests.len() as u32;
    let mut tenancies = Tenancies::default();
    for result in join_all(requests).await {
        match result {
            Ok(Ok(report)) => {
                tenancies.add(&report.coverage.node, report.tenancies);
            }
            Ok(Err(failure)) => debug!(?failure, "cannot ask a node for the names of its pods"),
            Err(_elapsed) => debug!("a node has not reported the names of its pods in time"),
        }
    }
    let records = state.shared::<SharedRecords>();
    for Unnamed(mut flow) in waiting {
        tenancies.name(&mut flow);
        records.lock().record(*flow);
    }
    asked
}

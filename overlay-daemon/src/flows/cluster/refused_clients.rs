//! Asks the nodes of refused clients for their names, while these pods still exist. Watching all pods instead would cost each node memory.

use std::collections::HashSet;
use std::convert::Infallible;
use std::time::Duration;

use ::flows::Tenancies;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::client::Client;
use super::messages::Request;
use crate::core::State;
use crate::flows::recorder::Unnamed;
use crate::flows::records::SharedRecords;

/// Further refusals, and those of further nodes in one round, are recorded without a name.
const MAX_WAITING: usize = 1024;
const MAX_NODES: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(2);
/// After a round, for each node that was asked.
const PAUSE: Duration = Duration::from_millis(500);

/// Opens the queue before it returns.
pub(super) fn run(state: State) -> impl Future<Output = Infallible> {
    let mut queue = state.open_queue::<Unnamed>(MAX_WAITING);
    async move {
        let mut waiting = Vec::new();
        while queue.recv_many(&mut waiting, MAX_WAITING).await > 0 {
            let asked = record(&state, std::mem::take(&mut waiting)).await;
            sleep(PAUSE * asked).await;
        }
        std::future::pending().await
    }
}

/// Returns the number of nodes that it has asked.
async fn record(state: &State, waiting: Vec<Unnamed>) -> u32 {
    let (client, mut tenancies) = (Client::new(state), Tenancies::default());
    let names: HashSet<&str> = waiting
        .iter()
        .filter_map(|Unnamed(flow)| flow.client.node.as_deref())
        .collect();
    let nodes = client
        .membership
        .nodes
        .iter()
        .filter(|node| names.contains(node.name.as_str()));
    let requests: Vec<_> = nodes
        .take(MAX_NODES)
        .map(|node| timeout(TIMEOUT, client.ask(node, Request::without_flows())))
        .collect();
    let asked = requests.len() as u32;
    for report in join_all(requests).await.into_iter().flatten().flatten() {
        tenancies.add(&report.coverage.node, report.tenancies);
    }
    let records = state.shared::<SharedRecords>();
    for Unnamed(mut flow) in waiting {
        tenancies.name(&mut flow);
        records.lock().record(*flow);
    }
    asked
}

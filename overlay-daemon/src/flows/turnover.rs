//! Tells the records which nodes have come and gone.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use node_api::{Node, overlay_addresses};
use tokio::time::{Instant, sleep};

use super::records::SharedRecords;
use crate::core::State;
use crate::membership::Membership;

/// The guards and routes learn of a new node within this time.
const SETTLING_TIME: Duration = Duration::from_secs(10);
/// The pause between comparisons, per node in the cluster.
const PAUSE: Duration = Duration::from_millis(1);

/// Compares the node list after each change. A node that is gone is a departure; a new or changed
/// node is a newcomer for [`SETTLING_TIME`].
pub(super) async fn run(state: State) -> Infallible {
    let mut membership = state.watch::<Membership>();
    let records = state.shared::<SharedRecords>();
    let mut known: Vec<Arc<Node>> = Vec::new();
    // Each node with the time at which it stops being new, the earliest first.
    let mut newcomers: Vec<(Instant, Arc<Node>)> = Vec::new();
    loop {
        let settled = newcomers.first().map(|(time, _)| *time);
        tokio::select! {
            Ok(()) = membership.changed() => {}
            () = ticks::until(settled) => {}
        }
        let before = known;
        known = membership.borrow().nodes.clone();
        let now = Instant::now();
        let mut gone: HashMap<&str, &Node> = before
            .iter()
            .map(|node| (node.name.as_str(), &**node))
            .collect();
        newcomers.retain(|(settled, _)| *settled > now);
        for node in &known {
            let previous = gone.remove(node.name.as_str());
            if previous != Some(node) {
                newcomers.push((now + SETTLING_TIME, node.clone()));
            }
        }
        for name in gone.into_keys() {
            records.lock().add_departure(name);
        }
        let addresses = newcomers.iter().flat_map(|(_, node)| {
            node.pod_cidrs
                .iter()
                .copied()
                .flat_map(overlay_addresses)
                .chain(node.endpoints.clone())
        });
        records.lock().set_newcomers(HashSet::from_iter(addresses));
        // The work of a comparison grows with the cluster, and so does the pause.
        sleep(PAUSE * known.len() as u32).await;
    }
}

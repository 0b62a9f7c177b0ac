//! Tells the records which nodes have come and gone.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use node_api::{Node, overlay_addresses};
use tokio::time::{Instant, sleep, sleep_until};

use super::records::SharedRecords;
use crate::core::State;
use crate::membership::Membership;

/// The guards and the routes know a new node within this time.
const SETTLING_TIME: Duration = Duration::from_secs(10);
/// For each node, between two comparisons.
const PAUSE: Duration = Duration::from_millis(1);

pub(super) async fn run(state: State) -> Infallible {
    let (mut membership, records) = (state.watch::<Membership>(), state.shared::<SharedRecords>());
    let mut known: Vec<Arc<Node>> = Vec::new();
    let mut newcomers: Vec<(Instant, Arc<Node>)> = Vec::new();
    loop {
        let settled = newcomers.first().map(|(time, _)| *time);
        tokio::select! {
            Ok(()) = membership.changed() => {}
            () = sleep_until(settled.unwrap_or_else(Instant::now)), if settled.is_some() => {}
            else => return std::future::pending().await,
        }
        let (before, now) = (
            std::mem::replace(&mut known, membership.borrow().nodes.clone()),
            Instant::now(),
        );
        let mut gone: HashMap<&str, &Node> = before
            .iter()
            .map(|node| (node.name.as_str(), &**node))
            .collect();
        newcomers.retain(|(settled, _)| *settled > now);
        for node in &known {
            if gone.remove(node.name.as_str()) != Some(node) {
                newcomers.push((now + SETTLING_TIME, node.clone()));
            }
        }
        gone.into_keys()
            .for_each(|name| records.lock().add_departure(name));
        let addresses = newcomers.iter().flat_map(|(_, node)| {
            node.pod_cidrs
                .iter()
                .copied()
                .flat_map(overlay_addresses)
                .chain(node.endpoints.clone())
        });
        records.lock().welcome(HashSet::from_iter(addresses));
        sleep(PAUSE * known.len() as u32).await;
    }
}

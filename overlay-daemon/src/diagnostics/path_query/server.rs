//! The server: which queries are answered, and how many at the same time.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::UdpSocket;
use tokio::sync::{Semaphore, watch};
use tokio::task;

use super::{PathQuery, is_node_address, lookup};
use crate::config::Config;
use crate::overlay::Report;

/// Each lookup occupies a thread for about a millisecond.
const MAX_CONCURRENT_LOOKUPS: usize = 4;

/// Responds to queries of other nodes.
#[derive(Debug)]
pub struct PathQueryServer {
    config: Config,
    report: watch::Receiver<Report>,
    lookups: Arc<Semaphore>,
}

impl PathQueryServer {
    /// `report` contains the addresses of the peers.
    pub fn new(config: Config, report: watch::Receiver<Report>) -> Self {
        Self {
            config,
            report,
            lookups: Arc::new(Semaphore::new(MAX_CONCURRENT_LOOKUPS)),
        }
    }

    /// Responds through `socket` in the background. Queries from unknown addresses and above the limit are dropped.
    pub fn handle(&self, bytes: &[u8], from: SocketAddr, socket: Arc<UdpSocket>) {
        let Some((id, query)) = PathQuery::decode(bytes) else {
            return;
        };
        if !is_node_address(&self.report.borrow(), from.ip()) {
            return;
        }
        let Ok(permit) = self.lookups.clone().try_acquire_owned() else {
            return;
        };
        let (config, report) = (self.config.clone(), self.report.borrow().clone());
        tokio::spawn(async move {
            let lookup = task::spawn_blocking(move || lookup::lookup(&config, &report, &query));
            if let Ok(Some(reply)) = lookup.await {
                // The client repeats a query whose response is lost.
                let _ = socket.send_to(&reply.encode(id), from).await;
            }
            drop(permit);
        });
    }
}

//! Shares a resource among clients, so that a few of them cannot use it up.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// While more than half of the total is in use, the per-client limit is divided by this.
const SCARCITY_DIVISOR: usize = 16;

/// A per-client limit combined with an overall limit. Clones share their counts.
#[derive(Clone, Debug)]
pub struct ClientLimit {
    per_client: usize,
    total: usize,
    used: Arc<Mutex<Used>>,
}

#[derive(Debug, Default)]
struct Used {
    by_client: HashMap<IpAddr, usize>,
    total: usize,
}

/// Holds one unit of the resource until dropped.
#[derive(Debug)]
pub struct ClientPermit {
    limit: ClientLimit,
    client: IpAddr,
}

impl ClientLimit {
    pub fn new(per_client: usize, total: usize) -> Self {
        Self {
            per_client,
            total,
            used: Arc::default(),
        }
    }

    /// Takes one unit for a client; `None` if the client or all clients together have reached their
    /// limit.
    pub fn acquire(&self, client: IpAddr) -> Option<ClientPermit> {
        let mut used = self.used.lock();
        let is_scarce = used.total > self.total / 2;
        let client_limit = if is_scarce {
            self.per_client / SCARCITY_DIVISOR
        } else {
            self.per_client
        };
        let used_by_client = used.by_client.get(&client).copied().unwrap_or(0);
        if used.total >= self.total || used_by_client >= client_limit {
            return None;
        }
        used.by_client.insert(client, used_by_client + 1);
        used.total += 1;
        Some(ClientPermit {
            limit: self.clone(),
            client,
        })
    }

    pub fn is_unused(&self) -> bool {
        self.used.lock().total == 0
    }
}

impl Drop for ClientPermit {
    fn drop(&mut self) {
        let mut used = self.limit.used.lock();
        used.total -= 1;
        // A client without permits has no entry, so that the map does not grow.
        let used_by_client = used.by_client.remove(&self.client).unwrap_or(0);
        if used_by_client > 1 {
            used.by_client.insert(self.client, used_by_client - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_clients_leave_room_for_others() {
        let limit = ClientLimit::new(32, 256);
        let take_all = |host| {
            Vec::from_iter(std::iter::from_fn(|| {
                limit.acquire([10, 32, 0, host].into())
            }))
        };
        let permits: Vec<_> = (0..100).map(take_all).collect();
        assert_eq!(
            [0, 3, 5, 50, 99].map(|host| permits[host].len()),
            [32, 32, 2, 2, 0]
        );
        drop(permits);
        assert!(limit.is_unused() && limit.used.lock().by_client.is_empty());
    }
}

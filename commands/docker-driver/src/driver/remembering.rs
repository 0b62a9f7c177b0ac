//! Updates `host-local`'s records of previous addresses as the driver learns the containers' names.

use std::collections::HashSet;
use std::net::IpAddr;

use cni::networks::Networks;
use tracing::warn;

use super::Driver;
use crate::addresses::{self, Vacancies};
use crate::endpoint::Endpoint;

impl Driver {
    pub fn vacancies(&self, networks: &Networks) -> Vacancies {
        let memory = self.host.memory();
        let endpoints = self.endpoints.lock();
        let leased: HashSet<IpAddr> = endpoints.values().flat_map(Endpoint::leased).collect();
        Vacancies::new(&memory, networks, &leased)
    }

    /// Records the endpoint's addresses under the name of its container.
    pub(super) fn remember(&self, endpoint: &Endpoint) {
        if let Err(error) = self.host.remember(addresses::records(endpoint).collect()) {
            warn!(%error, "a container's addresses may change at its next start");
        }
    }

    /// Records the addresses of the endpoints that were inherited from the previous driver process.
    /// Also converts any slots (see [`addresses`]) to records.
    pub(super) fn remember_inherited(&self) {
        let mut pools = self.pools.lock();
        let endpoints: Vec<Endpoint> = self.endpoints.lock().values().cloned().collect();
        let mut records = Vec::new();
        for (pool, slot) in pools.slots() {
            let user = endpoints
                .iter()
                .find(|endpoint| slot.iter().any(|it| endpoint.has_address(*it)));
            if let Some(network) = user.and_then(|it| it.details.network_id.as_ref()) {
                pools.assign(&pool, network);
            }
            records.extend(addresses::slot_record(&pool, slot));
        }
        records.extend(endpoints.iter().flat_map(addresses::records));
        if records.is_empty() {
            return;
        }
        match self.host.remember(records) {
            Ok(()) => pools.clear_slots(),
            Err(error) => warn!(%error, "the containers' addresses may change at their next start"),
        }
    }
}

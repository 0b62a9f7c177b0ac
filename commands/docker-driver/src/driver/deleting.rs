//! The end of an endpoint, with or without a call of Docker.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cni::identity;
use tracing::{debug, info, warn};

use super::Driver;
use crate::container::Container;
use crate::daemon_files;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::queries::Existing;

/// Docker's API lists an endpoint within this time after the request for its address.
const CREATION_TIMEOUT: Duration = Duration::from_secs(60);

impl Driver {
    pub fn delete_endpoint(&self, id: &str) -> Result<(), Error> {
        self.delete(|endpoint| endpoint.has_id(id))
    }

    /// Deletes the endpoints for which Docker's call was missed, given the ids that Docker knows, and repairs the others.
    pub fn collect(&self, known: &BTreeSet<String>) -> Result<(), Error> {
        self.recent
            .lock()
            .retain(|_, time| time.elapsed() < CREATION_TIMEOUT);
        self.delete_stale(|endpoint| {
            let is_unknown = match &endpoint.details.id {
                Some(id) => !known.contains(id),
                // The previous driver may have just added it.
                None => self.started.elapsed() > CREATION_TIMEOUT,
            };
            is_unknown && !self.recent.lock().contains_key(&endpoint.conf.attachment)
        })?;
        self.inform_daemon();
        let containers = Container::all(self.endpoints.lock().values());
        let sandboxes = containers
            .iter()
            .map(|it| it.first().details.sandbox.as_deref());
        for sandbox in sandboxes.flatten() {
            let _guard = self.containers.acquire(sandbox);
            let repaired = self
                .container(sandbox)
                .map(|it| self.host.repair_container(&it));
            if let Some(Err(error)) = repaired {
                debug!(%error, "cannot redirect the DNS queries of a container");
            }
        }
        self.host.repair_host(&containers)
    }

    /// Deletes the endpoints without a link, as after a reboot, and the abandoned ones. Returns their number.
    pub(super) fn delete_stale(
        &self,
        is_abandoned: impl Fn(&Endpoint) -> bool,
    ) -> Result<usize, Error> {
        // The links are read last, so that they include that of each new endpoint.
        let mut stale: Vec<Endpoint> = self.endpoints.lock().values().cloned().collect();
        let links = self.host.links()?;
        stale.retain(|endpoint| {
            let has_link = links.contains(&identity::host_link_name(&endpoint.conf.attachment));
            // When Docker disconnects a container, it moves out only the interface that it has added itself.
            let can_be_left =
                endpoint.details.is_additional || links.contains(&endpoint.link_name());
            !has_link || can_be_left && is_abandoned(endpoint)
        });
        let mut deleted = 0;
        for endpoint in stale {
            let id = &endpoint.conf.attachment.container_id;
            // With `--mac-address`, a new endpoint can have the same attachment by now.
            let is_same = |it: &Endpoint| {
                it.conf.attachment == endpoint.conf.attachment
                    && it.details.id == endpoint.details.id
            };
            match self.delete(is_same) {
                Ok(()) => {
                    info!(id, name = endpoint.name(), "stale endpoint deleted");
                    deleted += 1;
                }
                Err(error) => warn!(id, %error, "cannot delete a stale endpoint"),
            }
        }
        Ok(deleted)
    }

    pub(super) fn delete(&self, is_meant: impl Fn(&Endpoint) -> bool) -> Result<(), Error> {
        let _guard = self.lock_container(&is_meant);
        let Some(endpoint) = self.find(is_meant) else {
            return Ok(());
        };
        self.host.del(&endpoint)?;
        self.endpoints.lock().remove(&endpoint.conf.attachment);
        if !endpoint.has_requested_addresses() {
            self.pools
                .lock()
                .release(endpoint.leased().collect(), Instant::now());
        }
        if daemon_files::mention(&endpoint) {
            self.inform_daemon();
        }
        if let Err(error) = self.adapt_container(&endpoint) {
            warn!(%error, "cannot adapt the routes and DNS queries of a container to its remaining networks");
        }
        Ok(())
    }

    fn adapt_container(&self, deleted: &Endpoint) -> Result<(), Error> {
        let sandbox = deleted.details.sandbox.as_deref();
        let Some(container) = sandbox.and_then(|sandbox| self.container(sandbox)) else {
            return self.host.restore_queries(deleted);
        };
        let has_namespace = self.redirect_queries(&container, Existing::Replace);
        if has_namespace {
            self.host.await_rules(&container);
            self.host.add_interfaces(&container)?;
        }
        Ok(())
    }
}

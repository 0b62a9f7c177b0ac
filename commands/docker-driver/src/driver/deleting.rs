//! Deletes endpoints, either at Docker's request or because they are stale.
//!
//! An endpoint is stale if its link is gone, or if Docker has forgotten it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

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
    /// Handles DeleteEndpoint. An unknown `id` isn't an error, because Docker retries a call if the
    /// response is lost.
    pub fn delete_endpoint(&self, id: &str) -> Result<(), Error> {
        self.delete(|endpoint| endpoint.has_id(id))
    }

    /// Deletes the endpoints whose DeleteEndpoint call we missed, and repairs the rest. `known`
    /// holds the endpoint ids that Docker lists.
    pub fn collect(&self, known: &BTreeSet<String>) -> Result<(), Error> {
        // `recent` protects the new endpoints, which Docker's API may not list yet.
        self.recent
            .lock()
            .retain(|_, time| time.elapsed() < CREATION_TIMEOUT);
        self.delete_stale(|endpoint| self.is_abandoned(endpoint, known))?;
        self.inform_daemon();
        let containers = Container::all(self.endpoints.lock().values());
        for container in &containers {
            if let Some(sandbox) = &container.first().details.sandbox {
                self.repair_container(sandbox);
            }
        }
        self.host.repair_host()
    }

    /// Whether Docker has forgotten the endpoint. `known` holds the endpoint ids that Docker lists.
    fn is_abandoned(&self, endpoint: &Endpoint, known: &BTreeSet<String>) -> bool {
        let is_unknown = match &endpoint.details.id {
            Some(id) => !known.contains(id),
            // CreateEndpoint hasn't arrived yet. The previous driver may have only just added the
            // endpoint, in which case it isn't in `recent`.
            None => self.started.elapsed() > CREATION_TIMEOUT,
        };
        is_unknown && !self.recent.lock().contains_key(&endpoint.conf.attachment)
    }

    /// Locks and repairs the container with this namespace, if it still exists.
    fn repair_container(&self, sandbox: &Path) {
        let _guard = self.containers.acquire(sandbox);
        let Some(container) = self.container(sandbox) else {
            return;
        };
        if let Err(error) = self.host.repair_container(&container) {
            debug!(%error, "cannot redirect the DNS queries of a container");
        }
    }

    /// Deletes endpoints whose host end is gone, e.g. after a reboot, and returns the count.
    pub(super) fn delete_without_link(&self) -> Result<usize, Error> {
        self.delete_stale(|_| false)
    }

    /// Deletes endpoints that are abandoned or have no link (e.g. after a reboot), and returns the
    /// count.
    fn delete_stale(&self, is_abandoned: impl Fn(&Endpoint) -> bool) -> Result<usize, Error> {
        // Read the links last, so that a newly added endpoint's link can't be missed.
        let mut stale: Vec<Endpoint> = self.endpoints.lock().values().cloned().collect();
        let links = self.host.links()?;
        stale.retain(|endpoint| {
            let has_link = links.contains(&identity::host_link_name(&endpoint.conf.attachment));
            // When Docker disconnects a container, it moves the interface that it added back to the
            // host. It doesn't move a deferred interface, which may therefore be unused even though
            // it's still in a container.
            let may_be_unused = endpoint.is_deferred() || links.contains(&endpoint.link_name());
            !has_link || (may_be_unused && is_abandoned(endpoint))
        });
        let mut deleted = 0;
        for endpoint in stale {
            let id = &endpoint.conf.attachment.container_id;
            // With `--mac-address`, a new endpoint may have reused the attachment in the meantime.
            let is_same = |current: &Endpoint| {
                current.conf.attachment == endpoint.conf.attachment
                    && current.details.id == endpoint.details.id
            };
            match self.delete(is_same) {
                Ok(()) => {
                    info!(
                        id,
                        name = endpoint.name(),
                        "deleted a container's stale endpoint"
                    );
                    deleted += 1;
                }
                Err(error) => warn!(id, %error, "cannot delete a stale endpoint"),
            }
        }
        Ok(deleted)
    }

    /// Runs DEL for the first endpoint that matches `is_meant`, if any, and updates its container.
    pub(super) fn delete(&self, is_meant: impl Fn(&Endpoint) -> bool) -> Result<(), Error> {
        // An endpoint that hasn't joined a container has no lock, but must still be deleted.
        let _guard = self.lock_container(&is_meant);
        let Some(endpoint) = self.find(is_meant) else {
            return Ok(());
        };
        self.host.del(&endpoint)?;
        self.endpoints.lock().remove(&endpoint.conf.attachment);
        if daemon_files::mention(&endpoint) {
            self.inform_daemon();
        }
        if let Err(error) = self.adapt_container(&endpoint) {
            warn!(%error, "cannot adapt the routes and DNS queries of a container to its remaining networks");
        }
        Ok(())
    }

    /// Reconfigures a deleted endpoint's container for its remaining networks. If none remain, its
    /// DNS queries are no longer redirected and go only to Docker's resolver.
    fn adapt_container(&self, deleted: &Endpoint) -> Result<(), Error> {
        let sandbox = deleted.details.sandbox.as_deref();
        let Some(container) = sandbox.and_then(|sandbox| self.container(sandbox)) else {
            self.host.hand_back(deleted)?;
            return self.host.restore_queries(deleted);
        };
        let has_namespace = self.redirect_queries(&container, Existing::Replace);
        if has_namespace {
            self.host.await_rules(&container);
            self.host.add_interfaces(&container)?;
            self.host.move_default_routes(&container)?;
        }
        Ok(())
    }
}

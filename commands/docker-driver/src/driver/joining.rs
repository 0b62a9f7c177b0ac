//! Handles Join, which connects an endpoint to its container. If Docker hasn't created the
//! namespace yet, a background thread finishes the work.
//!
//! For a container with ports (`leaves_ports_to_docker`), Docker publishes them through an extra
//! interface on `docker_gwbridge`. That interface would bypass the networks' rules, so the driver
//! unplugs it by setting its host end down.

use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use super::Driver;
use crate::container::Container;
use crate::daemon_files;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::host::{Gateway, Phase};
use crate::protocol::{Join, MAX_PORTS};
use crate::queries::Existing;

/// How long the driver waits for each of Docker's steps after Join: creating the namespace, adding
/// the first interface and setting the gateway.
const START_TIMEOUT: Duration = Duration::from_secs(120);

impl Driver {
    /// Connects the endpoint to its container. Returns once its networks' rules are applied.
    pub fn join(self: &Arc<Self>, join: Join) -> Result<Endpoint, Error> {
        if join.options.ports.len() > MAX_PORTS {
            return Err(Error::TooManyPorts(MAX_PORTS));
        }
        let _guard = self.containers.acquire(&join.sandbox);
        let endpoint = self.record_container(&join)?;
        let container = self.container(&join.sandbox);
        let container = container.ok_or(Error::UnknownEndpoint)?;
        self.host.admit(&container, &endpoint)?;
        if container.leaves_ports_to_docker() {
            self.host.guard_gwbridge()?;
        }
        // The DNS rules depend on the container's networks, so joining another one replaces them.
        let existing = if endpoint.details.is_additional {
            Existing::Replace
        } else {
            Existing::Keep
        };
        let has_namespace = self.redirect_queries(&container, existing);
        // Before version 28, Docker makes no further call while a container starts.
        if !has_namespace || container.leaves_ports_to_docker() {
            self.complete_in_background(join.id)?;
        }
        Ok(endpoint)
    }

    /// Finishes the container's setup as soon as Docker has prepared it, which is shortly before
    /// the container's process starts.
    pub fn complete_at_start(&self, id: &str) -> Result<(), Error> {
        // The three steps wait, in turn, for the namespace, the first interface and the gateway.
        self.repeat(id, |container| {
            Ok(self.redirect_queries(container, Existing::Keep))
        })?;
        self.repeat(id, |container| self.host.add_interfaces(container))?;
        self.repeat(id, |container| {
            Ok(self.unplug(container, Phase::Joining)?.is_some())
        })
    }

    /// Finishes the container's setup during EndpointOperInfo. Since version 28, Docker makes that
    /// call after adding its interfaces, and the container's process doesn't run until we respond.
    pub fn complete_joined(&self, id: &str) -> Result<(), Error> {
        let Some((_guard, container)) = self.lock_container(|endpoint| endpoint.has_id(id)) else {
            return Ok(());
        };
        self.complete(&container).map(drop)
    }

    /// Unplugs the container from `docker_gwbridge`, and adds its missing interfaces. Returns where
    /// its gateway is; `None` if Docker has not added the first interface, or has removed it.
    pub(super) fn complete(&self, container: &Container) -> Result<Option<Gateway>, Error> {
        // Unplug first, so that the bypass is closed even if adding an interface fails.
        let gateway = self.unplug(container, Phase::Joined)?;
        let has_interfaces = self.host.add_interfaces(container)?;
        Ok(if has_interfaces { gateway } else { None })
    }

    /// Redirects the container's DNS queries to the daemon. Returns false if its namespace doesn't
    /// exist. Failures are only logged: containers work without names, and [`Driver::collect`]
    /// retries.
    pub(super) fn redirect_queries(&self, container: &Container, existing: Existing) -> bool {
        let redirected = self.host.redirect_queries(container, existing);
        redirected.unwrap_or_else(|error| {
            warn!(%error, "a container cannot resolve the names of other nodes");
            true
        })
    }

    /// Records the container in the endpoint of a Join, and returns the endpoint. A repeated Join
    /// changes nothing.
    fn record_container(&self, join: &Join) -> Result<Endpoint, Error> {
        let endpoint = self.find(|endpoint| endpoint.has_id(&join.id));
        let mut endpoint = endpoint.ok_or(Error::UnknownEndpoint)?;
        if endpoint.details.sandbox.as_ref() == Some(&join.sandbox) {
            return Ok(endpoint);
        }
        let existing = self.container(&join.sandbox);
        endpoint.details.sandbox = Some(join.sandbox.clone());
        endpoint.details.is_additional = existing.is_some();
        if let Some(existing) = &existing {
            endpoint.details.is_added_by_docker = self.host.make_room(existing, &endpoint)?;
        }
        // The first endpoint decides for the whole container.
        endpoint.details.leaves_ports_to_docker = match existing {
            Some(existing) => existing.leaves_ports_to_docker(),
            None => join.options.has_ports(),
        };
        self.save(&endpoint)?;
        if daemon_files::mention(&endpoint) {
            self.inform_daemon();
        }
        Ok(endpoint)
    }

    /// Unplugs the container from `docker_gwbridge`, if it can have an interface there. Returns
    /// where its gateway is; `None` if the namespace does not exist, or Docker has yet to set a
    /// gateway.
    fn unplug(&self, container: &Container, phase: Phase) -> Result<Option<Gateway>, Error> {
        if !container.leaves_ports_to_docker() {
            return Ok(Some(Gateway::Own));
        }
        self.host.unplug_gwbridge(container, phase)
    }

    fn complete_in_background(self: &Arc<Self>, id: String) -> Result<(), Error> {
        let driver = Arc::clone(self);
        let complete = move || {
            if let Err(error) = driver.complete_at_start(&id) {
                warn!(endpoint = id, %error, "cannot finish setting up a container's network before it starts, so this is done afterwards");
            }
        };
        base::spawn_thread("container-start", complete).map_err(Error::io("start a thread"))?;
        Ok(())
    }

    /// Retries `attempt` on the container of endpoint `id` until it returns true or the endpoint is
    /// deleted. The container is locked during each attempt.
    fn repeat(
        &self,
        id: &str,
        attempt: impl Fn(&Container) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let mut waited = Duration::ZERO;
        while let Some((guard, container)) = self.lock_container(|endpoint| endpoint.has_id(id)) {
            let is_done = attempt(&container)?;
            drop(guard);
            if is_done {
                break;
            }
            if waited >= START_TIMEOUT {
                return Err(Error::StartTimeout(START_TIMEOUT.as_secs()));
            }
            waited += self.host.await_progress(&container)?;
        }
        Ok(())
    }
}

//! An endpoint gets its container.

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

/// For the namespace of a container that has joined a network.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The result of Join.
#[derive(Debug)]
pub struct Joined {
    pub endpoint: Endpoint,
    /// Whether its additional interface has to wait for the container's namespace.
    pub is_deferred: bool,
}

impl Driver {
    pub fn join(self: &Arc<Self>, join: Join) -> Result<Joined, Error> {
        if join.options.ports.len() > MAX_PORTS {
            return Err(Error::TooManyPorts(MAX_PORTS));
        }
        let _guard = self.containers.acquire(&join.sandbox);
        let endpoint = self.enter(&join)?;
        let container = self.container(&join.sandbox);
        let container = container.ok_or(Error::UnknownEndpoint)?;
        self.host.admit(&container, &endpoint)?;
        if container.leaves_ports_to_docker() {
            self.host.guard_gwbridge()?;
        }
        let is_additional = endpoint.details.is_additional;
        let existing = if is_additional {
            Existing::Replace
        } else {
            Existing::Keep
        };
        let has_namespace = self.redirect_queries(&container, existing);
        let has_interfaces = has_namespace && self.host.add_interfaces(&container)?;
        if !has_interfaces || container.leaves_ports_to_docker() {
            self.complete_in_background(join.id)?;
        }
        Ok(Joined {
            endpoint,
            is_deferred: is_additional && !has_interfaces,
        })
    }

    /// Completes the container as soon as Docker has prepared it, which is shortly before its program starts.
    pub fn complete_at_start(&self, id: &str) -> Result<(), Error> {
        self.repeat(id, |container| {
            Ok(self.redirect_queries(container, Existing::Keep))
        })?;
        self.repeat(id, |container| self.host.add_interfaces(container))?;
        self.repeat(id, |container| {
            Ok(self.unplug(container, Phase::Joining)?.is_some())
        })
    }

    /// From version 28 on, Docker asks about each endpoint after it has added its interfaces, and the program waits for the response.
    pub fn complete_joined(&self, id: &str) -> Result<(), Error> {
        let Some((_guard, container)) = self.lock_container(|it| it.has_id(id)) else {
            return Ok(());
        };
        if container.leaves_ports_to_docker() {
            self.complete(&container)?;
        }
        Ok(())
    }

    /// Adds what the container lacks. `None` if Docker has not added its interface, or has removed it.
    pub(super) fn complete(&self, container: &Container) -> Result<Option<Gateway>, Error> {
        // The way around the networks is closed even if an interface cannot be added.
        let gateway = self.unplug(container, Phase::Joined)?;
        let has_interfaces = self.host.add_interfaces(container)?;
        Ok(gateway.filter(|_| has_interfaces))
    }

    /// Returns false if the namespace does not exist. Containers work without names, and [`Driver::collect`] tries again.
    pub(super) fn redirect_queries(&self, container: &Container, existing: Existing) -> bool {
        let redirected = self.host.redirect_queries(container, existing);
        redirected.unwrap_or_else(|error| {
            warn!(%error, "a container cannot resolve the names of other nodes");
            true
        })
    }

    fn enter(&self, join: &Join) -> Result<Endpoint, Error> {
        let endpoint = self.find(|endpoint| endpoint.has_id(&join.id));
        let mut endpoint = endpoint.ok_or(Error::UnknownEndpoint)?;
        if endpoint.details.sandbox.as_ref() == Some(&join.sandbox) {
            return Ok(endpoint);
        }
        let earlier = self.container(&join.sandbox);
        endpoint.details.sandbox = Some(join.sandbox.clone());
        endpoint.details.is_additional = earlier.is_some();
        endpoint.details.leaves_ports_to_docker = match earlier {
            Some(earlier) => earlier.leaves_ports_to_docker(),
            None => join.options.has_ports(),
        };
        self.save(&endpoint)?;
        if daemon_files::mention(&endpoint) {
            self.inform_daemon();
        }
        Ok(endpoint)
    }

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
                warn!(endpoint = id, %error, "the network of a container is completed after its start");
            }
        };
        base::spawn_thread("container-start", complete).map_err(Error::io("start a thread"))?;
        Ok(())
    }

    /// Repeats `attempt` until it returns true, or the endpoint is deleted.
    fn repeat(
        &self,
        id: &str,
        attempt: impl Fn(&Container) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let mut waited = Duration::ZERO;
        while let Some((guard, container)) = self.lock_container(|it| it.has_id(id)) {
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

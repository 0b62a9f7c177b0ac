//! The names and ports of a running container.
//!
//! An endpoint's description holds what is only available from Docker's API, such as the names. The
//! `portmap` plugin forwards host ports to one endpoint per container. Docker binds the ports
//! itself.

use node_host::port_mapping::PortMapping;

use super::Driver;
use crate::container::Container;
use crate::daemon_files;
use crate::endpoint::{Description, Endpoint};
use crate::error::Error;
use crate::host::Gateway;
use crate::inspection::Inspection;
use crate::published::PortSelection;

impl Driver {
    /// Whether the container with this Docker id has an endpoint with a description.
    pub fn has_container(&self, id: &str) -> bool {
        let found = self.find(|endpoint| {
            let description = endpoint.details.description.as_ref();
            description.is_some_and(|description| description.container == id)
        });
        found.is_some()
    }

    /// Sets only the names of the container's endpoints that have no description yet.
    pub fn name(&self, inspection: &Inspection) -> Result<(), Error> {
        // A stopped container's endpoints have an empty id, which matches none of ours.
        for id in inspection.endpoint_ids() {
            let is_unnamed = |it: &Endpoint| it.has_id(id) && it.details.description.is_none();
            if let Some(_locked) = self.lock_container(is_unnamed)
                && let Some(endpoint) = self.find(is_unnamed)
                && let Some(description) = inspection.description(id)
            {
                self.host.store_names(&endpoint, &description.names)?;
            }
        }
        Ok(())
    }

    /// Applies the names and ports that Docker's API reports for a container, skipping any that are
    /// already correct.
    pub fn describe(&self, inspection: &Inspection) -> Result<(), Error> {
        let is_listed =
            |endpoint: &Endpoint| inspection.endpoint_ids().any(|id| endpoint.has_id(id));
        let Some((_guard, container)) = self.lock_container(is_listed) else {
            return Ok(());
        };
        let mut changed = Vec::new();
        for endpoint in container.endpoints() {
            let id = endpoint.details.id.as_deref().unwrap_or_default();
            if let Some(description) = inspection.description(id)
                && endpoint.details.description.as_ref() != Some(&description)
            {
                self.host.store_names(endpoint, &description.names)?;
                changed.push((id, description));
            }
        }
        // Record the names even if forwarding the ports fails.
        let published = self.lead_ports(&container, inspection);
        for (id, description) in changed {
            self.record(id, description)?;
        }
        published
    }

    /// Finishes setting up the container's interfaces, and has `portmap` forward the ports that
    /// Docker published.
    fn lead_ports(&self, container: &Container, inspection: &Inspection) -> Result<(), Error> {
        // There is nothing to forward if the container lacks its first interface, has no ports for
        // Docker to publish, or is only in internal networks.
        let Some(gateway) = self.complete(container)? else {
            return Ok(());
        };
        if !container.leaves_ports_to_docker() {
            return Ok(());
        }
        let is_open = |id: &str| {
            container
                .endpoints()
                .iter()
                .any(|it| it.has_id(id) && !it.details.networks.are_internal())
        };
        let is_own = |id: &str| container.endpoints().iter().any(|it| it.has_id(id));
        let has_priority = inspection.priority(is_open) > inspection.priority(|id| !is_own(id));
        if gateway == Gateway::OtherDriver {
            self.host.follow_priority(container, has_priority)?;
        }
        let Some(target) = container.port_target() else {
            return Ok(());
        };
        let selection = PortSelection {
            gateway,
            has_priority,
            settings: *self.settings.lock(),
        };
        let mappings = selection.mappings(inspection, target, |it| self.host.is_free(it));
        if gateway == Gateway::OtherDriver && !mappings.is_empty() {
            self.host.route_replies(container, target)?;
        }
        self.set_mappings(target, &mappings)
    }

    /// Replaces the endpoint's host ports in `portmap` and in its file.
    fn set_mappings(&self, endpoint: &Endpoint, mappings: &[PortMapping]) -> Result<(), Error> {
        if endpoint.mappings() == mappings {
            return Ok(());
        }
        let mut endpoint = endpoint.clone();
        // The old mappings are deleted first, because ADD would keep them.
        if !endpoint.mappings().is_empty() {
            endpoint.set_mappings(&[]);
            self.host.map_ports(&endpoint)?;
            self.save(&endpoint)?;
        }
        if !mappings.is_empty() {
            endpoint.set_mappings(mappings);
            self.host.map_ports(&endpoint)?;
            self.save(&endpoint)?;
        }
        Ok(())
    }

    /// Stores the description in the endpoint with this Docker id.
    fn record(&self, id: &str, description: Description) -> Result<(), Error> {
        let endpoint = self.find(|endpoint| endpoint.has_id(id));
        let mut endpoint = endpoint.ok_or(Error::UnknownEndpoint)?;
        endpoint.set_description(description);
        self.remember(&endpoint);
        if endpoint.details.leaves_ports_to_docker && !endpoint.details.is_additional {
            // CHECK uses the stored result, and would fail on the missing route via the node's
            // gateway.
            endpoint
                .result
                .routes
                .retain(|route| route.dst.prefix() > 0 || route.dst.is_ipv6());
            self.save(&endpoint)?;
        }
        // `heddle doctor` calls CHECK for an endpoint with `netns`. CHECK cannot succeed if another
        // network has eth0 or the default route, so the path is only kept if CHECK passes with it.
        endpoint.conf.netns = endpoint.details.sandbox.clone();
        let can_be_checked = !endpoint.details.is_additional && self.host.passes_check(&endpoint);
        if !can_be_checked {
            endpoint.conf.netns = None;
        }
        self.save(&endpoint)?;
        if daemon_files::mention(&endpoint) {
            self.inform_daemon();
        }
        Ok(())
    }
}

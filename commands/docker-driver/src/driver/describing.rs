//! The names and the ports of a running container.

use node_host::port_mapping::PortMapping;

use super::Driver;
use crate::container::Container;
use crate::endpoint::{Description, Endpoint};
use crate::error::Error;
use crate::inspection::Inspection;
use crate::protocol::PortBinding;
use crate::{daemon_files, published};

impl Driver {
    /// Whether the container with this id of Docker has a described endpoint.
    pub fn has_container(&self, id: &str) -> bool {
        let is_meant = |description: &Description| description.container == id;
        let found = self.find(|it| it.details.description.as_ref().is_some_and(is_meant));
        found.is_some()
    }

    /// Makes a container what Docker's API says. It changes nothing that is right.
    pub fn describe(&self, inspection: &Inspection) -> Result<(), Error> {
        let is_listed = |it: &Endpoint| inspection.endpoint_ids().any(|id| it.has_id(id));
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
        // A container without its ports still gets its name.
        let published = self.lead_ports(&container, inspection);
        for (id, description) in changed {
            self.record(id, description)?;
        }
        published
    }

    /// Replaces the ports of an endpoint that Docker takes for the gateway. Only a container that was started before 0.3.0 has any.
    pub fn publish(&self, id: &str, bindings: &[PortBinding]) -> Result<(), Error> {
        let Some((_guard, container)) = self.lock_container(|it| it.has_id(id)) else {
            return Ok(());
        };
        let endpoints = container.endpoints().iter();
        let (own, others): (Vec<_>, Vec<_>) = endpoints.partition(|it| it.has_id(id));
        let endpoint = own.first().ok_or(Error::UnknownEndpoint)?;
        let has_other_target = others.iter().any(|other| !other.mappings().is_empty());
        if endpoint.details.networks.are_internal() || has_other_target {
            return Ok(());
        }
        let wanted: Vec<_> = bindings.iter().filter_map(PortBinding::mapping).collect();
        let held = self.host.hold_ports(endpoint, &wanted);
        self.set_mappings(endpoint, &held)
    }

    fn lead_ports(&self, container: &Container, inspection: &Inspection) -> Result<(), Error> {
        let gateway = self.complete(container)?;
        let Some(gateway) = gateway.filter(|_| container.leaves_ports_to_docker()) else {
            return Ok(());
        };
        let Some(target) = container.port_target() else {
            return Ok(());
        };
        let is_free = |mapping: &PortMapping| self.host.is_free(mapping);
        let mappings = published::mappings(inspection, gateway, target, is_free);
        self.set_mappings(target, &mappings)
    }

    fn set_mappings(&self, endpoint: &Endpoint, mappings: &[PortMapping]) -> Result<(), Error> {
        if endpoint.mappings() == mappings {
            return Ok(());
        }
        let mut endpoint = endpoint.clone();
        // ADD keeps the mappings of an earlier ADD.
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

    fn record(&self, id: &str, description: Description) -> Result<(), Error> {
        let endpoint = self.find(|endpoint| endpoint.has_id(id));
        let mut endpoint = endpoint.ok_or(Error::UnknownEndpoint)?;
        endpoint.set_description(description);
        // With this path, `heddle doctor` calls CHECK. That cannot succeed if another network has eth0 or the default route.
        endpoint.conf.netns = endpoint.details.sandbox.clone();
        if endpoint.details.is_additional || !self.host.passes_check(&endpoint) {
            endpoint.conf.netns = None;
        }
        self.save(&endpoint)?;
        if daemon_files::mention(&endpoint) {
            self.inform_daemon();
        }
        Ok(())
    }
}

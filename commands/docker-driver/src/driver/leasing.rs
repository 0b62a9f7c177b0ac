//! RequestAddress, ReleaseAddress and CreateEndpoint: the life of an endpoint before it has a
//! container.

use std::net::IpAddr;
use std::time::Instant;

use base::IpFamily;
use cni::AddResult;
use cni::networks::Networks;
use ipnetwork::IpNetwork;
use netlink::Mac;

use super::Driver;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::protocol::{NewEndpoint, PoolId};

/// A RequestAddress call, with what the driver has found out about its container.
#[derive(Debug)]
pub struct LeaseRequest {
    pub mac: Mac,
    pub pool: PoolId,
    /// The `--ip` or `--ip6` address.
    pub wanted: Option<IpAddr>,
    /// Whose previous addresses the endpoint gets; `None` if the container is new or unknown.
    pub holder: Option<String>,
}

impl Driver {
    /// Leases addresses in all families for the endpoint with the request's MAC. Returns the
    /// address whose family matches the request's pool.
    pub fn request_address(&self, request: &LeaseRequest) -> Result<IpNetwork, Error> {
        let mut leased = self.lease(request);
        if let Err(Error::MacInUse(_) | Error::Cni(_)) = leased {
            // The MAC or address may belong to a container that exited without Docker telling us.
            let deleted = self.delete_without_link()?;
            if deleted > 0 {
                leased = self.lease(request);
            }
        }
        let family = IpFamily::of(request.pool.cidr.ip());
        let endpoint = leased?;
        let mut addresses = endpoint.result.ips.iter().map(|ip| ip.address);
        addresses
            .find(|address| IpFamily::of(address.ip()) == family)
            .ok_or(Error::NoFamily(family.choose("IPv4", "IPv6")))
    }

    /// Reverts [`Driver::request_address`] if Docker has not created the endpoint.
    pub fn release_address(&self, address: IpAddr) -> Result<(), Error> {
        self.delete(|endpoint| endpoint.details.id.is_none() && endpoint.has_address(address))
    }

    /// Stores CreateEndpoint's details in the endpoint with the same MAC. `networks` is `None` for
    /// the `heddle` network.
    pub fn create_endpoint(
        &self,
        new: NewEndpoint,
        networks: Option<Networks>,
    ) -> Result<(), Error> {
        new.options.validate()?;
        let mac = new.interface.mac;
        let endpoint = self.find(|endpoint| endpoint.has_mac(mac));
        let mut endpoint = endpoint.ok_or(Error::UnknownEndpoint)?;
        if endpoint.details.id.is_some() && !endpoint.has_id(&new.id) {
            return Err(Error::MacInUse(mac));
        }
        if let Some(pool) = &endpoint.details.pool {
            self.pools.lock().assign(pool, &new.network_id);
        }
        endpoint.details.is_mac_fixed = new.options.has_mac();
        endpoint.details.id = Some(new.id);
        endpoint.details.network_id = networks.is_some().then_some(new.network_id);
        endpoint.details.networks = networks.unwrap_or_default();
        // Skip servers that aren't plain addresses (e.g. with an IPv6 zone): the daemon couldn't
        // query them.
        let servers = new.options.name_servers.iter();
        endpoint.details.dns = Some(servers.filter_map(|server| server.parse().ok()).collect());
        endpoint.details.has_ipv6 = new.interface.ipv6.is_some();
        self.save_new(&endpoint)
    }

    /// Returns the endpoint with this MAC. The first request for the MAC adds the endpoint, with an
    /// address of each family.
    fn lease(&self, request: &LeaseRequest) -> Result<Endpoint, Error> {
        let mac = request.mac;
        match (self.find(|endpoint| endpoint.has_mac(mac)), request.wanted) {
            // An endpoint only gets its id in CreateEndpoint, after its address requests, so this
            // one belongs to another container.
            (Some(other), _) if other.details.id.is_some() => Err(Error::MacInUse(mac)),
            (Some(own), Some(wanted)) => self.replace_address(own, wanted),
            (Some(own), None) => Ok(own),
            (None, wanted) => {
                let mut endpoint = Endpoint::new(mac, request.pool);
                endpoint.request(wanted.as_slice());
                endpoint.set_holder(request.holder.clone());
                let pools = self.pools.lock();
                self.add(&mut endpoint)?;
                drop(pools);
                self.save_new(&endpoint)?;
                Ok(endpoint)
            }
        }
    }

    /// Applies `--ip6`. Docker passes that address only in its second request. By then, the IPv4
    /// request has leased an address in each family, so the IPv6 lease may have to be replaced.
    fn replace_address(&self, mut endpoint: Endpoint, wanted: IpAddr) -> Result<Endpoint, Error> {
        let is_other_family = |address: &IpAddr| address.is_ipv4() != wanted.is_ipv4();
        let mut chosen = endpoint.requested();
        chosen.retain(is_other_family);
        chosen.push(wanted);
        if !endpoint.has_address(wanted) {
            let kept = endpoint.leased().filter(is_other_family);
            let addresses: Vec<IpAddr> = kept.chain([wanted]).collect();
            self.delete(|other| other.conf.attachment == endpoint.conf.attachment)?;
            endpoint.result = AddResult::default();
            endpoint.request(&addresses);
            let _pools = self.pools.lock();
            self.add(&mut endpoint)?;
        }
        endpoint.request(&chosen);
        self.save_new(&endpoint)?;
        Ok(endpoint)
    }

    /// Runs ADD; the caller must hold the pools lock. The endpoint is registered in memory right
    /// away, so that it still gets deleted if saving its file fails.
    fn add(&self, endpoint: &mut Endpoint) -> Result<(), Error> {
        self.host.add(endpoint)?;
        let attachment = &endpoint.conf.attachment;
        self.recent
            .lock()
            .insert(attachment.clone(), Instant::now());
        self.endpoints
            .lock()
            .insert(attachment.clone(), endpoint.clone());
        Ok(())
    }

    /// Saves an endpoint that Docker's API may not list yet, and protects it from
    /// [`Driver::collect`] for a while.
    fn save_new(&self, endpoint: &Endpoint) -> Result<(), Error> {
        self.recent
            .lock()
            .insert(endpoint.conf.attachment.clone(), Instant::now());
        self.save(endpoint)
    }
}

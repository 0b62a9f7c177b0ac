//! RequestAddress, ReleaseAddress and CreateEndpoint: the life of an endpoint before it has a
//! container.

use std::collections::HashSet;
use std::net::IpAddr;
use std::time::Instant;

use base::IpFamily;
use cni::Code;
use cni::networks::Networks;
use ipnetwork::IpNetwork;
use netlink::Mac;

use super::Driver;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::protocol::{NewEndpoint, PoolId};

impl Driver {
    /// Leases addresses for the endpoint with this MAC, and returns the one in `pool`'s family.
    /// `wanted` is the `--ip` or `--ip6` address.
    pub fn request_address(
        &self,
        mac: Mac,
        pool: PoolId,
        wanted: Option<IpAddr>,
    ) -> Result<IpNetwork, Error> {
        let mut leased = self.lease(mac, pool, wanted);
        if let Err(Error::MacInUse(_) | Error::Cni(_)) = leased {
            // The MAC or address may belong to a container that exited without Docker telling us.
            let deleted = self.delete_without_link()?;
            if deleted > 0 {
                leased = self.lease(mac, pool, wanted);
            }
        }
        let family = IpFamily::of(pool.cidr.ip());
        let endpoint = leased?;
        let mut addresses = endpoint.result.ips.iter().map(|ip| ip.address);
        addresses
            .find(|address| IpFamily::of(address.ip()) == family)
            .ok_or(Error::NoFamily(family.choose("IPv4", "IPv6")))
    }

    /// Reverts [`Driver::request_address`] if Docker has not created the endpoint.
    pub fn release_address(&self, pool: PoolId, address: IpAddr) -> Result<(), Error> {
        self.delete(|endpoint| endpoint.details.id.is_none() && endpoint.has_address(address))?;
        // If the pool file was lost, only this call reveals the pool of the address.
        self.pools.lock().adopt(pool, address);
        Ok(())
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
    fn lease(&self, mac: Mac, pool: PoolId, wanted: Option<IpAddr>) -> Result<Endpoint, Error> {
        match (self.find(|endpoint| endpoint.has_mac(mac)), wanted) {
            // An endpoint only gets its id in CreateEndpoint, after its address requests, so this
            // one belongs to another container.
            (Some(other), _) if other.details.id.is_some() => Err(Error::MacInUse(mac)),
            // `--ip6` arrives after the request for IPv4, which has leased both addresses.
            (Some(own), Some(wanted)) if !own.has_address(wanted) => {
                self.delete(|endpoint| endpoint.has_mac(mac))?;
                let other_family = own
                    .leased()
                    .filter(|address| address.is_ipv4() != wanted.is_ipv4());
                let mut addresses: Vec<IpAddr> = other_family.collect();
                addresses.push(wanted);
                self.add_requested(Endpoint::new(mac, pool), &addresses)
            }
            (Some(own), _) => Ok(own),
            (None, Some(wanted)) => self.add_requested(Endpoint::new(mac, pool), &[wanted]),
            (None, None) => self.add_from_pool(Endpoint::new(mac, pool), pool),
        }
    }

    /// Adds the endpoint with user-chosen addresses, which don't become part of a pool.
    fn add_requested(
        &self,
        mut endpoint: Endpoint,
        addresses: &[IpAddr],
    ) -> Result<Endpoint, Error> {
        endpoint.request(addresses);
        // The pools are not used, but their mutex is also the lock for ADD.
        let pools = self.pools.lock();
        self.add(&mut endpoint)?;
        drop(pools);
        self.save_new(&endpoint)?;
        Ok(endpoint)
    }

    /// Adds the endpoint with a free slot of its pool, or else with new addresses, which become a
    /// slot.
    fn add_from_pool(&self, mut endpoint: Endpoint, pool: PoolId) -> Result<Endpoint, Error> {
        let node = self.host.node()?;
        let mut pools = self.pools.lock();
        let leased: HashSet<IpAddr> = self
            .endpoints
            .lock()
            .values()
            .flat_map(Endpoint::leased)
            .collect();
        let is_free = |address| node.is_dynamic(address) && !leased.contains(&address);
        loop {
            let slot = pools.choose(pool, is_free, Instant::now());
            // Without a slot, nothing is requested, and ADD chooses the addresses.
            endpoint.request(slot.as_deref().unwrap_or_default());
            let added = self.add(&mut endpoint);
            match (added, slot) {
                // Another runtime has leased an address of the slot.
                (Err(Error::Cni(error)), Some(slot)) if error.code == Code::InvalidConfig => {
                    pools.forget(&slot);
                }
                (added, _) => break added?,
            }
        }
        pools.assign(pool, endpoint.leased().collect());
        drop(pools);
        // Only addresses that the user requested are kept in the stored arguments.
        endpoint.request(&[]);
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

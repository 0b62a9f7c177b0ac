//! Responds to Docker's calls. Blocking work runs in the [`Driver`], on another thread.

mod identifying;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base::IpFamily;
use cni::Code;
use ipnetwork::IpNetwork;
use node_api::config::Config;
use node_api::gateway;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::info;

use super::api::Api;
use super::catalog::Catalog;
use super::driver::{Driver, LeaseRequest};
use super::endpoint::Endpoint;
use super::error::Error;
use super::host::Host;
use super::protocol::{AddressRequest, Call, MANAGED, NAME, NewEndpoint, PoolId, PoolRequest};
use super::upkeep::Upkeep;
use super::{network, options};

/// Docker tries only once to start a container at boot, so for this long after the driver starts,
/// calls wait for the node to become ready.
const BOOT_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const POOL_POLL_INTERVAL: Duration = Duration::from_millis(2);
const REWRITE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct Handler {
    pub driver: Arc<Driver>,
    pub upkeep: Upkeep,
    catalog: Catalog,
}

impl Handler {
    pub fn new(config: &Config, api: Api, host: Arc<dyn Host>) -> Result<Self, Error> {
        let driver = Arc::new(Driver::new(config, host)?);
        Ok(Self {
            upkeep: Upkeep::new(
                api.clone(),
                Arc::clone(&driver),
                config.cluster_cidrs.clone(),
            ),
            catalog: Catalog::new(config, api),
            driver,
        })
    }

    /// Retries failed writes to `state_dir` until they succeed, even while dockerd isn't running.
    pub async fn repeat_failed_writes(&self) -> Infallible {
        loop {
            self.catalog.repeat_failed_write().await;
            let driver = Arc::clone(&self.driver);
            // The task fails only while the process exits.
            let _ = spawn_blocking(move || driver.pools.lock().repeat_failed_write()).await;
            sleep(REWRITE_INTERVAL).await;
        }
    }

    /// Executes a call, and returns the body of its response.
    pub async fn handle(&self, call: Call) -> Result<Value, Error> {
        let driver = &self.driver;
        let response = match call {
            Call::Activate => json!({"Implements": ["NetworkDriver", "IpamDriver"]}),
            Call::NetworkCapabilities => json!({"Scope": "local", "ConnectivityScope": "local"}),
            Call::IpamCapabilities => json!({"RequiresMACAddress": true}),
            Call::AddressSpaces => {
                json!({"LocalDefaultAddressSpace": NAME, "GlobalDefaultAddressSpace": NAME})
            }
            Call::RequestPool(request) => {
                driver
                    .call(move |driver| request_pool(driver, &request))
                    .await?
            }
            Call::ReleasePool(old) => {
                let release = move |driver: &Arc<Driver>| {
                    driver.pools.lock().give_back(old.pool);
                    Ok(())
                };
                driver.call(release).await?;
                json!({})
            }
            Call::CreateNetwork(new) => {
                options::validate(&new, || Ok(driver.host.node()?.mtu))?;
                let assign = move |driver: &Arc<Driver>| {
                    driver.pools.lock().assign_newest(&new.id);
                    Ok(())
                };
                driver.call(assign).await?;
                json!({})
            }
            Call::DeleteNetwork(old) => {
                self.catalog.remove(&old.id).await;
                self.upkeep.wake();
                json!({})
            }
            Call::RequestAddress(request) => {
                let address = self.request_address(request).await?;
                json!({"Address": address.to_string()})
            }
            Call::ReleaseAddress(AddressRequest { address, .. }) => {
                if let Some(address) = address {
                    driver
                        .call(move |driver| driver.release_address(address))
                        .await?;
                }
                json!({})
            }
            Call::CreateEndpoint(new) => {
                self.create_endpoint(new).await?;
                json!({})
            }
            Call::Join(join) => {
                if join.options.has_ports() {
                    self.upkeep.ensure_gwbridge().await;
                }
                let joined = driver.call(|driver| driver.join(join)).await?;
                self.upkeep.note_join();
                join_response(&joined)
            }
            Call::EndpointInfo(endpoint) => {
                driver
                    .call(move |driver| driver.complete_joined(&endpoint.id))
                    .await?;
                json!({})
            }
            Call::DeleteEndpoint(old) => {
                driver
                    .call(move |driver| driver.delete_endpoint(&old.id))
                    .await?;
                json!({})
            }
            Call::ChangePorts(change) => {
                self.catalog.replace(change.id, change.networks).await?;
                json!({})
            }
            Call::Notice => json!({}),
        };
        Ok(response)
    }

    /// Handles CreateEndpoint. For a user-defined network, first maps Docker's network id to the
    /// cluster network.
    async fn create_endpoint(&self, new: NewEndpoint) -> Result<(), Error> {
        let endpoint = self
            .driver
            .find(|endpoint| endpoint.has_mac(new.interface.mac));
        let endpoint = endpoint.ok_or(Error::UnknownEndpoint)?;
        let mut networks = None;
        if endpoint.details.is_of_user {
            if new.interface.ipv4.is_none() {
                return Err(Error::NetworkNeedsIpv4);
            }
            networks = Some(self.catalog.get(&new.network_id).await?);
        }
        self.driver
            .call(|driver| driver.create_endpoint(new, networks))
            .await
    }

    /// Leases an address. Within [`BOOT_TIMEOUT`], the request is repeated while the node is not
    /// ready.
    async fn request_address(&self, request: AddressRequest) -> Result<IpNetwork, Error> {
        // A request without a MAC is not for an endpoint, but for the gateway or an auxiliary
        // address.
        let mac = request
            .options
            .mac
            .ok_or_else(|| Error::AddressOption("`--gateway` or `--aux-address`".into()))?;
        // If the MAC is known, this is the endpoint's second request. The first one has leased the
        // addresses of both families.
        let holder = match self.driver.find(|it| it.has_mac(mac)) {
            Some(_) => None,
            None => self.identify(&request).await?,
        };
        let request = Arc::new(LeaseRequest {
            mac,
            pool: request.pool,
            wanted: request.address,
            holder,
        });
        let mut is_logged = false;
        loop {
            let request = Arc::clone(&request);
            let add = move |driver: &Arc<Driver>| driver.request_address(&request);
            let result = self.driver.call(add).await;
            let is_transient = match &result {
                Err(Error::Cni(error)) => error.code == Code::TryAgainLater,
                Err(Error::NoConflist(_)) => true,
                _ => false,
            };
            if !is_transient || self.driver.started.elapsed() > BOOT_TIMEOUT {
                return result;
            }
            if !is_logged {
                info!("a container is waiting for the node to become ready");
                is_logged = true;
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Handles RequestPool. The IPv4 request for a user-defined network gets a numbered pool from
/// [`pools`](crate::pools).
fn request_pool(driver: &Driver, request: &PoolRequest) -> Result<Value, Error> {
    let is_of_user = !request.options.contains_key(MANAGED);
    let cidr = if is_of_user {
        network::pool_of_user(request, &driver.host.node()?.cidrs)?
    } else {
        // The `heddle` network is created with the node's CIDRs. A request without a CIDR comes
        // from Docker before 28, which wants an IPv4 pool even if the node has none.
        request.pool.ok_or(Error::NeedsIpv4)?
    };
    // IPv6 needs no numbered pool: the request for the IPv4 address leases both addresses.
    let id = if is_of_user && cidr.is_ipv4() {
        take_pool(driver)
    } else {
        PoolId { cidr, is_of_user }
    };
    // The pool 0.0.0.0/0 is a placeholder without a gateway.
    let gateway = if cidr.prefix() == 0 {
        cidr.ip()
    } else {
        gateway(cidr)
    };
    Ok(json!({
        "PoolID": id.to_string(),
        "Pool": cidr,
        "Data": {"com.docker.network.gateway": format!("{gateway}/{}", cidr.prefix())},
    }))
}

/// Waits until the previous pool has its network, and takes the next one.
fn take_pool(driver: &Driver) -> PoolId {
    loop {
        let taken = driver.pools.lock().take();
        if let Some(pool) = taken {
            return pool;
        }
        std::thread::sleep(POOL_POLL_INTERVAL);
    }
}

/// The response to Join. Docker gets the routes only for the first endpoint of a container, and the
/// gateway only for a container without ports.
fn join_response(endpoint: &Endpoint) -> Value {
    let names_gateway = !endpoint.details.leaves_ports_to_docker;
    // Docker could not set a gateway before the interface exists. `DisableGatewayService` keeps
    // Docker from connecting the container to `docker_gwbridge` for lack of a gateway.
    if endpoint.is_deferred() {
        return json!({"DisableGatewayService": names_gateway});
    }
    // After a restore, Docker 28.0 to 29.6 panics at two endpoints without a name (moby 53237).
    let mut response =
        json!({"InterfaceName": {"SrcName": endpoint.link_name(), "DstPrefix": "eth"}});
    let mut routes = Vec::new();
    for gateway in endpoint.ips().filter_map(|ip| ip.gateway) {
        if names_gateway {
            response[IpFamily::of(gateway).choose("Gateway", "GatewayIPv6")] = json!(gateway);
        }
        // Docker sets a default route for only one of the container's networks, but static routes
        // for all of them. `RouteType` 0 means a route with a next hop.
        for range in endpoint.destinations() {
            if range.prefix() > 0 && range.is_ipv4() == gateway.is_ipv4() {
                routes.push(json!({"Destination": range, "RouteType": 0, "NextHop": gateway}));
            }
        }
    }
    if !endpoint.details.is_additional {
        response["StaticRoutes"] = routes.into();
    }
    response
}

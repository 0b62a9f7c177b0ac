//! The response to each call of Docker.

use std::sync::Arc;
use std::time::Duration;

use base::IpFamily;
use cni::Code;
use ipnetwork::IpNetwork;
use node_api::config::Config;
use node_api::gateway;
use serde_json::{Value, json};
use tokio::time::sleep;
use tracing::info;

use super::api::Api;
use super::catalog::Catalog;
use super::driver::{Driver, Joined};
use super::error::Error;
use super::host::Host;
use super::protocol::{AddressRequest, Call, MANAGED, NAME, NewEndpoint, PoolId, PoolRequest};
use super::upkeep::Upkeep;
use super::{network, options};

/// Docker tries only once to start a container at boot. For this time after the driver's start, calls wait for a node that is not ready.
const BOOT_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(500);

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
            upkeep: Upkeep::new(api.clone(), Arc::clone(&driver)),
            catalog: Catalog::new(config, api),
            driver,
        })
    }

    pub async fn handle(&self, call: Call) -> Result<Value, Error> {
        let driver = &self.driver;
        match call {
            Call::Activate => return Ok(json!({"Implements": ["NetworkDriver", "IpamDriver"]})),
            Call::NetworkCapabilities => {
                return Ok(json!({"Scope": "local", "ConnectivityScope": "local"}));
            }
            Call::IpamCapabilities => return Ok(json!({"RequiresMACAddress": true})),
            Call::AddressSpaces => {
                return Ok(
                    json!({"LocalDefaultAddressSpace": NAME, "GlobalDefaultAddressSpace": NAME}),
                );
            }
            Call::RequestPool(request) => {
                return driver.call(move |it| request_pool(it, &request)).await;
            }
            Call::RequestAddress(request) => {
                let address = self.request_address(request).await?;
                return Ok(json!({"Address": address.to_string()}));
            }
            Call::Join(join) => return Ok(join_response(&driver.call(|it| it.join(join)).await?)),
            Call::ReleasePool(old) => {
                let release = move |it: &Arc<Driver>| {
                    it.pools.lock().give_back(old.pool);
                    Ok(())
                };
                driver.call(release).await?;
            }
            Call::CreateNetwork(new) => options::validate(&new, || Ok(driver.host.node()?.mtu))?,
            Call::ReleaseAddress(AddressRequest { pool, address, .. }) => {
                if let Some(address) = address {
                    driver
                        .call(move |it| it.release_address(pool, address))
                        .await?;
                }
            }
            Call::CreateEndpoint(new) => self.create_endpoint(new).await?,
            Call::EndpointInfo(own) => driver.call(move |it| it.complete_joined(&own.id)).await?,
            Call::Publish(new) => {
                driver
                    .call(move |it| it.publish(&new.id, &new.options.ports))
                    .await?;
            }
            Call::Unpublish(old) => driver.call(move |it| it.publish(&old.id, &[])).await?,
            Call::DeleteEndpoint(old) => driver.call(move |it| it.delete_endpoint(&old.id)).await?,
            Call::DeleteNetwork(old) => {
                self.catalog.remove(&old.id).await;
                self.upkeep.wake();
            }
            Call::Notice => {}
        }
        Ok(json!({}))
    }

    async fn create_endpoint(&self, new: NewEndpoint) -> Result<(), Error> {
        let endpoint = self.driver.find(|it| it.has_mac(new.interface.mac));
        let mut networks = None;
        if endpoint.ok_or(Error::UnknownEndpoint)?.details.is_of_user {
            new.interface.ipv4.ok_or(Error::NetworkNeedsIpv4)?;
            networks = Some(self.catalog.get(&new.network_id).await?);
        }
        self.driver
            .call(|it| it.create_endpoint(new, networks))
            .await
    }

    async fn request_address(&self, request: AddressRequest) -> Result<IpNetwork, Error> {
        let mac = request
            .options
            .mac
            .ok_or_else(|| Error::AddressOption("`--gateway` or `--aux-address`".into()))?;
        let add = move |it: &Arc<Driver>| it.request_address(mac, request.pool, request.address);
        let mut is_logged = false;
        loop {
            let result = self.driver.call(add).await;
            let is_transient = match &result {
                Err(Error::Cni(error)) => error.code == Code::TryAgainLater,
                other => matches!(other, Err(Error::NoConflist(_))),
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

fn request_pool(driver: &Driver, request: &PoolRequest) -> Result<Value, Error> {
    let is_of_user = !request.options.contains_key(MANAGED);
    let cidr = if is_of_user {
        network::pool_of_user(request, &driver.host.node()?.cidrs)?
    } else {
        request.pool.ok_or(Error::NeedsIpv4)?
    };
    // The request for the IPv4 address leases both addresses.
    let id = if is_of_user && cidr.is_ipv4() {
        driver.pools.lock().take()
    } else {
        PoolId { cidr, is_of_user }
    };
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

fn join_response(joined: &Joined) -> Value {
    let endpoint = &joined.endpoint;
    let names_gateway = !endpoint.details.leaves_ports_to_docker;
    // Docker could not set a gateway before the interface exists.
    if joined.is_deferred {
        return json!({"DisableGatewayService": names_gateway});
    }
    let mut response = json!({});
    let mut routes = Vec::new();
    for gateway in endpoint.ips().filter_map(|ip| ip.gateway) {
        if names_gateway {
            response[IpFamily::of(gateway).choose("Gateway", "GatewayIPv6")] = json!(gateway);
        }
        // Docker sets the default route for one of the container's networks, and these routes for each. The type 0 has a next hop.
        let ranges = endpoint.result.routes.iter().map(|route| route.dst);
        let ranges =
            ranges.filter(|range| range.prefix() > 0 && range.is_ipv4() == gateway.is_ipv4());
        routes.extend(
            ranges.map(|range| json!({"Destination": range, "RouteType": 0, "NextHop": gateway})),
        );
    }
    if !endpoint.details.is_additional {
        response["InterfaceName"] = json!({"SrcName": endpoint.link_name(), "DstPrefix": "eth"});
        response["StaticRoutes"] = routes.into();
    }
    response
}

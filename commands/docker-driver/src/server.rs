//! The plugin socket, on which Docker finds the driver by its name.

use std::convert::Infallible;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::IpFamily;
use cni::{Code, files};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use ipnetwork::IpNetwork;
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tokio::time::sleep;
use tracing::{info, warn};

use super::catalog::Catalog;
use super::driver::{Driver, Joined};
use super::error::Error;
use super::network;
use super::protocol::{AddressRequest, Call, MAX_MESSAGE, NAME, NewEndpoint};
use super::upkeep::Upkeep;

const DIRECTORY: &str = "/run/docker/plugins";
pub const SOCKET: &str = "/run/docker/plugins/heddle.sock";
const MAX_HEADER: usize = 64 << 10;
/// Docker tries only once to start a container at boot. For this time after the driver's start, calls wait for a node that is not ready.
const BOOT_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub fn listen() -> Result<UnixListener, Error> {
    remove_socket()?;
    let bind = || {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(DIRECTORY)?;
        let listener = UnixListener::bind(SOCKET)?;
        fs::set_permissions(SOCKET, Permissions::from_mode(0o600))?;
        Ok(listener)
    };
    bind().map_err(Error::io(format!("listen at {SOCKET} (this needs root)")))
}

/// Whether a driver runs.
pub fn is_served() -> bool {
    std::os::unix::net::UnixStream::connect(SOCKET).is_ok()
}

/// Removes the socket of an earlier driver.
pub fn remove_socket() -> Result<(), Error> {
    if is_served() {
        return Err(Error::Running);
    }
    files::remove(Path::new(SOCKET))
        .map_err(Error::io(format!("remove {SOCKET} (this needs root)")))
}

#[derive(Debug)]
pub struct Server {
    listener: UnixListener,
    handler: Handler,
}

#[derive(Clone, Debug)]
struct Handler {
    driver: Arc<Driver>,
    upkeep: Upkeep,
    catalog: Catalog,
}

impl Server {
    pub fn new(
        listener: UnixListener,
        driver: Arc<Driver>,
        upkeep: Upkeep,
        catalog: Catalog,
    ) -> Self {
        let handler = Handler {
            driver,
            upkeep,
            catalog,
        };
        Self { listener, handler }
    }

    /// Serves connections of root, and closes all others.
    pub async fn serve(self) -> Infallible {
        loop {
            let Ok((stream, _)) = self.listener.accept().await else {
                // Usually the process is out of file descriptors.
                sleep(RETRY_DELAY).await;
                continue;
            };
            if stream.peer_cred().is_ok_and(|peer| peer.uid() == 0) {
                let handler = self.handler.clone();
                let service = service_fn(move |request| handler.clone().respond(request));
                let connection = hyper::server::conn::http1::Builder::new()
                    .max_buf_size(MAX_HEADER)
                    .serve_connection(TokioIo::new(stream), service);
                tokio::spawn(connection);
            }
        }
    }
}

impl Handler {
    async fn respond(
        self,
        request: Request<Incoming>,
    ) -> hyper::http::Result<Response<Full<Bytes>>> {
        let path = request.uri().path().to_owned();
        let handled = async {
            let body = Limited::new(request.into_body(), MAX_MESSAGE)
                .collect()
                .await;
            let body = body.map_err(|error| Error::io("read the call")(io::Error::other(error)))?;
            match Call::parse(&path, &body.to_bytes())? {
                Some(call) => self.handle(call).await.map(Some),
                None => Ok(None),
            }
        };
        let (status, body) = match handled.await {
            Ok(Some(body)) => (StatusCode::OK, body),
            // Docker then treats an optional call as not implemented.
            Ok(None) => (StatusCode::NOT_FOUND, json!({"Err": "unknown call"})),
            Err(error) => {
                warn!(path, %error, "call failed");
                let body = json!({"Err": error.to_string()});
                (StatusCode::INTERNAL_SERVER_ERROR, body)
            }
        };
        Response::builder()
            .status(status)
            .header("content-type", "application/vnd.docker.plugins.v1.2+json")
            .body(body.to_string().into())
    }

    async fn handle(&self, call: Call) -> Result<Value, Error> {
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
            Call::RequestPool(request) => return network::pool(&request, || driver.conflist()),
            Call::RequestAddress(request) => {
                let address = self.request_address(request).await?;
                return Ok(json!({"Address": address.to_string()}));
            }
            Call::Join(join) => {
                let joined = driver.call(|it| it.join(join)).await?;
                let response = join_response(&joined);
                tokio::spawn(self.upkeep.clone().follow_join(joined.endpoint));
                return Ok(response);
            }
            Call::CreateNetwork(network) => network.validate()?,
            Call::ReleaseAddress(request) => {
                if let Some(address) = request.address {
                    driver.call(move |it| it.release_address(address)).await?;
                }
            }
            Call::CreateEndpoint(new) => self.create_endpoint(new).await?,
            Call::Publish(new) => {
                driver
                    .call(move |it| it.publish(&new.id, &new.options.ports))
                    .await?
            }
            Call::Unpublish(old) => match driver.call(move |it| it.publish(&old.id, &[])).await {
                Err(Error::UnknownEndpoint) => {}
                result => result?,
            },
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
        let mac = new.interface.mac;
        let mut networks = None;
        if self.driver.call(move |it| it.is_of_user(mac)).await? {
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
        let add = move |driver: &Driver| driver.request_address(mac, request.pool, request.address);
        let mut is_first = true;
        loop {
            let result = self.driver.call(add).await;
            let is_transient = match &result {
                Err(Error::Cni(error)) => error.code == Code::TryAgainLater,
                other => matches!(other, Err(Error::NoConflist(_))),
            };
            if !is_transient || self.driver.started.elapsed() > BOOT_TIMEOUT {
                return result;
            }
            if std::mem::take(&mut is_first) {
                info!("a container is waiting for the node to become ready");
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

fn join_response(
    Joined {
        endpoint,
        is_deferred,
    }: &Joined,
) -> Value {
    // Docker could not set a gateway before the interface exists.
    if *is_deferred {
        return json!({"DisableGatewayService": true});
    }
    let mut response = json!({});
    let mut routes = Vec::new();
    for gateway in endpoint.ips().filter_map(|ip| ip.gateway) {
        response[IpFamily::of(gateway).choose("Gateway", "GatewayIPv6")] = json!(gateway);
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

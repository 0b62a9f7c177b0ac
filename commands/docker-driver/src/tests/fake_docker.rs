//! Makes the calls of dockerd in their order, and serves its API on a socket in a temporary
//! directory.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use node_api::config::Config;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::fake_host::{FakeHost, HostState};
use crate::api::Api;
use crate::error::Error;
use crate::handler::Handler;
use crate::protocol::Call;

const MAC_OPTION: &str = "com.docker.network.endpoint.macaddress";
const TIMEOUT: Duration = Duration::from_secs(120);

pub struct FakeDocker {
    pub host: Arc<FakeHost>,
    /// `None` while the driver is stopped, so that calls are lost.
    pub handler: Option<Handler>,
    upkeep: Option<JoinHandle<()>>,
    state: Arc<Mutex<DockerState>>,
    config: Config,
    api: Api,
    endpoint_count: u16,
    _directory: TempDir,
}

#[derive(Default)]
pub struct DockerState {
    /// By name, which is also the id.
    networks: BTreeMap<String, FakeNetwork>,
    /// The documents of the API, by the name of the container, which is also its id.
    pub containers: BTreeMap<String, Value>,
    /// The paths of all requests.
    pub requests: Vec<String>,
    /// Whether address requests name the container, as they do since Docker 29.
    pub sends_names: bool,
    /// The container that is being started. Docker holds its lock, so API requests about it hang.
    starting: Option<String>,
    /// Another container that is being started, as it appears in the list.
    pub also_starting: Option<Value>,
    subscriber: Option<mpsc::UnboundedSender<Value>>,
}

struct FakeNetwork {
    /// The ids of the IPv4 pool, and of the IPv6 pool if there is one.
    pools: Vec<Value>,
    is_internal: bool,
    /// By container.
    endpoints: BTreeMap<String, FakeEndpoint>,
}

struct FakeEndpoint {
    id: String,
    addresses: Vec<IpAddr>,
}

/// The options of `docker network create`.
#[derive(Clone, Copy, Default)]
pub struct NetworkOptions {
    pub is_internal: bool,
    pub has_ipv6: bool,
}

impl FakeDocker {
    /// With the network `heddle`, and a driver that only responds to calls.
    pub fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let api = Api {
            socket: directory.path().join("docker.sock"),
            pid_file: directory.path().join("docker.pid"),
            config_file: directory.path().join("daemon.json"),
            connections: Arc::default(),
        };
        fs::write(&api.pid_file, "1").unwrap();
        let default = FakeNetwork {
            pools: vec![json!("10.32.0.0/22"), json!("fd32::/64")],
            is_internal: false,
            endpoints: BTreeMap::new(),
        };
        let state = Arc::new(Mutex::new(DockerState {
            networks: [("heddle".to_owned(), default)].into(),
            ..DockerState::default()
        }));
        let listener = UnixListener::bind(&api.socket).unwrap();
        tokio::spawn(serve(listener, Arc::clone(&state)));
        let mut docker = Self {
            host: Arc::default(),
            handler: None,
            upkeep: None,
            state,
            config: Config {
                state_dir: directory.path().to_owned(),
                ..Config::default()
            },
            api,
            endpoint_count: 0,
            _directory: directory,
        };
        docker.start_driver();
        docker
    }

    pub fn state(&self) -> MutexGuard<'_, DockerState> {
        self.state.lock()
    }

    pub fn start_driver(&mut self) {
        self.stop_driver();
        let handler = Handler::new(&self.config, self.api.clone(), self.host.clone());
        self.handler = Some(handler.unwrap());
    }

    pub fn stop_driver(&mut self) {
        self.handler = None;
        self.state().subscriber = None;
        if let Some(upkeep) = self.upkeep.take() {
            upkeep.abort();
        }
    }

    pub fn write_settings(&self, settings: &Value) {
        fs::write(&self.api.config_file, settings.to_string()).unwrap();
    }

    pub fn state_dir(&self) -> &Path {
        &self.config.state_dir
    }

    /// Makes the driver use the API, and waits until it receives the events.
    pub async fn start_upkeep(&mut self) {
        let upkeep = self.handler.as_ref().unwrap().upkeep.clone();
        self.upkeep = Some(tokio::spawn(async move { match upkeep.run().await {} }));
        until("subscription", || self.state().subscriber.is_some()).await;
    }

    pub async fn wait_for_api(&self) {
        let upkeep = &self.handler.as_ref().unwrap().upkeep;
        while upkeep.responding_api().await.is_none() {
            sleep(Duration::from_millis(2)).await;
        }
    }

    pub async fn wait_for(&self, what: &str, is_reached: impl Fn(&HostState) -> bool) {
        until(what, || is_reached(&self.host.state())).await;
    }

    pub async fn try_call(&self, method: &str, body: Value) -> Result<Value, Error> {
        let Some(handler) = &self.handler else {
            return Ok(Value::Null);
        };
        let call = Call::parse(&format!("/{method}"), body.to_string().as_bytes())?;
        handler.handle(call.unwrap()).await
    }

    pub async fn call(&self, method: &str, body: Value) -> Value {
        self.try_call(method, body).await.unwrap()
    }

    pub async fn create_network(&self, name: &str, options: NetworkOptions) {
        let mut pools = Vec::new();
        for is_ipv6 in [false, true] {
            if !is_ipv6 || options.has_ipv6 {
                let pool = self
                    .call("IpamDriver.RequestPool", json!({"V6": is_ipv6}))
                    .await;
                pools.push(pool["PoolID"].clone());
            }
        }
        let network = FakeNetwork {
            pools,
            is_internal: options.is_internal,
            endpoints: BTreeMap::new(),
        };
        self.state().networks.insert(name.to_owned(), network);
        self.call("NetworkDriver.CreateNetwork", json!({"NetworkID": name}))
            .await;
    }

    pub async fn remove_network(&self, name: &str) {
        let network = self.state().networks.remove(name).unwrap();
        self.call("NetworkDriver.DeleteNetwork", json!({"NetworkID": name}))
            .await;
        for pool in network.pools {
            self.call("IpamDriver.ReleasePool", json!({"PoolID": pool}))
                .await;
        }
    }

    /// Starts a container without ports. Returns its addresses.
    pub async fn start(&mut self, container: &str, network: &str) -> Vec<IpAddr> {
        self.connect(container, network, json!({})).await;
        self.addresses(container, network)
    }

    /// Connects a container to a network, and returns the response to Join. `options` holds Join's
    /// options, plus `"ip"` for `--ip` and `"mac"` for `--mac-address`.
    pub async fn connect(&mut self, container: &str, network: &str, options: Value) -> Value {
        self.endpoint_count += 1;
        let id = format!("endpoint{}", self.endpoint_count);
        let [high, low] = self.endpoint_count.to_be_bytes();
        let mac = format!("02:00:00:00:{high:02x}:{low:02x}");
        let mac = options["mac"].as_str().unwrap_or(&mac);
        let mut interface = json!({"MacAddress": mac});
        let mut identity = json!({MAC_OPTION: mac});
        if self.state().sends_names {
            identity["com.docker.network.endpoint.name"] = json!(container);
        }
        self.state().starting = Some(container.to_owned());
        let mut addresses = Vec::new();
        let pools = self.state().networks[network].pools.clone();
        let families = [("Address", &options["ip"]), ("AddressIPv6", &Value::Null)];
        for (pool, (key, wanted)) in pools.iter().zip(families) {
            let request = json!({"PoolID": pool, "Address": wanted, "Options": identity});
            let response = self.call("IpamDriver.RequestAddress", request).await;
            let (address, _) = response["Address"]
                .as_str()
                .unwrap()
                .split_once('/')
                .unwrap();
            addresses.push(address.parse().unwrap());
            interface[key] = response["Address"].clone();
        }
        let mut new = json!({"NetworkID": network, "EndpointID": id, "Interface": interface});
        if options["mac"].is_string() {
            new["Options"] = json!({MAC_OPTION: mac});
        }
        self.call("NetworkDriver.CreateEndpoint", new).await;
        let join = json!({"EndpointID": id, "SandboxKey": format!("/netns/{container}"), "Options": options});
        let response = self.call("NetworkDriver.Join", join).await;
        self.call("NetworkDriver.EndpointOperInfo", json!({"EndpointID": id}))
            .await;

        let mut state = self.state();
        state.starting = None;
        let document = state.containers.entry(container.to_owned()).or_default();
        document["Id"] = json!(container);
        document["Name"] = json!(format!("/{container}"));
        document["NetworkSettings"]["Networks"][network] =
            json!({"EndpointID": id, "Aliases": null});
        let endpoints = &mut state.networks.get_mut(network).unwrap().endpoints;
        endpoints.insert(container.to_owned(), FakeEndpoint { id, addresses });
        state.send_network_event("connect", container, "heddle");
        response
    }

    /// Also the end of a container, if it is its last network.
    pub async fn disconnect(&self, container: &str, network: &str) {
        let (endpoint, pools) = self.state().remove_endpoint(container, network);
        self.host.state().return_interface(&endpoint.id);
        self.call(
            "NetworkDriver.DeleteEndpoint",
            json!({"EndpointID": endpoint.id}),
        )
        .await;
        for (pool, address) in pools.iter().zip(endpoint.addresses) {
            self.call(
                "IpamDriver.ReleaseAddress",
                json!({"PoolID": pool, "Address": address}),
            )
            .await;
        }
        self.state()
            .send_network_event("disconnect", container, "heddle");
    }

    pub fn addresses(&self, container: &str, network: &str) -> Vec<IpAddr> {
        self.state().networks[network].endpoints[container]
            .addresses
            .clone()
    }

    pub fn endpoint_id(&self, container: &str, network: &str) -> String {
        self.state().networks[network].endpoints[container]
            .id
            .clone()
    }
}

impl DockerState {
    pub fn send_network_event(&self, action: &str, container: &str, driver: &str) {
        let attributes = json!({"container": container, "type": driver});
        self.send(json!({"Action": action, "Actor": {"ID": "network", "Attributes": attributes}}));
    }

    pub fn send(&self, event: Value) {
        if let Some(subscriber) = &self.subscriber {
            subscriber.send(event).unwrap();
        }
    }

    fn remove_endpoint(&mut self, container: &str, name: &str) -> (FakeEndpoint, Vec<Value>) {
        let listed =
            &mut self.containers.get_mut(container).unwrap()["NetworkSettings"]["Networks"];
        listed.as_object_mut().unwrap().remove(name);
        let network = self.networks.get_mut(name).unwrap();
        (
            network.endpoints.remove(container).unwrap(),
            network.pools.clone(),
        )
    }

    fn document(&self, path: &str) -> Option<Value> {
        match Vec::from_iter(path.split('/').skip(1))[..] {
            ["version"] => Some(json!({"Version": "28.5.2"})),
            ["containers", id, "json"] => self.containers.get(id).cloned(),
            ["containers", list] if list.starts_with("json?") => {
                let is_stopped = |it: &&Value| it["NetworkSettings"]["Networks"] == json!({});
                let stopped = self.containers.values().filter(is_stopped);
                let listed = stopped.map(|it| json!({"Names": [it["Name"]]}));
                Some(listed.chain(self.also_starting.clone()).collect())
            }
            ["networks", id @ "docker_gwbridge"] => {
                Some(json!({"Id": id, "Name": id, "Driver": "bridge"}))
            }
            ["networks", id] => {
                let network = self.networks.get(id)?;
                let endpoints = network.endpoints.iter();
                let connected: BTreeMap<_, _> = endpoints
                    .map(|(container, endpoint)| (container, json!({"EndpointID": endpoint.id})))
                    .collect();
                Some(
                    json!({"Id": id, "Name": id, "Driver": "heddle", "Internal": network.is_internal, "Containers": connected}),
                )
            }
            _ => None,
        }
    }
}

pub async fn until(what: &str, is_reached: impl Fn() -> bool) {
    let end = Instant::now() + TIMEOUT;
    while !is_reached() {
        assert!(Instant::now() < end, "timeout: {what}");
        sleep(Duration::from_millis(2)).await;
    }
}

async fn serve(listener: UnixListener, state: Arc<Mutex<DockerState>>) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(respond(stream, Arc::clone(&state)));
    }
}

/// Responds to one GET. The end of the connection ends the body.
async fn respond(stream: UnixStream, state: Arc<Mutex<DockerState>>) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let length = stream.read_line(&mut head).await?;
        if length == 0 {
            return Ok(());
        }
    }
    let path = head.split(' ').nth(1).unwrap();
    state.lock().requests.push(path.to_owned());
    if path.starts_with("/events?") {
        let (sender, mut events) = mpsc::unbounded_channel();
        state.lock().subscriber = Some(sender);
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
        while let Some(event) = events.recv().await {
            stream.write_all(format!("{event}\n").as_bytes()).await?;
        }
        return Ok(());
    }
    let is_unlocked = || {
        let state = state.lock();
        let other = state
            .also_starting
            .as_ref()
            .and_then(|it| it["Names"][0].as_str());
        let locked = [state.starting.as_deref(), other];
        path.split('/')
            .nth(2)
            .is_none_or(|it| !locked.contains(&Some(it)))
    };
    until("a container's lock", is_unlocked).await;
    let document = state.lock().document(path);
    let response = match document {
        Some(document) => format!("HTTP/1.1 200 OK\r\n\r\n{document}"),
        None => "HTTP/1.1 404 Not Found\r\n\r\n".to_owned(),
    };
    stream.write_all(response.as_bytes()).await
}

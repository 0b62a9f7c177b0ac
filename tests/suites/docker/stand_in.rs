//! Heddle's driver on a host without Docker: the test makes the calls of dockerd, and moves the
//! interfaces as it does.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::IpAddr;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::thread;

use anyhow::{Context, ensure};
use ipnetwork::IpNetwork;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, PROGRAM, Placed, gossip_config};
use lab::probe::{TcpEcho, exchange};
use lab::{Daemon, Node, Result, wait};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::networks::containers::{Party, expect_matrix};

const DRIVER_SOCKET: &str = "/run/docker/plugins/heddle.sock";
const API_SOCKET: &str = "/run/docker.sock";

pub struct StandIn {
    node: Node,
    /// The documents of Docker's API, by path.
    documents: Arc<Mutex<BTreeMap<String, Value>>>,
    /// The ids of each network's IPv4 and IPv6 pool.
    pools: BTreeMap<String, Vec<Value>>,
    container_count: u8,
    driver: Daemon,
}

impl StandIn {
    /// Starts `heddle docker` on a ready node.
    pub fn start(member: &Member) -> Result<Self> {
        let node = member.node.clone();
        let documents = Arc::default();
        let listener = node.run(|| UnixListener::bind(API_SOCKET))?;
        let served = Arc::clone(&documents);
        thread::spawn(move || serve_api(&listener, &served));
        let stand_in = Self {
            driver: Daemon::start(node.space(), &[PROGRAM, "docker"])?,
            node,
            documents,
            pools: BTreeMap::new(),
            container_count: 0,
        };
        wait::until(wait::TIMEOUT, "driver", || {
            stand_in.call("Plugin.Activate", &json!({}))
        })?;
        Ok(stand_in)
    }

    /// `docker network create --ipv6`, with the `options` of `--opt`.
    pub fn create_network(&mut self, name: &str, options: &Value) -> Result {
        let mut pools = Vec::new();
        for is_ipv6 in [false, true] {
            let pool = self.call("IpamDriver.RequestPool", &json!({"V6": is_ipv6}))?;
            pools.push(pool["PoolID"].clone());
        }
        self.pools.insert(name.to_owned(), pools);
        let network =
            json!({"NetworkID": name, "Options": {"com.docker.network.generic": options}});
        self.call("NetworkDriver.CreateNetwork", &network)?;
        let document = json!({"Id": name, "Name": name, "Driver": "heddle", "Options": options});
        let path = format!("/networks/{name}");
        self.documents.lock().insert(path, document);
        Ok(())
    }

    /// `docker run --network`. The container's name is also the id of its endpoint.
    pub fn run(&mut self, name: &str, network: &str) -> Result<Placed> {
        self.container_count += 1;
        let mac = format!("02:00:00:00:00:{:02x}", self.container_count);
        let mut cidrs: Vec<IpNetwork> = Vec::new();
        for pool in &self.pools[network] {
            let options = json!({"com.docker.network.endpoint.macaddress": mac});
            let request = json!({"PoolID": pool, "Options": options});
            let response = self.call("IpamDriver.RequestAddress", &request)?;
            cidrs.push(serde_json::from_value(response["Address"].clone())?);
        }
        let interface = json!({"MacAddress": mac, "Address": cidrs[0], "AddressIPv6": cidrs[1]});
        let endpoint = json!({"NetworkID": network, "EndpointID": name, "Interface": interface});
        self.call("NetworkDriver.CreateEndpoint", &endpoint)?;

        let pod = self.node.pod(name)?;
        let join = json!({"EndpointID": name, "SandboxKey": pod.netns()});
        let joined = self.call("NetworkDriver.Join", &join)?;
        let text = |path| joined.pointer(path).and_then(Value::as_str).context(path);
        let script = format!(
            "ip link set {link} netns {name}
             ip -n {name} link set {link} name eth0 address {mac} up
             ip -n {name} link set lo up
             ip -n {name} address add {} dev eth0
             ip -n {name} address add {} dev eth0 nodad
             ip -n {name} route add default via {}
             ip -n {name} route add default via {}",
            cidrs[0],
            cidrs[1],
            text("/Gateway")?,
            text("/GatewayIPv6")?,
            link = text("/InterfaceName/SrcName")?,
        );
        sh(self.node.space(), &script)?;
        let endpoint = json!({"EndpointID": name});
        self.call("NetworkDriver.EndpointOperInfo", &endpoint)?;
        let addresses = cidrs.iter().map(IpNetwork::ip).collect();
        Ok(Placed { pod, addresses })
    }

    fn call(&self, method: &str, body: &Value) -> Result<Value> {
        let mut stream = self.node.run(|| UnixStream::connect(DRIVER_SOCKET))?;
        let body = body.to_string();
        let length = body.len();
        write!(
            stream,
            "POST /{method} HTTP/1.1\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
        )?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
        let body: Value = serde_json::from_str(body)?;
        let has_error = body.get("Err").or(body.get("Error")).is_some();
        ensure!(
            head.starts_with("HTTP/1.1 200") && !has_error,
            "{method}: {response}\n{}",
            self.driver.log()?
        );
        Ok(body)
    }
}

/// Responds to one GET on each connection, until the test ends.
fn serve_api(listener: &UnixListener, documents: &Mutex<BTreeMap<String, Value>>) -> Result {
    loop {
        let (mut stream, _) = listener.accept()?;
        let lines = BufReader::new(&stream).lines().map_while(|line| line.ok());
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let path = head.first().and_then(|line| line.split(' ').nth(1));
        match documents.lock().get(path.unwrap_or_default()) {
            Some(document) => write!(stream, "HTTP/1.1 200 OK\r\n\r\n{document}")?,
            None => write!(stream, "HTTP/1.1 404 Not Found\r\n\r\n")?,
        }
    }
}

pub fn driver_connects_and_isolates_containers() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], "names = true"))?;
    cluster.members.remove(1);
    cluster.start()?;
    cluster.ready()?;
    let (mut hosts, mut parties) = (Vec::new(), Vec::new());
    for (member, name) in cluster.members.iter().zip(["web", "db"]) {
        let mut docker = StandIn::start(member)?;
        for network in ["shop", "blog"] {
            docker.create_network(network, &json!({}))?;
            let container = docker.run(&format!("{network}-{name}"), network)?;
            parties.push(Party::new(container.pod.space(), network)?);
        }
        hosts.push(docker);
    }
    expect_matrix(&parties)?;

    // A container reaches the outside with the address of its host.
    let router = TcpEcho::start(cluster.fabric.space(), "192.0.1.1:80".parse()?)?;
    let seen = exchange(&parties[0].space, router.address(), b"hello")?.seen;
    assert_eq!(seen.ip(), IpAddr::from([192, 0, 1, 11]));

    let endpoint = json!({"EndpointID": "shop-web"});
    hosts[0].call("NetworkDriver.DeleteEndpoint", &endpoint)?;
    let pods: Vec<Value> = serde_json::from_str(&cluster.members[0].heddle("pods --json").ok()?)?;
    let addresses = Vec::from_iter(pods.iter().map(|pod| &pod["addresses"]));
    assert_eq!(addresses, [&json!(parties[1].addresses)]);
    Ok(())
}

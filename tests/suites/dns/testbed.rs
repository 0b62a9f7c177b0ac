//! One node with the DNS server, the container `web`, and a server for other names on the router.
use std::fs;
use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Member, Placed, gossip_config};
use lab::probe::dns::{Client, Server};
use lab::{Fabric, Result, wait};

pub const WEB: &str = "web.heddle.internal.";
pub const ROUTER: &str = "192.0.1.1";
/// What the router's server answers.
pub const OUTSIDE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
pub const CONFIG: &str = "/etc/heddle/heddle.toml";

pub struct Testbed {
    pub fabric: Fabric,
    pub member: Member,
    pub web: Placed,
    /// IPv4 first.
    pub gateways: Vec<IpAddr>,
    _server: Server,
}

impl Testbed {
    pub fn new() -> Result<Self> {
        let fabric = Fabric::new()?;
        fabric.switch(1)?;
        let config = gossip_config(&["192.0.1.11"], "names = true");
        let mut member = Member::new(&fabric, "n1", 1, 11, &config)?;
        replace_file(
            &member,
            "/etc/resolv.conf",
            &format!("nameserver {ROUTER}\n"),
        )?;
        let server = Server::start(fabric.space(), ROUTER, OUTSIDE)?;
        member.start()?;
        member.wait_ready(0)?;
        let web = member.add_pod_with_args("web", "IgnoreUnknown=1;K8S_POD_NAME=web")?;
        let conflist = member
            .node
            .run(|| fs::read("/etc/cni/net.d/10-heddle.conflist"))?;
        let mut conflist: serde_json::Value = serde_json::from_slice(&conflist)?;
        let gateways = serde_json::from_value(conflist["plugins"][0]["dns"]["nameservers"].take())?;
        let testbed = Self {
            fabric,
            member,
            web,
            gateways,
            _server: server,
        };
        wait_for_answer(&testbed.client()?, WEB, testbed.web.addresses[0])?;
        Ok(testbed)
    }

    /// A client in `web`.
    pub fn client(&self) -> Result<Client> {
        Client::new(self.web.pod.space(), self.gateways[0])
    }

    pub fn sh(&self, script: &str) -> Result<String> {
        sh(self.member.node.space(), script)
    }

    /// Waits until the daemon has counted queries with this result.
    pub fn wait_for_count(&self, result: &str) -> Result {
        let series = format!("heddle_dns_queries_total{{result=\"{result}\"}} ");
        wait::until(wait::TIMEOUT, &series, || {
            let metrics = self.request("GET /metrics")?;
            let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
            ensure!(value.context("no such series")? != "0", "it is 0");
            Ok(())
        })
    }

    /// A request to the daemon's Unix socket.
    pub fn request(&self, method_and_path: &str) -> Result<String> {
        let socket = self
            .member
            .node
            .run(|| std::os::unix::net::UnixStream::connect("/run/heddle/heddle.sock"))?;
        lab::probe::http_request(
            socket,
            &format!("{method_and_path} HTTP/1.1\r\nHost: localhost"),
        )
    }
}

/// Also ends the process that holds the sockets.
impl Drop for Testbed {
    fn drop(&mut self) {
        self.member.stop(true).ok();
        self.member.delete_pod(&self.web.pod).ok();
        self.member.heddle("cleanup").output().ok();
    }
}

/// By a rename, as network managers do.
pub fn replace_file(member: &Member, path: &str, text: &str) -> Result {
    member.node.run(|| {
        fs::write("/etc/new", text)?;
        Ok(fs::rename("/etc/new", path)?)
    })
}

pub fn wait_for_answer(client: &Client, name: &str, address: impl Into<IpAddr>) -> Result {
    let address = address.into();
    wait::until(wait::TIMEOUT, &format!("{address} for {name}"), || {
        let found = client.resolve(name)?;
        ensure!(found == [address], "{found:?}");
        Ok(())
    })
}

/// The response code of a query that fails.
pub fn failure(client: &Client, name: &str) -> String {
    client
        .resolve(name)
        .map_or_else(|error| error.to_string(), |found| format!("{found:?}"))
}

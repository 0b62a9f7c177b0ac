//! A client with an egress address on n1, and servers at each kind of destination.
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Member, Placed};
use lab::probe::TcpEcho;
use lab::wait::{self, TIMEOUT};
use lab::{Result, Space};
use serde_json::{Value, json};

use crate::egress::testbed::{self, MAIL, SERVER, Testbed, node_addresses};
use crate::services::testbed::{self as services, CLUSTER_IPS, TARGET_PORT};

/// The port on which the servers work.
pub const OPEN: u16 = TARGET_PORT;

pub struct Site {
    pub client: Placed,
    /// A server beside the client.
    pub near: Placed,
    /// A server on n3, behind VXLAN.
    pub far: Placed,
    _servers: Vec<TcpEcho>,
    pub bed: Testbed,
}

/// A network namespace of the site.
#[derive(Clone, Copy, Debug)]
pub enum Place {
    Client,
    NearServer,
    FarServer,
    ClientHost,
    FarHost,
    Router,
}

/// A destination, which has an address of each family.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    Near(u16),
    Far(u16),
    /// The client's own host.
    Host(u16),
    Service,
    Outside,
}

impl Site {
    pub fn new() -> Result<Self> {
        let bed = Testbed::new("services = true\nflow_history = true")?;
        bed.add_service("mail", MAIL)?;
        let client = bed.add_pod(0, "client", "mail")?;
        let near = bed.add_pod(0, "near", "server")?;
        let far = bed.add_pod(2, "far", "server")?;
        let mut servers = Vec::new();
        for space in [near.pod.space(), far.pod.space(), bed.node(0)] {
            servers.push(TcpEcho::start(space, services::at("::", OPEN))?);
        }
        for placed in [&client, &near, &far] {
            sh(placed.pod.space(), "ip link set lo up")?;
        }
        let site = Self {
            client,
            near,
            far,
            _servers: servers,
            bed,
        };
        site.restore_objects();
        Ok(site)
    }

    /// Gives the API server the objects of a working site.
    pub fn restore_objects(&self) {
        let objects = &self.bed.objects;
        objects.set("services", testbed::service("mail", &MAIL));
        objects.set("services", services::service(&json!({})));
        self.set_endpoints(&[&self.far], OPEN);
        for policy in objects.all("networkpolicies") {
            let name = policy["metadata"]["name"].as_str().unwrap_or_default();
            objects.delete("networkpolicies", &format!("default/{name}"));
        }
    }

    pub fn set_endpoints(&self, pods: &[&Placed], port: u16) {
        for (family, kind) in ["IPv4", "IPv6"].into_iter().enumerate() {
            let endpoint = |placed: &&Placed| json!({"addresses": [placed.addresses[family]], "nodeName": placed.pod.node().name()});
            self.bed.objects.set("endpointslices", json!({
                "metadata": {"namespace": "default", "name": kind, "labels": {"kubernetes.io/service-name": "web"}},
                "addressType": kind,
                "ports": [{"name": "TCP", "protocol": "TCP", "port": port}],
                "endpoints": pods.iter().map(endpoint).collect::<Vec<_>>(),
            }));
        }
    }

    pub fn member(&self) -> &Member {
        &self.bed.cluster.members[0]
    }

    pub fn space(&self, place: Place) -> &Space {
        match place {
            Place::Client => self.client.pod.space(),
            Place::NearServer => self.near.pod.space(),
            Place::FarServer => self.far.pod.space(),
            Place::ClientHost => self.bed.node(0),
            Place::FarHost => self.bed.node(2),
            Place::Router => self.bed.router(),
        }
    }

    /// IPv4 first.
    pub fn addresses(&self, target: Target) -> [SocketAddr; 2] {
        [0, 1].map(|family| match target {
            Target::Near(port) => (self.near.addresses[family], port).into(),
            Target::Far(port) => (self.far.addresses[family], port).into(),
            Target::Host(port) => services::at(node_addresses(0)[family], port),
            Target::Service => services::at(CLUSTER_IPS[family], services::PORT),
            Target::Outside => services::at(SERVER[family], testbed::PORT),
        })
    }

    /// Runs a script in which `$CLIENT` and `$FAR` list the addresses of these pods.
    pub fn run(&self, place: Place, script: &str) -> Result {
        let list = |addresses: &[IpAddr]| format!("'{} {}'", addresses[0], addresses[1]);
        let client = list(&self.client.addresses);
        let far = list(&self.far.addresses);
        let script = format!("CLIENT={client}; FAR={far}; {script}");
        sh(self.space(place), &script).map(drop)
    }

    /// The client as the source of a trace in which the kernel selects its address.
    pub fn source(&self) -> String {
        self.client.pod.netns().display().to_string()
    }

    /// The JSON of a trace from the client, whose exit code has to agree with it.
    pub fn trace(&self, to: &str) -> Result<Value> {
        let (success, trace) = super::trace(self.member(), &self.source(), to)?;
        ensure!(trace["arrives"] == success, "{trace:#}");
        Ok(trace)
    }

    /// Fails unless the text of a trace from the client has this exit code and last line.
    pub fn expect_last_line(&self, to: &str, success: bool, start: &str) -> Result {
        let words = format!("trace {} {to}", self.source());
        // On a busy machine, the peer's reply can come too late.
        let output = wait::until(TIMEOUT, "a conclusion without doubts", || {
            let output = self.member().heddle(&words).output()?;
            ensure!(!output.stdout.contains("arrives unless"), "{output:?}");
            Ok(output)
        })?;
        let last = output.stdout.lines().last().context("no output")?;
        ensure!(
            output.status.success() == success && last.starts_with(start),
            "expected {start:?}: {output:?}"
        );
        Ok(())
    }
}

/// A script that adds a table with one rule. [`DELETE_RULE`] reverts it.
pub fn add_rule(hook: &str, rule: &str) -> String {
    format!(
        "nft 'table inet fault {{ chain rules {{ type filter hook {hook} priority -5; {rule}; }}; }}'"
    )
}

pub const DELETE_RULE: &str = "nft delete table inet fault";

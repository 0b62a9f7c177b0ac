//! The segment of n1 and n2, with a Service that has an address of each family in it.
use std::net::IpAddr;

use anyhow::{Context, ensure};
use lab::inspect::{addresses, ip_one, sh};
use lab::{Result, Space, wait};
use serde_json::{Value, json};

use crate::services::testbed::{PORT, Testbed, at, service};

pub const ADDRESSES: [&str; 2] = ["192.0.1.200", "fd00:1::c8"];
pub const POOL: &str = r#"load_balancer = { pools = [{ name = "lan", addresses = ["192.0.1.200/30", "fd00:1::c8/126"], announce = "layer2" }] }"#;

pub struct Segment(pub Testbed);

impl Segment {
    /// The endpoint is on n3, which is in another segment.
    pub fn new() -> Result<Self> {
        Self::with_pools(POOL)
    }

    pub fn with_pools(pools: &str) -> Result<Self> {
        let segment = Self(Testbed::new(pools)?);
        segment.0.set_endpoints(&[2]);
        segment.set_policy("Cluster");
        Ok(segment)
    }

    pub fn set_policy(&self, policy: &str) {
        let mut web = service(&json!({"type": "LoadBalancer", "externalTrafficPolicy": policy}));
        web["status"] = json!({"loadBalancer": {"ingress": ADDRESSES.map(|ip| json!({"ip": ip}))}});
        self.0.objects.set("services", web);
    }

    /// Replaces a Node by a new one with this field.
    pub fn change_node(&self, index: usize, [section, field]: [&str; 2], value: Value) {
        let (name, endpoints, number) = lab::overlay::NODES[index];
        let (name, mut node) = lab::kubernetes::new_node(name, &endpoints.join(","), number);
        node[section][field] = value;
        self.0.server.update_nodes(vec![(name, node)]);
    }

    pub fn client(&self) -> &Space {
        self.0.cluster.fabric.space()
    }

    /// Removes a node from the switch, or adds it again. It keeps its carrier.
    pub fn connect(&self, node: usize, is_connected: bool) -> Result {
        let master = if is_connected {
            "master sw1"
        } else {
            "nomaster"
        };
        sh(
            self.client(),
            &format!("ip link set n{} {master}", node + 1),
        )
        .map(drop)
    }

    /// The nodes whose kernel answers for an address.
    pub fn answering(&self, address: &str) -> Result<Vec<usize>> {
        let host = ipnetwork::IpNetwork::from(address.parse::<IpAddr>()?).to_string();
        let mut nodes = Vec::new();
        for node in 0..3 {
            nodes.extend(
                addresses(self.0.node(node), "eth0")?
                    .contains(&host)
                    .then_some(node),
            );
        }
        Ok(nodes)
    }

    pub fn wait_for_answering(&self, expected: &[usize]) -> Result {
        self.until("the nodes that answer", || {
            for address in ADDRESSES {
                let nodes = self.answering(address)?;
                ensure!(nodes == expected, "{address}: {nodes:?}");
            }
            Ok(())
        })
    }

    /// Waits until a single node answers, and serves the client.
    pub fn holder(&self) -> Result<usize> {
        self.until("a single holder", || {
            let nodes = self.answering(ADDRESSES[0])?;
            ensure!(
                nodes.len() == 1 && nodes == self.answering(ADDRESSES[1])?,
                "{nodes:?}"
            );
            self.check_served_by(nodes[0])?;
            Ok(nodes[0])
        })
    }

    pub fn check_served_by(&self, node: usize) -> Result {
        for address in ADDRESSES {
            lab::probe::exchange(self.client(), at(address, PORT), b"x")?;
        }
        self.check_cache(node)
    }

    /// Sends nothing, so only an announcement can have changed the client's cache.
    pub fn check_cache(&self, node: usize) -> Result {
        let link = ip_one(self.0.node(node), "link show eth0")?;
        for address in ADDRESSES {
            let entry = ip_one(self.client(), &format!("neighbour show {address}"))?;
            ensure!(entry["lladdr"] == link["address"], "{entry}");
        }
        Ok(())
    }

    pub fn until<T>(&self, what: &str, check: impl FnMut() -> Result<T>) -> Result<T> {
        let members = &self.0.cluster.members;
        wait::until(wait::TIMEOUT, what, check)
            .with_context(|| members[0].log() + &members[1].log())
    }
}

//! A random Compose project, and its file for each driver.

use lab::Random;
use lab::docker::IMAGE;
use serde_json::{Map, Value, json};

/// The port of all servers, for TCP and UDP.
pub const PORT: u16 = 80;
const NETWORKS: [&str; 3] = ["back", "front", "side"];
const SERVICES: [&str; 5] = ["app", "cache", "db", "proxy", "worker"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Driver {
    Bridge,
    Heddle,
}

#[derive(Debug)]
pub struct Project {
    pub networks: Vec<Network>,
    pub services: Vec<Service>,
}

#[derive(Debug)]
pub struct Network {
    pub name: &'static str,
    is_internal: bool,
    has_ipv6: bool,
}

#[derive(Debug)]
pub struct Service {
    pub name: &'static str,
    /// Its host in a cluster of three.
    pub place: usize,
    pub networks: Vec<&'static str>,
    pub port: Port,
    pub replicas: usize,
    /// A change makes Compose create the containers again.
    pub revision: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    None,
    Exposed,
    /// Published at a port that Docker chooses.
    Chosen,
    /// Published at a port that the file names.
    Fixed,
}

impl Driver {
    /// The name of the project with this driver. Both run at the same time.
    pub fn project(self) -> &'static str {
        match self {
            Self::Bridge => "bridged",
            Self::Heddle => "woven",
        }
    }

    fn first_host_port(self) -> usize {
        match self {
            Self::Bridge => 8000,
            Self::Heddle => 9000,
        }
    }
}

impl Port {
    pub fn random(random: &mut Random) -> Self {
        [Self::None, Self::Exposed, Self::Chosen, Self::Fixed][random.below(4)]
    }
}

impl Service {
    /// Its further name in its first network.
    pub fn alias(&self) -> String {
        format!("old-{}", self.name)
    }

    fn definition(&self, host_port: usize) -> Value {
        let mut networks: Map<_, _> = self
            .networks
            .iter()
            .map(|name| ((*name).to_owned(), json!({})))
            .collect();
        networks[self.networks[0]] = json!({"aliases": [self.alias()]});
        let mut definition = json!({
            "image": IMAGE,
            "command": ["sleep", "9999"],
            "stop_grace_period": "0s",
            "environment": {"REVISION": self.revision},
            "scale": self.replicas,
            "networks": networks,
        });
        let both = |prefix: &str| json!([format!("{prefix}{PORT}"), format!("{prefix}{PORT}/udp")]);
        match self.port {
            Port::None => {}
            Port::Exposed => definition["expose"] = both(""),
            Port::Chosen => definition["ports"] = both(""),
            Port::Fixed => definition["ports"] = both(&format!("{host_port}:")),
        }
        definition
    }
}

impl Project {
    pub fn random(random: &mut Random) -> Self {
        let networks = NETWORKS.map(|name| Network {
            name,
            is_internal: random.one_in(3),
            has_ipv6: random.one_in(2),
        });
        let services = SERVICES.into_iter().enumerate().map(|(number, name)| {
            let mut networks = random.shuffled(NETWORKS);
            networks.truncate([1, 1, 2, 2, 3][random.below(5)]);
            Service {
                name,
                place: number % 3,
                networks,
                port: Port::random(random),
                replicas: 1,
                revision: 0,
            }
        });
        Self {
            networks: networks.into(),
            services: services.collect(),
        }
    }

    /// The content of compose.yaml, as JSON.
    pub fn file(&self, driver: Driver) -> String {
        let mut file = json!({"name": driver.project()});
        for (number, service) in self.services.iter().enumerate() {
            file["services"][service.name] = service.definition(driver.first_host_port() + number);
        }
        for network in &self.networks {
            let definition = &mut file["networks"][network.name];
            definition["internal"] = network.is_internal.into();
            definition["enable_ipv6"] = network.has_ipv6.into();
            if driver == Driver::Heddle {
                definition["driver"] = "heddle".into();
                definition["ipam"] = json!({"driver": "heddle"});
            }
        }
        file.to_string()
    }

    pub fn is_internal(&self, network: &str) -> bool {
        let mut networks = self.networks.iter();
        networks.any(|it| it.name == network && it.is_internal)
    }

    /// The networks that Compose creates on a host of three.
    pub fn networks_at(&self, place: usize) -> Vec<&'static str> {
        let services = self.services.iter().filter(|it| it.place == place);
        services.flat_map(|it| it.networks.clone()).collect()
    }
}

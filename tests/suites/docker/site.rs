//! Docker on the first node, the pod `remote` on the second, and name servers on the router.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context, ensure};
use lab::docker::{Docker, IMAGE, Release};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, Placed, gossip_config};
use lab::probe::dns::{Client, Server};
use lab::probe::{TcpEcho, exchange};
use lab::resolved::Resolved;
use lab::{Result, Space, wait};
use serde_json::Value;

pub const HEDDLE: &str = "/opt/cni/heddle";
pub const NODE: &str = "192.0.1.11";
pub const MAC: &str = "02:00:00:00:00:42";
/// The name server of the site, and its answer to each query.
pub const SERVER: (&str, Ipv4Addr) = ("192.0.1.1", Ipv4Addr::new(198, 51, 100, 1));

/// What the host's resolv.conf names.
#[derive(Clone, Copy, PartialEq)]
pub enum Resolver {
    Remote,
    Resolved,
}

pub struct Site {
    pub docker: Docker,
    pub resolved: Option<Resolved>,
    pub cluster: Cluster,
    pub remote: Placed,
    pub server: Server,
}

impl Site {
    pub fn new(release: Release, resolver: Resolver) -> Result<Site> {
        let mut cluster = Cluster::new(&gossip_config(
            &[NODE],
            "names = true\nreserved_addresses = 3",
        ))?;
        drop(cluster.members.pop());
        let server = Server::start(cluster.fabric.space(), SERVER.0, SERVER.1)?;
        for member in &cluster.members {
            sh(
                member.node.space(),
                &format!(
                    "rm -f /etc/resolv.conf; echo nameserver {} >/etc/resolv.conf",
                    SERVER.0
                ),
            )?;
        }
        let node = cluster.members[0].node.clone();
        let resolved = (resolver == Resolver::Resolved)
            .then(|| Resolved::start(&node, SERVER.0))
            .transpose()?;
        // dockerd sets this policy if forwarding was off at its start.
        sh(node.space(), "iptables -P FORWARD DROP")?;
        let mut docker = Docker::new(&node, release)?;
        docker.start_driver(HEDDLE)?;
        docker.start(&["--live-restore"])?;
        cluster.start()?;
        cluster.ready()?;
        let remote = cluster.members[1]
            .add_pod_with_args("remote", "IgnoreUnknown=1;K8S_POD_NAME=remote")?;
        docker.wait_for_network()?;
        docker.import_image()?;
        let site = Site {
            docker,
            resolved,
            cluster,
            remote,
            server,
        };
        site.wait_for_record("remote")?;
        Ok(site)
    }

    /// Waits until the first node knows a name.
    pub fn wait_for_record(&self, name: &str) -> Result {
        wait::until(wait::TIMEOUT, name, || {
            let listed: Vec<Value> = serde_json::from_str(&self.heddle("names --json")?)?;
            ensure!(
                listed
                    .iter()
                    .any(|it| it["name"] == name && it["state"] == "active" && it["node"] != "n1"),
                "{listed:?}"
            );
            Ok(())
        })
    }

    /// The IPv4 addresses that Docker's resolver in a container has for a name.
    pub fn resolve(&self, container: &str, name: &str) -> Result<Vec<IpAddr>> {
        let client = Client::new(&self.docker.network_of(container)?, "127.0.0.11".parse()?)?;
        client
            .resolve(&format!("{name}."))
            .with_context(|| format!("{name} in {container}"))
    }

    /// Runs a container whose first instruction looks up `remote`.
    pub fn first_query_succeeds(&self, options: &str) -> Result {
        let words = format!(
            "run --rm --network heddle {options} {IMAGE} busybox nslookup -type=a -retry=1 -timeout=30 remote."
        );
        let output = self
            .docker
            .run(&words)
            .with_context(|| self.docker.logs())?;
        ensure!(
            output.ends_with(&format!("Address: {}", self.remote.addresses[0])),
            "{output}"
        );
        Ok(())
    }

    /// Checks the name, both addresses and the published port of `web`. Returns its namespace.
    pub fn web_works(&self) -> Result<Space> {
        let (web, addresses) = (self.docker.network_of("web")?, self.fixed_addresses()?);
        self.wait_for_name("web", &addresses)?;
        self.wait_for_record("remote")?;
        assert_eq!(self.resolve("web", "remote")?, self.remote.addresses[..1]);
        let _server = TcpEcho::start(&web, "[::]:80".parse()?)?;
        let (pod, other_host) = (
            self.remote.pod.space(),
            self.cluster.members[1].node.space(),
        );
        for (client, server) in [
            (pod, SocketAddr::new(addresses[0], 80)),
            (pod, SocketAddr::new(addresses[1], 80)),
            (other_host, format!("{NODE}:8080").parse()?),
            (other_host, "[fd00:1::11]:8080".parse()?),
            (self.local().node.space(), "127.0.0.1:8080".parse()?),
        ] {
            wait::until(wait::TIMEOUT, &format!("connection to {server}"), || {
                exchange(client, server, b"hello")
            })?;
        }
        Ok(web)
    }

    pub fn local(&self) -> &Member {
        &self.cluster.members[0]
    }

    pub fn start(&self, options: &str) -> Result {
        let started = self.docker.run(&format!(
            "run -d --network heddle {options} {IMAGE} sleep 600"
        ));
        started.map(drop).with_context(|| self.docker.logs())
    }

    pub fn heddle(&self, words: &str) -> Result<String> {
        self.docker.command(HEDDLE, words).ok()
    }

    pub fn pods(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.heddle("pods --json")?)?)
    }

    /// Waits until `heddle pods` shows exactly these names.
    pub fn expect_pods(&self, expected: &[&str]) -> Result {
        let attempt = || {
            let pods = self.pods()?;
            let all = pods.as_array().context("a list")?.iter();
            let mut names: Vec<_> = all.map(|pod| pod["name"].as_str().unwrap_or("")).collect();
            names.sort_unstable();
            ensure!(names == expected, "{pods:#}");
            Ok(())
        };
        wait::until(wait::TIMEOUT, &format!("pods {expected:?}"), attempt)
            .with_context(|| self.docker.logs())
    }

    pub fn addresses_of(&self, name: &str) -> Result<Vec<IpAddr>> {
        let pods = self.pods()?;
        let pod = pods
            .as_array()
            .into_iter()
            .flatten()
            .find(|pod| pod["name"] == name);
        Ok(serde_json::from_value(
            pod.context(name.to_owned())?["addresses"].clone(),
        )?)
    }

    /// Waits until the second node resolves a name to these addresses.
    pub fn wait_for_name(&self, name: &str, addresses: &[IpAddr]) -> Result {
        let server = host(&self.cluster.members[1], 0, "1")?;
        let name = format!("{name}.heddle.internal");
        wait::until(wait::TIMEOUT, &name, || {
            let answers = sh(
                self.remote.pod.space(),
                &format!("dig +short @{server} {name} A {name} AAAA"),
            )?;
            let found: Vec<IpAddr> = answers
                .lines()
                .map(str::parse)
                .collect::<std::result::Result<_, _>>()?;
            ensure!(found == addresses, "{found:?}");
            Ok(())
        })
    }

    pub fn fixed_addresses(&self) -> Result<[IpAddr; 2]> {
        Ok([host(self.local(), 0, "200")?, host(self.local(), 1, "200")?])
    }

    pub fn gateway(&self) -> Result<IpAddr> {
        host(self.local(), 0, "1")
    }
}

/// The address with this last part in the first or second pod CIDR of a node.
pub fn host(member: &Member, index: usize, last: &str) -> Result<IpAddr> {
    let status = member.status()?;
    let cidr = status["pod_cidrs"][index].as_str().context("pod CIDR")?;
    let (network, _) = cidr.split_once('/').context("prefix length")?;
    Ok(format!("{}{last}", network.trim_end_matches('0')).parse()?)
}

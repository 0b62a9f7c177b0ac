//! A cluster whose hosts run Docker, with a name server on the router.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};

use anyhow::Context;
use lab::docker::{Docker, Release};
use lab::inspect::sh;
use lab::overlay::{Cluster, NODES, PROGRAM, gossip_config};
use lab::probe::dns::Server;
use lab::{Result, Space};

use lab::releases::Programs;

/// The addresses of the router, which stands for the outside.
pub const ROUTER: [&str; 2] = ["192.0.1.1", "fd00:1::1"];
/// The router's answer to each query.
pub const OUTSIDE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);

pub struct Site {
    pub hosts: Vec<Host>,
    pub cluster: Cluster,
    _server: Server,
}

pub struct Host {
    pub docker: Docker,
    pub space: Space,
    /// IPv4 first.
    pub addresses: Vec<IpAddr>,
}

impl Site {
    /// With up to three hosts.
    pub fn new(count: usize) -> Result<Site> {
        Self::with(count, &Programs::current()?, &[])
    }

    /// With these programs, and options for dockerd.
    pub fn with(count: usize, programs: &Programs, options: &[&str]) -> Result<Site> {
        // Swarm needs the default port.
        let settings = "names = true\ngossip_port = 7945";
        let mut cluster = Cluster::new(&gossip_config(&[NODES[0].1[0]], settings))?;
        cluster.members.truncate(count);
        let server = Server::start(cluster.fabric.space(), ROUTER[0], OUTSIDE)?;
        let mut hosts = Vec::new();
        for (member, (_, addresses, _)) in cluster.members.iter().zip(NODES) {
            programs.install(member)?;
            let space = member.node.space().clone();
            let resolver = format!("echo nameserver {} >/etc/resolv.conf", ROUTER[0]);
            sh(&space, &format!("rm -f /etc/resolv.conf; {resolver}"))?;
            let mut docker = Docker::new(&member.node, Release::Current)?;
            docker.start_driver(PROGRAM)?;
            docker.start(options)?;
            let addresses = addresses.iter().map(|address| address.parse());
            hosts.push(Host {
                docker,
                space,
                addresses: addresses.collect::<std::result::Result<_, _>>()?,
            });
        }
        cluster.start()?;
        cluster.ready()?;
        for host in &hosts {
            host.docker.wait_for_network()?;
            host.docker.import_image()?;
        }
        Ok(Site {
            hosts,
            cluster,
            _server: server,
        })
    }

    pub fn router(&self) -> &Space {
        self.cluster.fabric.space()
    }

    /// Puts a file into the directory of a project, on all hosts.
    pub fn write(&self, project: &str, name: &str, text: &str) -> Result {
        for host in &self.hosts {
            host.space.run(|| {
                fs::create_dir_all(directory(project))?;
                fs::write(format!("{}/{name}", directory(project)), text)
            })?;
        }
        Ok(())
    }
}

impl Host {
    /// Runs Compose in the directory of a project. It handles one container at a time, so that
    /// their order is reproducible.
    pub fn compose(&self, project: &str, words: &str) -> Result<String> {
        let environment = "DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=/run/none";
        let command = format!(
            "--chdir {} {environment} docker-compose --parallel 1 --progress quiet {words}",
            directory(project)
        );
        let output = self.docker.command("env", &command).ok();
        output.with_context(|| self.docker.logs())
    }
}

fn directory(project: &str) -> String {
    format!("/run/projects/{project}")
}

//! Published ports.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream};

use anyhow::{Context, ensure};
use lab::Result;
use lab::docker::IMAGE;
use lab::probe::{TcpEcho, exchange};

use super::site::{NODE, Site};

impl Site {
    pub fn ports_are_chosen_and_held(&self) -> Result {
        self.expect_held(8080)?;
        let twice = format!("run --rm --network app -p 8080:80 {IMAGE} sleep 0");
        let output = self.docker.client(&twice).output()?;
        assert!(
            output.stderr.contains("address already in use"),
            "{output:?}"
        );

        // A server of the host has just closed a connection to port 8081, which is in TIME-WAIT.
        let listener = self
            .local()
            .node
            .run(|| TcpListener::bind("0.0.0.0:8081"))?;
        let client = self
            .local()
            .node
            .run(|| TcpStream::connect("127.0.0.1:8081"))?;
        drop((listener.accept()?, listener, client));

        self.start("--name any -p 80 -p 8080-8089:81 --expose 82 -P")?;
        self.docker.run("restart -t 0 any")?;
        self.expect_pods(&["any", "web"])?;
        let pods = self.pods()?;
        let pod = pods
            .as_array()
            .and_then(|pods| pods.iter().find(|pod| pod["name"] == "any"));
        let ports = pod
            .and_then(|pod| pod["ports"].as_array())
            .context("no ports")?;
        assert_eq!(ports.len(), 3, "{pods:#}");
        let container = self.docker.network_of("any")?;
        for port in ports {
            let _server = TcpEcho::start(
                &container,
                format!("0.0.0.0:{}", port["container_port"]).parse()?,
            )?;
            let published: SocketAddr = format!("{NODE}:{}", port["host_port"]).parse()?;
            exchange(self.cluster.members[1].node.space(), published, b"hello")?;
            self.expect_held(published.port())?;
        }
        let table = self.heddle("pods")?;
        assert!(table.contains("8081->81/tcp"), "{table}");
        self.docker.run("rm -f any")?;
        self.local()
            .node
            .run(|| TcpListener::bind("0.0.0.0:8081").map(drop))?;
        Ok(())
    }

    /// No program of the host can listen on this port.
    pub fn expect_held(&self, port: u16) -> Result {
        for address in ["0.0.0.0", "127.0.0.1", "::1"] {
            let listened = self
                .local()
                .node
                .run(|| -> Result<_> { Ok(TcpListener::bind((address, port))) })?;
            ensure!(
                listened.is_err_and(|error| error.kind() == ErrorKind::AddrInUse),
                "{address}, port {port} is free"
            );
        }
        Ok(())
    }
}

//! dnsmasq on the LAN's router, and the reference's `dhcp` daemon on the host.
use std::fs;
use std::os::unix::net::UnixStream;

use anyhow::ensure;
use lab::{Daemon, Node, Pod, Result, find, wait};

const LEASES: &str = "/run/dnsmasq.leases";

pub struct DhcpService {
    node: Node,
    _server: Daemon,
    _client: Daemon,
}

impl DhcpService {
    pub fn start(node: &Node, router: &Pod) -> Result<Self> {
        // By default, the address would depend on the client's MAC.
        let server = format!(
            "dnsmasq --no-daemon --conf-file=/dev/null --port=0 --interface=eth0 --no-ping \
             --dhcp-authoritative --dhcp-sequential-ip --dhcp-range=192.0.2.100,192.0.2.199,1h \
             --dhcp-leasefile={LEASES}"
        );
        let server = Daemon::start(router.space(), &server.split(' ').collect::<Vec<_>>())?;
        let program = find::latest_reference_dir().join("dhcp");
        // It gives up before the lab would kill the plugin.
        let client = [&program.to_string_lossy(), "daemon", "-resendtimeout=40s"];
        let client = Daemon::start(node.space(), &client)?;
        wait::until(wait::TIMEOUT, "start of the DHCP daemons", || {
            let log = server.log()?;
            ensure!(log.contains("IP range"), "{log}");
            node.run(|| UnixStream::connect("/run/cni/dhcp.sock"))?;
            Ok(())
        })?;
        Ok(Self {
            node: node.clone(),
            _server: server,
            _client: client,
        })
    }

    pub fn wait_for_release(&self) -> Result {
        wait::until(wait::TIMEOUT, "release of the DHCP lease", || {
            let leases = self.node.run(|| fs::read_to_string(LEASES))?;
            ensure!(leases.is_empty(), "the server has {leases}");
            Ok(())
        })
    }
}

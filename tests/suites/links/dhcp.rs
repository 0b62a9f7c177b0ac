//! The reference plugin `dhcp` as the IPAM plugin, with dnsmasq as the LAN's server.
use anyhow::{Context, ensure};
use lab::inspect::{ip, sh};
use lab::wait::{self, TIMEOUT};
use lab::{Daemon, Plugins, Result, conf, find, result_address};
use serde_json::{Value, json};

use crate::links::contract::{Testbed, exchange_with};

/// An ipvlan receives no unicast packets for an address that it does not have yet, hence the
/// broadcasts.
const DNSMASQ: &str = "dnsmasq --no-daemon --conf-file=/dev/null --port=0 --no-ping --leasefile-ro \
    --dhcp-authoritative --dhcp-broadcast --dhcp-range=192.0.2.100,192.0.2.199,1h";

/// A node that runs the plugin's daemon, and the server on the other host.
struct Lan {
    testbed: Testbed,
    /// Heddle's plugins, followed by the reference plugins.
    plugins: Plugins,
    server: Daemon,
    client: Daemon,
}

impl Lan {
    fn start(testbed: Testbed) -> Result<Self> {
        let words: Vec<_> = DNSMASQ.split_whitespace().collect();
        let server = Daemon::start(testbed.world.space(), &words)?;
        let reference = find::reference_dir().display().to_string();
        let program = format!("{reference}/dhcp");
        let client = Daemon::start(testbed.node.space(), &[&program, "daemon"])?;
        wait::until(TIMEOUT, "socket of the dhcp daemon", || {
            sh(testbed.node.space(), "test -S /run/cni/dhcp.sock")
        })?;
        let path = format!("/opt/cni/bin:{reference}");
        let lan = Self {
            plugins: testbed.plugins.with_path(&path),
            testbed,
            server,
            client,
        };
        lan.wait_for_server_log("IP range")?;
        Ok(lan)
    }

    fn wait_for_server_log(&self, text: &str) -> Result {
        wait::until(TIMEOUT, text, || {
            let log = self.server.log()?;
            ensure!(log.contains(text), "{log}{}", self.client.log()?);
            Ok(())
        })
    }

    fn ensure_lease_is_acquired_and_released(&self, keys: Value) -> Result {
        let conf = network(keys);
        let pod = self.testbed.node.pod("pod")?;
        let result = self.plugins.add(&conf, &pod)?.result()?;
        let world = self.testbed.world.space();
        let seen = exchange_with(pod.space(), world, "192.0.2.2".parse()?)?.seen;
        assert_eq!(seen.ip(), result_address(&result, 0)?);
        self.plugins.check(&conf, &pod, &result)?.done()?;
        self.plugins.del(&conf, &pod)?.done()?;
        assert_eq!(ip(pod.space(), "link show")?.len(), 1);
        self.wait_for_server_log("DHCPRELEASE")
    }
}

fn network(keys: Value) -> Value {
    let plain = json!({"cniVersion": "1.0.0", "name": "lab", "ipam": {"type": "dhcp"}});
    conf::with(plain, keys)
}

pub fn macvlan_acquires_and_releases_a_lease() -> Result {
    let keys = json!({"type": "macvlan", "master": "up0"});
    Lan::start(Testbed::new()?)?.ensure_lease_is_acquired_and_released(keys)
}

pub fn bridge_acquires_and_releases_a_lease() -> Result {
    for is_guarded in [false, true] {
        let testbed = Testbed::new()?;
        sh(
            testbed.node.space(),
            "ip address flush dev up0; ip link add br0 up type bridge; ip link set up0 master br0",
        )?;
        let keys = json!({
            "type": "bridge", "bridge": "br0", "sourceCheck": is_guarded, "macspoofchk": is_guarded,
        });
        Lan::start(testbed)?.ensure_lease_is_acquired_and_released(keys)?;
    }
    Ok(())
}

pub fn host_device_acquires_and_releases_a_lease() -> Result {
    let keys = json!({"type": "host-device", "device": "up0"});
    Lan::start(Testbed::new()?)?.ensure_lease_is_acquired_and_released(keys)
}

pub fn ipvlan_acquires_and_releases_a_lease() -> Result {
    let keys = json!({"type": "ipvlan", "master": "up0"});
    Lan::start(Testbed::new()?)?.ensure_lease_is_acquired_and_released(keys)
}

pub fn vlan_acquires_and_releases_a_lease() -> Result {
    let testbed = Testbed::new()?;
    sh(
        testbed.world.space(),
        "ip address flush dev eth0; ip link add link eth0 name tagged up type vlan id 100
        ip address add 192.0.2.2/24 dev tagged",
    )?;
    let keys = json!({"type": "vlan", "master": "up0", "vlanId": 100});
    Lan::start(testbed)?.ensure_lease_is_acquired_and_released(keys)
}

pub fn calls_without_the_daemon_leave_no_link_in_the_pod() -> Result {
    for keys in [
        json!({"type": "macvlan", "master": "up0"}),
        json!({"type": "host-device", "device": "up0"}),
    ] {
        let lan = Lan::start(Testbed::new()?)?;
        let node = &lan.testbed.node;
        let conf = network(keys);
        let pod = node.pod("pod")?;
        lan.plugins.add(&conf, &pod)?.result()?;
        sh(node.space(), "rm /run/cni/dhcp.sock")?;
        for command in ["DEL", "ADD"] {
            let reply = lan.plugins.call(command, &conf).pod(&pod).send()?;
            let (_, message) = reply.failure().context(command)?;
            ensure!(message.contains("DHCP daemon"), "{command}: {message}");
            assert_eq!(ip(pod.space(), "link show")?.len(), 1, "{command}");
            ip(node.space(), "link show dev up0")?;
        }
    }
    Ok(())
}

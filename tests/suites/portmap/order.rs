//! Where a host port stands among other NAT rules: last, unless the caller asks for an early one.
use std::net::{IpAddr, SocketAddr};

use anyhow::ensure;
use lab::chain::{Attached, Chain};
use lab::inspect::{ruleset, sh};
use lab::probe::TcpEcho;
use lab::{Result, Space, conf, with_prev};
use serde_json::json;

use crate::portmap::{portmap, reaches, repair, socket_address};

const HOST: [&str; 2] = ["192.0.2.1", "2001:db8::1"];
const PODMAN_4: &str = "IgnoreUnknown=1;K8S_POD_NAME=web";
const PODMAN_DRIVER: &str = "IgnoreUnknown=1;K8S_POD_NAME=web;HEDDLE_EARLY_PORTS=ipv4";

/// A pod with a host port. The runtime passes the pod's name as the container id.
struct Publisher {
    attached: Attached,
    args: &'static str,
    port: u16,
}

impl Publisher {
    fn start(chain: &Chain, id: &str, args: &'static str, port: u16) -> Result<Self> {
        let attached = chain.attach(id)?;
        let publisher = Self {
            attached,
            args,
            port,
        };
        publisher.call(chain, "ADD")?;
        Ok(publisher)
    }

    fn call(&self, chain: &Chain, verb: &str) -> Result {
        let ports = portmap(&[(self.port, 80, "tcp", "")], json!({}));
        let call = chain
            .plugins
            .call(verb, &with_prev(&ports, &self.attached.result));
        call.pod(&self.attached.pod).args(self.args).send()?.done()
    }

    /// Whether the port wins for IPv4 and for IPv6, from another host and from the node alike.
    fn wins(&self, chain: &Chain) -> Result<[bool; 2]> {
        let from = |client: &Space, host: &str| {
            reaches(client, socket_address(host, self.port)?, &self.attached)
        };
        let mut wins = [false; 2];
        for (wins, host) in wins.iter_mut().zip(HOST) {
            *wins = from(chain.world.space(), host)?;
            assert_eq!(from(chain.node.space(), host)?, *wins, "{host}");
        }
        Ok(wins)
    }
}

/// Adds rules at the standard priority that send all test ports to a pod without a server.
fn add_rival_rules(chain: &Chain, rival: &Attached) -> Result {
    let rules = format!(
        "tcp dport 8000-8099 dnat ip to {}; tcp dport 8000-8099 dnat ip6 to {}",
        rival.address(0)?,
        rival.address(1)?
    );
    for hook in ["prerouting", "output"] {
        let script = format!(
            "nft 'table inet rival {{ chain {hook} {{ type nat hook {hook} priority -100; {rules}; }}; }}'"
        );
        sh(chain.node.space(), &script)?;
    }
    Ok(())
}

pub fn only_ports_of_the_drivers_precede_other_rules() -> Result {
    let chain = Chain::new()?;
    add_rival_rules(&chain, &chain.attach("rival")?)?;
    // What else runs on the host makes no difference.
    sh(
        chain.node.space(),
        "ip link add docker_gwbridge type bridge; mkdir -p /run/containers/networks",
    )?;
    let callers = [
        ("nerdctl", "", [false, false]),
        ("docker-1", "", [true, true]),
        ("podman4", PODMAN_4, [false, false]),
        ("podman5", PODMAN_DRIVER, [true, false]),
        ("metric", "HEDDLE_EARLY_PORTS=all", [true, true]),
    ];
    let mut pods = Vec::new();
    for (port, (id, args, expected)) in (8000..).zip(callers) {
        pods.push((Publisher::start(&chain, id, args, port)?, expected));
    }
    let expect_order = |stage: &str| -> Result {
        for (pod, expected) in &pods {
            assert_eq!(pod.wins(&chain)?, *expected, "port {} {stage}", pod.port);
            pod.call(&chain, "CHECK")?;
        }
        Ok(())
    };
    expect_order("after ADD")?;
    ensure!(
        repair(&chain)?.contains("are in place"),
        "ADD and the repair disagree"
    );
    sh(
        chain.node.space(),
        "nft list ruleset >/run/saved; nft flush ruleset; nft -f /run/saved",
    )?;
    expect_order("from a saved ruleset")?;
    sh(chain.node.space(), "nft delete table inet heddle_cni")?;
    repair(&chain)?;
    expect_order("after a repair")?;

    // The next owner of an early port doesn't inherit its place.
    let (docker, _) = pods.remove(1);
    docker.call(&chain, "DEL")?;
    let next = Publisher::start(&chain, "next", "", docker.port)?;
    assert_eq!(next.wins(&chain)?, [false, false]);

    // The last DEL must also delete an unknown chain that has our prefix, and must succeed even if
    // an IPVS set is missing.
    sh(
        chain.node.space(),
        "nft 'add chain inet heddle_cni portmap-x; add rule inet heddle_cni portmap-x jump hostports'
         nft 'flush chain inet heddle_cni hostports; delete set inet heddle_cni hostport_services4'",
    )?;
    // Another plugin's chain keeps the table.
    sh(chain.node.space(), "nft add chain inet heddle_cni other")?;
    for pod in pods.iter().map(|(pod, _)| pod).chain([&next]) {
        pod.call(&chain, "DEL")?;
    }
    let left = ruleset(chain.node.space())?;
    ensure!(
        !left.contains("portmap-") && !left.contains("hostport"),
        "{left}"
    );
    Ok(())
}

/// nerdctl also publishes the port on the first network, whose interface would not carry the reply.
pub fn port_on_a_second_network_precedes_other_rules() -> Result {
    let chain = Chain::new()?;
    add_rival_rules(&chain, &chain.attach("rival")?)?;
    let callers = [
        ("nerdctl", "", true),
        ("podman4", PODMAN_4, true),
        ("kubernetes", "K8S_POD_UID=1", false),
    ];
    let bridge = conf::bridge(json!({
        "isDefaultGateway": true, "sourceCheck": true, "ipam": conf::dual_stack(),
    }));
    let mut pods = Vec::new();
    for (port, (id, args, is_early)) in (8000..).zip(callers) {
        let attached = chain.attach_to(&bridge, id)?;
        sh(
            attached.pod.space(),
            "ip link add eth1 type veth peer peer1",
        )?;
        let publisher = Publisher {
            attached,
            args,
            port,
        };
        publisher.call(&chain, "ADD")?;
        assert_eq!(publisher.wins(&chain)?, [is_early; 2], "{id}");
        pods.push((publisher, is_early));
    }
    sh(chain.node.space(), "nft delete table inet heddle_cni")?;
    repair(&chain)?;
    for (pod, is_early) in &pods {
        assert_eq!(pod.wins(&chain)?, [*is_early; 2], "port {}", pod.port);
    }
    Ok(())
}

/// With `dns_bind_port`, netavark redirects port 53 of its gateways to aardvark-dns.
pub fn podman_gateways_keep_their_dns_port() -> Result {
    let chain = Chain::new()?;
    let bridge = conf::bridge(json!({
        "name": "blog", "bridge": "podman1", "isDefaultGateway": true,
        "ipam": {"type": "host-local", "subnet": "10.89.0.0/24"},
    }));
    let app = chain.attach_to(&bridge, "app")?;
    let node = chain.node.space();
    let _aardvark = TcpEcho::start(node, socket_address("10.89.0.1", 54)?)?;
    sh(
        node,
        "nft 'table ip netavark { chain c { type nat hook prerouting priority -100; tcp dport 53 dnat to 10.89.0.1:54; }; }'",
    )?;
    // Docker's own rule for the port leads to an unplugged link, so its ports make no exception.
    for (id, args, takes_gateway) in [("podman5", PODMAN_DRIVER, false), ("docker-1", "", true)] {
        let server = Publisher::start(&chain, id, args, 53)?;
        let answers = |client: &Space, host: &str| {
            reaches(
                client,
                SocketAddr::new(host.parse::<IpAddr>()?, 53),
                &server.attached,
            )
        };
        assert_eq!(
            answers(app.pod.space(), "10.89.0.1")?,
            takes_gateway,
            "{id}"
        );
        ensure!(answers(app.pod.space(), HOST[0])?, "{id}, from podman");
        ensure!(answers(chain.world.space(), HOST[0])?, "{id}, from the LAN");
        server.call(&chain, "DEL")?;
    }
    Ok(())
}

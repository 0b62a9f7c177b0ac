//! The network that podman generates (bridge, portmap, firewall and tuning, cniVersion 0.4.0) with
//! Heddle's plugins, on a node whose FORWARD policy is DROP: published ports, requested addresses,
//! several networks, and removal.
use std::env::consts::ARCH;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::{ruleset, sh};
use lab::podman::{IMAGE, Podman};
use lab::probe::{TcpEcho, UdpEcho, exchange, uninterrupted};
use lab::{Case, Need, Node, Plugins, Pod, Result, Snapshot, Space, cases, chain, oci};
use serde_json::Value;

/// The names of the containers in the network `lab`.
const NAMES: &str = "/var/lib/cni/networks/.heddle/.names/lab";

pub fn cases() -> Vec<Case> {
    let programs = ["busybox", "runc", "podman", "ip", "nft", "iptables"].map(Need::Program);
    cases![
        programs.into_iter().chain([Need::HeddleCni]);
        published_ports_are_reachable_from_everywhere,
        requested_addresses_are_assigned,
        port_is_published_with_two_networks,
        port_stays_published_when_networks_change,
        removed_container_leaves_no_traces,
        archive_for_several_machines_is_loaded,
    ]
}

/// A node with a network from `podman network create` and a FORWARD policy of DROP, as Docker sets
/// it.
struct Testbed {
    node: Node,
    world: Pod,
    podman: Podman,
}

impl Testbed {
    fn new() -> Result<Testbed> {
        let node = Node::new("podman")?;
        let world = chain::world(&node)?;
        Plugins::heddle(&node)?;
        chain::drop_forwarded_packets(node.space())?;
        let podman = Podman::new(&node)?;
        let testbed = Testbed {
            node,
            world,
            podman,
        };
        testbed.network("lab", "10.99.0.0/24", "fd99::/64")?;
        Ok(testbed)
    }

    fn network(&self, name: &str, v4: &str, v6: &str) -> Result {
        let arguments = [
            "network", "create", "--ipv6", "--subnet", v4, "--subnet", v6, name,
        ];
        self.podman.run(&arguments)?;
        let text = self
            .node
            .run(|| std::fs::read(format!("/etc/cni/net.d/{name}.conflist")))?;
        let generated: Value = serde_json::from_slice(&text)?;
        let types: Vec<_> = generated["plugins"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|plugin| &plugin["type"])
            .collect();
        ensure!(
            types == ["bridge", "portmap", "firewall", "tuning"]
                && generated["cniVersion"] == "0.4.0",
            "podman generated another network: {generated}"
        );
        Ok(())
    }

    /// Adds the keys for names to the network `lab`, as the daemon's conflist has them.
    fn store_names(&self) -> Result {
        const FILE: &str = "/etc/cni/net.d/lab.conflist";
        self.node.run(|| {
            let mut list: Value = serde_json::from_slice(&std::fs::read(FILE)?)?;
            list["plugins"][0]["ipam"]["storeNames"] = true.into();
            list["plugins"][0]["capabilities"]["aliases"] = true.into();
            Ok(std::fs::write(FILE, list.to_string())?)
        })
    }

    /// Starts a container on a network, with more arguments for `podman run`.
    fn start(&self, name: &str, network: &str, arguments: &[&str]) -> Result<Space> {
        let common = ["run", "--detach", "--name", name, "--network", network];
        self.podman
            .run(&[&common[..], arguments, &[IMAGE]].concat())?;
        self.podman.network_of(name)
    }

    fn remove(&self, names: &[&str]) -> Result {
        let arguments = ["rm", "--force", "--time", "0"];
        self.podman.run(&[&arguments[..], names].concat()).map(drop)
    }

    /// A snapshot of the node without podman's own files.
    fn snapshot(&self) -> Result<Snapshot> {
        let own_files = [
            "/run/containers",
            "/run/podman",
            "/run/libpod",
            "/run/runc",
            "/run/netns",
            "/run/crun",
            "last_reserved_ip",
        ];
        Ok(Snapshot::of(self.node.space())?.without(&own_files))
    }
}

fn socket_address(ip: &str, port: u16) -> Result<SocketAddr> {
    Ok(SocketAddr::new(ip.parse()?, port))
}

/// Whether a UDP server at this address answers within a second.
fn answers(from: &Space, to: SocketAddr) -> Result<bool> {
    let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    from.run(|| {
        let socket = UdpSocket::bind(any)?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        socket.send_to(b"hello", to)?;
        Ok(uninterrupted(|| socket.recv(&mut [0; 16])).is_ok())
    })
}

fn published_ports_are_reachable_from_everywhere() -> Result {
    let testbed = Testbed::new()?;
    let arguments = [
        "--publish",
        "8080:80",
        "--publish",
        "5353:53/udp",
        "--publish",
        "127.0.0.1:9090:90",
    ];
    let web = testbed.start("web", "lab", &arguments)?;
    let other = testbed.start("other", "lab", &[])?;
    let _servers = (
        TcpEcho::start(&web, socket_address("::", 80)?)?,
        TcpEcho::start(&web, socket_address("::", 90)?)?,
        UdpEcho::start(&web, socket_address("::", 53)?)?,
    );
    let (world, node) = (testbed.world.space(), testbed.node.space());
    for round in ["run", "network reload", "network reload again"] {
        for ip in ["192.0.2.1", "2001:db8::1"] {
            for from in [world, node, &web, &other] {
                let what = || format!("{ip} from {} after {round}", from.name());
                exchange(from, socket_address(ip, 8080)?, b"hello").with_context(what)?;
                ensure!(answers(from, socket_address(ip, 5353)?)?, "udp, {}", what());
            }
        }
        exchange(node, socket_address("127.0.0.1", 8080)?, b"hello")?;
        ensure!(
            answers(node, socket_address("127.0.0.1", 5353)?)?,
            "udp, 127.0.0.1 after {round}"
        );
        exchange(node, socket_address("127.0.0.1", 9090)?, b"hello")?;
        ensure_fails(
            exchange(world, socket_address("192.0.2.1", 9090)?, b"hello"),
            Failure::Refused,
        )
        .context("a port published on 127.0.0.1 is reachable from outside")?;
        testbed.podman.run(&["network", "reload", "web"])?;
    }
    testbed.remove(&["web", "other"])?;
    ensure_fails(
        exchange(world, socket_address("192.0.2.1", 8080)?, b"hello"),
        Failure::Refused,
    )
    .context("the port is reachable after removal")?;
    Ok(())
}

fn requested_addresses_are_assigned() -> Result {
    let testbed = Testbed::new()?;
    let arguments = [
        "--ip",
        "10.99.0.50",
        "--ip6",
        "fd99::50",
        "--mac-address",
        "02:00:00:00:00:05",
        "--publish",
        "8080:80",
        "--network-alias",
        "api",
    ];
    testbed.store_names()?;
    for round in ["first", "second"] {
        let web = testbed.start("web", "lab", &arguments)?;
        let shown = sh(&web, "ip address show dev eth0")?;
        for part in ["10.99.0.50/24", "fd99::50/64", "02:00:00:00:00:05"] {
            ensure!(shown.contains(part), "{round}: no {part} in {shown}");
        }
        let names = sh(testbed.node.space(), &format!("cat {NAMES}/fd99::50"))?;
        ensure!(names.contains("\nweb api "), "{round}: {names}");
        let _server = TcpEcho::start(&web, socket_address("10.99.0.50", 80)?)?;
        exchange(
            testbed.world.space(),
            socket_address("192.0.2.1", 8080)?,
            b"hello",
        )
        .context(round)?;
        testbed.remove(&["web"])?;
        sh(testbed.node.space(), &format!("rmdir {NAMES}"))?;
    }
    let _web = testbed.start("web", "lab", &arguments)?;
    let refused = testbed.start("late", "lab", &["--publish", "8080:80"]);
    let message = refused
        .err()
        .map(|error| format!("{error:#}"))
        .unwrap_or_default();
    ensure!(
        message.contains("8080"),
        "the message does not name the port in use: {message}"
    );
    Ok(())
}

/// podman passes the published ports to each network of a container.
fn port_is_published_with_two_networks() -> Result {
    let testbed = Testbed::new()?;
    testbed.network("second", "10.98.0.0/24", "fd98::/64")?;
    let arguments = ["--publish", "8080:80"];
    testbed.start("first", "lab,second", &arguments)?;
    testbed.remove(&["first"])?;
    let before = testbed.snapshot()?;
    let web = testbed.start("web", "lab,second", &arguments)?;
    let _server = TcpEcho::start(&web, socket_address("::", 80)?)?;
    for ip in ["192.0.2.1", "2001:db8::1"] {
        exchange(testbed.world.space(), socket_address(ip, 8080)?, b"hello").context(ip)?;
    }
    testbed.remove(&["web"])?;
    testbed.snapshot()?.same_as(&before)
}

fn port_stays_published_when_networks_change() -> Result {
    let testbed = Testbed::new()?;
    testbed.network("second", "10.98.0.0/24", "fd98::/64")?;
    let web = testbed.start("web", "lab", &["--publish", "8080:80"])?;
    let _server = TcpEcho::start(&web, socket_address("::", 80)?)?;
    let ensure_reachable = |after: &str| -> Result {
        let seen = exchange(
            testbed.world.space(),
            socket_address("192.0.2.1", 8080)?,
            b"hello",
        );
        seen.map(drop).with_context(|| format!("after {after}"))
    };
    ensure_reachable("run")?;
    testbed
        .podman
        .run(&["network", "connect", "second", "web"])?;
    ensure!(
        sh(&web, "ip -4 address show dev eth1")?.contains("10.98.0."),
        "no address on the second network"
    );
    ensure_reachable("connect")?;
    testbed
        .podman
        .run(&["network", "disconnect", "lab", "web"])?;
    ensure_reachable("disconnect of the first")?;
    testbed.podman.run(&["network", "connect", "lab", "web"])?;
    testbed
        .podman
        .run(&["network", "disconnect", "second", "web"])?;
    ensure_reachable("disconnect of the second")
}

/// Containers are removed by `rm -f`, and by `stop` and `rm`.
fn removed_container_leaves_no_traces() -> Result {
    let testbed = Testbed::new()?;
    let arguments = ["--publish", "8080:80", "--publish", "5353:53/udp"];
    // The first container creates objects that stay: the bridge, directories, sysctls.
    testbed.start("first", "lab", &arguments)?;
    testbed.remove(&["first"])?;
    let before = testbed.snapshot()?;
    for stop in [true, false] {
        let web = testbed.start("web", "lab", &arguments)?;
        drop(web);
        ensure!(
            testbed.snapshot()? != before,
            "the container changed nothing"
        );
        match stop {
            true => {
                testbed.podman.run(&["stop", "--time", "0", "web"])?;
                testbed.snapshot()?.same_as(&before).context("stop")?;
                testbed.podman.run(&["rm", "web"])?;
            }
            false => testbed.remove(&["web"])?,
        }
        testbed.snapshot()?.same_as(&before)?;
    }
    let left = ruleset(testbed.node.space())?;
    ensure!(!left.to_lowercase().contains("heddle"), "{left}");
    Ok(())
}

/// The container image of a release is for several machines; podman loads the variant for this one.
fn archive_for_several_machines_is_loaded() -> Result {
    const FILE: &str = "/run/several.tar";
    let testbed = Testbed::new()?;
    let image = oci::Image::default();
    let variants = [("aarch64", &image), ("x86_64", &image)];
    let name = "localhost/several:latest";
    testbed
        .node
        .run(|| oci::write(FILE.as_ref(), name, &variants))?;
    testbed.podman.run(&["load", "--input", FILE])?;
    let arguments = ["image", "inspect", "--format", "{{.Architecture}}", name];
    let found = testbed.podman.run(&arguments)?;
    let expected = match ARCH {
        "aarch64" => "arm64",
        _ => "amd64",
    };
    ensure!(found == expected, "{found}");
    Ok(())
}

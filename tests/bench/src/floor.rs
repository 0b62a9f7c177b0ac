//! The kernel's minimum: the netlink messages of an ADD and a DEL, over sockets that stay open.
//! There is no process, JSON, lease or lock, so no plugin can be faster.
use std::time::{Duration, Instant};

use anyhow::Context;
use lab::{Node, Pod, Result};
use netlink::link::{self, BridgePort, Veth};
use netlink::netns::Netns;
use netlink::route::{self, Route};
use netlink::{Handle, Mac, address};

use crate::comparison::Samples;

/// A node with a bridge and a pod.
pub struct Floor {
    node: Node,
    pod: Pod,
}

/// Names of the same length as those of the plugin.
const HOST_END: &str = "veth0123456789a";
const ALIAS: &str = "heddle/bench/pod/eth0";

impl Floor {
    pub fn new() -> Result<Floor> {
        let node = Node::new("floor")?;
        let ip = |line: &str| node.command("ip").args(line.split(' ')).ok().map(drop);
        ip("link add cbr0 type bridge")?;
        ip("address add 10.88.0.1/16 dev cbr0")?;
        ip("link set cbr0 up")?;
        let pod = node.pod("pod")?;
        Ok(Floor { node, pod })
    }

    /// Measures one ADD and one DEL.
    pub fn round(&self, samples: &mut Samples) -> Result {
        self.round_by(|verb, act| {
            let start = Instant::now();
            act()?;
            samples.push(verb, start.elapsed());
            Ok(())
        })
    }

    /// As [`Floor::round`], with another way to measure: `measured` gets each operation and must
    /// run it.
    pub fn round_by(
        &self,
        mut measured: impl FnMut(&'static str, &mut dyn FnMut() -> Result) -> Result + Send,
    ) -> Result {
        self.node.run(|| {
            let netns = Netns::open(self.pod.netns())?;
            let (mut host, mut pod) = (Handle::new()?, Handle::in_netns(&netns)?);
            measured("ADD", &mut || add(&mut host, &mut pod, &netns))?;
            measured("DEL", &mut || delete(&mut host))
        })
    }
}

/// Measures only the first step of an ADD on a node with a bridge: the creation of the port.
pub fn add_port(node: &Node, pod: &Pod, samples: &mut Samples) -> Result {
    node.run(|| {
        let (netns, mut host) = (Netns::open(pod.netns())?, Handle::new()?);
        let start = Instant::now();
        create_port(&mut host, &netns)?;
        samples.push("ADD", start.elapsed());
        delete(&mut host)
    })
}

/// Returns the index of the bridge.
fn create_port(host: &mut Handle, netns: &Netns) -> Result<u32> {
    let bridge = host.link("cbr0")?.context("the floor's bridge")?.index;
    let veth = Veth {
        name: HOST_END,
        peer_name: "eth0",
        peer_netns: netns,
        mtu: Some(1500),
        mac: Mac::from([2, 0, 0, 0, 0, 1]),
        peer_mac: Mac::from([2, 0, 0, 0, 0, 2]),
        master: Some(bridge),
        up: true,
    };
    let port = BridgePort {
        alias: Some(ALIAS),
        hairpin: None,
        isolated: None,
        flood: None,
    };
    host.execute(vec![veth.request(), port.request(HOST_END)])?;
    Ok(bridge)
}

/// The requests of `bridge` for a pod with one IPv4 address and a default route, in the same order.
fn add(host: &mut Handle, pod: &mut Handle, netns: &Netns) -> Result {
    let bridge = create_port(host, netns)?;
    host.addresses(Some(bridge))?;
    let eth = pod.link("eth0")?.context("the pod's end")?.index;
    let nodad = address::Flags {
        nodad: true,
        ..Default::default()
    };
    let default = Route {
        gw: Some("10.88.0.1".parse()?),
        dev: Some(eth),
        ..Route::to("0.0.0.0/0".parse()?)
    };
    pod.execute(vec![
        link::enable_arp_notify(eth),
        address::add(eth, "10.88.0.2/16".parse()?, nodad),
        link::set_up(eth),
        route::Route::add_path(&default),
    ])?;
    host.wait_forwarding(HOST_END, Duration::from_secs(2))?;
    Ok(())
}

fn delete(host: &mut Handle) -> Result {
    let veth = host.link(HOST_END)?.context("the floor's veth")?;
    host.execute(vec![link::delete(veth.index)])?;
    Ok(())
}

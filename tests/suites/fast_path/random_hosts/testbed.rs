//! A cluster whose first node takes shapes, with the parties of the flows and a second router.
use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Context, ensure};
use lab::inspect::{sh, wait_for_final_addresses};
use lab::overlay::{Cluster, Member, NODES, Placed};
use lab::probe::Tap;
use lab::{Node, Result, Space};
use netlink::{Link, Mac};

use super::flows::{Family, Party};
use super::frames::MacAddress;
use super::processors::Processors;
use super::shape::{Place, SECOND_ROUTER, Shape, Uplink};
use crate::fast_path::gate::Gate;
use crate::fast_path::traffic::{
    BusyFlow, Flow, NewFlows, wait_for_links, wait_until_redirects_are_off,
};
use crate::network_policy::testbed::send_all_errors;

/// The pods with the positions of their nodes, in the order that gives them the addresses of
/// [`Party::address`].
const PODS: [(Party, usize); 4] = [
    (Party::Local, 0),
    (Party::Neighbour, 0),
    (Party::Direct, 1),
    (Party::Far, 2),
];
const SECOND_ROUTER_MAC: &str = "02:00:00:00:00:02";
/// No socket has this port.
pub const DISCARD_PORT: u16 = 9;

/// The namespace of a party.
pub struct Station {
    pub space: Space,
    pub tap: Tap,
    pub mac: MacAddress,
    pub gateway_mac: MacAddress,
}

impl Station {
    fn new(space: &Space, gateway: &Space, gateway_link: &str) -> Result<Self> {
        Ok(Self {
            space: space.clone(),
            tap: Tap::open(space, "eth0")?,
            mac: mac_of(space, "eth0")?,
            gateway_mac: mac_of(gateway, gateway_link)?,
        })
    }
}

/// The means to send frames to the first node as if they came from another host, past the hosts
/// that would drop damaged ones.
pub struct Switch {
    pub tap: Tap,
    pub first_node_mac: MacAddress,
    /// The source of the frames of each party whose packets are not in VXLAN.
    pub last_hops: BTreeMap<Party, MacAddress>,
}

impl Switch {
    fn new(cluster: &Cluster) -> Result<Self> {
        let router = cluster.fabric.space();
        Ok(Self {
            tap: Tap::open_for_sending(router, "sw1")?,
            first_node_mac: mac_of(cluster.members[0].node.space(), "eth0")?,
            last_hops: BTreeMap::from([
                (
                    Party::Direct,
                    mac_of(cluster.members[1].node.space(), "eth0")?,
                ),
                (Party::Outside, mac_of(router, "sw1")?),
            ]),
        })
    }
}

pub struct Testbed<'a> {
    pub processors: &'a Processors,
    pub stations: BTreeMap<Party, Station>,
    /// Gets the frames that the first node sends to its switch.
    pub wire: Tap,
    pub switch: Switch,
    /// The two testbeds have different MACs, so their logs have these names.
    mac_names: BTreeMap<MacAddress, String>,
    /// Assignments of the variables that the commands of a shape use.
    variables: String,
    /// The client and the server of the busy flow and of the control flows.
    busy_pod: Placed,
    far_pod: Placed,
    busy_flow: Option<BusyFlow>,
    cluster: Cluster,
}

impl<'a> Testbed<'a> {
    pub fn start(uplink: Uplink, config: &str, processors: &'a Processors) -> Result<Self> {
        let mut cluster = Cluster::new(&format!("membership = \"static\"\n{config}"))?;
        let cable = replace_uplink(&cluster, uplink)?;
        add_second_router(&cluster)?;
        let outside = Node::new("outside")?;
        cluster.fabric.join(&outside, 2, 99)?;
        cluster.write_nodes(&NODES)?;
        cluster.start()?;
        cluster.ready()?;
        if uplink != Uplink::Veth {
            // The daemon leaves GRO to the device if the uplink has none, and some kinds inherit
            // that from the cable.
            let node = &cluster.members[0].node;
            sh(node.space(), "ethtool -K vxlan.heddle gro off")?;
        }

        let mut pods = BTreeMap::new();
        let mut stations = BTreeMap::new();
        for (party, position) in PODS {
            let member = &cluster.members[position];
            let placed = member.add_pod(&format!("{party:?}"))?;
            let expected = [Family::Ipv4, Family::Ipv6].map(|family| party.address(family));
            ensure!(placed.addresses == expected, "{placed:?}");
            stations.insert(
                party,
                Station::new(placed.pod.space(), member.node.space(), "cbr0")?,
            );
            pods.insert(party, placed);
        }
        stations.insert(
            Party::Outside,
            Station::new(outside.space(), cluster.fabric.space(), "sw2")?,
        );

        let variables = format!(
            "CABLE={cable} LOCAL_PORT={} NEIGHBOUR_PORT={} OTHER_CPU={}",
            host_end(&pods[&Party::Local])?,
            host_end(&pods[&Party::Neighbour])?,
            processors.mask_of_other()
        );
        let switch_port = if uplink == Uplink::Vxlan {
            "tunnel"
        } else {
            "n1"
        };
        let testbed = Self {
            processors,
            wire: Tap::open(cluster.fabric.space(), switch_port)?,
            switch: Switch::new(&cluster)?,
            mac_names: name_macs(&cluster, &stations)?,
            stations,
            variables,
            busy_pod: cluster.members[0].add_pod("busy")?,
            far_pod: pods[&Party::Far].clone(),
            busy_flow: None,
            cluster,
        };
        // The rate limits of ICMP errors depend on timing. Redirects, which would use them up, are
        // counted instead.
        for space in testbed.spaces() {
            send_all_errors(space)?;
        }
        // The queues exist from the start, so that a seed does not depend on earlier ones.
        for sender in [Party::Local, Party::Neighbour, Party::Far] {
            testbed.gate(sender).open()?;
        }
        Ok(testbed)
    }

    /// Waits until the pods have the programs, closes their open pairs, and starts the busy flow.
    pub fn keep_busy(&mut self) -> Result {
        for (member, pods) in self.cluster.members.iter().zip([3, 1, 1]) {
            wait_for_links(member, pods)?;
            member.close_open_pairs()?;
        }
        self.busy_flow = Some(BusyFlow::start(
            self.member(),
            &self.busy_pod,
            &self.far_pod,
        )?);
        Ok(())
    }

    /// Waits for the changes after the start that a flow would notice.
    pub fn wait_until_stable(&self) -> Result {
        for (member, peer) in self.cluster.members.iter().zip(["n2", "n1"]) {
            member.wait_for("the direct path", |status| {
                status["peers"][peer]["path"] == "direct"
            })?;
        }
        wait_until_redirects_are_off(&self.member().node)?;
        // A host without a final link-local address delays the packets for which it has to find a
        // neighbour.
        self.spaces().try_for_each(wait_for_final_addresses)
    }

    /// The router, the nodes and the parties.
    fn spaces(&self) -> impl Iterator<Item = &Space> {
        let nodes = self
            .cluster
            .members
            .iter()
            .map(|member| member.node.space());
        let parties = self.stations.values().map(|station| &station.space);
        nodes.chain(parties).chain([self.cluster.fabric.space()])
    }

    /// The first node.
    pub fn member(&self) -> &Member {
        &self.cluster.members[0]
    }

    pub fn apply(&self, shape: &Shape) -> Result {
        for change in &shape.changes {
            self.run(change.place, &change.apply)?;
        }
        Ok(())
    }

    /// Also removes the path MTUs that the flows have taught the parties and the nodes.
    pub fn undo(&self, shape: &Shape) -> Result {
        for change in shape.changes.iter().rev() {
            self.run(change.place, &change.undo)?;
        }
        for space in self.spaces() {
            sh(space, "ip -4 route flush cache; ip -6 route flush cache")?;
        }
        Ok(())
    }

    fn run(&self, place: Place, commands: &str) -> Result {
        let space = match place {
            Place::FirstNode => self.member().node.space(),
            Place::ThirdNode => self.cluster.members[2].node.space(),
            Place::Router => self.cluster.fabric.space(),
            Place::Party(party) => &self.stations[&party].space,
        };
        sh(space, &format!("{}\n{commands}", self.variables)).map(drop)
    }

    /// A new flow through VXLAN that no rule for a planned flow matches.
    pub fn control_flow(&self) -> Result<Flow> {
        let NewFlows(client, server) = self.new_control_flows()?;
        Flow::new(client, server)
    }

    /// Another control flow for each round trip.
    pub fn new_control_flows(&self) -> Result<NewFlows<'_>> {
        let busy_flow = self.busy_flow.as_ref().context("the testbed is idle")?;
        Ok(NewFlows(&self.busy_pod.pod, busy_flow.server.address()))
    }

    /// The last queue before the first node, for the packets of a sender.
    pub fn gate(&self, sender: Party) -> Gate<'_> {
        if sender.is_on_first_node() {
            Gate {
                space: &self.stations[&sender].space,
                link: "eth0",
                behind: SocketAddr::from(([192, 0, 1, 1], DISCARD_PORT)),
            }
        } else {
            Gate {
                space: self.cluster.fabric.space(),
                link: "n1",
                behind: SocketAddr::from(([192, 0, 1, 11], DISCARD_PORT)),
            }
        }
    }

    /// A MAC without a name, such as a forged one, stands for itself.
    pub fn name_of(&self, mac: MacAddress) -> String {
        match self.mac_names.get(&mac) {
            Some(name) => name.clone(),
            None => Mac::from(mac).to_string(),
        }
    }
}

/// Makes `eth0` of the first node a link of this kind, on top of its veth. Returns the name of the
/// veth.
fn replace_uplink(cluster: &Cluster, uplink: Uplink) -> Result<&'static str> {
    let addition = match uplink {
        Uplink::Veth => return Ok("eth0"),
        Uplink::Macvlan => "ip link add eth0 link cable type macvlan mode bridge",
        Uplink::Bridge => "ip link add eth0 type bridge; ip link set cable master eth0",
        Uplink::Vlan => "ip link add eth0 link cable type vlan id 7",
        Uplink::Bond => {
            "ip link add eth0 type bond mode active-backup; ip link set cable master eth0"
        }
        // GRO would reorder the packets that a tap has cloned.
        Uplink::Vxlan => {
            "ip link set cable mtu 1550
            ip address add 198.51.100.2/30 dev cable
            ip link add eth0 mtu 1500 type vxlan id 7 remote 198.51.100.1 dstport 4789 nolearning
            ethtool -K eth0 gro off"
        }
    };
    // A veth without an address must not answer ARP for that of the uplink. A VLAN would inherit
    // that, so it is switched off last.
    let arp = if uplink == Uplink::Vxlan { "on" } else { "off" };
    let node = &cluster.members[0].node;
    let script = format!(
        "ip link set eth0 down
        ip address flush dev eth0
        ip link set eth0 name cable
        sysctl -qw net.ipv6.conf.cable.disable_ipv6=1
        {addition}
        ip link set cable arp {arp} up"
    );
    sh(node.space(), &script)?;
    let counterpart = match uplink {
        Uplink::Vlan => "ip link set n1 nomaster; ip link add tagged link n1 up master sw1 type vlan id 7",
        Uplink::Vxlan => {
            "ip link set n1 nomaster mtu 1550
            ip address add 198.51.100.1/30 dev n1
            ip link add tunnel mtu 1500 up master sw1 type vxlan id 7 remote 198.51.100.2 dstport 4789 nolearning
            ethtool -K tunnel gro off"
        }
        Uplink::Veth | Uplink::Macvlan | Uplink::Bridge | Uplink::Bond => "",
    };
    sh(cluster.fabric.space(), counterpart)?;
    cluster.fabric.address(node, 1, 11)?;
    Ok("cable")
}

/// The second router is another MAC of the first one. It has no address, so that it answers no ARP
/// request.
fn add_second_router(cluster: &Cluster) -> Result {
    // Without the blackhole, the router would answer stray packets for pods and Services with
    // errors whose rate limit is fixed.
    let script = format!(
        "ip link add second link sw1 address {SECOND_ROUTER_MAC} arp off up type macvlan mode bridge
        sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.second.rp_filter=0 net.ipv6.conf.second.disable_ipv6=1
        ip route add blackhole 10.0.0.0/8"
    );
    sh(cluster.fabric.space(), &script)?;
    let script = format!(
        "ip neighbour add {SECOND_ROUTER} lladdr {SECOND_ROUTER_MAC} dev eth0
        sysctl -qw net.ipv4.fib_multipath_hash_policy=1"
    );
    sh(cluster.members[0].node.space(), &script).map(drop)
}

fn name_macs(
    cluster: &Cluster,
    stations: &BTreeMap<Party, Station>,
) -> Result<BTreeMap<MacAddress, String>> {
    let mut names = BTreeMap::new();
    for (party, station) in stations {
        names.insert(station.mac, format!("{party:?}"));
    }
    for member in &cluster.members {
        for link in ["cbr0", "eth0"] {
            names.insert(
                mac_of(member.node.space(), link)?,
                format!("{link} of {}", member.node.name()),
            );
        }
    }
    for link in ["sw1", "sw2", "second"] {
        names.insert(
            mac_of(cluster.fabric.space(), link)?,
            format!("router {link}"),
        );
    }
    Ok(names)
}

/// The name of the host end of a pod's link.
fn host_end(placed: &Placed) -> Result<String> {
    let container_end = find_link(placed.pod.space(), "eth0")?;
    let index = container_end.peer_index.context("the pod has no veth")?;
    let link = placed.pod.node().space().netlink()?.link_by_index(index)?;
    Ok(link.context("the veth has no host end")?.name)
}

fn mac_of(space: &Space, link: &str) -> Result<MacAddress> {
    let mac = find_link(space, link)?.mac;
    Ok(mac.with_context(|| format!("{link} has no MAC"))?.bytes())
}

fn find_link(space: &Space, name: &str) -> Result<Link> {
    let link = space.netlink()?.link(name)?;
    link.with_context(|| format!("{} has no link {name}", space.name()))
}

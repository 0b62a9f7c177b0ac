//! The random shape of the first node, as shell commands, and what it predicts about the fast path.
//!
//! The commands can use these variables: `CABLE`, the veth that carries the uplink `eth0` or is the
//! uplink itself; `LOCAL_PORT` and `NEIGHBOUR_PORT`, the host ends of the pods' links; `OTHER_CPU`,
//! the mask of the processor that the test does not run on.
//!
//! No shape lowers the MTU between nodes: the daemons would measure it, and change their routes at
//! an unknown time.
use std::collections::BTreeSet;
use std::fmt;

use lab::inspect::{has_tcx, sh};
use lab::{Need, Random, Result, Space};

use super::flows::{End, Family, Focus, Party, PlannedFlow, Translation, pick};
use super::rules::{self, Chain, DETOUR_MARK, FlowRule};
use crate::fast_path::traffic::DEVICE;

/// The address of the second router on the switch of the first node.
pub const SECOND_ROUTER: &str = "192.0.1.2";
/// The subnet of the third node and of the outside host.
const BEHIND_ROUTERS: &str = "192.0.2.0/24";
const FIRST_NODE: &str = "192.0.1.11";
const THIRD_NODE: &str = "192.0.2.13";
const ESP_ALGORITHMS: &str = "enc 'cbc(aes)' 0x000102030405060708090a0b0c0d0e0f \
    auth-trunc 'hmac(sha1)' 0x000102030405060708090a0b0c0d0e0f10111213 96";
const ESP_MARK: &str = "0x100";
/// The text in the status for a kernel without tcx, and for an uplink with filters.
const MISSING_PROGRAM: &str = "is missing or not the only one";
const QDISCS: [&str; 3] = ["pfifo", "htb", "tbf rate 10gbit burst 1mb limit 10mb"];

/// The kind of the link with the first node's address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Uplink {
    #[default]
    Veth,
    Macvlan,
    Bridge,
    Vlan,
    Bond,
    /// The daemon does not know this kind as harmless.
    Vxlan,
}

/// The ingredients that not every kernel has.
pub struct KernelFeatures {
    has_tcx: bool,
    has_esp: bool,
    has_vlans: bool,
    has_bonds: bool,
}

impl KernelFeatures {
    pub fn probe() -> Result<Self> {
        let association = esp_association(FIRST_NODE, THIRD_NODE);
        Ok(Self {
            has_tcx: has_tcx()?,
            has_esp: sh(&Space::bare("probe")?, &association).is_ok(),
            has_vlans: Need::Link("vlan").missing().is_none(),
            has_bonds: Need::Link("bond").missing().is_none(),
        })
    }
}

/// Where a command runs.
#[derive(Clone, Copy, Debug)]
pub enum Place {
    FirstNode,
    ThirdNode,
    Router,
    Party(Party),
}

pub struct Change {
    pub place: Place,
    pub apply: String,
    pub undo: String,
}

/// What the first node does with a busy flow.
#[derive(Clone, Copy, Debug)]
pub enum Offload {
    /// The node has no fast path, or the flow may belong to an open pair.
    Unneeded,
    /// An obstacle keeps all flows on the slow path.
    Prevented,
    /// The flow may stay on the slow path, or its path cannot be observed.
    Possible,
    Required,
}

#[derive(Default)]
pub struct Shape {
    pub uplink: Uplink,
    /// In the order in which they are applied.
    pub changes: Vec<Change>,
    /// Texts for the obstacles that keep all connections on the slow path. The status must have one
    /// of them.
    pub obstacles: Vec<&'static str>,
    /// Texts for the obstacles of the shortcut past the VXLAN device. Without `obstacles`, the
    /// status must have one of them.
    pub shortcut_obstacles: Vec<&'static str>,
    /// Whether packets can move to the other processor.
    pub steers_packets: bool,
    /// Whether the slow path itself reorders packets that arrive together.
    pub reorders_batches: bool,
    /// The chains of the first node, until they become one of the `changes`.
    chains: Vec<Chain>,
    /// The first ports of the flows for which a rule may have to see each packet.
    flows_with_per_packet_rules: BTreeSet<u16>,
    uplink_has_programs: bool,
}

impl Shape {
    pub fn draw(
        random: &mut Random,
        flows: &[PlannedFlow],
        focus: Option<Focus>,
        kernel: &KernelFeatures,
    ) -> Self {
        let mut shape = Self {
            uplink_has_programs: kernel.has_tcx,
            ..Self::default()
        };
        if !kernel.has_tcx {
            shape.shortcut_obstacles.push(MISSING_PROGRAM);
        }
        let has_bridge_netfilter = focus.is_some() || !random.one_in(3);
        if !has_bridge_netfilter {
            let set = |value: u8| {
                format!(
                    "sysctl -qw net.bridge.bridge-nf-call-iptables={value} net.bridge.bridge-nf-call-ip6tables={value}"
                )
            };
            shape.change_node(set(0), set(1));
        }
        for flow in flows
            .iter()
            .filter(|flow| flow.translation != Translation::None)
        {
            shape.chains.push(rules::destination_nat(flow));
            // Without br_netfilter, a reply from the same bridge would miss the NAT.
            let needs_masquerading = flow.is_within_first_node() && !has_bridge_netfilter;
            if flow.translation == Translation::Both || needs_masquerading {
                shape.chains.push(rules::masquerading(flow));
            }
        }
        match focus {
            Some(Focus::LocalService | Focus::DamagedFrames) => {}
            Some(Focus::NewFlowsInBatches) => shape.add_gro_on_uplink(),
            Some(Focus::SteeredForgery) => shape.add_steering("cbr0"),
            Some(Focus::Multipath) => shape.add_multipath(),
            None => shape.draw_ingredients(random, flows, kernel),
        }
        let chains = std::mem::take(&mut shape.chains);
        shape.add_chains(Place::FirstNode, &chains);
        shape
    }

    /// Draws the same numbers on each kernel, so that only the ingredients that a kernel lacks
    /// differ. Each obstacle is rare, so that about half of the shapes have none.
    fn draw_ingredients(
        &mut self,
        random: &mut Random,
        flows: &[PlannedFlow],
        kernel: &KernelFeatures,
    ) {
        self.uplink = match random.below(16) {
            0..3 => Uplink::Macvlan,
            3..6 => Uplink::Bridge,
            6..8 if kernel.has_vlans => Uplink::Vlan,
            8..10 if kernel.has_bonds => Uplink::Bond,
            10 => Uplink::Vxlan,
            _ => Uplink::Veth,
        };
        if self.uplink == Uplink::Vxlan {
            self.shortcut_obstacles
                .push("the uplink eth0 is of the kind vxlan");
        }
        self.draw_rules(random, flows);
        self.draw_routers(random, flows);
        self.draw_routes(random, flows);
        self.draw_offloads(random);
        self.draw_steering(random);
        self.draw_qdiscs(random);
        if random.one_in(12) {
            let flow = pick(random, flows);
            let direction = pick(random, ["fwd", "out"]);
            let wants_esp = !random.one_in(3);
            if wants_esp && kernel.has_esp {
                self.add_esp();
            } else {
                self.add_blocking_policy(flow, direction);
            }
        }
    }

    fn draw_rules(&mut self, random: &mut Random, flows: &[PlannedFlow]) {
        for _ in 0..random.below(9) {
            let flow = pick(random, flows);
            let rule = FlowRule::draw(random, flow);
            if rule.is_per_packet {
                self.flows_with_per_packet_rules.insert(flow.port);
            }
            self.chains.push(rule.chain);
        }
        if random.one_in(2) {
            self.chains.push(Chain::filter(
                "inet",
                "forward",
                // A host that has had open pairs lets truncated datagrams pass this rule.
                "meta l4proto tcp ct state invalid drop".to_owned(),
            ));
        }
        if random.one_in(20) {
            let hook = pick(random, ["prerouting", "input", "output", "postrouting"]);
            self.chains.push(Chain::filter(
                "inet",
                hook,
                "udp dport 8472 counter".to_owned(),
            ));
            self.shortcut_obstacles.push("counts packets");
        }
    }

    /// Sends some packets through the second router.
    fn draw_routers(&mut self, random: &mut Random, flows: &[PlannedFlow]) {
        if random.one_in(10) {
            self.add_multipath();
        }
        if !random.one_in(3) {
            return;
        }
        self.change_node(
            format!("ip route add {BEHIND_ROUTERS} via {SECOND_ROUTER} table 100; ip rule add priority 100 fwmark {DETOUR_MARK}/{DETOUR_MARK} lookup 100"),
            "ip rule delete priority 100; ip route flush table 100".to_owned(),
        );
        for flow in flows {
            if random.one_in(2) {
                let receiver = if flow.client.is_on_first_node() {
                    End::Server
                } else {
                    End::Client
                };
                let port = flow.socket_address(receiver).port();
                let rule = format!(
                    "{} dport {port} meta mark set {DETOUR_MARK}",
                    flow.protocol()
                );
                self.chains.push(Chain::filter("inet", "prerouting", rule));
            }
        }
    }

    /// For a packet with a mark, the VXLAN device looks up the route of its flow. Without one it
    /// uses a cached route, whose router is that of a random earlier packet.
    fn add_multipath(&mut self) {
        self.change_node(
            format!(
                "ip route add {BEHIND_ROUTERS} nexthop via 192.0.1.1 nexthop via {SECOND_ROUTER}"
            ),
            format!("ip route delete {BEHIND_ROUTERS}"),
        );
        let rule = "iifname \"cbr0\" meta mark set meta mark | 0x40000".to_owned();
        self.chains.push(Chain::filter("inet", "forward", rule));
        self.shortcut_obstacles.push("multipath route");
    }

    fn draw_routes(&mut self, random: &mut Random, flows: &[PlannedFlow]) {
        let mut narrow_routes = BTreeSet::new();
        for _ in 0..random.below(3) {
            let flow = pick(random, flows);
            let party = pick(random, [flow.client, flow.server]);
            narrow_routes.insert((party, flow.family));
        }
        for (party, family) in narrow_routes {
            let address = party.address(family);
            let mtu = pick(random, [1280, 1300]);
            self.change_node(
                format!(
                    "ip route add {address} {} mtu lock {mtu}",
                    next_hop(party, family)
                ),
                format!("ip route delete {address}"),
            );
        }
        if random.one_in(4) {
            let flow = pick(random, flows);
            // The errors for IPv4 routes have a rate limit that a namespace cannot switch off
            // (`ip_error` in net/ipv4/route.c).
            let (command, action) = match flow.family {
                Family::Ipv4 => ("ip -4 rule", "blackhole"),
                Family::Ipv6 => ("ip -6 rule", "prohibit"),
            };
            let class = pick(random, ["", "tos 0x10"]);
            self.change_node(
                format!(
                    "{command} add priority 99 ipproto {} dport {} {class} {action}",
                    flow.protocol(),
                    flow.port
                ),
                format!("{command} delete priority 99"),
            );
        }
    }

    /// A veth merges packets (GRO) only if its peer has no TSO. ethtool cannot switch TSO on
    /// without checksums, so they are changed last, and restored first.
    fn draw_offloads(&mut self, random: &mut Random) {
        let local = Place::Party(Party::Local);
        if random.one_in(2) {
            self.add_gro_on_uplink();
        }
        if random.one_in(5) {
            self.switch_off(local, "eth0", "tso");
            self.switch_on(Place::FirstNode, "$LOCAL_PORT", "gro");
        }
        if random.one_in(5) {
            self.switch_off(Place::FirstNode, "$LOCAL_PORT", "tso");
            self.switch_on(local, "eth0", "gro");
        }
        if random.one_in(20) {
            self.switch_on(Place::FirstNode, DEVICE, "gro");
            self.shortcut_obstacles
                .push("vxlan.heddle merges arriving segments");
            // Packets that a tap has cloned miss the queue of GRO (`gro_cells_receive` in
            // net/core/gro_cells.c).
            self.reorders_batches = true;
        }
        let veths = [
            (Place::FirstNode, "$CABLE"),
            (Place::FirstNode, "$LOCAL_PORT"),
            (local, "eth0"),
            (Place::Party(Party::Far), "eth0"),
        ];
        for (place, link) in veths {
            if random.one_in(4) {
                self.switch_off(place, link, "tx");
                self.switch_off(place, link, "rx");
            }
        }
        // Not those of cbr0: if it splits a packet that br_netfilter has translated, the source MAC
        // of the segments depends on the age of a neighbour entry
        // (`br_nf_pre_routing_finish_bridge`).
        if random.one_in(20) {
            self.switch_off(Place::FirstNode, DEVICE, "tx-checksum-ip-generic");
            self.shortcut_obstacles
                .push("vxlan.heddle has no checksum offloading");
        }
    }

    /// With GRO, the first node takes the packets of one poll through each stage together.
    fn add_gro_on_uplink(&mut self) {
        self.switch_off(Place::Router, "n1", "tso");
        self.switch_on(Place::FirstNode, "$CABLE", "gro");
    }

    fn switch_on(&mut self, place: Place, link: &str, feature: &str) {
        self.changes.push(Change {
            place,
            apply: format!("ethtool -K {link} {feature} on"),
            undo: format!("ethtool -K {link} {feature} off"),
        });
    }

    fn switch_off(&mut self, place: Place, link: &str, feature: &str) {
        self.changes.push(Change {
            place,
            apply: format!("ethtool -K {link} {feature} off"),
            undo: format!("ethtool -K {link} {feature} on"),
        });
    }

    fn draw_steering(&mut self, random: &mut Random) {
        for (link, rarity) in [
            ("$CABLE", 5),
            ("eth0", 8),
            ("$LOCAL_PORT", 5),
            ("$NEIGHBOUR_PORT", 5),
            ("cbr0", 20),
            (DEVICE, 20),
        ] {
            if random.one_in(rarity) {
                self.add_steering(link);
            }
        }
    }

    fn add_steering(&mut self, link: &str) {
        let file = format!("/sys/class/net/{link}/queues/rx-0/rps_cpus");
        self.change_node(
            format!("echo $OTHER_CPU >{file}"),
            format!("echo 0 >{file}"),
        );
        self.steers_packets = true;
        match link {
            "cbr0" => self.obstacles.push("cbr0 has receive packet steering"),
            DEVICE => self
                .shortcut_obstacles
                .push("vxlan.heddle has receive packet steering"),
            _ => {}
        }
    }

    fn draw_qdiscs(&mut self, random: &mut Random) {
        for (link, rarity) in [("eth0", 4), ("$LOCAL_PORT", 5), ("cbr0", 20), (DEVICE, 20)] {
            // Two processors that take turns at one queue reorder its packets, also on the slow
            // path.
            if !random.one_in(rarity) || self.steers_packets {
                continue;
            }
            let qdisc = pick(random, QDISCS);
            self.change_node(
                format!("tc qdisc add dev {link} root {qdisc}"),
                format!("tc qdisc delete dev {link} root"),
            );
            match link {
                "cbr0" => self.obstacles.push("cbr0 has a queueing discipline"),
                DEVICE => self
                    .shortcut_obstacles
                    .push("vxlan.heddle has a queueing discipline"),
                _ => {}
            }
        }
        if random.one_in(20) {
            self.change_node(
                "tc qdisc add dev eth0 clsact".to_owned(),
                "tc qdisc delete dev eth0 clsact".to_owned(),
            );
            self.uplink_has_programs = false;
            self.shortcut_obstacles.push(MISSING_PROGRAM);
        }
    }

    fn add_blocking_policy(&mut self, flow: &PlannedFlow, direction: &str) {
        let server = flow.socket_address(End::Server);
        let selector = format!(
            "dst {} proto {} dport {}",
            server.ip(),
            flow.protocol(),
            server.port()
        );
        self.change_node(
            format!("ip xfrm policy add {selector} dir {direction} action block"),
            "ip xfrm policy flush".to_owned(),
        );
        self.obstacles.push("IPsec");
    }

    /// Protects the VXLAN packets of pods between the first and the third node, in tunnel mode. The
    /// policies select them by a mark, so that the daemons' probes still find the whole MTU.
    fn add_esp(&mut self) {
        let marks = || {
            [
                Chain::filter(
                    "inet",
                    "forward",
                    format!("oifname \"{DEVICE}\" meta mark set {ESP_MARK}"),
                ),
                Chain::filter(
                    "inet",
                    "prerouting",
                    format!("meta l4proto esp meta mark set {ESP_MARK}"),
                ),
            ]
        };
        self.chains.extend(marks());
        self.add_chains(Place::ThirdNode, &marks());
        for (place, own, peer) in [
            (Place::FirstNode, FIRST_NODE, THIRD_NODE),
            (Place::ThirdNode, THIRD_NODE, FIRST_NODE),
        ] {
            let commands = [
                esp_association(own, peer),
                esp_association(peer, own),
                esp_policy(own, peer, "out"),
                esp_policy(peer, own, "in"),
            ];
            self.changes.push(Change {
                place,
                apply: commands.join("\n"),
                undo: "ip xfrm policy flush; ip xfrm state flush".to_owned(),
            });
        }
        self.obstacles.push("IPsec");
    }

    /// Adds all chains in one transaction, since nftables waits for the other processors after each
    /// one.
    fn add_chains(&mut self, place: Place, chains: &[Chain]) {
        if chains.is_empty() {
            return;
        }
        let mut additions = String::new();
        let mut deletions = String::new();
        for (number, Chain { family, base, rule }) in chains.iter().enumerate() {
            additions +=
                &format!("table {family} shape{number} {{ chain c {{ {base}; {rule}; }}; }}\n");
            deletions += &format!("delete table {family} shape{number}\n");
        }
        self.changes.push(Change {
            place,
            apply: format!("nft -f - <<END\n{additions}END"),
            undo: format!("nft -f - <<END\n{deletions}END"),
        });
    }

    fn change_node(&mut self, apply: String, undo: String) {
        self.changes.push(Change {
            place: Place::FirstNode,
            apply,
            undo,
        });
    }

    /// What the first node does with the flow when it is busy.
    pub fn offload(&self, flow: &PlannedFlow) -> Offload {
        if !self.obstacles.is_empty() {
            return Offload::Prevented;
        }
        // The counters of the bridge, by which a test sees the path, miss the frames between its
        // ports.
        if flow.is_within_first_node() || self.flows_with_per_packet_rules.contains(&flow.port) {
            return Offload::Possible;
        }
        if flow.involves(Party::Far) {
            return Offload::Required;
        }
        // On an uplink that is a bridge, br_netfilter translates a packet before the programs see
        // it.
        let has_nat = flow.translation != Translation::None || flow.involves(Party::Outside);
        if !self.uplink_has_programs || (self.uplink == Uplink::Bridge && has_nat) {
            return Offload::Possible;
        }
        Offload::Required
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "the uplink {:?}", self.uplink)?;
        for change in &self.changes {
            writeln!(formatter, "  {:?}: {}", change.place, change.apply)?;
        }
        Ok(())
    }
}

/// The arguments of `ip route` for the first node's usual way to a party.
fn next_hop(party: Party, family: Family) -> String {
    match party {
        Party::Local | Party::Neighbour => "dev cbr0".to_owned(),
        Party::Direct => format!("via {}", family.select("192.0.1.12", "fd00:1::12")),
        Party::Far => format!(
            "via inet6 $(ip -6 route show fd32:0:0:3::/64 | grep -o 'fe80[^ ]*') dev {DEVICE}"
        ),
        Party::Outside => format!("via {}", family.select("192.0.1.1", "fd00:1::1")),
    }
}

fn esp_association(source: &str, destination: &str) -> String {
    format!(
        "ip xfrm state add src {source} dst {destination} proto esp spi 256 reqid 1 mode tunnel {ESP_ALGORITHMS}"
    )
}

fn esp_policy(source: &str, destination: &str, direction: &str) -> String {
    let ends = format!("src {source} dst {destination}");
    format!(
        "ip xfrm policy add {ends} proto udp dport 8472 dir {direction} mark {ESP_MARK} tmpl {ends} proto esp reqid 1 mode tunnel"
    )
}

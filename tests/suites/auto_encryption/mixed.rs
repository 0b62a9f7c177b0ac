//! A cluster with default settings and mixed addresses: two hosts in a routed LAN, a public server,
//! and a host behind NAT.
use std::net::IpAddr;

use anyhow::{Context, ensure};
use ipnetwork::IpNetwork;
use lab::nat::{FIRST_HOST, Nat, Site};
use lab::overlay::{Machine, Member, Place, Placed, ping_all};
use lab::probe::Capture;
use lab::{Fabric, Result, Trust, wait};

use super::forgery::{KINDS, count_admitted};
use super::witness::{Chatter, plain_packets};
use super::{LAB_RANGES, wait_for_paths};
use crate::encryption::changes::Traffic;

const NAMES: [&str; 4] = ["lan1", "lan2", "server", "home"];
const LAN1: usize = 0;
const LAN2: usize = 1;
const SERVER: usize = 2;
const PUBLIC_SWITCH: u8 = 1;
const LAN_SWITCH: u8 = 3;

type Fault = fn(&mut World, usize) -> Result;

/// Setting up the hosts takes most of the time in an emulated machine, so this one case tests all
/// the faults.
pub fn only_the_lan_is_plain_whatever_fails() -> Result {
    let mut world = World::new()?;
    world.expect_plain_only_in_the_lan(|world| world.expect_repair())?;
    let admitted = count_admitted(&world.fabric, &world.pods[LAN2], &world.pods[LAN1])?;
    ensure!(admitted == KINDS, "the control: only {admitted} arrive");

    let faults: [(&str, Fault); 4] = [
        ("a deleted device", |world, host| {
            world.hosts[host].sh("ip link delete wg.heddle").map(drop)
        }),
        ("a firewall reload", |world, host| {
            world.hosts[host].sh("nft flush ruleset").map(drop)
        }),
        ("a killed daemon", World::kill),
        ("a reboot", World::reboot),
    ];
    for (what, fault) in faults {
        // lan1 has both plain and encrypted peers, while the server has only encrypted ones.
        let disturb = |world: &mut World| {
            fault(world, LAN1)?;
            fault(world, SERVER)?;
            world.expect_repair()
        };
        world.expect_plain_only_in_the_lan(disturb).context(what)?;
    }
    world.leave_the_lan().context("a change of address")?;
    world.expect_leak_without_the_reject_routes()
}

struct World {
    fabric: Fabric,
    /// In the order of [`NAMES`].
    hosts: Vec<Machine>,
    pods: Vec<Placed>,
    /// The subnets in which plain packets are allowed: the LAN and its two hosts' pod subnets.
    /// Empty once lan2 has left the LAN.
    lan_subnets: Vec<IpNetwork>,
    _site: Site,
}

impl World {
    /// Builds the cluster. The server joins while the pods in the LAN are exchanging traffic.
    fn new() -> Result<Self> {
        let fabric = Fabric::private_from(LAN_SWITCH)?;
        (1..=LAN_SWITCH).try_for_each(|number| fabric.switch(number))?;
        let site = Site::new(&fabric, 20, Nat::Preserving)?;
        let places = [
            (&fabric, LAN_SWITCH, 11),
            (&fabric, LAN_SWITCH, 12),
            (&fabric, PUBLIC_SWITCH, 13),
            (&site.fabric, 1, FIRST_HOST),
        ];
        let mut hosts = Vec::new();
        for (name, (fabric, switch, number)) in NAMES.into_iter().zip(places) {
            let mut host = Machine::new(fabric, name, Place { switch, number });
            host.set_trust(Trust::AsConfigured);
            host.boot()?;
            hosts.push(host);
        }
        let mut world = Self {
            fabric,
            hosts,
            pods: Vec::new(),
            lan_subnets: vec!["192.168.3.0/24".parse()?, "fd00:3::/64".parse()?],
            _site: site,
        };
        world.hosts[LAN1].member_mut()?.init(LAB_RANGES)?;
        world.pods.push(world.member(LAN1)?.add_pod("pod")?);
        world.join(LAN1)?;
        for host in [LAN1, LAN2] {
            let status = world.member(host)?.wait_ready(1)?;
            let subnets: Vec<IpNetwork> = serde_json::from_value(status["pod_cidrs"].clone())?;
            world.lan_subnets.extend(subnets);
        }
        let traffic = Traffic::start(&world.pods, 1)?;
        world.expect_plain_only_in_the_lan(|world| {
            world.join(LAN1)?;
            world.wait_for_paths()
        })?;
        traffic.expect_no_loss("the LAN gains a server")?;
        world.join(SERVER)?;
        Ok(world)
    }

    /// Joins the next host to the cluster with a token from the host `issuer`, and adds a pod to
    /// the new host.
    fn join(&mut self, issuer: usize) -> Result {
        let (members, others) = self.hosts.split_at_mut(self.pods.len());
        let host = others[0].member_mut()?;
        host.join(members[issuer].member()?)?;
        self.pods.push(host.add_pod("pod")?);
        Ok(())
    }

    fn member(&self, host: usize) -> Result<&Member> {
        self.hosts[host].member()
    }

    /// Prepares datagrams from every pod and every host to all pods.
    fn chatter(&self) -> Result<Chatter> {
        let pods = self.pods.iter().map(|placed| &placed.pod);
        let senders = pods.flat_map(|pod| [pod.space(), pod.node().space()]);
        Chatter::new(senders, self.addresses())
    }

    fn addresses(&self) -> impl Iterator<Item = &IpAddr> {
        self.pods.iter().flat_map(|pod| &pod.addresses)
    }

    fn expect_plain_only_in_the_lan(&mut self, body: impl FnOnce(&mut Self) -> Result) -> Result {
        let capture = Capture::start(self.fabric.space(), None)?;
        self.chatter()?.during(|| body(self))?;
        let is_in_lan = |ip| self.lan_subnets.iter().any(|subnet| subnet.contains(ip));
        let (inside, leaked): (Vec<_>, Vec<_>) = plain_packets(capture)?
            .into_iter()
            .partition(|(from, to)| is_in_lan(*from) && is_in_lan(*to));
        ensure!(leaked.is_empty(), "plain packets: {leaked:?}");
        ensure!(
            self.lan_subnets.is_empty() || has_both_families(&inside),
            "the LAN is not plain: {inside:?}"
        );
        Ok(())
    }

    fn wait_for_paths(&self) -> Result {
        let is_in_lan = |host: usize| self.hosts[host].place().switch == LAN_SWITCH;
        let hosts = 0..self.pods.len();
        for host in hosts.clone() {
            let path = |peer: usize| {
                let is_plain = is_in_lan(host) && is_in_lan(peer);
                (NAMES[peer], if is_plain { "direct" } else { "wireguard" })
            };
            let peers = hosts.clone().filter(|peer| *peer != host);
            wait_for_paths(self.member(host)?, &Vec::from_iter(peers.map(path)))?;
        }
        Ok(())
    }

    /// Waits until all pods reach each other, and no forgery is admitted.
    fn expect_repair(&self) -> Result {
        wait::until(wait::TIMEOUT, "echo of all pods", || ping_all(&self.pods))?;
        self.wait_for_paths()?;
        for host in [LAN1, SERVER] {
            wait::until(wait::TIMEOUT, "table of the daemon", || {
                self.hosts[host].sh("nft list chain inet heddle forged")
            })?;
            self.expect_no_forgery(host)?;
        }
        Ok(())
    }

    /// Checks that `host`, which is lan1 or the server, drops forged packets that claim to come
    /// from the other of the two.
    fn expect_no_forgery(&self, host: usize) -> Result {
        let peer = if host == SERVER { LAN1 } else { SERVER };
        let admitted = count_admitted(&self.fabric, &self.pods[peer], &self.pods[host])?;
        ensure!(admitted == 0, "{} admits {admitted} forgeries", NAMES[host]);
        Ok(())
    }

    /// Kills the daemon, deletes the WireGuard device and the rules while nothing can repair them,
    /// and starts the daemon again.
    fn kill(&mut self, host: usize) -> Result {
        let chatter = self.chatter()?;
        self.hosts[host].stop(true)?;
        self.expect_no_forgery(host)?;
        self.hosts[host].sh("ip link delete wg.heddle")?;
        chatter.send();
        self.expect_no_forgery(host)?;
        self.hosts[host].sh("nft flush ruleset")?;
        chatter.send();
        self.hosts[host].member_mut()?.start()
    }

    /// Reboots the host and runs the command of `heddle-early.service`. The host then starts
    /// sending to the other hosts' pods before its daemon is up.
    fn reboot(&mut self, host: usize) -> Result {
        self.hosts[host].power_off()?;
        self.hosts[host].boot()?;
        self.member(host)?.heddle("block-unencrypted").ok()?;
        let own = &self.pods[host].addresses;
        let addresses = self.addresses().filter(|ip| !own.contains(ip));
        let chatter = Chatter::new([self.member(host)?.node.space()], addresses)?;
        chatter.during(|| {
            self.hosts[host].member_mut()?.start()?;
            self.member(host)?.wait_ready(NAMES.len() - 1)?;
            self.pods[host] = self.member(host)?.add_pod("pod")?;
            Ok(())
        })
    }

    /// Moves lan2 to a public address. Until lan1 learns of the move, lan1 may still send plain
    /// packets within the LAN.
    fn leave_the_lan(&mut self) -> Result {
        let capture = Capture::start(self.fabric.space(), Some("sw1"))?;
        let place = Place {
            switch: PUBLIC_SWITCH,
            number: 12,
        };
        self.chatter()?.during(|| {
            self.hosts[LAN2].move_to(place)?;
            self.wait_for_paths()
        })?;
        let leaked = plain_packets(capture)?;
        ensure!(leaked.is_empty(), "plain packets: {leaked:?}");
        self.lan_subnets.clear();
        self.expect_plain_only_in_the_lan(|world| world.expect_repair())?;
        let admitted = count_admitted(&self.fabric, &self.pods[LAN2], &self.pods[LAN1])?;
        ensure!(admitted == 0, "lan1 still admits {admitted} from lan2");
        Ok(())
    }

    /// A control experiment: without the unreachable routes, the capture must show plain packets.
    fn expect_leak_without_the_reject_routes(&mut self) -> Result {
        self.hosts[LAN1].stop(true)?;
        self.hosts[LAN1].sh("ip link delete wg.heddle
            ip route flush proto 176 type unreachable
            ip -6 route flush proto 176 type unreachable")?;
        let capture = Capture::start(self.fabric.space(), None)?;
        self.chatter()?.during(|| Ok(()))?;
        let leaked = plain_packets(capture)?;
        ensure!(has_both_families(&leaked), "the control: only {leaked:?}");
        Ok(())
    }
}

fn has_both_families(packets: &[(IpAddr, IpAddr)]) -> bool {
    let families = [IpAddr::is_ipv4, IpAddr::is_ipv6];
    families
        .iter()
        .all(|is_of_family| packets.iter().any(|(from, _)| is_of_family(from)))
}

//! Datagrams that claim to come from another container.
use std::net::{IpAddr, UdpSocket};

use anyhow::Context;
use etherparse::PacketBuilder;
use lab::overlay::NODES;
use lab::probe::Tap;
use lab::{Random, Result, Space};

use super::lockstep::{self, Outcome};
use super::pick;
use super::twins::{Family, Interface, Testbed, Twins};

const UNKNOWN_MAC: [u8; 6] = [0x02, 0, 0, 0, 0, 0x99];
const SOURCE_PORT: u16 = 6000;

#[derive(Debug)]
pub struct Forgery {
    /// `None` for a machine in the hosts' network. The victim itself is the positive control.
    sender: Option<Interface>,
    victim: Interface,
    target: Interface,
    family: Family,
    source_mac: SourceMac,
}

#[derive(Clone, Copy, Debug)]
enum SourceMac {
    Sender,
    Victim,
    Unknown,
}

impl Forgery {
    pub fn draw(random: &mut Random, twins: &Twins) -> Self {
        let (victim, target) = twins.draw_pair(random, None);
        let others = twins
            .interfaces
            .iter()
            .filter(|it| it.container != target.container);
        let sender = match random.below(6) {
            0 => Some(&victim),
            // Whether the uplink accepts a neighbour's containers depends on its current path.
            1 if victim.node + target.node != 1 => None,
            1 | 2 => random.choose(others),
            _ => random.choose(others.filter(|it| it.node == victim.node)),
        };
        Self {
            sender: sender.cloned(),
            victim,
            target,
            family: Family::draw(random),
            source_mac: pick(
                random,
                [SourceMac::Sender, SourceMac::Victim, SourceMac::Unknown],
            ),
        }
    }

    /// Returns the length of the datagram that arrives, or fails if the twins differ.
    pub fn perform(&self, twins: &Twins) -> Result<Outcome<usize>> {
        let [slow, fast] = &twins.testbeds;
        let targets = [self.send(slow)?, self.send(fast)?];
        lockstep::compare(targets, |target, patience| {
            patience.until(|| target.recv(&mut [0; 16]))
        })
    }

    /// Returns the socket to which the datagram is addressed.
    fn send(&self, testbed: &Testbed) -> Result<UdpSocket> {
        let own_mac = |it: &Interface| mac(testbed.space(it.container), &it.name);
        let node = |it: &Interface| testbed.cluster.members[it.node].node.space();
        let (space, link, next_hop) = match &self.sender {
            None => {
                let switch_port = NODES[self.target.node].0;
                let uplink = mac(node(&self.target), "eth0")?;
                (testbed.cluster.fabric.space(), switch_port, uplink)
            }
            Some(sender) => {
                let next_hop = if sender.node == self.target.node {
                    own_mac(&self.target)?
                } else {
                    mac(node(sender), "cbr0")?
                };
                (testbed.space(sender.container), &*sender.name, next_hop)
            }
        };
        let source_mac = match self.source_mac {
            SourceMac::Sender => mac(space, link)?,
            SourceMac::Victim => own_mac(&self.victim)?,
            SourceMac::Unknown => UNKNOWN_MAC,
        };

        let destination = self.target.address(self.family);
        let bind = || UdpSocket::bind((destination, 0));
        let target = testbed.space(self.target.container).run(bind)?;
        target.set_nonblocking(true)?;
        let ethernet = PacketBuilder::ethernet2(source_mac, next_hop);
        let ip = match (self.victim.address(self.family), destination) {
            (IpAddr::V4(from), IpAddr::V4(to)) => ethernet.ipv4(from.octets(), to.octets(), 64),
            (IpAddr::V6(from), IpAddr::V6(to)) => ethernet.ipv6(from.octets(), to.octets(), 64),
            _ => unreachable!("the addresses have the same family"),
        };
        let mut frame = Vec::new();
        let udp = ip.udp(SOURCE_PORT, target.local_addr()?.port());
        udp.write(&mut frame, b"forged")?;
        Tap::open_for_sending(space, link)?.send(&frame)?;
        Ok(target)
    }
}

fn mac(space: &Space, link: &str) -> Result<[u8; 6]> {
    let found = space.run(|| netlink::Handle::new()?.link(link))?;
    Ok(found
        .and_then(|it| it.mac)
        .context(link.to_owned())?
        .bytes())
}

//! The structures that the daemon shares with the programs in `bpf/fast_path.c`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aya::maps::{HashMap, Map, MapData, MapError};
use ipnetwork::IpNetwork;
use netlink::conntrack::Tuple;

/// Half of `max_entries` of the map `ways`.
pub const MAX_CONNECTIONS: usize = 16_384;

/// `struct flow`: the packets of one direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow([u8; Self::SIZE]);

impl Flow {
    const SIZE: usize = 40;

    pub fn new(protocol: u8, packets: &Tuple) -> Self {
        let address = |address: IpAddr| match address {
            IpAddr::V4(address) => address.to_ipv6_compatible().octets(),
            IpAddr::V6(address) => address.octets(),
        };
        let mut bytes = [0; Self::SIZE];
        bytes[..16].copy_from_slice(&address(packets.source));
        bytes[16..32].copy_from_slice(&address(packets.destination));
        let rest = [
            packets.source_port.to_be_bytes(),
            packets.destination_port.to_be_bytes(),
            u16::from(protocol).to_ne_bytes(),
            u16::from(packets.source.is_ipv4()).to_ne_bytes(),
        ];
        bytes[32..].copy_from_slice(rest.as_flattened());
        Self(bytes)
    }

    pub fn protocol(&self) -> u8 {
        // The other byte is zero.
        self.0[36] | self.0[37]
    }

    pub fn packets(&self) -> Tuple {
        let is_ipv4 = field(&self.0, 38) != [0; 2];
        let address = |offset: usize| -> IpAddr {
            if is_ipv4 {
                Ipv4Addr::from(field::<4>(&self.0, offset + 12)).into()
            } else {
                Ipv6Addr::from(field::<16>(&self.0, offset)).into()
            }
        };
        Tuple {
            source: address(0),
            source_port: u16::from_be_bytes(field(&self.0, 32)),
            destination: address(16),
            destination_port: u16::from_be_bytes(field(&self.0, 34)),
        }
    }

    pub fn opposite(&self) -> Self {
        let mut bytes = self.0;
        bytes[..32].rotate_left(16);
        bytes[32..36].rotate_left(2);
        Self(bytes)
    }
}

/// A link at one end of a way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    pub index: u32,
    pub is_pod: bool,
}

/// The links on which the packets of a flow arrive and leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ends {
    pub from: End,
    pub to: End,
}

impl Ends {
    pub fn reversed(self) -> Self {
        Self {
            from: self.to,
            to: self.from,
        }
    }
}

/// `struct report`.
#[derive(Clone, Copy, Debug)]
pub enum Report {
    /// Many packets of the flow take the slow path.
    Busy(Flow, Ends),
    /// A dormant connection has sent a packet, or a connection was reset.
    Changed(Flow),
}

impl Report {
    pub fn parse(bytes: &[u8]) -> Self {
        let flow = Flow(field(bytes, 0));
        let end = |index: usize, is_pod: usize| End {
            index: u32::from_ne_bytes(field(bytes, index)),
            is_pod: field(bytes, is_pod) != [0; 2],
        };
        match field(bytes, 52) {
            [0, 0, 0, 0] => Self::Busy(
                flow,
                Ends {
                    from: end(40, 48),
                    to: end(44, 50),
                },
            ),
            _ => Self::Changed(flow),
        }
    }
}

/// What the programs do with the packets of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// They record its ways, and forward its packets.
    Fast,
    /// They observe its packets.
    Slow,
    /// They also report the next packet.
    Dormant,
}

/// `struct way`.
#[derive(Clone, Copy, Debug)]
pub struct Way([u8; Self::SIZE]);

impl Way {
    const SIZE: usize = 104;
    /// `expires` and `learned`.
    const TIMES: usize = 16;
    const FAST_PACKETS: usize = 24;
    const FROM: usize = 32;
    const IS_FROM_POD: usize = 46;
    const TO: usize = 48;
    const SLOW_PACKETS: usize = 64;
    const IS_TO_POD: usize = 93;
    const ENDS: usize = 94;
    const RETRANSMISSIONS: usize = 95;
    const IS_PERMITTED: usize = 96;
    const IS_DORMANT: usize = 97;
    const HAS_STRAY_RESET: usize = 98;

    pub const UNUSED: Self = Self([0; Self::SIZE]);

    pub fn fast_packets(&self) -> u64 {
        u64::from_ne_bytes(field(&self.0, Self::FAST_PACKETS))
    }

    /// It wraps around.
    pub fn slow_packets(&self) -> u32 {
        u32::from_ne_bytes(field(&self.0, Self::SLOW_PACKETS))
    }

    /// `None` until a way has been recorded.
    pub fn ends(&self) -> Option<Ends> {
        let from = End {
            index: u32::from_ne_bytes(field(&self.0, Self::FROM)),
            is_pod: field(&self.0, Self::IS_FROM_POD) != [0; 2],
        };
        let to = End {
            index: u32::from_ne_bytes(field(&self.0, Self::TO)),
            is_pod: self.0[Self::IS_TO_POD] != 0,
        };
        (to.index != 0).then_some(Ends { from, to })
    }

    /// Those of the TCP flags FIN, SYN and RST that have passed.
    pub fn tcp_flags(&self) -> u8 {
        self.0[Self::ENDS]
    }

    pub fn retransmissions(&self) -> u8 {
        self.0[Self::RETRANSMISSIONS]
    }

    pub fn has_stray_reset(&self) -> bool {
        self.0[Self::HAS_STRAY_RESET] != 0
    }

    /// The next packet takes the slow path.
    fn expired(mut self) -> Self {
        self.0[..Self::TIMES].fill(0);
        self
    }

    pub fn in_mode(self, mode: Mode) -> Self {
        let mut way = self.expired();
        way.0[Self::IS_PERMITTED] = (mode == Mode::Fast).into();
        way.0[Self::IS_DORMANT] = (mode == Mode::Dormant).into();
        way.0[Self::HAS_STRAY_RESET] = 0;
        way
    }
}

/// The map `ways`.
#[derive(Debug)]
pub struct Ways(HashMap<MapData, [u8; Flow::SIZE], [u8; Way::SIZE]>);

impl Ways {
    /// The ways of a flow and of its opposite.
    pub fn get(&self, flow: &Flow) -> Result<[Way; 2], MapError> {
        Ok([
            Way(self.0.get(&flow.0, 0)?),
            Way(self.0.get(&flow.opposite().0, 0)?),
        ])
    }

    /// What the programs have written since [`Ways::get`] is lost.
    pub fn set(&mut self, flow: &Flow, [way, opposite]: [Way; 2]) -> Result<(), MapError> {
        self.0.insert(flow.0, way.0, 0)?;
        self.0.insert(flow.opposite().0, opposite.0, 0)
    }

    pub fn remove(&mut self, flow: &Flow) {
        for flow in [*flow, flow.opposite()] {
            // It fails only if there is no entry.
            let _ = self.0.remove(&flow.0);
        }
    }
}

/// The map of recorded paths. Clones share it. It is empty until the programs are loaded.
#[derive(Clone, Debug, Default)]
pub struct RecordedPaths(Arc<Mutex<Option<Ways>>>);

impl RecordedPaths {
    pub(super) fn set(&self, map: Map) -> Result<(), MapError> {
        *self.lock() = Some(Ways(HashMap::try_from(map)?));
        Ok(())
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Option<Ways>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes the paths of packets that `is_refused` selects by protocol number, addresses and ports. The next packet takes the slow
    /// path, where netfilter evaluates it.
    pub fn remove(&self, mut is_refused: impl FnMut(u8, &Tuple) -> bool) {
        let mut ways = self.lock();
        let Some(ways) = ways.as_mut() else { return };
        let flows: Vec<Flow> = ways.0.keys().map_while(Result::ok).map(Flow).collect();
        for flow in flows {
            if is_refused(flow.protocol(), &flow.packets())
                && let Ok(both) = ways.get(&flow)
            {
                // If there is no memory for the new entry, the old one expires within a second.
                let _ = ways.set(&flow, both.map(Way::expired));
            }
        }
    }
}

/// The constant `cluster`. A family without a CIDR gets one that contains only the unspecified address.
pub fn cluster(cidrs: &[IpNetwork]) -> [u8; 24] {
    let mut bytes = [0; 24];
    bytes[8..16].fill(0xff);
    bytes[20..].fill(0xff);
    for cidr in cidrs {
        match cidr {
            IpNetwork::V6(cidr) => {
                bytes[..8].copy_from_slice(&cidr.network().octets()[..8]);
                bytes[8..16].copy_from_slice(&cidr.mask().octets()[..8]);
            }
            IpNetwork::V4(cidr) => {
                bytes[16..20].copy_from_slice(&cidr.network().octets());
                bytes[20..].copy_from_slice(&cidr.mask().octets());
            }
        }
    }
    bytes
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    let field = bytes.get(offset..).and_then(<[u8]>::first_chunk);
    field.copied().unwrap_or([0; N])
}

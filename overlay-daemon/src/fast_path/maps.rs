//! The structures that the daemon shares with the programs in `bpf/fast_path/maps.h`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use aya::maps::{HashMap, Map, MapData, MapError};
use base::sync::{Mutex, MutexGuard};
use netlink::conntrack::{Connection, Tuple};

use super::layout::{flow, report, way};
use crate::enforcement::Bypass;

/// Half of `max_entries` of the map `ways`.
pub const MAX_CONNECTIONS: usize = 16_384;

/// `struct flow`: the packets of one direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow([u8; flow::SIZE]);

impl Flow {
    pub fn new(protocol: u8, packets: &Tuple) -> Self {
        let address = |address: IpAddr| match address {
            IpAddr::V4(address) => address.to_ipv6_compatible().octets(),
            IpAddr::V6(address) => address.octets(),
        };
        let mut bytes = [0; flow::SIZE];
        bytes[..flow::DESTINATION].copy_from_slice(&address(packets.source));
        bytes[flow::DESTINATION..flow::PORTS].copy_from_slice(&address(packets.destination));
        let rest = [
            packets.source_port.to_be_bytes(),
            packets.destination_port.to_be_bytes(),
            u16::from(protocol).to_ne_bytes(),
            u16::from(packets.source.is_ipv4()).to_ne_bytes(),
        ];
        bytes[flow::PORTS..].copy_from_slice(rest.as_flattened());
        Self(bytes)
    }

    pub fn protocol(&self) -> u8 {
        u16::from_ne_bytes(field(&self.0, flow::PROTOCOL)) as u8
    }

    pub fn packets(&self) -> Tuple {
        let is_ipv4 = field(&self.0, flow::IS_IPV4) != [0; 2];
        let address = |offset: usize| -> IpAddr {
            if is_ipv4 {
                Ipv4Addr::from(field::<4>(&self.0, offset + 12)).into()
            } else {
                Ipv6Addr::from(field::<16>(&self.0, offset)).into()
            }
        };
        Tuple {
            source: address(0),
            source_port: u16::from_be_bytes(field(&self.0, flow::PORTS)),
            destination: address(flow::DESTINATION),
            destination_port: u16::from_be_bytes(field(&self.0, flow::PORTS + 2)),
        }
    }

    /// The flows with which the packets of a connection arrive: those of the original direction, and the replies.
    pub fn of(connection: &Connection) -> [Self; 2] {
        [connection.original, connection.reply]
            .map(|packets| Self::new(connection.protocol, &packets))
    }

    fn opposite(&self) -> Self {
        Self::new(self.protocol(), &self.packets().reversed())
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
    /// A dormant connection has stalled or is closing, or a connection was reset.
    Changed(Flow),
    /// Many packets of any flows have passed within a second.
    NodeIsBusy,
}

impl Report {
    pub fn parse(bytes: &[u8]) -> Self {
        let flow = Flow(field(bytes, 0));
        let end = |index: usize, is_pod: usize| End {
            index: u32::from_ne_bytes(field(bytes, index)),
            is_pod: field(bytes, is_pod) != [0; 2],
        };
        match u32::from_ne_bytes(field(bytes, report::REASON)) {
            // The values of `enum reason`.
            0 => Self::Busy(
                flow,
                Ends {
                    from: end(report::FROM, report::IS_FROM_POD),
                    to: end(report::TO, report::IS_TO_POD),
                },
            ),
            1 => Self::Changed(flow),
            _ => Self::NodeIsBusy,
        }
    }
}

/// How the programs pass on the packets of one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transmission {
    /// The packet itself. That of a pod stays in the send buffer of its socket until it has left the node.
    Original,
    /// A clone, which frees the send buffer while it waits in the queue of a shaper.
    Clone,
}

/// What the programs do with the packets of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// They record its ways, and forward its packets.
    Fast([Transmission; 2]),
    /// They observe its packets.
    Slow,
    /// They also report a packet after which its entry needs a correction.
    Dormant,
}

impl Mode {
    pub fn is_fast(self) -> bool {
        matches!(self, Self::Fast(_))
    }
}

/// `struct way`.
#[derive(Clone, Copy, Debug)]
pub struct Way([u8; way::SIZE]);

impl Way {
    /// A way without a record, of packets that are answered by `replies`.
    fn new(replies: &Flow) -> Self {
        let mut bytes = [0; way::SIZE];
        bytes[way::LEAVING..][..flow::SIZE].copy_from_slice(&replies.opposite().0);
        Self(bytes)
    }

    /// The flow after NAT.
    fn leaving(&self) -> Flow {
        Flow(field(&self.0, way::LEAVING))
    }

    pub fn fast_packets(&self) -> u64 {
        u64::from_ne_bytes(field(&self.0, way::FAST_PACKETS))
    }

    /// It wraps around.
    pub fn slow_packets(&self) -> u32 {
        u32::from_ne_bytes(field(&self.0, way::SLOW_PACKETS))
    }

    /// `None` until a way has been recorded.
    pub fn ends(&self) -> Option<Ends> {
        let from = End {
            index: u32::from_ne_bytes(field(&self.0, way::FROM)),
            is_pod: field(&self.0, way::IS_FROM_POD) != [0; 2],
        };
        let to = End {
            index: u32::from_ne_bytes(field(&self.0, way::TO)),
            is_pod: self.0[way::IS_TO_POD] != 0,
        };
        (to.index != 0).then_some(Ends { from, to })
    }

    /// Those of the TCP flags FIN, SYN and RST that have passed.
    pub fn tcp_flags(&self) -> u8 {
        self.0[way::ENDS]
    }

    pub fn retransmissions(&self) -> u8 {
        self.0[way::RETRANSMISSIONS]
    }

    pub fn has_stray_reset(&self) -> bool {
        self.0[way::HAS_STRAY_RESET] != 0
    }

    /// The next packet takes the slow path.
    fn expired(mut self) -> Self {
        // These bytes are `expires` and `learned`.
        self.0[..way::FIRST_LEARNED].fill(0);
        self
    }

    fn in_mode(self, mode: Mode, direction: usize) -> Self {
        let mut bytes = self.expired().0;
        bytes[way::IS_PERMITTED] = mode.is_fast().into();
        if let Mode::Fast(transmissions) = mode {
            bytes[way::MUST_LEAVE_SOCKET] =
                (transmissions[direction] == Transmission::Clone).into();
        }
        bytes[way::IS_DORMANT] = (mode == Mode::Dormant).into();
        bytes[way::HAS_STRAY_RESET] = 0;
        Self(bytes)
    }
}

/// The map `ways`.
#[derive(Debug)]
pub struct Ways(HashMap<MapData, [u8; flow::SIZE], [u8; way::SIZE]>);

impl Ways {
    /// Adds both directions of a connection, in the mode [`Mode::Slow`].
    pub fn add(&mut self, flows: &[Flow; 2]) -> Result<(), MapError> {
        self.set(flows, [Way::new(&flows[1]), Way::new(&flows[0])])
    }

    pub fn get(&self, [flow, replies]: &[Flow; 2]) -> Result<[Way; 2], MapError> {
        Ok([
            Way(self.0.get(&flow.0, 0)?),
            Way(self.0.get(&replies.0, 0)?),
        ])
    }

    pub fn set_mode(&mut self, flows: &[Flow; 2], mode: Mode) -> Result<(), MapError> {
        let ways = self.get(flows)?;
        self.set(
            flows,
            [0, 1].map(|direction| ways[direction].in_mode(mode, direction)),
        )
    }

    /// What the programs have written since [`Ways::get`] is lost.
    fn set(&mut self, flows: &[Flow; 2], ways: [Way; 2]) -> Result<(), MapError> {
        let mut entries = flows.iter().zip(ways);
        entries.try_for_each(|(flow, way)| self.0.insert(flow.0, way.0, 0))
    }

    pub fn remove(&mut self, flows: &[Flow; 2]) {
        for flow in flows {
            // It fails only if there is no entry.
            let _ = self.0.remove(&flow.0);
        }
    }
}

/// The map of recorded paths. Clones share it. It is missing until the programs are loaded.
#[derive(Clone, Debug, Default)]
pub struct RecordedPaths(Arc<Mutex<Option<Ways>>>);

impl RecordedPaths {
    pub(super) fn set(&self, ways: Map) -> Result<(), MapError> {
        *self.lock() = Some(Ways(HashMap::try_from(ways)?));
        Ok(())
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Option<Ways>> {
        self.0.lock()
    }

    /// Makes the next packet of each connection take the slow path, and so pass the source check.
    pub fn clear(&self) {
        self.remove(|_, _| true);
    }

    /// Removes the paths of packets that `is_refused` selects by protocol number, and by the addresses and ports that the hook `forward`
    /// sees. The next packet takes the slow path, where netfilter evaluates it.
    pub fn remove(&self, mut is_refused: impl FnMut(u8, &Tuple) -> bool) {
        let mut ways = self.lock();
        let Some(ways) = ways.as_mut() else { return };
        let entries = ways.0.iter().filter_map(Result::ok);
        let flows: Vec<(Flow, Flow)> = entries
            .map(|(flow, way)| (Flow(flow), Way(way).leaving()))
            .collect();
        for (flow, leaving) in flows {
            let flows = [flow, leaving.opposite()];
            if is_refused(flow.protocol(), &flow.packets().routed(&leaving.packets()))
                && let Ok(both) = ways.get(&flows)
            {
                // If there is no memory for the new entry, the old one expires within a second.
                let _ = ways.set(&flows, both.map(Way::expired));
            }
        }
    }
}

impl Bypass for RecordedPaths {
    fn remove_refused(&self, is_refused: &mut dyn FnMut(u8, &Tuple) -> bool) {
        self.remove(is_refused);
    }
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    let field = bytes.get(offset..).and_then(<[u8]>::first_chunk);
    field.copied().unwrap_or([0; N])
}

//! The structures that the daemon shares with the programs in `bpf/fast_path/maps.h`.
//!
//! The structures are kept as raw bytes, and accessed at the offsets in `layout`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use aya::maps::{HashMap, Map, MapData, MapError};
use ipnetwork::IpNetwork;
use netlink::conntrack::{Connection, Tuple};
use tracing::debug;

use super::followed_ports::FollowedPorts;
use super::layout::{flow, report, way};

/// Half the flow table's `max_entries`, since each connection has two entries.
pub const MAX_CONNECTIONS: usize = 16_384;

/// The offset of an IPv4 address within a flow's 16-byte address field.
const IPV4_OFFSET: usize = 12;
/// The flags for map lookups and updates: `BPF_ANY`.
pub const NO_FLAGS: u64 = 0;

/// `struct flow`: the packets of one direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow([u8; flow::SIZE]);

impl Flow {
    pub fn new(protocol: u8, packets: &Tuple) -> Self {
        Self(pack(&[
            &address_bytes(packets.source),
            &address_bytes(packets.destination),
            &packets.source_port.to_be_bytes(),
            &packets.destination_port.to_be_bytes(),
            &u16::from(protocol).to_ne_bytes(),
            &u16::from(packets.source.is_ipv4()).to_ne_bytes(),
        ]))
    }

    /// Reads the flow that is embedded in another structure at `offset`.
    fn at(bytes: &[u8], offset: usize) -> Self {
        Self(field(bytes, offset))
    }

    pub fn protocol(&self) -> u8 {
        u16::from_ne_bytes(field(&self.0, flow::PROTOCOL)) as u8
    }

    pub fn packets(&self) -> Tuple {
        let is_ipv4 = flag16(&self.0, flow::IS_IPV4);
        let address = |offset: usize| -> IpAddr {
            if is_ipv4 {
                Ipv4Addr::from(field::<4>(&self.0, offset + IPV4_OFFSET)).into()
            } else {
                Ipv6Addr::from(field::<16>(&self.0, offset)).into()
            }
        };
        Tuple {
            source: address(flow::SOURCE),
            source_port: u16::from_be_bytes(field(&self.0, flow::SOURCE_PORT)),
            destination: address(flow::DESTINATION),
            destination_port: u16::from_be_bytes(field(&self.0, flow::DESTINATION_PORT)),
        }
    }

    fn ports(&self) -> [u16; 2] {
        [flow::SOURCE_PORT, flow::DESTINATION_PORT]
            .map(|offset| u16::from_be_bytes(field(&self.0, offset)))
    }

    /// The flows that a connection's packets have on arrival: the original direction first, then
    /// the replies.
    pub fn of(connection: &Connection) -> [Self; 2] {
        [
            Self::new(connection.protocol, &connection.original),
            Self::new(connection.protocol, &connection.reply),
        ]
    }

    pub fn opposite(&self) -> Self {
        Self::new(self.protocol(), &self.packets().reversed())
    }
}

/// A link at one end of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct End {
    pub index: u32,
    /// Whether the link is the host end of a pod's veth pair.
    pub is_pod: bool,
}

/// The links on which the packets of a flow arrive and leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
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

/// A packet that the programs saw on the slow path and described in a report.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// The flow before NAT.
    pub flow: Flow,
    pub ends: Ends,
    /// Whether the packet went from one pod's bridge port to another's, without routing or NAT.
    pub is_bridged: bool,
}

/// `struct report`: a message from the programs to the daemon.
#[derive(Clone, Copy, Debug)]
pub enum ProgramReport {
    /// Many of the flow's packets are taking the slow path.
    Busy(Sample),
    /// A dormant connection has stalled or is closing, or a connection was reset.
    Changed(Flow),
    /// Many packets have passed within a second, across all flows.
    NodeIsBusy,
}

impl ProgramReport {
    pub fn parse(bytes: &[u8]) -> Self {
        // The values of `enum reason`, except for `NODE_IS_BUSY`, which the wildcard arm matches.
        const IS_BUSY: u16 = 0;
        const HAS_CHANGED: u16 = 1;
        let flow = Flow::at(bytes, report::FLOW);
        let end = |index_offset: usize, is_pod_offset: usize| End {
            index: u32::from_ne_bytes(field(bytes, index_offset)),
            is_pod: flag16(bytes, is_pod_offset),
        };
        let from = end(report::FROM, report::IS_FROM_POD);
        let to = end(report::TO, report::IS_TO_POD);
        let sample = Sample {
            flow,
            ends: Ends { from, to },
            is_bridged: from.is_pod && to.is_pod && flag16(bytes, report::IS_BRIDGED),
        };
        match u16::from_ne_bytes(field(bytes, report::REASON)) {
            IS_BUSY => Self::Busy(sample),
            HAS_CHANGED => Self::Changed(flow),
            _ => Self::NodeIsBusy,
        }
    }
}

/// How the programs forward one direction's packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forwarding {
    pub transmission: Transmission,
    /// Packets longer than this many bytes take the slow path.
    pub length_limit: Option<u16>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transmission {
    /// Forward the packet itself. A pod's packet counts against its socket's send buffer until it
    /// has left the node.
    Original,
    /// Forward a clone, so that the send buffer is freed while the clone waits in a shaper's queue.
    Clone,
    /// Forward the packet itself, unless it has several segments. A VXLAN device leaves such
    /// packets in a state that only the slow path corrects.
    SingleSegments,
}

/// What the programs do with the packets of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The programs cache its paths and forward its packets. The array covers the original
    /// direction and the replies.
    Fast([Forwarding; 2]),
    /// The programs only observe its packets.
    Slow,
    /// The programs observe its packets, and report any that make a conntrack correction necessary.
    Dormant,
}

impl Mode {
    pub fn is_fast(self) -> bool {
        matches!(self, Self::Fast(_))
    }
}

/// What the programs have seen of one direction of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    pub fast_packets: u64,
    /// The counter wraps around.
    pub slow_packets: u32,
    /// The links of the cached path; `None` until there is one.
    pub ends: Option<Ends>,
    /// Which of the TCP flags FIN, SYN and RST have passed.
    pub tcp_flags: u8,
    /// How many times the last data was retransmitted without a packet in the other direction.
    pub retransmissions: u8,
    /// Whether a RST has passed that the receiver will ignore.
    pub has_stray_reset: bool,
}

/// `struct way`: the mode, the counters and the cached path of one direction of a connection.
#[derive(Clone, Copy, Debug)]
struct FlowEntry([u8; way::SIZE]);

impl FlowEntry {
    /// Creates the entry for `arriving`, without a cached path. `replies` is the flow that the
    /// replies arrive with, so its opposite is the flow that our packets leave with after NAT.
    fn new(arriving: &Flow, replies: &Flow, encrypted_cidrs: &[IpNetwork]) -> Self {
        let mut bytes = [0; way::SIZE];
        bytes[way::LEAVING..][..flow::SIZE].copy_from_slice(&replies.opposite().0);
        let source = arriving.packets().source;
        let needs_encryption = encrypted_cidrs.iter().any(|cidr| cidr.contains(source));
        bytes[way::NEEDS_ENCRYPTION] = needs_encryption.into();
        Self(bytes)
    }

    /// The flow after NAT.
    fn leaving(&self) -> Flow {
        Flow::at(&self.0, way::LEAVING)
    }

    fn observation(&self) -> Observation {
        let bytes = &self.0;
        let from = End {
            index: u32::from_ne_bytes(field(bytes, way::FROM)),
            is_pod: flag16(bytes, way::IS_FROM_POD),
        };
        let to = End {
            index: u32::from_ne_bytes(field(bytes, way::TO)),
            is_pod: bytes[way::IS_TO_POD] != 0,
        };
        // No link has the index 0.
        let is_recorded = to.index != 0;
        Observation {
            fast_packets: u64::from_ne_bytes(field(bytes, way::FAST_PACKETS)),
            slow_packets: u32::from_ne_bytes(field(bytes, way::SLOW_PACKETS)),
            ends: is_recorded.then_some(Ends { from, to }),
            // The `ends` field of `struct way` holds the TCP flags that end a connection. It is
            // unrelated to the `Ends` type.
            tcp_flags: bytes[way::ENDS],
            retransmissions: bytes[way::RETRANSMISSIONS],
            has_stray_reset: bytes[way::HAS_STRAY_RESET] != 0,
        }
    }

    /// Returns this entry with its path expired, so that the next packet takes the slow path.
    fn expired(mut self) -> Self {
        // The bytes before `first_learned` are the times `expires` and `learned`.
        self.0[..way::FIRST_LEARNED].fill(0);
        self
    }

    /// Returns this entry in the given mode, with its path expired and its stray reset flag
    /// cleared. `direction` is 0 for the original direction and 1 for the replies.
    fn in_mode(self, mode: Mode, direction: usize) -> Self {
        let mut bytes = self.expired().0;
        bytes[way::IS_PERMITTED] = mode.is_fast().into();
        if let Mode::Fast(directions) = mode {
            let Forwarding {
                transmission,
                length_limit,
            } = directions[direction];
            let limit = length_limit.unwrap_or(0).to_ne_bytes();
            bytes[way::LENGTH_LIMIT..][..limit.len()].copy_from_slice(&limit);
            // Two flags encode the transmission; `Transmission::Original` sets neither.
            bytes[way::MUST_LEAVE_SOCKET] = (transmission == Transmission::Clone).into();
            bytes[way::IS_FROM_DEVICE] = (transmission == Transmission::SingleSegments).into();
        }
        bytes[way::IS_DORMANT] = (mode == Mode::Dormant).into();
        bytes[way::HAS_STRAY_RESET] = 0;
        Self(bytes)
    }
}

/// The eBPF map `ways`. Its methods take both flows of a connection, as [`Flow::of`] returns them.
pub struct FlowTable {
    map: HashMap<MapData, [u8; flow::SIZE], [u8; way::SIZE]>,
    ports: FollowedPorts,
    /// For packets to or from these addresses, the programs only cache a path if that end of it is
    /// a local pod or a WireGuard device.
    encrypted_cidrs: Vec<IpNetwork>,
}

impl FlowTable {
    pub fn new(map: Map, ports: Map, encrypted_cidrs: Vec<IpNetwork>) -> Result<Self, MapError> {
        Ok(Self {
            map: HashMap::try_from(map)?,
            ports: FollowedPorts::new(ports)?,
            encrypted_cidrs,
        })
    }

    /// Adds both directions of a connection in [`Mode::Slow`].
    pub fn add(&mut self, flows: &[Flow; 2]) -> Result<(), MapError> {
        let [original, replies] = flows;
        let entries = [
            FlowEntry::new(original, replies, &self.encrypted_cidrs),
            FlowEntry::new(replies, original, &self.encrypted_cidrs),
        ];
        for flow in flows {
            self.ports.count(flow.ports(), 1)?;
        }
        self.set(flows, entries)
    }

    pub fn observations(&self, flows: &[Flow; 2]) -> Result<[Observation; 2], MapError> {
        Ok(self.get(flows)?.map(|entry| entry.observation()))
    }

    /// Sets the mode of both directions. Their next packets take the slow path.
    pub fn set_mode(&mut self, flows: &[Flow; 2], mode: Mode) -> Result<(), MapError> {
        let [original, replies] = self.get(flows)?;
        self.set(flows, [original.in_mode(mode, 0), replies.in_mode(mode, 1)])
    }

    pub fn remove(&mut self, flows: &[Flow; 2]) {
        for flow in flows {
            // The removal fails only if there is no entry. A bit that stays set does no harm.
            let _ = self
                .map
                .remove(&flow.0)
                .and_then(|()| self.ports.count(flow.ports(), -1));
        }
    }

    /// Expires each cached path for which `is_refused` returns true. `is_refused` receives the
    /// protocol number, and the addresses and ports as the `forward` hook sees them. If a read or an
    /// update fails, the path still expires by itself within a second.
    pub fn remove_paths(&mut self, mut is_refused: impl FnMut(u8, &Tuple) -> bool) {
        let entries: Vec<_> = self.map.iter().flatten().collect();
        for (flow, entry) in entries {
            let (arriving, leaving) = (Flow(flow), FlowEntry(entry).leaving());
            let forwarded = arriving.packets().routed(&leaving.packets());
            if !is_refused(arriving.protocol(), &forwarded) {
                continue;
            }
            if let Err(error) = self.expire(&[arriving, leaving.opposite()]) {
                debug!(%error, packets = ?forwarded, "cannot remove a recorded path");
            }
        }
    }

    /// Makes the next packet of both directions take the slow path.
    fn expire(&mut self, flows: &[Flow; 2]) -> Result<(), MapError> {
        let entries = self.get(flows)?;
        self.set(flows, entries.map(FlowEntry::expired))
    }

    fn get(&self, [original, replies]: &[Flow; 2]) -> Result<[FlowEntry; 2], MapError> {
        Ok([
            FlowEntry(self.map.get(&original.0, NO_FLAGS)?),
            FlowEntry(self.map.get(&replies.0, NO_FLAGS)?),
        ])
    }

    /// Replaces both entries. Anything that the programs wrote to them since [`FlowTable::get`] is
    /// lost.
    fn set(&mut self, flows: &[Flow; 2], entries: [FlowEntry; 2]) -> Result<(), MapError> {
        for (flow, entry) in flows.iter().zip(entries) {
            self.map.insert(&flow.0, &entry.0, NO_FLAGS)?;
        }
        Ok(())
    }
}

/// An address as the programs store it, with IPv4 in the last four bytes.
pub fn address_bytes(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_compatible().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

/// A structure with these fields, followed by zeros.
pub fn pack<const N: usize>(fields: &[&[u8]]) -> [u8; N] {
    let mut bytes = fields.iter().copied().flatten().copied();
    std::array::from_fn(|_| bytes.next().unwrap_or(0))
}

/// The `N` bytes at an offset. The assertions described in `layout` keep it within bounds.
fn field<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    let field = bytes.get(offset..).and_then(<[u8]>::first_chunk);
    debug_assert!(field.is_some(), "no field of {N} bytes at offset {offset}");
    field.copied().unwrap_or([0; N])
}

/// Reads a flag that has the type `__u16`.
fn flag16(bytes: &[u8], offset: usize) -> bool {
    u16::from_ne_bytes(field(bytes, offset)) != 0
}

//! The paths that the programs have recorded (`ways` in `bpf/fast_path.c`).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};

use aya::maps::{HashMap, Map, MapData, MapError};
use netlink::conntrack::Tuple;

/// `struct flow`: source and destination address, ports, protocol and EtherType, link.
type Flow = [u32; 11];
/// `struct way`.
type Way = [u64; 4];

/// The map of recorded paths. Clones share it. It is empty until the programs are loaded.
#[derive(Clone, Debug, Default)]
pub struct RecordedPaths(Arc<Mutex<Option<HashMap<MapData, Flow, Way>>>>);

impl RecordedPaths {
    pub(super) fn set(&self, map: Map) -> Result<(), MapError> {
        let map = HashMap::try_from(map)?;
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(map);
        Ok(())
    }

    /// Removes the paths of packets that `is_refused` selects by protocol number, addresses and ports. The next packet takes the slow
    /// path, where netfilter evaluates it.
    pub fn remove(&self, mut is_refused: impl FnMut(u8, &Tuple) -> bool) {
        let mut map = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(map) = map.as_mut() else { return };
        // The kernel starts again from the beginning if the previous key has been removed.
        let flows: Vec<Flow> = map.keys().map_while(Result::ok).collect();
        for flow in flows {
            let (protocol, packet) = parse(&flow);
            if is_refused(protocol, &packet) {
                // It fails only if the kernel has replaced the entry, because the map is full.
                let _ = map.remove(&flow);
            }
        }
    }
}

/// The words contain the bytes in the order of the packet.
fn parse(flow: &Flow) -> (u8, Tuple) {
    let [a, b, c, d, e, f, g, h, ports, protocol, _] = flow.map(u32::to_ne_bytes);
    let is_ipv4 = [a, b, c, e, f, g] == [[0; 4]; 6];
    let address = |words: [[u8; 4]; 4]| -> IpAddr {
        let mut bytes = [0; 16];
        bytes.copy_from_slice(words.as_flattened());
        match is_ipv4 {
            true => Ipv4Addr::from(words[3]).into(),
            false => Ipv6Addr::from(bytes).into(),
        }
    };
    let packet = Tuple {
        source: address([a, b, c, d]),
        source_port: u16::from_be_bytes([ports[0], ports[1]]),
        destination: address([e, f, g, h]),
        destination_port: u16::from_be_bytes([ports[2], ports[3]]),
    };
    (protocol[0], packet)
}

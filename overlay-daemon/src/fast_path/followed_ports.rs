//! The bitmap `followed`, which spares the programs a lookup for flows that are not in the flow table.

use aya::maps::{Array, Map, MapData, MapError};

use super::layout::FOLLOWED_SIZE;

const BITS: usize = 8 * FOLLOWED_SIZE;

pub struct FollowedPorts {
    map: Array<MapData, [u8; FOLLOWED_SIZE]>,
    bitmap: [u8; FOLLOWED_SIZE],
    /// The number of flows for each bit.
    flows: Vec<u32>,
}

impl FollowedPorts {
    pub fn new(map: Map) -> Result<Self, MapError> {
        Ok(Self {
            map: map.try_into()?,
            bitmap: [0; FOLLOWED_SIZE],
            flows: vec![0; BITS],
        })
    }

    /// Counts a flow with these ports in, or with -1 out.
    pub fn count(&mut self, ports: [u16; 2], change: i32) -> Result<(), MapError> {
        // The programs compute this in network byte order.
        let bit = usize::from((ports[0] ^ ports[1]).to_be()) % BITS;
        self.flows[bit] = self.flows[bit].saturating_add_signed(change);
        self.bitmap[bit / 8] &= !(1 << (bit % 8));
        self.bitmap[bit / 8] |= u8::from(self.flows[bit] > 0) << (bit % 8);
        self.map.set(0, &self.bitmap, 0)
    }
}

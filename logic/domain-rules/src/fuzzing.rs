//! Properties that must hold for arbitrary input, for the tests of this crate and for `fuzz/`.

#[cfg(test)]
mod tests;

use etherparse::PacketBuilder;

use crate::{Answer, PORT, Reply, Streams};

/// As a packet and as a message. TCP segments in any order have the same result as a datagram, and none without their SYN.
pub fn answer(bytes: &[u8]) {
    let answers = |packet: &[u8], streams: &mut Streams| {
        Reply::parse(packet)
            .map(|reply| reply.answers(streams))
            .unwrap_or_default()
    };
    let mut streams = Streams::default();
    answers(bytes, &mut Streams::default());
    let Ok(length) = u16::try_from(bytes.len()) else {
        return;
    };
    let framed = [&length.to_be_bytes(), bytes].concat();
    let mut send = |offset: usize, data: &[u8]| {
        let sequence = (u32::MAX - 9).wrapping_add(offset as u32);
        let (builder, mut packet) = (
            PacketBuilder::ipv4([10, 0, 0, 1], [10, 0, 0, 2], 9).tcp(PORT, 1024, sequence, 1),
            Vec::new(),
        );
        let builder = if offset == 0 { builder.syn() } else { builder };
        builder
            .write(&mut packet, data)
            .map(|()| answers(&packet, &mut streams))
            .unwrap_or_default()
    };
    assert_eq!(send(1, &framed), []);
    let (mut found, size) = (send(0, &[]), framed.len().div_ceil(7));
    for (number, data) in framed
        .chunks(size)
        .enumerate()
        .rev()
        .flat_map(|segment| [segment; 2])
    {
        found.extend(send(1 + number * size, data));
    }
    assert_eq!(found, Vec::from_iter(Answer::parse(bytes)));
}

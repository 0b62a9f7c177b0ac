//! Properties that must hold for arbitrary input, for the tests of this crate and for `fuzz/`.

#[cfg(test)]
mod tests;

use etherparse::PacketBuilder;

use crate::{Answer, PORT, Reply, Streams};

/// Parses the bytes as a packet and as a DNS message. When sent over TCP in reversed and duplicated
/// segments, the message must give the same result as in a datagram. Without the SYN, it must give
/// no result.
pub fn answer(bytes: &[u8]) {
    const SEGMENTS: usize = 7;
    answers_in(bytes, &mut Streams::default());
    // A longer message cannot be sent over TCP.
    let Ok(length) = u16::try_from(bytes.len()) else {
        return;
    };
    let framed = [&length.to_be_bytes(), bytes].concat();
    let mut streams = Streams::default();
    assert_eq!(send_segment(1, &framed, &mut streams), []);

    let mut found = send_segment(0, &[], &mut streams);
    let size = framed.len().div_ceil(SEGMENTS);
    for (number, data) in framed.chunks(size).enumerate().rev() {
        let offset = 1 + number * size;
        found.extend(send_segment(offset, data, &mut streams));
        // A retransmission.
        found.extend(send_segment(offset, data, &mut streams));
    }
    assert_eq!(found, Vec::from_iter(Answer::parse(bytes)));
}

/// The answers that a packet completes.
fn answers_in(packet: &[u8], streams: &mut Streams) -> Vec<Answer> {
    Reply::parse(packet).map_or_else(Vec::new, |reply| reply.answers(streams))
}

/// Passes a resolver's TCP segment to `streams`, and returns the answers that it completes. The
/// segment at `offset` 0 is the SYN.
fn send_segment(offset: usize, data: &[u8], streams: &mut Streams) -> Vec<Answer> {
    /// The sequence numbers wrap around within the message.
    const FIRST_SEQUENCE: u32 = u32::MAX - 9;
    const TTL: u8 = 9;
    const POD_PORT: u16 = 1024;
    const WINDOW: u16 = 1;
    let sequence = FIRST_SEQUENCE.wrapping_add(offset as u32);
    let mut builder = PacketBuilder::ipv4([10, 0, 0, 1], [10, 0, 0, 2], TTL)
        .tcp(PORT, POD_PORT, sequence, WINDOW);
    if offset == 0 {
        builder = builder.syn();
    }
    let mut packet = Vec::new();
    match builder.write(&mut packet, data) {
        Ok(()) => answers_in(&packet, streams),
        // The data does not fit into an IP packet, so no resolver could send it.
        Err(_) => Vec::new(),
    }
}

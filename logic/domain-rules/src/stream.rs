//! Reassembles the DNS messages in one TCP connection (RFC 1035, section 4.2.2).
//!
//! Segments are put in order by their sequence numbers. The resulting bytes are split into
//! messages, each of which is prefixed with a two-byte length.

/// The size of the longest message, including its length prefix.
const MAX_BYTES: usize = 2 + u16::MAX as usize;
/// The maximum number of buffered out-of-order segments.
const MAX_EARLY: usize = 64;

#[derive(Debug)]
pub struct Stream {
    /// The sequence number of the byte after `bytes`.
    next: u32,
    /// In-order bytes that don't yet form a complete message. They start with a length prefix.
    bytes: Vec<u8>,
    /// Out-of-order segments, with their sequence numbers.
    early: Vec<(u32, Vec<u8>)>,
}

impl Stream {
    /// A stream that begins after the SYN with this sequence number.
    pub fn new(sequence: u32) -> Self {
        Self {
            next: sequence.wrapping_add(1),
            bytes: Vec::new(),
            early: Vec::new(),
        }
    }

    /// The number of bytes buffered for incomplete messages.
    pub fn size(&self) -> usize {
        self.bytes.len() + self.early.iter().map(|(_, data)| data.len()).sum::<usize>()
    }

    /// Adds a segment. Returns the messages that it completes, or `None` if the stream can no
    /// longer be tracked.
    pub fn add(&mut self, sequence: u32, data: &[u8]) -> Option<Vec<Vec<u8>>> {
        // Both limits bound the memory used by out-of-order segments.
        let distance = self.overlap(sequence).unsigned_abs() as usize;
        if distance > MAX_BYTES || self.early.len() == MAX_EARLY {
            return None;
        }
        self.early.push((sequence, data.to_vec()));
        self.append_adjacent_segments();
        Some(self.take_messages())
    }

    /// Moves each waiting segment to `bytes` as soon as no gap precedes it.
    fn append_adjacent_segments(&mut self) {
        while let Some(position) = self
            .early
            .iter()
            .position(|(sequence, _)| self.overlap(*sequence) >= 0)
        {
            let (sequence, data) = self.early.swap_remove(position);
            let repeated = self.overlap(sequence).unsigned_abs() as usize;
            // A retransmission may have nothing new.
            let new = data.get(repeated..).unwrap_or_default();
            // Sequence numbers count modulo 2^32.
            self.next = self.next.wrapping_add(new.len() as u32);
            self.bytes.extend(new);
        }
    }

    /// Removes the complete messages from `bytes`, and returns them without their length prefixes.
    fn take_messages(&mut self) -> Vec<Vec<u8>> {
        let mut messages = Vec::new();
        let mut rest = &self.bytes[..];
        while let Some((length, body)) = rest.split_first_chunk()
            && let Some((message, behind)) =
                body.split_at_checked(u16::from_be_bytes(*length).into())
        {
            messages.push(message.to_vec());
            rest = behind;
        }
        if !messages.is_empty() {
            self.bytes = rest.to_vec();
        }
        messages
    }

    /// How many bytes starting at `sequence` have already been received; negative if a gap precedes
    /// `sequence`.
    fn overlap(&self, sequence: u32) -> i32 {
        self.next.wrapping_sub(sequence).cast_signed()
    }
}

//! The messages in the segments of one TCP connection (RFC 1035, section 4.2.2).

/// The longest message with its length.
const MAX_BYTES: usize = 2 + u16::MAX as usize;
const MAX_EARLY: usize = 64;

#[derive(Debug)]
pub struct Stream {
    /// The sequence number of the byte after `bytes`.
    next: u32,
    /// They begin with the length of a message.
    bytes: Vec<u8>,
    /// Segments behind a gap.
    early: Vec<(u32, Vec<u8>)>,
}

impl Stream {
    /// `sequence` is that of the SYN.
    pub fn new(sequence: u32) -> Self {
        Self {
            next: sequence.wrapping_add(1),
            bytes: Vec::new(),
            early: Vec::new(),
        }
    }

    /// The memory for incomplete messages.
    pub fn size(&self) -> usize {
        self.bytes.len() + self.early.iter().map(|(_, data)| data.len()).sum::<usize>()
    }

    /// Returns the messages that the segment completes, or `None` if the stream cannot be followed any more.
    pub fn add(&mut self, sequence: u32, data: &[u8]) -> Option<Vec<Vec<u8>>> {
        if self.overlap(sequence).unsigned_abs() as usize > MAX_BYTES
            || self.early.len() == MAX_EARLY
        {
            return None;
        }
        self.early.push((sequence, data.to_vec()));
        while let Some(position) = self
            .early
            .iter()
            .position(|(sequence, _)| self.overlap(*sequence) >= 0)
        {
            let (sequence, data) = self.early.swap_remove(position);
            let new = data
                .get(self.overlap(sequence).unsigned_abs() as usize..)
                .unwrap_or_default();
            self.next = self.next.wrapping_add(u32::try_from(new.len()).ok()?);
            self.bytes.extend(new);
        }
        let (mut messages, mut rest) = (Vec::new(), &self.bytes[..]);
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
        Some(messages)
    }

    /// How many bytes from this sequence number on have been received; negative behind a gap.
    fn overlap(&self, sequence: u32) -> i32 {
        self.next.wrapping_sub(sequence).cast_signed()
    }
}

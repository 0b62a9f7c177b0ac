//! The encoding of SWIM messages, which rejects identities with an impossible generation.
//!
//! SWIM is the failure detection protocol. The *generation* orders a node's identities, and is
//! roughly its process's start time in µs since the epoch. A generation from the far future would
//! make peers reject all of that node's real identities.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut};
use foca::{Header, Member, PostcardCodec};

use crate::limits::is_plausible_session;
use crate::record::Identity;

type Result<T> = std::result::Result<T, postcard::Error>;

/// The codec that foca uses. Clones share their state, because foca gives us no access to its copy.
#[derive(Clone, Debug)]
pub(super) struct Codec {
    /// [`Identity::id`] of this node.
    own: u64,
    /// The current time in microseconds since 1970.
    now: Arc<AtomicU64>,
    /// The newest generation of this node that others have reported.
    reported: Arc<AtomicU64>,
}

impl Codec {
    pub(super) fn new(own: u64) -> Self {
        Self {
            own,
            now: Arc::default(),
            reported: Arc::default(),
        }
    }

    /// Sets the current time, against which subsequent messages are validated.
    pub(super) fn set_time(&self, wall: Duration) {
        // Saturates after 584,000 years.
        let now = u64::try_from(wall.as_micros()).unwrap_or(u64::MAX);
        self.now.store(now, Ordering::Relaxed);
    }

    pub(super) fn reported_generation(&self) -> u64 {
        self.reported.load(Ordering::Relaxed)
    }

    /// Rejects an identity whose generation is too far in the future, and notes the generation if
    /// the identity is this node's.
    fn inspect(&self, identity: &Identity) -> Result<()> {
        let now = Duration::from_micros(self.now.load(Ordering::Relaxed));
        if !is_plausible_session(identity.generation, now) {
            // Postcard has no error variant for an invalid value. Foca treats this error like any
            // other malformed message.
            return Err(postcard::Error::SerdeDeCustom);
        }
        if identity.id == self.own {
            self.reported
                .fetch_max(identity.generation, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl foca::Codec<Identity> for Codec {
    type Error = postcard::Error;

    fn encode_header(&mut self, header: &Header<Identity>, buffer: impl BufMut) -> Result<()> {
        PostcardCodec.encode_header(header, buffer)
    }

    fn decode_header(&mut self, buffer: impl Buf) -> Result<Header<Identity>> {
        let header = PostcardCodec.decode_header(buffer)?;
        self.inspect(&header.src)?;
        self.inspect(&header.dst)?;
        Ok(header)
    }

    fn encode_member(&mut self, member: &Member<Identity>, buffer: impl BufMut) -> Result<()> {
        PostcardCodec.encode_member(member, buffer)
    }

    fn decode_member(&mut self, buffer: impl Buf) -> Result<Member<Identity>> {
        let member = PostcardCodec.decode_member(buffer)?;
        self.inspect(member.id())?;
        Ok(member)
    }
}

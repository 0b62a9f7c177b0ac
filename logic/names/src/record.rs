//! A record, and its encoding in tables and deltas.
//!
//! ```text
//! ┌────────┬────────────────┬──────┬───────────────────┬─────────┐
//! │ origin │ length of name │ name │ length of address │ address │
//! └────────┴────────────────┴──────┴───────────────────┴─────────┘
//! ```

use std::net::IpAddr;

pub use feature_types::names::is_valid_name;

/// A name with one address. Records are ordered by name first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record<'a> {
    /// Without the domain. See [`is_valid_name`].
    pub name: &'a str,
    /// An address in a CIDR of the node that publishes the record.
    pub address: IpAddr,
    pub origin: Origin,
}

/// The source of a name, in order of preference for reverse lookups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// A container's primary name, from the runtime.
    Container = 0,
    /// An additional name from the runtime.
    Alias = 1,
    /// A name added by the operator.
    Manual = 2,
}

impl Origin {
    fn from_number(number: u8) -> Option<Self> {
        let mut all = [Self::Container, Self::Alias, Self::Manual].into_iter();
        all.find(|origin| *origin as u8 == number)
    }
}

impl<'a> Record<'a> {
    /// Appends the encoding. The name must be valid.
    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.push(self.origin as u8);
        put_field(bytes, self.name.as_bytes());
        match self.address {
            IpAddr::V4(address) => put_field(bytes, &address.octets()),
            IpAddr::V6(address) => put_field(bytes, &address.octets()),
        }
    }

    /// Decodes the first record, and returns it with the remaining bytes. Returns `None` if the
    /// bytes are malformed. The name isn't validated.
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (origin, rest) = bytes.split_first()?;
        let origin = Origin::from_number(*origin)?;
        let (name, rest) = split_field(rest)?;
        let name = str::from_utf8(name).ok()?;
        let (octets, rest) = split_field(rest)?;
        let address = match octets.len() {
            4 => IpAddr::from(*octets.first_chunk::<4>()?),
            16 => IpAddr::from(*octets.first_chunk::<16>()?),
            _ => return None,
        };
        let record = Self {
            name,
            address,
            origin,
        };
        Some((record, rest))
    }

    /// What identifies a record within a table.
    pub(crate) fn key(&self) -> (&'a str, IpAddr) {
        (self.name, self.address)
    }
}

/// Appends a length-prefixed field of at most 255 bytes.
fn put_field(bytes: &mut Vec<u8>, field: &[u8]) {
    bytes.push(field.len() as u8);
    bytes.extend_from_slice(field);
}

/// Splits off a field with a one-byte length prefix, and returns it with the remaining bytes.
fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first()?;
    rest.split_at_checked(usize::from(*length))
}

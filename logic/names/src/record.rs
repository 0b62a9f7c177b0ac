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
    /// Who has provided the name.
    pub origin: Origin,
}

/// Who has provided a name, in the order of preference for reverse lookups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The runtime, as the first name of a container.
    Container = 0,
    /// The runtime, as a further name.
    Alias = 1,
    /// The operator.
    Manual = 2,
}

impl<'a> Record<'a> {
    /// Appends the encoding. The name must be valid.
    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.push(self.origin as u8);
        let mut field = |field: &[u8]| {
            bytes.push(field.len() as u8);
            bytes.extend_from_slice(field);
        };
        field(self.name.as_bytes());
        match self.address {
            IpAddr::V4(address) => field(&address.octets()),
            IpAddr::V6(address) => field(&address.octets()),
        }
    }

    /// The first record and the remaining bytes. The name is not validated.
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (origin, rest) = bytes.split_first()?;
        let origins = [Origin::Container, Origin::Alias, Origin::Manual];
        let origin = *origins.get(usize::from(*origin))?;
        let (name, rest) = field(rest)?;
        let (address, rest) = field(rest)?;
        let address = match <[u8; 4]>::try_from(address) {
            Ok(octets) => IpAddr::from(octets),
            Err(_) => IpAddr::from(<[u8; 16]>::try_from(address).ok()?),
        };
        let name = str::from_utf8(name).ok()?;
        Some((
            Self {
                name,
                address,
                origin,
            },
            rest,
        ))
    }

    /// What identifies a record within a table.
    pub(crate) fn key(&self) -> (&'a str, IpAddr) {
        (self.name, self.address)
    }
}

fn field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first()?;
    rest.split_at_checked(usize::from(*length))
}

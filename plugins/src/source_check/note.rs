//! What DEL needs to compute the keys of an attachment's elements: the kernel cannot search a set by a part of the key.
//!
//! The note is stored in the port's element, so it is created in the same transaction as the others, and removed by every release.
//! Its bytes are the two options, the MAC, and each address after its length.

use std::net::IpAddr;

use netlink::Mac;
use netlink::nft::Key;

use super::{Exemption, PortOptions, Sources};

/// The sources and options of an attachment without an exemption.
pub struct Note {
    options: PortOptions,
    mac: Mac,
    addresses: Vec<IpAddr>,
}

impl Note {
    /// `None` for an attachment with an exemption.
    pub fn encode(sources: &Sources, options: PortOptions) -> Option<Vec<u8>> {
        if *sources.exemption != Exemption::default() {
            return None;
        }
        let mut bytes = vec![u8::from(options.is_quiet), u8::from(options.is_strict)];
        bytes.extend(sources.mac.bytes());
        for address in sources.addresses {
            match address {
                IpAddr::V4(address) => bytes.extend([&[4][..], &address.octets()].concat()),
                IpAddr::V6(address) => bytes.extend([&[16][..], &address.octets()].concat()),
            }
        }
        Some(bytes)
    }

    /// `None` if the bytes have another format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let [is_quiet @ 0..=1, is_strict @ 0..=1, rest @ ..] = bytes else {
            return None;
        };
        let (mac, mut rest) = rest.split_first_chunk::<6>()?;
        let mut addresses = Vec::new();
        while let [length, behind @ ..] = rest {
            let octets;
            (octets, rest) = behind.split_at_checked(usize::from(*length))?;
            let ipv4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
            let address = ipv4.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from));
            addresses.push(address.ok()?);
        }
        Some(Self {
            options: PortOptions {
                is_quiet: *is_quiet == 1,
                is_strict: *is_strict == 1,
            },
            mac: Mac::from(*mac),
            addresses,
        })
    }

    /// All elements of the attachment: set and key.
    pub fn keys(&self, port: &str) -> Vec<(&'static str, Key)> {
        let sources = Sources {
            mac: self.mac,
            addresses: &self.addresses,
            exemption: &Exemption::default(),
        };
        sources.all_keys(port, self.options)
    }
}

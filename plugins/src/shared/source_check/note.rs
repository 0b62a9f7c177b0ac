//! The data that DEL needs to compute the keys of an attachment's elements, since the kernel cannot
//! search a set by partial key.
//!
//! The note is stored in the port's element, so it is created in the same transaction as the other
//! elements. The next release must be able to read the format: one byte for each of the two
//! options, the MAC, then each address prefixed with its length.
//!
//! The format has no room for an exemption, so for an exempt pod DEL searches all elements.

use std::net::IpAddr;

use netlink::Mac;
use netlink::nft::Key;

use super::{Exemption, PodSources, PortOptions};

const IPV4_LENGTH: u8 = 4;
const IPV6_LENGTH: u8 = 16;

/// The sources and options of an attachment without an exemption.
pub struct Note {
    options: PortOptions,
    mac: Mac,
    addresses: Vec<IpAddr>,
}

impl Note {
    /// Encodes the note. Returns `None` for an attachment with an exemption, which has no note.
    pub fn encode(sources: &PodSources, options: PortOptions) -> Option<Vec<u8>> {
        if *sources.exemption != Exemption::default() {
            return None;
        }
        let mut bytes = vec![u8::from(options.is_quiet), u8::from(options.is_strict)];
        bytes.extend(sources.mac.bytes());
        for address in sources.addresses {
            match address {
                IpAddr::V4(address) => {
                    bytes.push(IPV4_LENGTH);
                    bytes.extend(address.octets());
                }
                IpAddr::V6(address) => {
                    bytes.push(IPV6_LENGTH);
                    bytes.extend(address.octets());
                }
            }
        }
        Some(bytes)
    }

    /// Returns `None` if the bytes are not in the expected format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let [is_quiet @ 0..=1, is_strict @ 0..=1, rest @ ..] = bytes else {
            return None;
        };
        let (mac, mut rest) = rest.split_first_chunk::<6>()?;
        let mut addresses = Vec::new();
        while let [length, behind @ ..] = rest {
            match *length {
                IPV4_LENGTH => {
                    let (octets, next) = behind.split_first_chunk::<4>()?;
                    addresses.push(IpAddr::from(*octets));
                    rest = next;
                }
                IPV6_LENGTH => {
                    let (octets, next) = behind.split_first_chunk::<16>()?;
                    addresses.push(IpAddr::from(*octets));
                    rest = next;
                }
                _ => return None,
            }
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

    /// The set and key of each of the attachment's elements.
    pub fn keys(&self, port: &str) -> Vec<(&'static str, Key)> {
        let sources = PodSources {
            mac: self.mac,
            addresses: &self.addresses,
            exemption: &Exemption::default(),
        };
        sources.all_keys(port, self.options)
    }
}

//! The kernel cannot search a set by partial key, so DEL has to compute the full keys of an
//! attachment's elements. The *note* holds the data that DEL needs for this.
//!
//! The note is stored in the port's element, so it is created in the same transaction as the other
//! elements. Its format is one byte for each of the two options, the MAC, and then each address
//! prefixed with its length. The next release must be able to read this format.
//!
//! The format has no room for an exemption, so if a pod has one, DEL searches all elements instead.

use std::net::IpAddr;

use base::IpFamily;
use netlink::Mac;
use netlink::nft::Key;
use netlink::raw::{ip, octets};

use super::{Exemption, PodSources, PortOptions};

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
            bytes.push(IpFamily::of(*address).bits() / 8);
            bytes.extend(octets(*address));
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
            let (address, next) = behind.split_at_checked(usize::from(*length))?;
            addresses.push(ip(address)?);
            rest = next;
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

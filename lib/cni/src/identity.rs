//! Deterministic names that let us find an attachment's kernel objects without stored state.
//!
//! Host link names, link aliases and the comments on nftables rules and set elements are derived
//! from just the network and the attachment. DEL, CHECK and GC therefore don't need `prevResult`,
//! the old configuration or the network namespace.

use std::net::IpAddr;

use sha2::{Digest, Sha256};

use crate::Attachment;

/// The start of the container ids that the Docker driver passes to the plugins.
pub const DOCKER_ID_PREFIX: &str = "docker-";

/// Maximum length of a link alias in bytes (`IFALIASZ` in `include/uapi/linux/if.h`, without the
/// terminating zero).
pub const ALIAS_MAX: usize = 255;

/// Maximum length of the comment of an nftables rule or set element in bytes. The kernel allows
/// more (`NFT_USERDATA_MAXLEN`); `nft` limits it to 128 including the terminating zero.
pub const COMMENT_MAX: usize = 127;

// Bits in the first byte of a MAC address.
const MULTICAST_BIT: u8 = 0b01;
const LOCALLY_ADMINISTERED_BIT: u8 = 0b10;

/// The name of the attachment's host link: `veth` plus 11 hex digits, which uses all 15 bytes that
/// the kernel allows.
pub fn host_link_name(attachment: &Attachment) -> String {
    let input = format!("{}\n{}", attachment.container_id, attachment.ifname);
    format!("veth{}", digest(&input, 11))
}

/// A locally administered unicast MAC address (IEEE 802, clause 8.2), derived from the attachment
/// and from `end`, which distinguishes the two ends of its link. Repeated calls return the same
/// address.
pub fn mac(attachment: &Attachment, end: &str) -> [u8; 6] {
    derived_mac(&format!(
        "{}\n{}\n{end}",
        attachment.container_id, attachment.ifname
    ))
}

/// A locally administered unicast MAC address derived from the network and an IP address, so that
/// the next pod to get this IP also gets the same MAC.
pub fn mac_of_address(network: &str, address: IpAddr) -> [u8; 6] {
    derived_mac(&format!("{network}\n{address}"))
}

/// A locally administered unicast MAC address from the SHA-256 of `input`.
fn derived_mac(input: &str) -> [u8; 6] {
    let digest = Sha256::digest(input.as_bytes());
    let mut mac = [0; 6];
    mac.copy_from_slice(&digest[..6]);
    mac[0] = (mac[0] | LOCALLY_ADMINISTERED_BIT) & !MULTICAST_BIT;
    mac
}

/// The alias or comment of the attachment's kernel objects:
/// `heddle/<network>/<container id>/<ifname>`.
///
/// If that is longer than `max` bytes, network and container id are each replaced by `#` and the
/// first 16 hex digits of their SHA-256. `max` is [`ALIAS_MAX`] or [`COMMENT_MAX`], and at
/// least 60.
pub fn label(network: &str, attachment: &Attachment, max: usize) -> String {
    let Attachment {
        container_id,
        ifname,
    } = attachment;
    let plain = format!("heddle/{network}/{container_id}/{ifname}");
    if plain.len() <= max {
        return plain;
    }
    format!(
        "heddle/{}/{}/{ifname}",
        hashed(network),
        hashed(container_id)
    )
}

/// Whether `label` is the [`label`] of an attachment to `network`.
pub fn belongs_to(label: &str, network: &str) -> bool {
    label
        .strip_prefix("heddle/")
        .and_then(|rest| rest.split_once('/'))
        .is_some_and(|(found, _)| found == network || found == hashed(network))
}

/// Splits a [`label`] into its network and attachment. Returns `None` for other text and for hashed
/// labels.
pub fn parse_label(label: &str) -> Option<(String, Attachment)> {
    let mut parts = label.strip_prefix("heddle/")?.split('/');
    let network = parts.next()?;
    let container_id = parts.next()?;
    let ifname = parts.next()?;
    if network.starts_with('#') {
        return None;
    }
    let attachment = Attachment {
        container_id: container_id.to_owned(),
        ifname: ifname.to_owned(),
    };
    Some((network.to_owned(), attachment))
}

/// Identifies the attachment behind a label, regardless of the network's name and of whether the
/// label is hashed. Computing a key costs a hash, so use a set of keys to compare many labels.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct AttachmentKey {
    hashed_container: String,
    ifname: String,
}

impl AttachmentKey {
    /// Returns `None` if the text is not a [`label`].
    pub fn of(label: &str) -> Option<Self> {
        let container = label.strip_prefix("heddle/")?.split('/').nth(1)?;
        let (_, ifname) = label.rsplit_once('/')?;
        let hashed_container = if container.starts_with('#') {
            container.to_owned()
        } else {
            hashed(container)
        };
        Some(Self {
            hashed_container,
            ifname: ifname.to_owned(),
        })
    }
}

/// Whether two labels belong to the same container. Either label may be hashed.
pub fn same_container(label: &str, other: &str) -> bool {
    let keys = AttachmentKey::of(label).zip(AttachmentKey::of(other));
    keys.is_some_and(|(one, two)| one.hashed_container == two.hashed_container)
}

/// The short form of a network or a container id in a [`label`].
fn hashed(part: &str) -> String {
    format!("#{}", digest(part, 16))
}

/// The first `digits` (at most 64) hex digits of the SHA-256 of `input`.
pub fn digest(input: &str, digits: usize) -> String {
    let mut hash = hex::encode(Sha256::digest(input));
    hash.truncate(digits);
    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attachment(container_id: &str, ifname: &str) -> Attachment {
        Attachment {
            container_id: container_id.into(),
            ifname: ifname.into(),
        }
    }

    #[test]
    fn names_are_stable_across_releases() {
        // printf 'c1\neth0' | sha256sum. The next release must find the pods of this one.
        let a = attachment("c1", "eth0");
        assert_eq!(host_link_name(&a), "veth9bb0edf9ca5");
        assert_eq!(label("net", &a, ALIAS_MAX), "heddle/net/c1/eth0");
        assert_ne!(
            host_link_name(&a),
            host_link_name(&attachment("c1", "eth1"))
        );
        assert_ne!(
            host_link_name(&attachment("c", "1eth0")),
            host_link_name(&attachment("c1", "eth0"))
        );
    }

    #[test]
    fn mac_addresses_are_local_unicast_and_differ_by_end() {
        let a = attachment("c1", "eth0");
        for end in ["host", "container"] {
            assert_eq!(mac(&a, end)[0] & 0b11, 0b10);
            assert_eq!(mac(&a, end), mac(&a, end));
        }
        assert_ne!(mac(&a, "host"), mac(&a, "container"));
    }

    #[test]
    fn a_label_fits_and_identifies_its_network() {
        let long = "a-network-whose-name-is-quite-long";
        let id = "0123456789abcdef".repeat(16);
        for (network, id, ifname) in [
            ("n", "c", "e"),
            (long, "c", "e"),
            ("n", id.as_str(), "fifteen-bytes-a"),
            (long, id.as_str(), "fifteen-bytes-a"),
        ] {
            let a = attachment(id, ifname);
            for max in [ALIAS_MAX, COMMENT_MAX, 60] {
                let label = label(network, &a, max);
                assert!(label.len() <= max, "{label}");
                assert!(belongs_to(&label, network), "{label}");
                for other in ["", "x", "heddle", "n-", "a-network-whose-name-is-quite-lon"] {
                    assert!(!belongs_to(&label, other), "{label} of {other}");
                }
            }
        }
        assert_eq!(
            label(long, &attachment(&id, "eth0"), COMMENT_MAX),
            "heddle/#efb05cf6f675a9bc/#2f8ab27c794db6af/eth0"
        );
        for foreign in ["", "heddle", "heddle/", "heddle/n", "other/n/c/e"] {
            assert!(!belongs_to(foreign, "n"), "{foreign}");
            assert!(!same_container(foreign, "heddle/n/c/e"), "{foreign}");
        }
    }

    #[test]
    fn plain_and_hashed_labels_of_one_container_match() {
        let id = "0123456789abcdef".repeat(4);
        let of = |network: &str, id: &str| label(network, &attachment(id, "eth0"), COMMENT_MAX);
        let (short, hashed) = (of("n", &id), of(&"n".repeat(90), &id));
        assert!(hashed.contains('#'), "{hashed}");
        for (one, two) in [(&short, &hashed), (&hashed, &short), (&hashed, &hashed)] {
            assert!(same_container(one, two), "{one} {two}");
        }
        let key = AttachmentKey::of(&short).unwrap();
        assert_eq!(AttachmentKey::of(&hashed).unwrap(), key);
        assert_ne!(
            AttachmentKey::of(&short.replace("eth0", "eth1")).unwrap(),
            key
        );
        assert!(!same_container(&short, &of("n", "c")));
        assert!(!same_container(
            &hashed,
            &of(&"n".repeat(90), &"c".repeat(64))
        ));
    }
}

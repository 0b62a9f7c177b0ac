//! Reads and toggles link offloads, which ethtool calls features.

use crate::attributes::{
    each_attribute, encode_attribute, encode_nested, find_attribute, find_nested, skip, text,
};
use crate::error::Result;
use crate::generic::{self, HEADER_LENGTH};
use crate::request::{Bytes, Request};

// include/uapi/linux/ethtool_netlink.h
const ETHTOOL_GENL_NAME: &str = "ethtool";
const ETHTOOL_GENL_VERSION: u8 = 1;
const ETHTOOL_MSG_FEATURES_GET: u8 = 11;
const ETHTOOL_MSG_FEATURES_SET: u8 = 12;
const ETHTOOL_A_FEATURES_HEADER: u16 = 1;
const ETHTOOL_A_FEATURES_WANTED: u16 = 3;
const ETHTOOL_A_FEATURES_ACTIVE: u16 = 4;
const ETHTOOL_A_HEADER_DEV_INDEX: u16 = 1;
const ETHTOOL_A_BITSET_BITS: u16 = 3;
const ETHTOOL_A_BITSET_BITS_BIT: u16 = 1;
const ETHTOOL_A_BITSET_BIT_NAME: u16 = 2;
/// A flag without a value: the bit is set if the attribute is present.
const ETHTOOL_A_BITSET_BIT_VALUE: u16 = 3;

/// Generic receive offload, which merges incoming segments.
pub const GRO: &str = "rx-gro";

/// The names of the features that are on; none if the link does not exist. Equivalent to
/// `ethtool -k NAME`.
pub fn active_features(index: u32) -> Result<Vec<String>> {
    let (mut socket, family) = generic::open(ETHTOOL_GENL_NAME)?;
    let query = message(ETHTOOL_MSG_FEATURES_GET, index);
    let object = || format!("the features of link {index}");
    let names = socket.get(family, &query, object, |payload| Ok(parse_active(payload)))?;
    // `None` means that the link doesn't exist.
    Ok(names.unwrap_or_default())
}

/// Switches a feature on or off. Equivalent to `ethtool -K NAME FEATURE on|off`. A feature that the
/// driver cannot change stays as it is, without an error.
pub fn set_feature(index: u32, feature: &str, is_on: bool) -> Result<()> {
    let (mut socket, family) = generic::open(ETHTOOL_GENL_NAME)?;
    let mut bit = encode_attribute(ETHTOOL_A_BITSET_BIT_NAME, format!("{feature}\0").into());
    if is_on {
        bit.extend(encode_attribute(ETHTOOL_A_BITSET_BIT_VALUE, Vec::new()));
    }
    // Features that aren't listed stay unchanged.
    let bits = encode_nested(
        ETHTOOL_A_BITSET_BITS,
        encode_nested(ETHTOOL_A_BITSET_BITS_BIT, bit),
    );
    let mut message = message(ETHTOOL_MSG_FEATURES_SET, index);
    message.extend(encode_nested(ETHTOOL_A_FEATURES_WANTED, bits));
    let object = format!("the feature {feature} of link {index}");
    socket.execute(&[Request::new(family, 0, &Bytes(message), "change", object)])
}

/// `struct genlmsghdr`, and the attribute that selects a link.
fn message(command: u8, index: u32) -> Vec<u8> {
    let mut bytes = vec![command, ETHTOOL_GENL_VERSION, 0, 0];
    let link = encode_attribute(ETHTOOL_A_HEADER_DEV_INDEX, index.to_ne_bytes().into());
    bytes.extend(encode_nested(ETHTOOL_A_FEATURES_HEADER, link));
    bytes
}

/// The names of the active features in a reply. Their bit set has no mask, so it lists only the
/// bits that are set.
fn parse_active(payload: &[u8]) -> Vec<String> {
    let attributes = skip(payload, HEADER_LENGTH);
    let bits = find_nested(
        attributes,
        &[ETHTOOL_A_FEATURES_ACTIVE, ETHTOOL_A_BITSET_BITS],
    );
    each_attribute(bits)
        .map(|(_, bit)| text(find_attribute(bit, ETHTOOL_A_BITSET_BIT_NAME)))
        .collect()
}

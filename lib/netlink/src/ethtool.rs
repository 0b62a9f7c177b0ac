//! The offloads of links. The numbers are those of include/uapi/linux/ethtool_netlink.h.

use netlink_packet_core::{DefaultNla, NLA_F_NESTED, NlasIterator};

use crate::attributes::text;
use crate::error::Result;
use crate::generic::{self, HEADER};
use crate::nft::rule::find;
use crate::request::{Bytes, Request, emit};

/// `struct genlmsghdr` with `ETHTOOL_MSG_FEATURES_GET` and the version.
const GET_FEATURES: [u8; HEADER] = [11, 1, 0, 0];
/// Likewise, with `ETHTOOL_MSG_FEATURES_SET`.
const SET_FEATURES: [u8; HEADER] = [12, 1, 0, 0];
/// `ETHTOOL_A_FEATURES_HEADER`, and in that `ETHTOOL_A_HEADER_DEV_INDEX`.
const REQUEST: u16 = 1;
const INDEX: u16 = 1;
/// `ETHTOOL_A_FEATURES_ACTIVE`, in that `ETHTOOL_A_BITSET_BITS`, and in each of these `ETHTOOL_A_BITSET_BIT_NAME`.
const ACTIVE: u16 = 4;
const BITS: u16 = 3;
const NAME: u16 = 2;
/// `ETHTOOL_A_FEATURES_WANTED`, `ETHTOOL_A_BITSET_BITS_BIT` and the flag `ETHTOOL_A_BITSET_BIT_VALUE`.
const WANTED: u16 = 3;
const BIT: u16 = 1;
const IS_ON: u16 = 3;

/// The feature that merges arriving segments.
pub const GRO: &str = "rx-gro";

/// The names of the features that are on; none if the link does not exist. Equals `ethtool -k NAME`.
///
/// # Errors
/// The kernel's error.
pub fn active_features(index: u32) -> Result<Vec<String>> {
    let (mut socket, family) = generic::open("ethtool")?;
    let query = [GET_FEATURES.into(), header(index)].concat();
    let object = || format!("the features of link {index}");
    let names = socket.get(family, &query, object, |payload| {
        let bits = find(
            &find(payload.get(HEADER..).unwrap_or_default(), ACTIVE),
            BITS,
        );
        let bits = NlasIterator::new(&bits).filter_map(std::result::Result::ok);
        Ok(bits.map(|bit| text(&find(bit.value(), NAME))).collect())
    })?;
    Ok(names.unwrap_or_default())
}

/// Switches a feature on or off. Equals `ethtool -K NAME FEATURE on|off`.
///
/// # Errors
/// The kernel's error.
pub fn set_feature(index: u32, feature: &str, is_on: bool) -> Result<()> {
    let (mut socket, family) = generic::open("ethtool")?;
    let mut bit = emit(&DefaultNla::new(NAME, format!("{feature}\0").into()));
    if is_on {
        bit.extend(emit(&DefaultNla::new(IS_ON, Vec::new())));
    }
    let wanted = nested(WANTED, nested(BITS, nested(BIT, bit)));
    let message = Bytes([SET_FEATURES.into(), header(index), wanted].concat());
    let object = format!("the feature {feature} of link {index}");
    socket.execute(&[Request::new(family, 0, &message, "change", object)])
}

/// The attribute that selects a link.
fn header(index: u32) -> Vec<u8> {
    let link = emit(&DefaultNla::new(INDEX, index.to_ne_bytes().into()));
    nested(REQUEST, link)
}

fn nested(kind: u16, attributes: Vec<u8>) -> Vec<u8> {
    emit(&DefaultNla::new(kind | NLA_F_NESTED, attributes))
}

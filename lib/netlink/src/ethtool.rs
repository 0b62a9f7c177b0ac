//! The offloads of links. The numbers are those of include/uapi/linux/ethtool_netlink.h.

use netlink_packet_core::{DefaultNla, NLA_F_NESTED, NlasIterator};

use crate::attributes::text;
use crate::error::Result;
use crate::generic::{self, HEADER};
use crate::nft::rule::find;
use crate::request::emit;

/// `struct genlmsghdr` with `ETHTOOL_MSG_FEATURES_GET` and the version.
const GET_FEATURES: [u8; HEADER] = [11, 1, 0, 0];
/// `ETHTOOL_A_FEATURES_HEADER`, and in that `ETHTOOL_A_HEADER_DEV_INDEX`.
const REQUEST: u16 = 1;
const INDEX: u16 = 1;
/// `ETHTOOL_A_FEATURES_ACTIVE`, in that `ETHTOOL_A_BITSET_BITS`, and in each of these `ETHTOOL_A_BITSET_BIT_NAME`.
const ACTIVE: u16 = 4;
const BITS: u16 = 3;
const NAME: u16 = 2;

/// The names of the features that are on; none if the link does not exist. Equals `ethtool -k NAME`.
///
/// # Errors
/// The kernel's error.
pub fn active_features(index: u32) -> Result<Vec<String>> {
    let (mut socket, family) = generic::open("ethtool")?;
    let link = emit(&DefaultNla::new(INDEX, index.to_ne_bytes().into()));
    let query = [
        GET_FEATURES.into(),
        emit(&DefaultNla::new(REQUEST | NLA_F_NESTED, link)),
    ]
    .concat();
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

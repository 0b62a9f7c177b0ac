//! Low-level access to the netlink socket and to attributes. `foreign-rules` and the plugins use
//! this module to decode rules and to read the data that the plugins store in set elements.

pub use netlink_sys::protocols::NETLINK_NETFILTER;

pub use crate::attributes::{each_attribute, ip, octets, text, u32_at};
pub use crate::nft::message::{GET_CHAIN, GET_ELEMENT, GET_OBJECT, GET_RULE, body, read_comment};
pub use crate::request::emit;
pub use crate::socket::Socket;

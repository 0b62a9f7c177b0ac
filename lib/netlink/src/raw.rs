//! Low-level access to the socket and to attributes. Only the `foreign-rules` crate uses this, to
//! decode rules written by other programs.

pub use netlink_sys::protocols::NETLINK_NETFILTER;

pub use crate::attributes::{each_attribute, ip, text};
pub use crate::nft::message::{GET_CHAIN, GET_ELEMENT, GET_OBJECT, GET_RULE, body, read_comment};
pub use crate::request::emit;
pub use crate::socket::Socket;

//! The address families and the transport protocols, for all crates.

mod family;
mod protocol;

pub use family::IpFamily;
pub use protocol::Protocol;

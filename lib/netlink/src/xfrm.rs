//! The IPsec policies of the host. The numbers are those of include/uapi/linux/xfrm.h.

use netlink_sys::protocols::NETLINK_XFRM;
use nix::errno::Errno;

use crate::error::{Error, Result};
use crate::nft::rule::find;
use crate::socket::Socket;

/// `XFRM_MSG_GETSPDINFO`. The request and the reply begin with four bytes of flags.
const GET_POLICY_COUNTS: u16 = 0x25;
const FLAGS: [u8; 4] = [0; 4];
/// `XFRMA_SPD_INFO`, a `struct xfrmu_spdinfo`.
const COUNTS: u16 = 1;
/// The length of its first three counts: the policies for arriving, leaving and forwarded packets. The others are those of sockets.
const GLOBAL_COUNTS: usize = 12;

/// Whether any policy applies to packets. Equals `ip xfrm policy count`.
///
/// # Errors
/// The kernel's error.
pub fn has_policies() -> Result<bool> {
    let mut socket = match Socket::open(NETLINK_XFRM) {
        // The kernel has no IPsec.
        Err(error) if error.errno() == Some(Errno::EPROTONOSUPPORT) => return Ok(false),
        opened => opened?,
    };
    let object = || "the IPsec policies".to_owned();
    let found = socket.get(GET_POLICY_COUNTS, &FLAGS, object, |payload| {
        let counts = find(payload.get(FLAGS.len()..).unwrap_or_default(), COUNTS);
        match counts.get(..GLOBAL_COUNTS) {
            Some(counts) => Ok(counts.iter().any(|byte| *byte != 0)),
            None => Err(Error::decode("the IPsec policies")(
                "it is cut short".into(),
            )),
        }
    })?;
    Ok(found == Some(true))
}

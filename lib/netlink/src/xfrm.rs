//! Finds out whether the host has IPsec policies.
//!
//! The fast path must not be used on such a host, because it would bypass the check that packets
//! arrived encrypted.

use std::sync::atomic::{AtomicBool, Ordering};

use netlink_sys::protocols::NETLINK_XFRM;
use nix::errno::Errno;

use crate::attributes::{find_attribute, skip};
use crate::error::{Error, Result};
use crate::socket::Socket;

// include/uapi/linux/xfrm.h
const XFRM_MSG_GETSPDINFO: u16 = 0x25;
/// The attribute with a `struct xfrmu_spdinfo`.
const XFRMA_SPD_INFO: u16 = 1;
/// The length of the first three counts in `struct xfrmu_spdinfo`: inbound, outbound and forward
/// policies. The remaining counts are for per-socket policies.
const GLOBAL_COUNTS_LENGTH: usize = 12;
/// The request and the reply begin with four bytes of flags.
const NO_FLAGS: [u8; 4] = [0; 4];
const ABOUT: &str = "the IPsec policies";

/// Whether the host has any IPsec policy, not counting per-socket ones. Equivalent to
/// `ip xfrm policy count`.
pub fn has_policies() -> Result<bool> {
    /// Remembers that the kernel has no IPsec, because every new socket would trigger another
    /// `modprobe`.
    static IS_UNSUPPORTED: AtomicBool = AtomicBool::new(false);
    if IS_UNSUPPORTED.load(Ordering::Relaxed) {
        return Ok(false);
    }
    let mut socket = match Socket::open(NETLINK_XFRM) {
        Err(error) if error.errno() == Some(Errno::EPROTONOSUPPORT) => {
            IS_UNSUPPORTED.store(true, Ordering::Relaxed);
            return Ok(false);
        }
        opened => opened?,
    };
    let found = socket.get(
        XFRM_MSG_GETSPDINFO,
        &NO_FLAGS,
        || ABOUT.to_owned(),
        has_global_policy,
    )?;
    Ok(found == Some(true))
}

/// Whether the reply counts any policy that isn't per-socket.
fn has_global_policy(payload: &[u8]) -> Result<bool> {
    let counts = find_attribute(skip(payload, NO_FLAGS.len()), XFRMA_SPD_INFO);
    let Some(global_counts) = counts.get(..GLOBAL_COUNTS_LENGTH) else {
        return Err(Error::decode(ABOUT)("it is cut short".into()));
    };
    Ok(global_counts.iter().any(|byte| *byte != 0))
}

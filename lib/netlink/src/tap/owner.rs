//! Sets who may use a TAP device without `CAP_NET_ADMIN`. No crate does this correctly: `tun-rs`
//! passes a pointer instead of the id.

#![allow(unsafe_code, reason = "the kernel sets the owner by ioctl only")]

use std::os::fd::{AsRawFd, BorrowedFd};

use nix::libc::c_ulong;

nix::ioctl_write_int!(tun_set_owner, b'T', 204);
nix::ioctl_write_int!(tun_set_group, b'T', 206);

/// Sets the user id that may use the device (`TUNSETOWNER`, include/uapi/linux/if_tun.h).
pub(super) fn set_user(device: BorrowedFd<'_>, id: u32) -> nix::Result<()> {
    // SAFETY: the descriptor is open, and the argument is a number, not a pointer.
    unsafe { tun_set_owner(device.as_raw_fd(), c_ulong::from(id)) }.map(drop)
}

/// Sets the group id whose members may use the device (`TUNSETGROUP`).
pub(super) fn set_group(device: BorrowedFd<'_>, id: u32) -> nix::Result<()> {
    // SAFETY: the descriptor is open, and the argument is a number, not a pointer.
    unsafe { tun_set_group(device.as_raw_fd(), c_ulong::from(id)) }.map(drop)
}

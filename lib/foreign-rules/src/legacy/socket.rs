//! A raw `getsockopt` for reading iptables-legacy tables. No crate's wrapper lets us pass a request
//! in the buffer.

#![allow(
    unsafe_code,
    reason = "the kernel has no other interface for these tables"
)]

use std::os::fd::{AsRawFd, BorrowedFd};
use std::ptr;

use nix::errno::Errno;
use nix::libc;

/// Calls `getsockopt`. The kernel reads the request from the buffer, and writes the reply to it.
pub(super) fn get_option(
    socket: BorrowedFd<'_>,
    level: i32,
    option: i32,
    buffer: &mut [u8],
) -> nix::Result<()> {
    let mut length = libc::socklen_t::try_from(buffer.len()).map_err(|_| Errno::EOVERFLOW)?;
    // SAFETY: the descriptor is open, and the kernel accesses at most `length` bytes of the buffer.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            level,
            option,
            buffer.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    Errno::result(result).map(drop)
}

/// Whether the kernel has a handler for this option. The call has no buffer, so the handler fails
/// before it does anything.
pub(super) fn knows_option(socket: BorrowedFd<'_>, level: i32, option: i32) -> bool {
    let mut length: libc::socklen_t = 0;
    // SAFETY: the descriptor is open, and the kernel answers a null buffer with `EFAULT`.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            level,
            option,
            ptr::null_mut(),
            &raw mut length,
        )
    };
    Errno::result(result) != Err(Errno::ENOPROTOOPT)
}

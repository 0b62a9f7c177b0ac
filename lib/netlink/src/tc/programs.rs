//! Filters that run an eBPF program.

use std::os::fd::{AsRawFd, BorrowedFd};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use nix::libc::{RTM_NEWTFILTER, TCA_OPTIONS};

use super::{Direction, ETH_P_ALL, INGRESS_HANDLE, TcHeader, encode_kind};
use crate::attributes::{encode_attribute, encode_nested};
use crate::request::{Bytes, Request};

/// A filter whose program returns the verdict. It outlives the process that adds it.
#[derive(Clone, Copy, Debug)]
pub struct ProgramFilter<'a> {
    pub link: u32,
    pub direction: Direction,
    pub priority: u32,
    pub handle: u32,
    pub program: BorrowedFd<'a>,
}

impl ProgramFilter<'_> {
    /// Equivalent to `tc filter replace dev NAME DIRECTION prio P handle H bpf direct-action …`.
    pub fn replace(&self) -> Request {
        const TCA_BPF_FD: u16 = 6;
        const TCA_BPF_FLAGS: u16 = 8;
        const TCA_BPF_FLAG_ACT_DIRECT: u32 = 1;
        let header = TcHeader {
            link: self.link,
            handle: self.handle,
            parent: INGRESS_HANDLE | self.direction as u32,
            info: (self.priority << 16) | u32::from(ETH_P_ALL.to_be()),
        };
        let options = [
            encode_attribute(TCA_BPF_FD, self.program.as_raw_fd().to_ne_bytes().into()),
            encode_attribute(TCA_BPF_FLAGS, TCA_BPF_FLAG_ACT_DIRECT.to_ne_bytes().into()),
        ];
        let message = [
            header.encode(),
            encode_kind("bpf"),
            encode_nested(TCA_OPTIONS, options.concat()),
        ];
        let object = format!("a filter of link {}", self.link);
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        Request::new(
            RTM_NEWTFILTER,
            flags,
            &Bytes(message.concat()),
            "replace",
            object,
        )
    }
}

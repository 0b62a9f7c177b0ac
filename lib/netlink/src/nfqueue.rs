//! Receives the packets that rules hold with [`Expr::queue`](crate::nft::Expr::queue), and lets them pass.
//!
//! Kernel side: `net/netfilter/nfnetlink_queue.c`, `include/uapi/linux/netfilter/nfnetlink_queue.h`.

use std::os::fd::{AsFd, BorrowedFd};

use netlink_packet_core::{DefaultNla, NLM_F_REQUEST};

use crate::error::Result;
use crate::nft::message::{attribute, body};
use crate::request::{Bytes, Request, emit};
use crate::socket::Socket;
use crate::socket::wire::push;

/// `NFQNL_MSG_PACKET`, `NFQNL_MSG_VERDICT`, `NFQNL_MSG_CONFIG` and `NFQNL_MSG_VERDICT_BATCH` of `NFNL_SUBSYS_QUEUE`.
const PACKET: u16 = 0x0300;
const VERDICT: u16 = 0x0301;
const CONFIGURE: u16 = 0x0302;
const VERDICTS_UP_TO: u16 = 0x0303;
/// `NFQA_CFG_QUEUE_MAXLEN`.
const MAX_LENGTH: u16 = 3;
/// Beyond these limits, packets pass without being held.
const MAX_PACKETS: u32 = 8192;
const QUEUE_SIZE: usize = 4 << 20;

/// The only reader of a queue. When it is closed, the kernel drops the held packets.
#[derive(Debug)]
pub struct Queue {
    socket: Socket,
    number: u16,
}

impl Queue {
    /// Binds to a queue in the network namespace of the calling thread.
    ///
    /// # Errors
    /// `EPERM` if the queue has a reader, `EINVAL` without the module `nfnetlink_queue`.
    pub fn bind(number: u16) -> Result<Self> {
        /// `NFQA_CFG_CMD` with `NFQNL_CFG_CMD_BIND`; `NFQA_CFG_PARAMS` with 65,535 bytes and `NFQNL_COPY_PACKET`; `NFQA_CFG_MASK` and
        /// `NFQA_CFG_FLAGS` with `NFQA_CFG_F_FAIL_OPEN`. No packet is held yet, because it would precede the acknowledgement.
        const SETTINGS: [(u16, &[u8]); 5] = [
            (1, &[1, 0, 0, 0]),
            (2, &[0, 0, 0xff, 0xff, 2]),
            (4, &[0, 0, 0, 1]),
            (5, &[0, 0, 0, 1]),
            (MAX_LENGTH, &[0; 4]),
        ];
        let mut queue = Self {
            socket: Socket::open(netlink_sys::protocols::NETLINK_NETFILTER)?,
            number,
        };
        queue.socket.set_queue_size(QUEUE_SIZE);
        queue.socket.expect_whole_packets();
        let request = Request::new(
            CONFIGURE,
            0,
            &Bytes(queue.message(&SETTINGS)),
            "bind to",
            format!("netfilter queue {number}"),
        );
        queue.socket.execute(&[request])?;
        queue.socket.set_non_blocking()?;
        queue.socket.ignore_overruns()?;
        queue.hold()?;
        Ok(queue)
    }

    /// Calls `each` with the id and the content of new packets, without blocking. If there are more than one call handles, the socket
    /// stays readable.
    ///
    /// # Errors
    /// If reading from the socket fails.
    pub fn drain(&mut self, mut each: impl FnMut(u32, &[u8])) -> Result<()> {
        /// `NFQA_PACKET_HDR`, which begins with the id, and `NFQA_PAYLOAD`.
        const HEADER: u16 = 1;
        const PAYLOAD: u16 = 10;
        self.socket.drain(&mut |message| {
            if let Some(attributes) = message
                .filter(|message| message.kind == PACKET)
                .map(|message| body(message.payload))
                && let Some(id) = attribute(attributes, HEADER).first_chunk()
            {
                each(u32::from_be_bytes(*id), attribute(attributes, PAYLOAD));
            }
        })
    }

    /// Lets a packet pass unchanged.
    ///
    /// # Errors
    /// If writing to the socket fails.
    pub fn release(&mut self, id: u32) -> Result<()> {
        self.accept(VERDICT, id)
    }

    /// Lets the held packets pass, and all further ones until [`Self::hold`].
    ///
    /// # Errors
    /// If writing to the socket fails.
    pub fn release_all(&mut self) -> Result<()> {
        self.send(CONFIGURE, (MAX_LENGTH, &[0; 4]))?;
        // Ids wrap around, and "up to" covers half of them. So one of these follows the last id, which may be unread.
        (0..4).try_for_each(|quarter| self.accept(VERDICTS_UP_TO, quarter << 30))
    }

    /// Holds further packets, as after [`Self::bind`].
    ///
    /// # Errors
    /// If writing to the socket fails.
    pub fn hold(&mut self) -> Result<()> {
        self.send(CONFIGURE, (MAX_LENGTH, &MAX_PACKETS.to_be_bytes()))
    }

    fn accept(&mut self, kind: u16, id: u32) -> Result<()> {
        /// `NFQA_VERDICT_HDR`, `NF_ACCEPT`.
        const HEADER: u16 = 2;
        const ACCEPT: u32 = 1;
        self.send(
            kind,
            (HEADER, [ACCEPT, id].map(u32::to_be_bytes).as_flattened()),
        )
    }

    fn send(&mut self, kind: u16, attribute: (u16, &[u8])) -> Result<()> {
        let mut bytes = Vec::new();
        push(
            &mut bytes,
            kind,
            NLM_F_REQUEST,
            0,
            &self.message(&[attribute]),
        );
        self.socket.send(&bytes)
    }

    /// `struct nfgenmsg` for all address families, and the attributes.
    fn message(&self, attributes: &[(u16, &[u8])]) -> Vec<u8> {
        let attributes = attributes
            .iter()
            .flat_map(|(kind, value)| emit(&DefaultNla::new(*kind, value.to_vec())));
        [0, 0]
            .into_iter()
            .chain(self.number.to_be_bytes())
            .chain(attributes)
            .collect()
    }
}

impl AsFd for Queue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

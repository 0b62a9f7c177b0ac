//! Receives the packets that rules hold with [`Expr::queue`](crate::nft::Expr::queue), and lets
//! them pass.
//!
//! Kernel side: `net/netfilter/nfnetlink_queue.c`,
//! `include/uapi/linux/netfilter/nfnetlink_queue.h`.

use std::os::fd::{AsFd, BorrowedFd};

use netlink_packet_core::NLM_F_REQUEST;

use crate::attributes::{encode_attribute, find_attribute};
use crate::error::Result;
use crate::netfilter::NF_ACCEPT;
use crate::nft::message::body;
use crate::request::{Bytes, Request};
use crate::socket::{Received, Socket, push_message};

/// `NFQNL_MSG_PACKET`, `NFQNL_MSG_VERDICT`, `NFQNL_MSG_CONFIG` and `NFQNL_MSG_VERDICT_BATCH` of
/// `NFNL_SUBSYS_QUEUE`.
const PACKET: u16 = 0x0300;
const VERDICT: u16 = 0x0301;
const CONFIGURE: u16 = 0x0302;
const VERDICTS_UP_TO: u16 = 0x0303;
/// The attribute with the maximum number of held packets. With [`HOLD_NONE`], all packets pass.
const NFQA_CFG_QUEUE_MAXLEN: u16 = 3;
const HOLD_NONE: [u8; 4] = [0; 4];
/// Limits on held packets: their number, and the receive queue's size in bytes. Any further packets
/// pass without being held.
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
    /// `EPERM` if the queue already has a reader, `EINVAL` without the `nfnetlink_queue` module.
    pub fn bind(number: u16) -> Result<Self> {
        const NFQA_CFG_CMD: u16 = 1;
        const NFQA_CFG_PARAMS: u16 = 2;
        const NFQA_CFG_MASK: u16 = 4;
        const NFQA_CFG_FLAGS: u16 = 5;
        /// `struct nfqnl_msg_config_cmd` with `NFQNL_CFG_CMD_BIND`.
        const BIND: [u8; 4] = [1, 0, 0, 0];
        /// `struct nfqnl_msg_config_params` with 65,535 bytes and `NFQNL_COPY_PACKET`.
        const COPY_WHOLE_PACKETS: [u8; 5] = [0, 0, 0xff, 0xff, 2];
        /// `NFQA_CFG_F_FAIL_OPEN`: packets pass if the queue is full.
        const FAIL_OPEN: [u8; 4] = 1_u32.to_be_bytes();
        const SETTINGS: [(u16, &[u8]); 5] = [
            (NFQA_CFG_CMD, &BIND),
            (NFQA_CFG_PARAMS, &COPY_WHOLE_PACKETS),
            (NFQA_CFG_MASK, &FAIL_OPEN),
            (NFQA_CFG_FLAGS, &FAIL_OPEN),
            // Don't hold packets yet: their messages could arrive before the acknowledgement.
            (NFQA_CFG_QUEUE_MAXLEN, &HOLD_NONE),
        ];
        let mut queue = Self {
            socket: Socket::open(netlink_sys::protocols::NETLINK_NETFILTER)?,
            number,
        };
        queue.socket.set_queue_size(QUEUE_SIZE);
        queue.socket.size_buffer_for_packets();
        let request = Request::new(
            CONFIGURE,
            0,
            &Bytes(queue.message(&SETTINGS)),
            "bind to",
            format!("netfilter queue {number}"),
        );
        queue.socket.execute(&[request])?;
        queue.socket.set_non_blocking()?;
        // After a reported overrun, the socket would discard its unread messages, and their packets
        // would be stuck in the queue.
        queue.socket.ignore_overruns()?;
        queue.hold()?;
        Ok(queue)
    }

    /// Calls `each` with the id and content of each new packet, without blocking. One call handles
    /// a limited number; if more are pending, the socket stays readable.
    pub fn drain(&mut self, mut each: impl FnMut(u32, &[u8])) -> Result<()> {
        const NFQA_PACKET_HDR: u16 = 1;
        const NFQA_PAYLOAD: u16 = 10;
        self.socket.drain(&mut |received| {
            // Overrun reports are disabled. If the kernel can't deliver a packet's message, it lets
            // the packet pass.
            let Received::Message(message) = received else {
                return;
            };
            if message.kind != PACKET {
                return;
            }
            let attributes = body(message.payload);
            // `struct nfqnl_msg_packet_hdr` begins with the id.
            if let Some(id) = find_attribute(attributes, NFQA_PACKET_HDR).first_chunk() {
                each(
                    u32::from_be_bytes(*id),
                    find_attribute(attributes, NFQA_PAYLOAD),
                );
            }
        })
    }

    /// Lets a packet pass unchanged.
    pub fn release(&mut self, id: u32) -> Result<()> {
        self.accept(VERDICT, id)
    }

    /// Releases all held packets, and lets new ones pass until [`Self::hold`] is called.
    pub fn release_all(&mut self) -> Result<()> {
        const QUARTER_OF_ALL_IDS: u32 = 1 << 30;
        self.send(CONFIGURE, NFQA_CFG_QUEUE_MAXLEN, &HOLD_NONE)?;
        // We don't know the last held packet's id, because its message may still be unread. Ids
        // wrap around, and a batch verdict covers the half of the id space before the given id. So
        // at least one of four evenly spaced ids covers all held packets.
        for quarter in 0..4 {
            self.accept(VERDICTS_UP_TO, quarter * QUARTER_OF_ALL_IDS)?;
        }
        Ok(())
    }

    /// Starts holding new packets again, as [`Self::bind`] does.
    pub fn hold(&mut self) -> Result<()> {
        self.send(CONFIGURE, NFQA_CFG_QUEUE_MAXLEN, &MAX_PACKETS.to_be_bytes())
    }

    /// Sends an accept verdict. [`VERDICT`] accepts just the packet `id`; [`VERDICTS_UP_TO`] also
    /// accepts all earlier ones.
    fn accept(&mut self, kind: u16, id: u32) -> Result<()> {
        const NFQA_VERDICT_HDR: u16 = 2;
        // `struct nfqnl_msg_verdict_hdr`.
        let verdict = [NF_ACCEPT.to_be_bytes(), id.to_be_bytes()];
        self.send(kind, NFQA_VERDICT_HDR, verdict.as_flattened())
    }

    /// Sends a message of type `kind` with one attribute, and asks for no acknowledgement.
    fn send(&mut self, kind: u16, attribute: u16, value: &[u8]) -> Result<()> {
        let sequence = 0;
        let payload = self.message(&[(attribute, value)]);
        let mut bytes = Vec::new();
        push_message(&mut bytes, kind, NLM_F_REQUEST, sequence, &payload);
        self.socket.send(&bytes)
    }

    /// Encodes a message for this queue from (type, value) attribute pairs.
    fn message(&self, attributes: &[(u16, &[u8])]) -> Vec<u8> {
        // `struct nfgenmsg`: all address families, version 0, and the number of the queue.
        let [high, low] = self.number.to_be_bytes();
        let mut bytes = vec![0, 0, high, low];
        for (kind, value) in attributes {
            bytes.extend(encode_attribute(*kind, value.to_vec()));
        }
        bytes
    }
}

impl AsFd for Queue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

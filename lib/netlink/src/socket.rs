//! A blocking netlink socket, on which all handles of this crate are built.
//!
//! There are four kinds of exchange: [`Socket::execute`] sends changes in batches and reads an
//! acknowledgement for each; [`Socket::get`] asks for one object; [`Socket::dump`] lists objects;
//! [`Socket::drain`] reads events. Replies are matched to requests by their sequence numbers.
//! `wire` encodes and splits the messages.

pub(crate) mod wire;

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use netlink_packet_core::{NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST};
use nix::errno::Errno;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{RcvBuf, RcvBufForce, SndBufForce};

use self::wire::{HEADER_LENGTH, NLMSG_DONE, NLMSG_ERROR, NLMSG_OVERRUN, malformed, split_message};
pub(crate) use self::wire::{Incoming, KernelRefusal, push_message, refusal};
use crate::error::{Error, Result};
use crate::request::Request;

/// Maximum number of requests in one `send`. Their acknowledgements must fit into the default
/// receive buffer: 250 do, 500 do not.
const BATCH: usize = 250;
/// Size of the read buffer. The kernel fills dump datagrams up to the size of the last read, at
/// most 32 KiB.
const RECEIVE_BUFFER: usize = 64 * 1024;
/// Size of the first read: most replies describe one object.
const FIRST_BUFFER: usize = 8 * 1024;
/// Maximum number of attempts to list objects that change at the same time.
const DUMP_ATTEMPTS: usize = 32;
/// Maximum number of datagrams that one call of [`Socket::drain`] reads, so that a flood of events
/// cannot block the caller.
const MAX_DRAINED: usize = 256;

/// A netlink socket in the network namespace in which it was opened.
#[derive(Debug)]
pub struct Socket {
    socket: netlink_sys::Socket,
    /// The sequence number of the last request.
    sequence: u32,
    /// The last received datagram.
    buffer: Vec<u8>,
    /// Size of the next read, in bytes.
    read_size: usize,
    /// Whether replies were lost since the last `send`. If so, the kernel drops all further replies
    /// until the queue has been read empty.
    overrun: bool,
}

/// What [`Socket::drain`] has read.
pub(crate) enum Received<'a> {
    Message(Incoming<'a>),
    /// The receive queue was full, and messages were lost.
    Overrun,
}

/// The outcome of one dump attempt.
#[derive(PartialEq, Eq)]
enum DumpEnd {
    Complete,
    /// The objects changed meanwhile, or a datagram was truncated: some objects may be missing or
    /// repeated.
    Interrupted,
}

impl Socket {
    /// Opens a socket for `protocol` (`NETLINK_ROUTE`, `NETLINK_NETFILTER`) in the current
    /// namespace.
    pub fn open(protocol: isize) -> Result<Self> {
        Self::open_with_port_id(protocol, None)
    }

    /// Like [`Self::open`], but binds to `port_id` unless another socket already has it.
    pub(crate) fn open_with_port_id(protocol: isize, port_id: Option<u32>) -> Result<Self> {
        let open = || -> io::Result<netlink_sys::Socket> {
            let mut socket = netlink_sys::Socket::new(protocol)?;
            if let Some(port_id) = port_id {
                match socket.bind(&netlink_sys::SocketAddr::new(port_id, 0)) {
                    // The kernel assigns another port id below.
                    Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                    bound => bound?,
                }
            }
            socket.set_ext_ack(true)?;
            // Errors need not include the request, which is identified by its sequence number.
            socket.set_cap_ack(true)?;
            // Makes the kernel filter dumps. It fails before Linux 4.20, which is harmless: the
            // callers filter again.
            let _ = socket.set_netlink_get_strict_chk(true);
            // Connecting to the kernel also binds the socket, if it isn't bound yet.
            socket.connect(&netlink_sys::SocketAddr::new(0, 0))?;
            Ok(socket)
        };
        let socket = open().map_err(Error::io("open a netlink socket"))?;
        Ok(Self {
            socket,
            sequence: 0,
            buffer: Vec::new(),
            read_size: FIRST_BUFFER,
            overrun: false,
        })
    }

    /// Sends the requests, batching many per system call, and reads their acknowledgements. A batch
    /// is not a transaction: the requests after a failed one still run.
    ///
    /// # Errors
    /// The error of the first request that failed.
    pub(crate) fn execute(&mut self, requests: &[Request]) -> Result<()> {
        self.execute_ignoring(requests, |_| false)
    }

    /// Like [`Self::execute`], but ignores errors for which `is_harmless` returns true.
    pub(crate) fn execute_ignoring(
        &mut self,
        requests: &[Request],
        is_harmless: fn(&Error) -> bool,
    ) -> Result<()> {
        let mut first_failure = Ok(());
        for batch in requests.chunks(BATCH) {
            let outcome = self.execute_batch(batch, is_harmless);
            first_failure = first_failure.and(outcome);
        }
        first_failure
    }

    /// Sends at most [`BATCH`] requests in one system call, and reads all their acknowledgements.
    /// Returns the error of the first request that failed.
    fn execute_batch(&mut self, batch: &[Request], is_harmless: fn(&Error) -> bool) -> Result<()> {
        let first_sequence = self.sequence.wrapping_add(1);
        let mut bytes = Vec::new();
        for request in batch {
            self.sequence = self.sequence.wrapping_add(1);
            push_message(
                &mut bytes,
                request.kind,
                request.flags,
                self.sequence,
                &request.payload,
            );
        }
        self.send(&bytes)?;
        // The kernel answers the requests in order.
        let mut first_failure = None;
        let mut answered = 0;
        while answered < batch.len() {
            self.receive(|message| {
                let index = message.sequence.wrapping_sub(first_sequence) as usize;
                // An acknowledgement is an error message with the code 0.
                let is_acknowledgement = message.kind == NLMSG_ERROR && index < batch.len();
                if !is_acknowledgement {
                    return Ok(());
                }
                answered += 1;
                if first_failure.is_none()
                    && let Some(refusal) = refusal(&message)
                {
                    let request = &batch[index];
                    let error = refusal.into_error(request.verb, request.object.clone());
                    if !is_harmless(&error) {
                        first_failure = Some(error);
                    }
                }
                Ok(())
            })?;
        }
        match first_failure {
            None => Ok(()),
            Some(error) => Err(error),
        }
    }

    /// Requests one object and returns the parsed reply; `None` if the object does not exist.
    /// `kind` is the message type, and `object` names the object in errors.
    pub(crate) fn get<T>(
        &mut self,
        kind: u16,
        payload: &[u8],
        object: impl Fn() -> String,
        mut parse: impl FnMut(&[u8]) -> Result<T>,
    ) -> Result<Option<T>> {
        let mut read_size = self.read_size;
        let mut sequence = self.send_query(kind, 0, payload)?;
        let mut answer = None;
        while answer.is_none() {
            let received = self.receive(|message| {
                if message.sequence == sequence {
                    answer = Some(match refusal(&message) {
                        Some(refusal) => Err(refusal.into_error("read", object())),
                        None => parse(message.payload),
                    });
                }
                Ok(())
            });
            match received {
                // The reply was truncated: repeat the request with the larger buffer.
                Err(Error::Decode { .. }) if answer.is_none() && self.read_size > read_size => {
                    read_size = self.read_size;
                    sequence = self.send_query(kind, 0, payload)?;
                }
                outcome => outcome?,
            }
        }
        match answer {
            Some(Err(error)) if error.is_not_found() => Ok(None),
            answer => answer.transpose(),
        }
    }

    /// Lists all objects; starts again if they changed in the meantime (`NLM_F_DUMP_INTR`). `parse`
    /// gets the type and the payload of each message, and returns `None` to leave it out. `what`
    /// names the objects in errors.
    pub fn dump<T>(
        &mut self,
        kind: u16,
        payload: &[u8],
        what: &'static str,
        mut parse: impl FnMut(u16, &[u8]) -> Result<Option<T>>,
    ) -> Result<Vec<T>> {
        for _ in 0..DUMP_ATTEMPTS {
            let mut objects = Vec::new();
            let end = self.dump_once(kind, payload, what, &mut |kind, payload| {
                objects.extend(parse(kind, payload)?);
                Ok(())
            })?;
            if end == DumpEnd::Complete {
                return Ok(objects);
            }
        }
        Err(Error::DumpInterrupted(what))
    }

    /// Calls `each` with the type and the payload of each message of a dump, without storing them.
    /// Unlike `dump`, it does not start again if the objects change meanwhile (`NLM_F_DUMP_INTR`),
    /// so some may be missing or repeated.
    pub(crate) fn scan(
        &mut self,
        kind: u16,
        payload: &[u8],
        what: &'static str,
        mut each: impl FnMut(u16, &[u8]),
    ) -> Result<()> {
        // No datagram is truncated at this size.
        self.read_size = self.read_size.max(RECEIVE_BUFFER);
        self.dump_once(kind, payload, what, &mut |kind, payload| {
            each(kind, payload);
            Ok(())
        })?;
        Ok(())
    }

    /// Starts a dump and parses only its first message; `None` if there are no objects or the
    /// kernel refuses. The socket can't start another dump afterwards.
    pub(crate) fn start_of_dump<T>(
        &mut self,
        kind: u16,
        payload: &[u8],
        parse: impl Fn(&[u8]) -> Result<T>,
    ) -> Result<Option<T>> {
        self.send_query(kind, NLM_F_DUMP, payload)?;
        let mut first = None;
        self.receive(|message| {
            if first.is_none() && !matches!(message.kind, NLMSG_DONE | NLMSG_ERROR) {
                first = Some(parse(message.payload)?);
            }
            Ok(())
        })?;
        Ok(first)
    }

    /// Lists the objects once, and calls `each` with the type and the payload of each message.
    fn dump_once(
        &mut self,
        kind: u16,
        payload: &[u8],
        what: &'static str,
        each: &mut dyn FnMut(u16, &[u8]) -> Result<()>,
    ) -> Result<DumpEnd> {
        let read_size = self.read_size;
        let sequence = self.send_query(kind, NLM_F_DUMP, payload)?;
        let mut end = DumpEnd::Complete;
        let mut done = false;
        // Return a parse error only after the whole dump has been read. Otherwise the rest would be
        // mistaken for the reply to the next request.
        let mut failure = None;
        while !done {
            let received = self.receive(|message| {
                if message.sequence != sequence {
                    return Ok(());
                }
                if message.flags & NLM_F_DUMP_INTR != 0 {
                    end = DumpEnd::Interrupted;
                }
                match message.kind {
                    NLMSG_DONE | NLMSG_ERROR => {
                        done = true;
                        if let Some(refusal) = refusal(&message) {
                            failure = Some(refusal.into_error("list", what.to_owned()));
                        }
                    }
                    kind => {
                        if let Err(error) = each(kind, message.payload) {
                            failure.get_or_insert(error);
                        }
                    }
                }
                Ok(())
            });
            match received {
                // A datagram was truncated: read the rest, then let the caller repeat the dump with
                // the larger buffer.
                Err(Error::Decode { .. }) if self.read_size > read_size => {
                    end = DumpEnd::Interrupted
                }
                outcome => outcome?,
            }
        }
        match failure {
            Some(error) => Err(error),
            None => Ok(end),
        }
    }

    pub(crate) fn port_id(&self) -> Result<u32> {
        let mut address = netlink_sys::SocketAddr::new(0, 0);
        let read = self.socket.get_address(&mut address);
        read.map_err(Error::io("read the address of a netlink socket"))?;
        Ok(address.port_number())
    }

    /// Calls `each` with the pending messages of a non-blocking socket, up to [`MAX_DRAINED`]
    /// datagrams.
    pub(crate) fn drain(&mut self, each: &mut dyn FnMut(Received)) -> Result<()> {
        for _ in 0..MAX_DRAINED {
            let received = self.receive(|message| {
                each(Received::Message(message));
                Ok(())
            });
            if let Err(error) = received {
                match error.errno() {
                    // Nothing is pending.
                    Some(Errno::EAGAIN) => return Ok(()),
                    Some(Errno::ENOBUFS) => each(Received::Overrun),
                    _ => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Joins a multicast group; [`Socket::receive`] returns its events.
    pub(crate) fn subscribe(&mut self, group: u32) -> Result<()> {
        // A truncated event cannot be requested again, so even the first read gets the full buffer.
        self.read_size = RECEIVE_BUFFER;
        self.socket
            .add_membership(group)
            .map_err(Error::io("subscribe to kernel events"))
    }

    /// Stops the kernel from reporting overruns. After a reported one, the next request would
    /// discard the unread messages.
    pub(crate) fn ignore_overruns(&self) -> Result<()> {
        self.socket
            .set_no_enobufs(true)
            .map_err(Error::io("configure a netlink socket"))
    }

    /// Sizes the buffer for messages that carry a maximum-length IP packet, which exceed 64 KiB
    /// with their headers.
    pub(crate) fn size_buffer_for_packets(&mut self) {
        self.read_size = 2 * RECEIVE_BUFFER;
    }

    /// Sets the size of the receive queue in bytes. In a user namespace, `net.core.rmem_max` limits
    /// it.
    pub(crate) fn set_queue_size(&self, size: usize) {
        let forced = setsockopt(&self.socket, RcvBufForce, &size);
        if forced.is_err() {
            // Forcing needs `CAP_NET_ADMIN` on the host. If this fails, too, the socket works with
            // the default size.
            let _ = setsockopt(&self.socket, RcvBuf, &size);
        }
    }

    /// Makes [`Socket::receive`] return `EAGAIN` instead of blocking.
    pub(crate) fn set_non_blocking(&self) -> Result<()> {
        self.socket
            .set_non_blocking(true)
            .map_err(Error::io("make a netlink socket non-blocking"))
    }

    /// Reserves `count` sequence numbers and returns the first one.
    pub(crate) fn reserve_sequence_numbers(&mut self, count: u32) -> u32 {
        let first = self.sequence.wrapping_add(1);
        self.sequence = self.sequence.wrapping_add(count);
        first
    }

    /// Sends one request that asks for no acknowledgement, and returns its sequence number.
    fn send_query(&mut self, kind: u16, flags: u16, payload: &[u8]) -> Result<u32> {
        self.sequence = self.sequence.wrapping_add(1);
        let mut bytes = Vec::with_capacity(HEADER_LENGTH + payload.len());
        push_message(
            &mut bytes,
            kind,
            flags | NLM_F_REQUEST,
            self.sequence,
            payload,
        );
        self.send(&bytes)?;
        Ok(self.sequence)
    }

    /// Sends messages that [`push_message`] encoded. Enlarges the send buffer if a transaction does
    /// not fit.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> Result<()> {
        // After an overrun, the kernel would drop the replies to these messages until the queue is
        // empty.
        if self.overrun {
            self.overrun = false;
            self.discard_unread();
        }
        let mut buffer_size = 0;
        loop {
            match self.socket.send(bytes, 0) {
                Ok(_) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if is_too_long(&error) && buffer_size < bytes.len() => {
                    buffer_size = bytes.len();
                    // If the buffer cannot grow, the next attempt returns `EMSGSIZE` to the caller.
                    let _ = setsockopt(&self.socket, SndBufForce, &buffer_size);
                }
                Err(error) => return Err(Error::io("send to the kernel by netlink")(error)),
            }
        }
    }

    /// Reads and discards all unread replies.
    fn discard_unread(&mut self) {
        loop {
            self.buffer.clear();
            let read = self.socket.recv(&mut self.buffer, nix::libc::MSG_DONTWAIT);
            // `EAGAIN` means that the queue is empty. A persistent error will show up again on the
            // next request.
            if read.is_err() {
                return;
            }
        }
    }

    /// Reads one datagram, blocking, and calls `each` with each of its messages.
    pub(crate) fn receive(&mut self, mut each: impl FnMut(Incoming) -> Result<()>) -> Result<()> {
        self.buffer.clear();
        self.buffer.reserve(self.read_size);
        // MSG_TRUNC: return the real length of the datagram.
        let length = loop {
            match self.socket.recv(&mut self.buffer, nix::libc::MSG_TRUNC) {
                Ok(length) => break length,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.overrun |= error.raw_os_error() == Some(Errno::ENOBUFS as i32);
                    return Err(Error::io("read from the kernel by netlink")(error));
                }
            }
        };
        // The datagrams are large, so use the full buffer from now on. If this one was truncated,
        // the caller repeats its request.
        if length > self.read_size / 2 {
            self.read_size = self.read_size.max(RECEIVE_BUFFER).max(length);
        }
        if length > self.buffer.len() {
            return Err(malformed(format!(
                "a datagram of {length} bytes is longer than any the kernel should send"
            )));
        }
        let mut rest = self.buffer.as_slice();
        while !rest.is_empty() {
            let (message, behind) = split_message(rest)?;
            if message.kind == NLMSG_OVERRUN {
                return Err(malformed("messages were lost".to_owned()));
            }
            each(message)?;
            rest = behind;
        }
        Ok(())
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn is_too_long(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::EMSGSIZE as i32)
}

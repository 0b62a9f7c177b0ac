//! A *conversation* is a series of TCP connections with the same ports, or a UDP flow.
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSliceMut, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::LazyLock;

use lab::{Random, Result, Space};
use nix::libc::{AF_UNSPEC, EINPROGRESS, MSG_NOSIGNAL, sockaddr_in};
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrIn, SockaddrStorage, connect, recvmsg, setsockopt,
    sockopt,
};
use socket2::{Domain, Socket, Type};

use super::lockstep::{self, Outcome, Patience};
use super::pick;
use super::twins::{Testbed, Twins};
use crate::fast_path::history::pattern;

const MAX_TCP_BITS: usize = 19;
/// The longest datagrams have three fragments.
const MAX_UDP_BITS: usize = 12;
const DISCARD_PORT: u16 = 9;
static CONTENT: LazyLock<Vec<u8>> = LazyLock::new(|| pattern(1 << MAX_TCP_BITS));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Tcp,
    Udp,
}

#[derive(Clone, Debug)]
pub struct Flow {
    pub protocol: Protocol,
    /// The containers, indexed by [`Side`].
    pub containers: [&'static str; 2],
    pub client_port: u16,
    pub destination: SocketAddr,
    /// Differs from `destination` if the client uses a published port.
    pub listener: SocketAddr,
    /// `None` leaves the default, and TTLs are not compared.
    pub client_ttl: Option<u32>,
}

#[derive(Clone, Copy, Debug)]
pub enum Side {
    Client,
    Server,
}

impl Side {
    pub fn draw(random: &mut Random) -> Self {
        pick(random, [Self::Client, Self::Server])
    }

    fn peer(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Operation {
    Open,
    /// Connects while the server's port is closed.
    Knock,
    /// The side sends this many bytes, and its peer sends them back.
    Exchange(Side, usize),
    /// The side sends this many bytes and a FIN.
    HalfClose(Side, usize),
    /// Like `HalfClose`, for the second side, which also waits for the last ACK.
    Close(Side, usize),
    /// The side's socket disappears. Its peer learns that from a RST or an ICMP error.
    Abort(Side),
}

impl Operation {
    /// Draws all operations of a conversation.
    pub fn draw_course(random: &mut Random, protocol: Protocol) -> VecDeque<Self> {
        if random.one_in(10) {
            return [Self::Knock].into();
        }
        let mut course = VecDeque::from([Self::Open]);
        let bits = match protocol {
            Protocol::Tcp => MAX_TCP_BITS,
            Protocol::Udp => MAX_UDP_BITS,
        };
        for _ in 0..random.below(4) {
            course.push_back(Self::Exchange(Side::draw(random), random.size(bits)));
        }
        let side = Side::draw(random);
        if protocol == Protocol::Udp || random.one_in(3) {
            course.push_back(Self::Abort(side));
        } else {
            // The last bytes fit into one segment, so they arrive even if a rule drops the ACKs.
            course.push_back(Self::HalfClose(side, random.below(2) * 500));
            let close = Self::Close(side.peer(), random.below(2) * 500);
            course.push_back(pick(random, [close, close, Self::Abort(side.peer())]));
        }
        if protocol == Protocol::Tcp && random.one_in(3) {
            course.extend(Self::draw_course(random, protocol));
        }
        course
    }
}

/// What a container can tell about a packet. It omits the port, which NAT may choose at random.
#[derive(Debug, PartialEq, Eq)]
pub struct Arrival {
    source: IpAddr,
    /// Only for UDP.
    ttl: Option<i32>,
}

/// A conversation on both twins.
pub struct Conversation {
    pub flow: Flow,
    /// The remaining operations.
    pub course: VecDeque<Operation>,
    /// Whether both sides can send.
    pub is_established: bool,
    twins: [Ends; 2],
}

impl Conversation {
    pub fn new(flow: Flow, course: VecDeque<Operation>, twins: &Twins) -> Self {
        let ends = |testbed: &Testbed| Ends {
            spaces: flow.containers.map(|name| testbed.space(name).clone()),
            sockets: [None, None],
        };
        Self {
            twins: twins.testbeds.each_ref().map(ends),
            flow,
            course,
            is_established: false,
        }
    }

    /// Fails if the twins differ. An error that they have in common ends the conversation.
    pub fn perform(&mut self, operation: Operation) -> Result<Outcome<Vec<Arrival>>> {
        let flow = &self.flow;
        let outcome = lockstep::compare(self.twins.each_mut(), |ends, patience| {
            match flow.protocol {
                Protocol::Tcp => ends.perform_tcp(flow, operation, patience),
                Protocol::Udp => ends.perform_udp(flow, operation, patience),
            }
        })?;
        self.is_established =
            outcome.is_ok() && matches!(operation, Operation::Open | Operation::Exchange(..));
        if outcome.is_err() {
            self.course.clear();
        }
        Ok(outcome)
    }
}

/// The two ends of a conversation on one twin, indexed by [`Side`].
struct Ends {
    spaces: [Space; 2],
    sockets: [Option<Endpoint>; 2],
}

impl Ends {
    fn perform_tcp(
        &mut self,
        flow: &Flow,
        operation: Operation,
        patience: &Patience,
    ) -> io::Result<Vec<Arrival>> {
        let mut arrivals = Vec::new();
        match operation {
            Operation::Open => {
                let listener = self.bind(Side::Server, flow)?;
                listener.0.listen(1)?;
                self.connect_tcp(flow, patience)?;
                let (server, source) = patience.until(|| listener.0.accept())?;
                server.set_nonblocking(true)?;
                self.sockets[Side::Server as usize] = Some(Endpoint(server));
                let source = source.as_socket().unwrap().ip();
                arrivals.push(Arrival { source, ttl: None });
            }
            Operation::Knock => self.connect_tcp(flow, patience)?,
            Operation::Exchange(side, length) => {
                self.transfer(side, length, patience)?;
                self.transfer(side.peer(), length, patience)?;
            }
            Operation::HalfClose(side, length) => self.half_close(side, length, patience)?,
            Operation::Close(side, length) => {
                self.half_close(side, length, patience)?;
                patience.until(|| ready_if(self.end(side).is_closed()?))?;
            }
            Operation::Abort(side) => {
                self.end(side).disconnect()?;
                patience.until(|| ready_if(self.end(side.peer()).0.peer_addr().is_err()))?;
            }
        }
        // Delayed ACKs would race with the next event.
        for end in self.sockets.iter().flatten() {
            end.0.set_tcp_quickack(true)?;
        }
        Ok(arrivals)
    }

    fn connect_tcp(&mut self, flow: &Flow, patience: &Patience) -> io::Result<()> {
        self.connect(flow)?;
        let client = &self.end(Side::Client).0;
        patience.until(|| match client.take_error()? {
            Some(error) => Err(error),
            None => ready_if(client.peer_addr().is_ok()),
        })
    }

    /// Fails with `InvalidData` if other bytes arrive.
    fn transfer(&self, side: Side, length: usize, patience: &Patience) -> io::Result<()> {
        let (sender, mut receiver) = (self.end(side), &self.end(side.peer()).0);
        let mut unsent = &CONTENT[..length];
        let mut received = vec![0; length];
        let mut offset = 0;
        while offset < length {
            let count = patience.until(|| {
                sender.is_closed()?;
                if !unsent.is_empty() {
                    match sender.0.send_with_flags(unsent, MSG_NOSIGNAL) {
                        Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                        result => unsent = &unsent[result?..],
                    }
                }
                receiver.read(&mut received[offset..])
            })?;
            if count == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            offset += count;
        }
        verify(&received, length)
    }

    fn half_close(&self, side: Side, length: usize, patience: &Patience) -> io::Result<()> {
        self.transfer(side, length, patience)?;
        self.end(side).0.shutdown(Shutdown::Write)?;
        let mut receiver = &self.end(side.peer()).0;
        let mut rest = [0];
        let count = patience.until(|| receiver.read(&mut rest))?;
        verify(&rest[..count], 0)
    }

    fn perform_udp(
        &mut self,
        flow: &Flow,
        operation: Operation,
        patience: &Patience,
    ) -> io::Result<Vec<Arrival>> {
        let (side, length) = match operation {
            Operation::Open => {
                self.sockets[Side::Server as usize] = Some(self.bind(Side::Server, flow)?);
                self.connect(flow)?;
                (Side::Client, 1)
            }
            Operation::Exchange(side, length) => (side, length),
            Operation::Knock => {
                self.connect(flow)?;
                return self.provoke_error(Side::Client, patience);
            }
            Operation::Abort(side) => {
                self.sockets[side as usize] = None;
                return self.provoke_error(side.peer(), patience);
            }
            Operation::HalfClose(..) | Operation::Close(..) => unreachable!("UDP has no FIN"),
        };
        let pass = |side| self.pass_datagram(side, length, patience);
        [side, side.peer()].into_iter().map(pass).collect()
    }

    fn pass_datagram(&self, side: Side, length: usize, patience: &Patience) -> io::Result<Arrival> {
        let (sender, receiver) = (&self.end(side).0, self.end(side.peer()));
        sender.send(&CONTENT[..length])?;
        let (source, ttl) = patience.until(|| match sender.take_error()? {
            Some(error) => Err(error),
            None => receiver.receive_datagram(length),
        })?;
        // The server leaves its port to other conversations.
        if receiver.0.peer_addr().is_err() {
            connect(receiver.0.as_raw_fd(), &source)?;
        }
        let source = receiver.0.peer_addr()?.as_socket().unwrap().ip();
        Ok(Arrival { source, ttl })
    }

    fn provoke_error(&self, side: Side, patience: &Patience) -> io::Result<Vec<Arrival>> {
        let socket = &self.end(side).0;
        socket.send(&CONTENT[..1])?;
        patience.until(|| Err(socket.take_error()?.unwrap_or(ErrorKind::WouldBlock.into())))
    }

    fn connect(&mut self, flow: &Flow) -> io::Result<()> {
        self.sockets[Side::Client as usize] = None;
        let client = self.bind(Side::Client, flow)?;
        match (flow.client_ttl, flow.destination) {
            (Some(ttl), SocketAddr::V4(_)) => client.0.set_ttl_v4(ttl)?,
            (Some(ttl), SocketAddr::V6(_)) => client.0.set_unicast_hops_v6(ttl)?,
            (None, _) => {}
        }
        match client.0.connect(&flow.destination.into()) {
            Err(error) if error.raw_os_error() == Some(EINPROGRESS) => {}
            result => result?,
        }
        self.sockets[Side::Client as usize] = Some(client);
        Ok(())
    }

    fn bind(&self, side: Side, flow: &Flow) -> io::Result<Endpoint> {
        let address = match (side, flow.listener) {
            (Side::Server, address) => address,
            (Side::Client, SocketAddr::V4(_)) => (Ipv4Addr::UNSPECIFIED, flow.client_port).into(),
            (Side::Client, SocketAddr::V6(_)) => (Ipv6Addr::UNSPECIFIED, flow.client_port).into(),
        };
        let kind = match flow.protocol {
            Protocol::Tcp => Type::STREAM,
            Protocol::Udp => Type::DGRAM,
        };
        let create = || Socket::new(Domain::for_address(address), kind.nonblocking(), None);
        let socket = self.spaces[side as usize].run(create)?;
        socket.set_reuse_address(true)?;
        match (flow.protocol, address) {
            (Protocol::Tcp, _) => socket.set_tcp_nodelay(true)?,
            (Protocol::Udp, _) if flow.client_ttl.is_none() => {}
            (Protocol::Udp, SocketAddr::V4(_)) => setsockopt(&socket, sockopt::Ipv4RecvTtl, &true)?,
            (Protocol::Udp, SocketAddr::V6(_)) => socket.set_recv_hoplimit_v6(true)?,
        }
        socket.bind(&address.into())?;
        Ok(Endpoint(socket))
    }

    fn end(&self, side: Side) -> &Endpoint {
        self.sockets[side as usize].as_ref().unwrap()
    }
}

/// A socket that stops sending and receiving as soon as it is dropped, without a packet. Closing it
/// is not enough: another thread may be spawning a child process, which holds a copy of every
/// descriptor until it calls exec.
struct Endpoint(Socket);

impl Drop for Endpoint {
    fn drop(&mut self) {
        if self.0.r#type().unwrap() == Type::STREAM {
            // A listener refuses the repair mode, and does not need it.
            setsockopt(&self.0, sockopt::TcpRepair, &1).ok();
            self.disconnect().unwrap();
        } else {
            let peer = self.0.peer_addr().or_else(|_| self.0.local_addr()).unwrap();
            let nobody = SocketAddr::new(peer.as_socket().unwrap().ip(), DISCARD_PORT);
            // This fails if the container has lost the address, so that nothing arrives anyway.
            self.0.connect(&nobody.into()).ok();
        }
    }
}

impl Endpoint {
    /// Aborts a TCP connection with a RST, or silently in the repair mode.
    fn disconnect(&self) -> io::Result<()> {
        let unspecified = SockaddrIn::from(sockaddr_in {
            sin_family: AF_UNSPEC as u16,
            ..*SockaddrIn::new(0, 0, 0, 0, 0).as_ref()
        });
        Ok(connect(self.0.as_raw_fd(), &unspecified)?)
    }

    /// Whether the TCP connection has ended. Fails if it was reset.
    fn is_closed(&self) -> io::Result<bool> {
        if self.0.peer_addr().is_ok() {
            return Ok(false);
        }
        self.0.take_error()?.map_or(Ok(true), Err)
    }

    /// Returns the datagram's source and TTL.
    fn receive_datagram(&self, length: usize) -> io::Result<(SockaddrStorage, Option<i32>)> {
        let mut received = vec![0; length + 1];
        let mut control = nix::cmsg_space!(i32);
        let mut slices = [IoSliceMut::new(&mut received)];
        let descriptor = self.0.as_raw_fd();
        let message = recvmsg(
            descriptor,
            &mut slices,
            Some(&mut control),
            MsgFlags::empty(),
        )?;
        let ttl = message.cmsgs()?.find_map(|item| match item {
            ControlMessageOwned::Ipv4Ttl(ttl) | ControlMessageOwned::Ipv6HopLimit(ttl) => Some(ttl),
            _ => None,
        });
        let (source, count) = (message.address.unwrap(), message.bytes);
        verify(&received[..count], length)?;
        Ok((source, ttl))
    }
}

fn ready_if(is_ready: bool) -> io::Result<()> {
    is_ready.then_some(()).ok_or(ErrorKind::WouldBlock.into())
}

fn verify(received: &[u8], length: usize) -> io::Result<()> {
    let is_intact = received == &CONTENT[..length];
    is_intact.then_some(()).ok_or(ErrorKind::InvalidData.into())
}

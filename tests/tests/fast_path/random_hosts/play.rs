//! Sends one planned flow through a testbed, and writes a log of what the parties see.
//!
//! After each step, the log gets the datagrams that the sockets have received, the headers on the link of each party, and the routers that the
//! first node has used. The round trips that keep a flow on the fast path are not in the log, since their number depends on timing.
use std::collections::BTreeSet;
use std::io::{ErrorKind, Read};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;

use anyhow::{Context, bail, ensure};
use lab::Result;
use lab::probe::uninterrupted;
use nix::errno::Errno;
use nix::sys::socket::{
    self, AddressFamily, SockFlag, SockType, SockaddrStorage, setsockopt, sockopt,
};

use super::flows::{
    Burst, Connection, Course, Datagram, End, Family, Form, Oddity, Party, PlannedFlow, Step,
};
use super::frames::{Addressing, Frame, IpPacket, MacAddress, craft};
use super::shape::{Admission, Shape};
use super::testbed::{DISCARD_PORT, Station, Testbed};
use crate::fast_path::traffic::{ROUND_TRIPS, RoundTrips, Streams, TIMEOUT};

/// The payload of [`RoundTrips`]. A rule that lets one of them pass lets all pass.
const ROUND_TRIP_PAYLOAD: [u8; Datagram::ORDINARY.length] = [7; Datagram::ORDINARY.length];
/// Enough to renew the records of a flow, and for its packets to skip the host end of a pod's link.
const REFRESHING_ROUND_TRIPS: usize = 8;
/// Each byte of a datagram is its number. The numbers start after that of the round trips.
const FIRST_NUMBER: u8 = 10;
/// A longer payload can exceed the MTU of a route.
const ALWAYS_FITS: usize = 1200;
const SEGMENTS: usize = 3;
const IMPERSONATIONS: usize = 3;
const SOCKET_BUFFER: usize = 4 << 20;
const UNKNOWN_MAC: MacAddress = [0x02, 0, 0, 0, 0, 0x99];

pub struct Player<'a> {
    testbed: &'a Testbed<'a>,
    shape: &'a Shape,
    flow: &'a PlannedFlow,
    admission: Admission,
    /// The position of the current step, which begins each line of the log.
    step: usize,
    next_number: u8,
    log: Vec<String>,
}

impl<'a> Player<'a> {
    pub fn new(
        testbed: &'a Testbed<'a>,
        shape: &'a Shape,
        flow: &'a PlannedFlow,
        admission: Admission,
    ) -> Self {
        Self {
            testbed,
            shape,
            flow,
            admission,
            step: 0,
            next_number: FIRST_NUMBER,
            log: Vec::new(),
        }
    }

    /// Returns the log.
    pub fn play(mut self) -> Result<Vec<String>> {
        self.resolve_neighbours()?;
        match &self.flow.course {
            Course::Udp(steps) => self.play_udp(steps)?,
            Course::Tcp(connection) => self.play_tcp(connection)?,
        }
        Ok(self.log)
    }

    /// Fills the neighbour tables and those of the bridges on the way. Packets that wait for a neighbour can be overtaken, and a bridge
    /// copies a frame for an unknown MAC to all pods.
    fn resolve_neighbours(&self) -> Result {
        let client = self.flow.socket_address(End::Client).ip();
        let server = self.flow.socket_address(End::Server).ip();
        let target = self.flow.target().ip();
        // The Service is a way to the gateway, which packets for a neighbour do not take.
        let service = self.flow.family.select("10.96.0.1", "fd96::1");
        for (end, own, peer) in [(End::Client, client, server), (End::Server, server, client)] {
            let socket = self.station(end).space.run(|| UdpSocket::bind((own, 0)))?;
            // A pod's `lo` is down, so it cannot send to itself.
            for address in [peer, target, service]
                .into_iter()
                .filter(|address| *address != own)
            {
                socket.send_to(&[], (address, DISCARD_PORT))?;
            }
        }
        self.settle()?;
        self.discard_frames()
    }

    fn play_udp(&mut self, steps: &[Step]) -> Result {
        let mut sockets = UdpEnds {
            client: self.bind_udp(End::Client)?,
            server: Some(self.bind_udp(End::Server)?),
            target: self.flow.target(),
            seen_client: None,
            is_busy: false,
        };
        for (position, step) in steps.iter().enumerate() {
            self.step = position;
            if sockets.is_busy {
                self.refresh(&sockets)?;
            }
            match step {
                Step::BecomeBusy => self.become_busy(&mut sockets)?,
                Step::Send(burst) => self.send_burst(&sockets, burst)?,
                Step::Impersonate => self.impersonate(&sockets)?,
                Step::CloseServer => {
                    sockets.server = None;
                    sockets.is_busy = false;
                }
            }
            self.observe_udp(&mut sockets)?;
        }
        Ok(())
    }

    /// The socket is not connected, so that the hash of its packets is not random, and no ICMP error fails a later call.
    fn bind_udp(&self, end: End) -> Result<UdpSocket> {
        let address = self.flow.socket_address(end);
        let socket = self.station(end).space.run(|| UdpSocket::bind(address))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        setsockopt(&socket, sockopt::RcvBufForce, &SOCKET_BUFFER)?;
        setsockopt(&socket, sockopt::SndBufForce, &SOCKET_BUFFER)?;
        Ok(socket)
    }

    fn become_busy(&mut self, sockets: &mut UdpEnds) -> Result {
        for sender in [End::Client, End::Server] {
            self.send_datagram(sockets, sender, Datagram::ORDINARY, &ROUND_TRIP_PAYLOAD)?;
            let arrivals = self.observe_udp(sockets)?;
            if arrivals == 0 {
                return Ok(());
            }
        }
        sockets.is_busy = true;
        self.wait_for_admission(sockets)?;
        self.discard_frames()
    }

    fn wait_for_admission(&self, connection: &impl RoundTrips) -> Result {
        let node = &self.testbed.member().node;
        let make_busy =
            || (0..ROUND_TRIPS).try_for_each(|_| connection.round_trip(&ROUND_TRIP_PAYLOAD));
        match self.admission {
            Admission::Disabled => connection.round_trip(&ROUND_TRIP_PAYLOAD),
            Admission::Prevented => make_busy(),
            Admission::Possible => {
                make_busy()?;
                // The daemon examines busy flows in order, so it has decided about this one when it has admitted a later one.
                self.testbed.control_flow()?.wait_until_fast(node)
            }
            Admission::Required => connection.wait_until_fast(node),
        }
    }

    fn refresh(&self, sockets: &UdpEnds) -> Result {
        for socket in sockets.server.iter().chain([&sockets.client]) {
            configure(socket, self.flow.family, Datagram::ORDINARY)?;
        }
        for _ in 0..REFRESHING_ROUND_TRIPS {
            sockets.round_trip(&ROUND_TRIP_PAYLOAD)?;
        }
        self.discard_frames()
    }

    fn send_burst(&mut self, sockets: &UdpEnds, burst: &Burst) -> Result {
        let gate = self.testbed.gate(self.flow.party(burst.sender));
        if burst.is_gated {
            gate.close()?;
        }
        for datagram in &burst.datagrams {
            let payload = self.next_payload(*datagram);
            self.send_datagram(sockets, burst.sender, *datagram, &payload)?;
            // An error with a lower MTU changes how the sender treats the next datagram.
            if datagram.length > ALWAYS_FITS {
                self.settle()?;
            }
        }
        if burst.is_gated {
            gate.open()?;
        }
        Ok(())
    }

    fn next_payload(&mut self, datagram: Datagram) -> Vec<u8> {
        let count = if datagram.form == Form::Segments {
            SEGMENTS
        } else {
            1
        };
        let payload = vec![self.next_number; count * datagram.length];
        self.next_number += 1;
        payload
    }

    /// Does nothing for a server that is closed, or knows no client.
    fn send_datagram(
        &mut self,
        sockets: &UdpEnds,
        sender: End,
        datagram: Datagram,
        payload: &[u8],
    ) -> Result {
        let Some((socket, destination)) = sockets.socket_and_peer(sender) else {
            return Ok(());
        };
        if let Form::Crafted(oddity) = datagram.form {
            let mut addressing = self.addressing(sender, destination);
            match oddity {
                Oddity::ForgedSourceMac => addressing.source_mac = UNKNOWN_MAC,
                Oddity::UnknownDestinationMac => addressing.destination_mac = UNKNOWN_MAC,
                Oddity::ForgedSourceAddress => addressing
                    .source
                    .set_ip(self.flow.family.select("10.32.1.99", "fd32:0:0:1::99")),
                Oddity::Options | Oddity::NoChecksum => {}
            }
            return self
                .station(sender)
                .tap
                .send(&craft(&addressing, datagram, payload)?);
        }
        configure(socket, self.flow.family, datagram)?;
        // For example, the sender's kernel refuses segments above a path MTU that it has learned.
        if let Err(error) = socket.send_to(payload, destination) {
            self.note(format!(
                "{sender:?} cannot send datagram {}: {error}",
                payload[0]
            ));
        }
        Ok(())
    }

    /// The addresses that the kernel of the sender would use.
    fn addressing(&self, sender: End, destination: SocketAddr) -> Addressing {
        let station = self.station(sender);
        let mut destination_mac = station.gateway_mac;
        if self.flow.party(sender).is_on_first_node() {
            for party in [Party::Local, Party::Neighbour] {
                if party.address(self.flow.family) == destination.ip() {
                    destination_mac = self.testbed.stations[&party].mac;
                }
            }
        }
        Addressing {
            source_mac: station.mac,
            destination_mac,
            source: self.flow.socket_address(sender),
            destination,
        }
    }

    /// The forger runs on the processor to which RPS moves the genuine frames, so both meet the same variables of the programs.
    fn impersonate(&mut self, sockets: &UdpEnds) -> Result {
        let forger = &self.testbed.stations[&Party::Neighbour];
        let addressing = self.addressing(End::Client, sockets.target);
        for _ in 0..IMPERSONATIONS {
            let forged = craft(
                &addressing,
                Datagram::ORDINARY,
                &self.next_payload(Datagram::ORDINARY),
            )?;
            self.testbed
                .processors
                .run_on_other(|| forger.tap.send(&forged))?;
            let payload = self.next_payload(Datagram::ORDINARY);
            self.send_datagram(sockets, End::Client, Datagram::ORDINARY, &payload)?;
            self.settle()?;
        }
        Ok(())
    }

    /// Logs what has arrived since the last call. Returns the number of datagrams that the sockets have received.
    fn observe_udp(&mut self, sockets: &mut UdpEnds) -> Result<usize> {
        self.settle()?;
        let mut arrivals = 0;
        if let Some(server) = &sockets.server {
            let sources = self.log_datagrams(End::Server, server)?;
            arrivals += sources.len();
            sockets.seen_client = sockets.seen_client.or(sources.first().copied());
        }
        arrivals += self.log_datagrams(End::Client, &sockets.client)?.len();
        self.log_headers()?;
        self.log_routers()?;
        Ok(arrivals)
    }

    /// Empties the socket. Returns the source of each datagram.
    fn log_datagrams(&mut self, receiver: End, socket: &UdpSocket) -> Result<Vec<SocketAddr>> {
        let mut sources = Vec::new();
        let mut buffer = [0; 8192];
        socket.set_nonblocking(true)?;
        loop {
            let (length, source) = match socket.recv_from(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                received => received?,
            };
            let mut numbers = buffer[..length].to_vec();
            numbers.dedup();
            self.note(format!(
                "{receiver:?} reads datagram {numbers:?} of {length} bytes from {source}"
            ));
            sources.push(source);
        }
        socket.set_nonblocking(false)?;
        Ok(sources)
    }

    /// Logs the frames of the flow on the link of each party. Equal ones count once, because it is no difference where a packet with several
    /// segments is split. Only UDP datagrams keep their order: errors come from several hosts, and TCP depends on timing.
    fn log_headers(&mut self) -> Result {
        for (party, station) in &self.testbed.stations {
            let mut ordered = Vec::new();
            let mut unordered = BTreeSet::new();
            for bytes in station.tap.take_frames()? {
                let Some(frame) = Frame::parse(&bytes) else {
                    continue;
                };
                let packet = &frame.packet;
                let is_error = packet
                    .quoted()
                    .is_some_and(|quoted| self.is_of_flow(&quoted));
                // No other traffic has fragments.
                if !is_error && !self.is_of_flow(packet) && !packet.is_later_fragment() {
                    continue;
                }
                let source = self.testbed.name_of(frame.source_mac);
                let destination = self.testbed.name_of(frame.destination_mac);
                let line = format!("{party:?} sees {source} > {destination}, {packet}");
                if is_error || matches!(self.flow.course, Course::Tcp(_)) {
                    unordered.insert(line);
                } else {
                    ordered.push(line);
                }
            }
            ordered.dedup();
            for line in ordered.into_iter().chain(unordered) {
                self.note(line);
            }
        }
        Ok(())
    }

    /// Logs to whom the first node has sent the flow's packets. Only for UDP: the hash of a TCP connection is random.
    fn log_routers(&mut self) -> Result {
        let mut next_hops = BTreeSet::new();
        for bytes in self.testbed.wire.take_frames()? {
            let Some(frame) = Frame::parse(&bytes) else {
                continue;
            };
            let packet = frame.packet.without_vxlan();
            if packet.is_some_and(|packet| self.is_of_flow(&packet)) {
                next_hops.insert(self.testbed.name_of(frame.destination_mac));
            }
        }
        if !next_hops.is_empty() {
            self.note(format!("the node sends to {next_hops:?}"));
        }
        Ok(())
    }

    fn is_of_flow(&self, packet: &IpPacket<'_>) -> bool {
        let mut ports = packet.ports().into_iter().flatten();
        ports.any(|port| self.flow.has_port(port))
    }

    fn play_tcp(&mut self, connection: &Connection) -> Result {
        let streams = self.connect(connection)?;
        if let Some(streams) = &streams {
            self.step += 1;
            if connection.is_busy {
                self.wait_for_admission(streams)?;
            }
            for (sender, length) in &connection.transfers {
                let bytes: Vec<u8> = (0..*length)
                    .map(|position| (position % 251) as u8)
                    .collect();
                let side = match sender {
                    End::Client => 0,
                    End::Server => 1,
                };
                streams.transfer(side, &bytes, 1)?;
            }
            let [client, server] = &streams.0;
            close_direction(client, server)?;
            close_direction(server, client)?;
            self.settle()?;
            self.log_headers()?;
        }
        Ok(())
    }

    /// Returns the connection if the first attempt establishes it. The log shows a refusal as the packet that reports it, since the
    /// result of `connect` depends on whether that packet arrives before the call returns.
    fn connect(&mut self, connection: &Connection) -> Result<Option<Streams>> {
        let mut listener = None;
        if connection.has_listener {
            let address = self.flow.socket_address(End::Server);
            listener = Some(
                self.station(End::Server)
                    .space
                    .run(|| TcpListener::bind(address))?,
            );
        }
        let client = self.start_connecting()?;
        self.settle()?;
        self.log_headers()?;
        // Only a connected socket has a peer.
        let (Some(listener), Ok(_)) = (listener, client.peer_addr()) else {
            self.note("no connection".to_owned());
            return Ok(None);
        };
        listener.set_nonblocking(true)?;
        let (server, source) = listener.accept().context("only the client is connected")?;
        self.note(format!("the server accepts {source}"));
        let ends = [client, server];
        for end in &ends {
            end.set_nonblocking(false)?;
            end.set_nodelay(true)?;
            end.set_read_timeout(Some(TIMEOUT))?;
            end.set_write_timeout(Some(TIMEOUT))?;
        }
        Ok(Some(Streams(ends)))
    }

    fn start_connecting(&self) -> Result<TcpStream> {
        let family = match self.flow.family {
            Family::Ipv4 => AddressFamily::Inet,
            Family::Ipv6 => AddressFamily::Inet6,
        };
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let space = &self.station(End::Client).space;
        let client = space.run(|| socket::socket(family, SockType::Stream, flags, None))?;
        socket::bind(
            client.as_raw_fd(),
            &SockaddrStorage::from(self.flow.socket_address(End::Client)),
        )?;
        match socket::connect(
            client.as_raw_fd(),
            &SockaddrStorage::from(self.flow.target()),
        ) {
            // The answer can arrive during the call.
            Ok(())
            | Err(Errno::EINPROGRESS | Errno::ECONNREFUSED | Errno::EHOSTUNREACH | Errno::EACCES) => {
                Ok(client.into())
            }
            Err(errno) => bail!("cannot connect: {errno}"),
        }
    }

    /// Waits until no packet is on its way.
    fn settle(&self) -> Result {
        if self.shape.steers_packets {
            self.testbed.processors.drain_both()
        } else {
            self.testbed.processors.drain_current()
        }
    }

    fn discard_frames(&self) -> Result {
        for station in self.testbed.stations.values() {
            station.tap.take_frames()?;
        }
        self.testbed.wire.take_frames().map(drop)
    }

    fn station(&self, end: End) -> &'a Station {
        &self.testbed.stations[&self.flow.party(end)]
    }

    fn note(&mut self, line: String) {
        self.log.push(format!("step {}: {line}", self.step));
    }
}

/// The sockets of a UDP flow.
struct UdpEnds {
    client: UdpSocket,
    /// `None` after it was closed.
    server: Option<UdpSocket>,
    target: SocketAddr,
    /// The source of the first datagram that the server has received.
    seen_client: Option<SocketAddr>,
    /// Whether round trips work, and keep the flow on the fast path.
    is_busy: bool,
}

impl UdpEnds {
    fn socket_and_peer(&self, sender: End) -> Option<(&UdpSocket, SocketAddr)> {
        match sender {
            End::Client => Some((&self.client, self.target)),
            End::Server => self.server.as_ref().zip(self.seen_client),
        }
    }
}

impl RoundTrips for UdpEnds {
    fn round_trip(&self, bytes: &[u8]) -> Result {
        let (server, seen_client) = self
            .socket_and_peer(End::Server)
            .context("the server cannot answer")?;
        let mut buffer = vec![0; bytes.len()];
        self.client.send_to(bytes, self.target)?;
        uninterrupted(|| server.recv(&mut buffer)).context("no request")?;
        server.send_to(&buffer, seen_client)?;
        uninterrupted(|| self.client.recv(&mut buffer)).context("no echo")?;
        ensure!(buffer == bytes, "the echo differs");
        Ok(())
    }
}

/// Sets the options with which a socket sends such a datagram.
fn configure(socket: &UdpSocket, family: Family, datagram: Datagram) -> Result {
    let hop_limit = i32::from(datagram.hop_limit);
    let class = i32::from(datagram.class);
    match family {
        Family::Ipv4 => {
            setsockopt(socket, sockopt::Ipv4Ttl, &hop_limit)?;
            setsockopt(socket, sockopt::Ipv4Tos, &class)?;
        }
        Family::Ipv6 => {
            setsockopt(socket, sockopt::Ipv6Ttl, &hop_limit)?;
            setsockopt(socket, sockopt::Ipv6TClass, &class)?;
        }
    }
    let segment_length = if datagram.form == Form::Segments {
        datagram.length
    } else {
        0
    };
    Ok(setsockopt(
        socket,
        sockopt::UdpGsoSegment,
        &segment_length.try_into()?,
    )?)
}

/// Ends one direction of a connection, and waits until the receiver knows it.
fn close_direction(sender: &TcpStream, mut receiver: &TcpStream) -> Result {
    sender.shutdown(Shutdown::Write)?;
    let length = uninterrupted(|| receiver.read(&mut [0]))?;
    ensure!(length == 0, "data instead of the end of the stream");
    Ok(())
}

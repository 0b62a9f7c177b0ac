//! Sends one planned flow through a testbed, and writes a log of what the parties see.
//!
//! After each step, the log gets the datagrams that the sockets have received, the headers on the
//! link of each party, and the routers that the first node has used. The round trips that keep a
//! flow on the fast path are not in the log, since their number depends on timing.
use std::collections::{BTreeMap, BTreeSet};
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
    Burst, Connection, Course, Datagram, End, Family, Form, NEW_FLOW_PORTS, NewFlowDatagram,
    Oddity, Party, PlannedFlow, Step,
};
use super::frames::{Addressing, Frame, IpPacket, UNKNOWN_MAC, craft};
use super::shape::{Offload, Shape};
use super::testbed::{DISCARD_PORT, Station, Testbed};
use crate::fast_path::traffic::{ROUND_TRIPS, RoundTrips, Streams, TIMEOUT};

/// The payload of [`RoundTrips`]. A rule that lets one of them pass lets all pass.
const ROUND_TRIP_PAYLOAD: [u8; Datagram::ORDINARY.length] = [7; Datagram::ORDINARY.length];
/// Enough to renew the records of a flow.
const REFRESHING_ROUND_TRIPS: usize = 8;
/// Each byte of a datagram is its number. The numbers start after that of the round trips.
const FIRST_NUMBER: u8 = 10;
/// A longer payload can exceed the MTU of a route.
const ALWAYS_FITS: usize = 1200;
const SEGMENTS: usize = 3;
const IMPERSONATIONS: usize = 3;
const SOCKET_BUFFER: usize = 4 << 20;

/// Whether a log shows the order of frames.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Compared,
    Ignored,
}

pub struct Player<'a> {
    testbed: &'a Testbed<'a>,
    shape: &'a Shape,
    flow: &'a PlannedFlow,
    offload: Offload,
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
        offload: Offload,
    ) -> Self {
        Self {
            testbed,
            shape,
            flow,
            offload,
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

    /// Fills the neighbour tables and those of the bridges on the way. Packets that wait for a
    /// neighbour can be overtaken, and a bridge copies a frame for an unknown MAC to all pods.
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
            client: self.bind_udp(End::Client, self.flow.socket_address(End::Client).port())?,
            server: Some(self.bind_udp(End::Server, self.flow.port)?),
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
                Step::StartFlows(datagrams) => self.start_flows(&sockets, datagrams)?,
                Step::SendDamaged(end) => self.send_damaged(&sockets, *end)?,
                Step::CloseServer => {
                    sockets.server = None;
                    sockets.is_busy = false;
                }
            }
            self.observe_udp(&mut sockets)?;
        }
        Ok(())
    }

    /// The socket is not connected, so that the hash of its packets is not random, and no ICMP
    /// error fails a later call.
    fn bind_udp(&self, end: End, port: u16) -> Result<UdpSocket> {
        let address = (self.flow.socket_address(end).ip(), port);
        let socket = self.station(end).space.run(|| UdpSocket::bind(address))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        setsockopt(&socket, sockopt::RcvBufForce, &SOCKET_BUFFER)?;
        setsockopt(&socket, sockopt::SndBufForce, &SOCKET_BUFFER)?;
        Ok(socket)
    }

    fn become_busy(&mut self, sockets: &mut UdpEnds) -> Result {
        for end in [End::Client, End::Server] {
            if let Some(sender) = sockets.sender(end) {
                self.send_datagram(sender, Datagram::ORDINARY, &ROUND_TRIP_PAYLOAD)?;
            }
            let arrivals = self.observe_udp(sockets)?;
            if arrivals == 0 {
                return Ok(());
            }
        }
        sockets.is_busy = true;
        self.wait_for_offload(sockets)?;
        self.discard_frames()
    }

    fn wait_for_offload(&self, connection: &impl RoundTrips) -> Result {
        let node = &self.testbed.member().node;
        let make_busy =
            || (0..ROUND_TRIPS).try_for_each(|_| connection.round_trip(&ROUND_TRIP_PAYLOAD));
        match self.offload {
            Offload::Unneeded => connection.round_trip(&ROUND_TRIP_PAYLOAD),
            Offload::Prevented => make_busy(),
            Offload::Possible => {
                make_busy()?;
                // The daemon examines busy flows in order, so it has decided about this one when it
                // has offloaded a later one.
                self.testbed.control_flow()?.wait_until_fast(node)
            }
            Offload::Required => connection.wait_until_fast(node),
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
        let Some(sender) = sockets.sender(burst.sender) else {
            return Ok(());
        };
        let send_all = |player: &mut Self| {
            burst
                .datagrams
                .iter()
                .try_for_each(|datagram| player.send_numbered(sender, *datagram))
        };
        if burst.is_gated {
            self.send_as_batch(burst.sender, send_all)
        } else {
            send_all(self)
        }
    }

    /// The log has the order of the datagrams within each new flow, since different flows may
    /// overtake each other.
    fn start_flows(&mut self, sockets: &UdpEnds, datagrams: &[NewFlowDatagram]) -> Result {
        let mut clients = BTreeMap::new();
        for port in NEW_FLOW_PORTS {
            clients.insert(port, self.bind_udp(End::Client, port)?);
        }
        self.send_as_batch(End::Client, |player| {
            for NewFlowDatagram {
                source_port,
                datagram,
            } in datagrams
            {
                let sender = Sender {
                    socket: &clients[source_port],
                    ..sockets.client_as_sender()
                };
                player.send_numbered(sender, *datagram)?;
            }
            Ok(())
        })?;
        self.settle()?;
        if let Some(server) = &sockets.server {
            let mut arrivals = take_arrivals(server)?;
            arrivals.sort_by_key(|arrival| arrival.source);
            self.log_arrivals(End::Server, &arrivals);
        }
        self.log_headers(Order::Ignored)
    }

    /// Holds back what `send` sends from this end, so that the first node gets it at once, unless
    /// the slow path would then reorder it.
    fn send_as_batch(&mut self, end: End, send: impl FnOnce(&mut Self) -> Result) -> Result {
        if self.shape.reorders_batches {
            return send(self);
        }
        let gate = self.testbed.gate(self.flow.party(end));
        gate.close()?;
        send(self)?;
        gate.open()
    }

    fn send_numbered(&mut self, sender: Sender<'_>, datagram: Datagram) -> Result {
        let payload = self.next_payload(datagram);
        self.send_datagram(sender, datagram, &payload)?;
        // An error with a lower MTU changes how the sender treats the next datagram.
        if datagram.length > ALWAYS_FITS {
            self.settle()?;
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

    fn send_datagram(&mut self, sender: Sender<'_>, datagram: Datagram, payload: &[u8]) -> Result {
        if matches!(datagram.form, Form::Crafted(_)) {
            let frame = craft(self.addressing(sender)?, datagram, payload)?;
            return self.station(sender.end).tap.send(&frame);
        }
        configure(sender.socket, self.flow.family, datagram)?;
        // For example, the sender's kernel refuses segments above a path MTU that it has learned.
        if let Err(error) = sender.socket.send_to(payload, sender.destination) {
            self.note(format!(
                "{:?} cannot send datagram {}: {error}",
                sender.end, payload[0]
            ));
        }
        Ok(())
    }

    /// The addresses that the kernel of the sender would use.
    fn addressing(&self, sender: Sender<'_>) -> Result<Addressing> {
        let station = self.station(sender.end);
        let mut destination_mac = station.gateway_mac;
        if self.flow.party(sender.end).is_on_first_node() {
            for party in [Party::Local, Party::Neighbour] {
                if party.address(self.flow.family) == sender.destination.ip() {
                    destination_mac = self.testbed.stations[&party].mac;
                }
            }
        }
        Ok(Addressing {
            source_mac: station.mac,
            destination_mac,
            source: sender.socket.local_addr()?,
            destination: sender.destination,
        })
    }

    /// The forger runs on the processor to which RPS moves the genuine frames, so both meet the
    /// same variables of the programs.
    fn impersonate(&mut self, sockets: &UdpEnds) -> Result {
        let forger = &self.testbed.stations[&Party::Neighbour];
        let client = sockets.client_as_sender();
        let addressing = self.addressing(client)?;
        for _ in 0..IMPERSONATIONS {
            let forged = craft(
                addressing,
                Datagram::ORDINARY,
                &self.next_payload(Datagram::ORDINARY),
            )?;
            self.testbed
                .processors
                .run_on_other(|| forger.tap.send(&forged))?;
            self.send_numbered(client, Datagram::ORDINARY)?;
            self.settle()?;
        }
        Ok(())
    }

    /// Except for its damage, each frame equals those that the programs have recorded. An intact
    /// one renews the record. The frames of the far pod test the third node.
    fn send_damaged(&mut self, sockets: &UdpEnds, end: End) -> Result {
        let Some(sender) = sockets.sender(end) else {
            return Ok(());
        };
        let mut tap = &self.station(end).tap;
        let mut addressing = self.addressing(sender)?;
        let mut datagram = Datagram::ORDINARY;
        let switch = &self.testbed.switch;
        if let Some(last_hop) = switch.last_hops.get(&self.flow.party(end)) {
            tap = &switch.tap;
            addressing.source_mac = *last_hop;
            addressing.destination_mac = switch.first_node_mac;
            datagram.hop_limit -= 1;
        }
        for oddity in [Oddity::WrongHeaderChecksum, Oddity::UnknownDestinationMac] {
            for form in [Form::Crafted(oddity), Form::Ordinary] {
                datagram.form = form;
                tap.send(&craft(addressing, datagram, &self.next_payload(datagram))?)?;
                self.settle()?;
            }
        }
        Ok(())
    }

    /// Logs what has arrived since the last call. Returns the number of datagrams that the sockets
    /// have received.
    fn observe_udp(&mut self, sockets: &mut UdpEnds) -> Result<usize> {
        self.settle()?;
        let mut requests = Vec::new();
        if let Some(server) = &sockets.server {
            requests = take_arrivals(server)?;
        }
        if sockets.seen_client.is_none() {
            sockets.seen_client = requests.first().map(|request| request.source);
        }
        let replies = take_arrivals(&sockets.client)?;
        self.log_arrivals(End::Server, &requests);
        self.log_arrivals(End::Client, &replies);
        self.log_headers(Order::Compared)?;
        self.log_routers()?;
        Ok(requests.len() + replies.len())
    }

    fn log_arrivals(&mut self, receiver: End, arrivals: &[Arrival]) {
        for Arrival {
            source,
            length,
            numbers,
        } in arrivals
        {
            self.note(format!(
                "{receiver:?} reads datagram {numbers:?} of {length} bytes from {source}"
            ));
        }
    }

    /// Logs the frames of the flow on the link of each party. Equal ones count once, because it is
    /// no difference where a packet with several segments is split. The order of errors is ignored,
    /// because they come from several hosts.
    fn log_headers(&mut self, order: Order) -> Result {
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
                // The bridge floods a frame for an unknown MAC, whereas the fast path may spare the
                // pods that it is not meant for.
                if frame.destination_mac == UNKNOWN_MAC
                    && packet.destination != party.address(self.flow.family)
                {
                    continue;
                }
                let source = self.testbed.name_of(frame.source_mac);
                let destination = self.testbed.name_of(frame.destination_mac);
                let line = format!("{party:?} sees {source} > {destination}, {packet}");
                if is_error || order == Order::Ignored {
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

    /// Logs to whom the first node has sent the flow's packets. Only for UDP: the hash of a TCP
    /// connection is random.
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

    /// The order of the segments depends on timing.
    fn play_tcp(&mut self, connection: &Connection) -> Result {
        let streams = self.connect(connection)?;
        if let Some(streams) = &streams {
            self.step += 1;
            if connection.is_busy {
                self.wait_for_offload(streams)?;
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
            self.settle()?;
            self.log_headers(Order::Ignored)?;
            // The frames of the end are not logged: on a busy machine a FIN is repeated, and a
            // closed socket answers with a RST.
            let [client, server] = &streams.0;
            close_direction(client, server)?;
            close_direction(server, client)?;
        }
        Ok(())
    }

    /// Returns the connection if the first attempt establishes it. The log shows a refusal as the
    /// packet that reports it, since the result of `connect` depends on whether that packet arrives
    /// before the call returns.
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
        self.log_headers(Order::Ignored)?;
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
    /// `None` for a server that is closed, or knows no client.
    fn sender(&self, end: End) -> Option<Sender<'_>> {
        match end {
            End::Client => Some(self.client_as_sender()),
            End::Server => Some(Sender {
                end,
                socket: self.server.as_ref()?,
                destination: self.seen_client?,
            }),
        }
    }

    fn client_as_sender(&self) -> Sender<'_> {
        Sender {
            end: End::Client,
            socket: &self.client,
            destination: self.target,
        }
    }
}

impl RoundTrips for UdpEnds {
    fn round_trip(&self, bytes: &[u8]) -> Result {
        let server = self
            .sender(End::Server)
            .context("the server cannot answer")?;
        let mut buffer = vec![0; bytes.len()];
        self.client.send_to(bytes, self.target)?;
        uninterrupted(|| server.socket.recv(&mut buffer)).context("no request")?;
        server.socket.send_to(&buffer, server.destination)?;
        uninterrupted(|| self.client.recv(&mut buffer)).context("no echo")?;
        ensure!(buffer == bytes, "the echo differs");
        Ok(())
    }
}

/// A socket of one end, and the address to which it sends.
#[derive(Clone, Copy)]
struct Sender<'a> {
    end: End,
    socket: &'a UdpSocket,
    destination: SocketAddr,
}

/// A datagram that a socket has received.
struct Arrival {
    source: SocketAddr,
    length: usize,
    /// Its bytes without repetitions: only its number, unless it was corrupted.
    numbers: Vec<u8>,
}

/// Empties the socket.
fn take_arrivals(socket: &UdpSocket) -> Result<Vec<Arrival>> {
    let mut arrivals = Vec::new();
    let mut buffer = [0; 8192];
    socket.set_nonblocking(true)?;
    loop {
        let (length, source) = match socket.recv_from(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            received => received?,
        };
        let mut numbers = buffer[..length].to_vec();
        numbers.dedup();
        arrivals.push(Arrival {
            source,
            length,
            numbers,
        });
    }
    socket.set_nonblocking(false)?;
    Ok(arrivals)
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

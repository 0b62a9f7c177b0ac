//! Inspects a server that runs on this host: its listening sockets, and the firewall in its network
//! namespace.

use std::io;
use std::net::{IpAddr, SocketAddr};

use foreign_rules::{FilterHook, FirstPacket, TCP};
use local_node::packet_filter::{self, Filter, ForeignChain, Program};
use netlink::netns::Netns;
use netlink::{Handle, nft};
use procfs::net::{TcpNetEntries, TcpNetEntry, TcpState};
use procfs::{FromReadSI, current_system_info};

use crate::trace::lookup::{TraceEnd, run_in};
use crate::trace::result::{Hop, LinkNetns, Trace};

/// The node itself or one of its pods.
pub struct LocalServer {
    /// The destination after a Service's translation.
    pub address: SocketAddr,
    /// `None` for the node.
    netns: Option<Netns>,
    /// The sockets on the destination port, whatever their address.
    listeners: Vec<TcpNetEntry>,
}

impl LocalServer {
    /// `None` if the server is elsewhere, is one of several backends, or cannot be inspected.
    pub fn find(trace: &Trace, to: SocketAddr) -> Option<Self> {
        let address = match &trace.service {
            None => to,
            Some(service) if service.backends.len() == 1 => service.backends[0].address,
            Some(_) => return None,
        };
        let mut links = trace.hops.iter().filter_map(|hop| hop.link);
        let netns = if links.any(|link| link.netns == LinkNetns::DestinationPod) {
            Some(TraceEnd::at(address.ip()).netns?)
        } else if Handle::new().ok()?.route_to(address.ip()).ok()??.local {
            None
        } else {
            return None;
        };
        let listeners = run_in(netns.as_ref(), || listeners(address.port())).ok()?;
        Some(Self {
            address,
            netns,
            listeners,
        })
    }

    pub fn is_pod(&self) -> bool {
        self.netns.is_some()
    }

    /// The `place` to use in the server's hops.
    pub fn place(&self) -> &'static str {
        if self.is_pod() { "pod" } else { "node" }
    }

    pub fn listening_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.listeners.iter().map(|socket| socket.local_address)
    }

    /// Whether a socket certainly listens on the destination address.
    pub fn listens(&self) -> bool {
        let wanted = self.address.ip();
        self.listening_addresses().any(|listening| {
            let ip = listening.ip().to_canonical();
            ip == wanted || (ip.is_unspecified() && ip.is_ipv4() == wanted.is_ipv4())
        })
    }

    /// Like [`Self::listens`], but `[::]` also counts for IPv4: procfs hides `IPV6_V6ONLY`.
    pub fn may_listen(&self) -> bool {
        let is_any = |listening: SocketAddr| listening.is_ipv6() && listening.ip().is_unspecified();
        self.listens() || self.listening_addresses().any(is_any)
    }

    /// The number of connections waiting for accept(2).
    pub fn backlog(&self) -> u32 {
        self.listeners.iter().map(|socket| socket.rx_queue).sum()
    }

    /// The chains that refuse the SYN on its way to the socket, with definite refusals first. If
    /// the rules cannot be read, the result is empty and the cause just goes unnamed.
    pub fn refusing_chains(&self, trace: &Trace) -> Vec<ForeignChain> {
        // `FirstPacket` cannot describe the node's packets to itself, which use loopback.
        if !self.is_pod() && !trace.starts_in_pod() {
            return Vec::new();
        }
        let read = || read_refusing_chains(trace.src, self.address).map_err(io::Error::other);
        let mut chains = run_in(self.netns.as_ref(), read).unwrap_or_default();
        chains.sort_by_key(|chain| chain.refusal.has_exceptions);
        chains
    }

    /// The hop at which `chain` loses the packet.
    pub fn firewall_hop(&self, chain: &ForeignChain) -> Hop {
        let port = self.address.port();
        let command = match chain.filter() {
            Filter::Ufw => "ufw status numbered".to_owned(),
            Filter::Firewalld => "firewall-cmd --list-all-zones".to_owned(),
            Filter::Other(Program::Iptables(program)) => format!("{program} -S"),
            Filter::Other(Program::Nftables(chain)) => format!("nft list chain {chain}"),
        };
        let owner = if self.is_pod() { "server" } else { "host" };
        let verb = if chain.refusal.has_exceptions {
            "probably refuses"
        } else {
            "refuses"
        };
        Hop::new(self.place(), chain.to_string(), "").lost(
            format!("{} {verb} connections to port {port}", chain.rule()),
            format!("allow the port in the {owner}'s firewall; `{command}` lists its rules"),
        )
    }
}

/// The listening sockets with this port in the calling thread's network namespace.
fn listeners(port: u16) -> io::Result<Vec<TcpNetEntry>> {
    let read = |table| {
        let path = format!("/proc/thread-self/net/{table}");
        TcpNetEntries::from_file(path, current_system_info()).map(|entries| entries.0)
    };
    let mut sockets = read("tcp").map_err(io::Error::other)?;
    // A kernel without IPv6 lacks this table.
    sockets.extend(read("tcp6").unwrap_or_default());
    sockets
        .retain(|socket| socket.state == TcpState::Listen && socket.local_address.port() == port);
    Ok(sockets)
}

fn read_refusing_chains(source: IpAddr, to: SocketAddr) -> netlink::Result<Vec<ForeignChain>> {
    let packet = FirstPacket {
        source,
        destination: to.ip(),
        input: packet_filter::interface_to(&mut Handle::new()?, source),
        output: None,
        protocol: TCP,
        port: Some(to.port()),
    };
    let mut nft = nft::Handle::new()?;
    let mut chains = packet_filter::refusing_chains(&mut nft, FilterHook::Prerouting, &packet)?;
    chains.extend(packet_filter::refusing_chains(
        &mut nft,
        FilterHook::Input,
        &packet,
    )?);
    Ok(chains)
}

//! Detects whether a new node is behind NAT or a firewall, and whether other nodes can still reach
//! it. To find out, the new node asks the issuer to send a datagram to each of the new node's
//! ports.
//!
//! `Admission::translated` is set if a NAT router changed the source address of the new node's
//! first connection to the issuer.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use base::{IpFamily, Protocol};
use futures_util::future::join_all;
use gossip::transit::is_private;
use itertools::Itertools;
use netlink::{Handle, sysctl};
use node_api::Problem;
use node_api::config::{Config, PublicAddress};
use node_api::tunnels::EncryptionMode;
use tokio::net::UdpSocket;
use tokio::time::timeout;
use tracing::debug;

use super::client::{Introduction, IssuerSession, problem};
use super::families;
use super::messages::Admission;
use super::token::Token;
use crate::overlay::underlay::Underlay;
use crate::system::port_holder::bind_error;
use crate::system::random::random;

/// How many times each datagram is sent, in case of loss.
const COPIES: usize = 3;
/// How long the new node waits for the datagrams after the issuer's reply. The issuer sends them
/// before it replies.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Determines the value of `public_address` for a new node with this configuration.
///
/// # Errors
/// If this host has no route to enough electors, if the other nodes could not reach it, or if the
/// test cannot be completed.
pub async fn find_public_address(
    token: &Token,
    admission: &Admission,
    config: &Config,
    mode: EncryptionMode,
) -> Result<Option<PublicAddress>, Problem> {
    families::check_electors(config, mode)?;
    let address = match &config.public_address {
        None => survey(token, admission, config, mode).await?,
        given => given.clone(),
    };
    if address == Some(PublicAddress::Hidden) && !has_ipv6() {
        return Err(problem(
            "this host is behind NAT, so it needs IPv6 inside the tunnels, but IPv6 is disabled",
            "run `sysctl -w net.ipv6.conf.default.disable_ipv6=0`; your network does not need IPv6",
        ));
    }
    Ok(address)
}

/// Whether new interfaces get IPv6. A kernel without IPv6 lacks the sysctl, so an error means no.
fn has_ipv6() -> bool {
    sysctl::get("net/ipv6/conf/default/disable_ipv6").is_ok_and(|value| value == "0")
}

/// Finds the value of `public_address` by tests: `None` if the host needs none, `Auto` if others
/// can dial it at the address that they see, and `Hidden` if they cannot.
async fn survey(
    token: &Token,
    admission: &Admission,
    config: &Config,
    mode: EncryptionMode,
) -> Result<Option<PublicAddress>, Problem> {
    if let Some(connection) = admission.connection
        && connection.dialed.is_ipv6()
        && admission.translated.is_none()
    {
        survey_firewall(token, admission, config, mode, connection.dialed).await
    } else {
        survey_nat(token, admission, config, mode).await
    }
}

/// The survey for a host that reached `issuer` over IPv6. Routers don't translate IPv6, but most of
/// them block unsolicited inbound traffic.
async fn survey_firewall(
    token: &Token,
    admission: &Admission,
    config: &Config,
    mode: EncryptionMode,
    issuer: IpAddr,
) -> Result<Option<PublicAddress>, Problem> {
    if can_hide(config, mode) {
        let found = dial_back(token, &[issuer], &mode.public_ports(config, issuer)).await;
        let is_filtered = found.is_some_and(|found| !found.closed.is_empty());
        if is_filtered {
            return Ok(Some(PublicAddress::Hidden));
        }
    }
    Ok(needs_ipv6(token, admission, config)?.then_some(PublicAddress::Auto))
}

/// The survey for a host that may be behind NAT. Checks whether its router translates addresses and
/// forwards the node's ports.
async fn survey_nat(
    token: &Token,
    admission: &Admission,
    config: &Config,
    mode: EncryptionMode,
) -> Result<Option<PublicAddress>, Problem> {
    let has_relays = can_hide(config, mode);
    // If the host shares a site with an issuer behind NAT, only a connection to the issuer's public
    // address goes through the router.
    let addresses = if admission.translated.is_some() {
        token.candidates().await
    } else {
        token.public_addresses().await
    };
    // The first connection was not translated, and the issuer has no public address to test
    // against.
    let Some(first) = addresses.first() else {
        return Ok(None);
    };
    let ports = mode.public_ports(config, admission.translated.unwrap_or(*first));
    let Some(found) = dial_back(token, &addresses, &ports).await else {
        return match admission.translated {
            // The host is in the issuer's site, whose router may not support hairpin NAT. We
            // couldn't verify any port forwarding, so treat the host as hidden if the cluster
            // allows that.
            None => Ok(has_relays.then_some(PublicAddress::Hidden)),
            Some(_) => Err(problem(
                "the node that issued the token has stopped responding",
                "repeat the command",
            )),
        };
    };
    if !found.is_translated {
        return Ok(None);
    }
    if found.closed.is_empty() {
        return match found.untested {
            None => Ok(Some(PublicAddress::Auto)),
            Some(cause) => Err(problem(
                format!("this host is behind NAT, and its router cannot be tested: {cause}"),
                "stop that program, or choose with --public-address auto or none",
            )),
        };
    }
    // The router does not forward all ports.
    match admission.translated {
        _ if has_relays => Ok(Some(PublicAddress::Hidden)),
        // The host has reached the issuer without NAT, so it can still work within the issuer's
        // site.
        None => Ok(None),
        Some(public) => Err(problem(
            format!("this host is behind NAT at {public}, and the cluster has no relays"),
            format!(
                "forward UDP port {} to this host, or pass --public-address none, which needs WireGuard on all nodes",
                found.closed.iter().join(" and ")
            ),
        )),
    }
}

/// Whether a host that accepts no inbound connections may become a hidden node automatically. A
/// hidden node forces all nodes to start WireGuard, so in a cluster without tunnels we leave that
/// decision to the operator.
fn can_hide(config: &Config, mode: EncryptionMode) -> bool {
    mode.relayed_port(config).is_some() && !config.multicast
}

/// Whether this dual-stack host must be known by its IPv6 address, because it or the issuer has a
/// private IPv4 address.
fn needs_ipv6(token: &Token, admission: &Admission, config: &Config) -> Result<bool, Problem> {
    let own = Underlay::find(&mut Handle::new()?, config)?.endpoints;
    let mut addresses = own.iter().chain(&token.addresses);
    Ok(admission.is_by_global_ipv6()
        && own.iter().any(IpAddr::is_ipv4)
        && addresses.any(|ip| ip.is_ipv4() && is_private(*ip)))
}

/// The result of a dial-back test.
struct DialBack {
    /// Whether a router has translated the source of the connection.
    is_translated: bool,
    /// The ports that this host listened on but where no datagram arrived.
    closed: Vec<u16>,
    /// Why this host could not listen at a port.
    untested: Option<String>,
}

/// Listens on the UDP `ports`, and has the issuer send a datagram to each. `None` if the test
/// cannot be made, usually because the issuer does not answer at these addresses.
async fn dial_back(token: &Token, addresses: &[IpAddr], ports: &[u16]) -> Option<DialBack> {
    let session = IssuerSession::open(token, addresses)
        .await
        .inspect_err(|problem| debug!("cannot test the ports of this host: {problem}"))
        .ok()?;
    let mut sockets = Vec::new();
    let mut untested = None;
    for &port in ports {
        match UdpSocket::bind((session.connection.local, port)).await {
            Ok(socket) => sockets.push((port, socket)),
            Err(error) => untested = Some(bind_error(Protocol::Udp, port, &error)),
        }
    }
    let mut nonce: [u8; 16] = random()
        .inspect_err(|problem| debug!("cannot test the ports of this host: {problem}"))
        .ok()?;
    // The leading zero keeps another node behind the same router from taking this for a valid
    // datagram.
    nonce[0] = 0;
    // The issuer admits no node for this request, so it needs no node name.
    let answer = match session
        .ask(token, &Introduction::default(), Some(nonce))
        .await
    {
        Ok(Ok(answer)) => answer,
        Ok(Err(refusal)) => {
            debug!(
                ?refusal,
                "the issuer refuses to test the ports of this host"
            );
            return None;
        }
        Err(error) => {
            debug!(%error, "the issuer has not answered the request to test the ports");
            return None;
        }
    };
    let closed = sockets.iter().map(|(port, socket)| async move {
        match timeout(ARRIVAL_TIMEOUT, receive(socket, nonce)).await {
            Ok(Ok(())) => None,
            Ok(Err(error)) => {
                debug!(%error, port, "cannot receive the issuer's datagram");
                Some(*port)
            }
            Err(_elapsed) => Some(*port),
        }
    });
    Some(DialBack {
        is_translated: answer.translated.is_some(),
        closed: join_all(closed).await.into_iter().flatten().collect(),
        untested,
    })
}

/// Waits for the datagram that contains `nonce`.
async fn receive(socket: &UdpSocket, nonce: [u8; 16]) -> io::Result<()> {
    let mut bytes = [0; 16];
    while bytes != nonce {
        socket.recv(&mut bytes).await?;
    }
    Ok(())
}

/// The issuer's side: sends `nonce` to each port that the new node may test. Uses a fresh source
/// port, so that no existing NAT mapping lets the datagrams through.
pub(super) async fn send(config: &Config, to: IpAddr, nonce: &[u8; 16]) -> io::Result<()> {
    let socket = UdpSocket::bind((IpFamily::of(to).unspecified(), 0)).await?;
    let mut ports = vec![config.gossip_port, config.vxlan_port, config.wireguard_port];
    // Skip port 0, which is a valid value of `wireguard_port` while WireGuard is not in use.
    ports.retain(|port| *port != 0);
    for port in ports.repeat(COPIES) {
        socket.send_to(nonce, (to, port)).await?;
    }
    Ok(())
}

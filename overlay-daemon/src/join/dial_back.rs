//! Finds out whether a new node is behind NAT, and whether others can dial it there: the issuer sends a datagram to each of its ports.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use base::IpFamily;
use futures_util::future::join_all;
use itertools::Itertools;
use netlink::sysctl;
use node_api::Problem;
use node_api::config::{Config, PublicAddress};
use node_api::view::printable_name;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::client::{Session, problem};
use super::messages::Admission;
use super::token::Token;
use crate::system::random::random;

/// In case of losses.
const COPIES: usize = 3;
/// The datagrams are sent before the answer.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The value of `public_address` for a new node with this configuration, in a cluster that supports it.
///
/// # Errors
/// If the other nodes could not reach this one.
pub async fn find_public_address(
    token: &Token,
    admission: &Admission,
    config: &Config,
) -> Result<Option<PublicAddress>, Problem> {
    let address = match &config.public_address {
        None => survey(token, admission, config).await?,
        given => given.clone(),
    };
    let older = match &admission.older_nodes {
        Some(nodes) => nodes.iter().map(|name| printable_name(name)).join(", "),
        None => "the issuer of the token".into(),
    };
    if address.is_some() && !older.is_empty() {
        return Err(problem(
            format!(
                "this host is behind NAT, which the version of Heddle on {older} does not support"
            ),
            "upgrade all nodes first",
        ));
    }
    if address == Some(PublicAddress::Hidden)
        && !sysctl::get("net/ipv6/conf/default/disable_ipv6").is_ok_and(|value| value == "0")
    {
        return Err(problem(
            "this host is behind NAT, so it needs IPv6 inside the tunnels, but IPv6 is disabled",
            "run `sysctl -w net.ipv6.conf.default.disable_ipv6=0`; the network needs no IPv6",
        ));
    }
    Ok(address)
}

async fn survey(
    token: &Token,
    admission: &Admission,
    config: &Config,
) -> Result<Option<PublicAddress>, Problem> {
    // In the site of an issuer behind NAT, only a connection to its public address passes the router.
    let addresses = if admission.translated.is_some() {
        token.candidates().await
    } else {
        token.public_addresses().await
    };
    if addresses.is_empty() {
        return Ok(None);
    }
    let ports = config.public_ports();
    let closed = match closed_ports(token, &addresses, &ports).await {
        Some(Survey::NoNat) => return Ok(None),
        Some(Survey::Closed(closed)) if closed.is_empty() => return Ok(Some(PublicAddress::Auto)),
        Some(Survey::Closed(closed)) => closed,
        None => ports,
    };
    match admission.translated {
        _ if config.relayed_ports().is_some() => Ok(Some(PublicAddress::Hidden)),
        None => Ok(None),
        Some(public) => Err(problem(
            format!(
                "this host is behind NAT at {public}, and the cluster does not encrypt, so it has no relays"
            ),
            format!(
                "forward UDP port {} to this host, or create the cluster with `heddle init --encrypt`",
                closed.iter().join(" and ")
            ),
        )),
    }
}

enum Survey {
    NoNat,
    /// The ports at which no datagram has arrived.
    Closed(Vec<u16>),
}

/// `None` if the issuer does not answer at these addresses.
async fn closed_ports(token: &Token, addresses: &[IpAddr], ports: &[u16]) -> Option<Survey> {
    let session = Session::open(token, addresses).await.ok()?;
    let sockets = join_all(
        ports
            .iter()
            .map(|port| UdpSocket::bind((session.connection.local, *port))),
    )
    .await;
    // The leading zero is no valid datagram for another node behind the same router.
    let mut nonce: [u8; 16] = random().ok()?;
    nonce[0] = 0;
    if session
        .ask(token, "", Some(nonce))
        .await
        .ok()?
        .ok()?
        .translated
        .is_none()
    {
        return Some(Survey::NoNat);
    }
    let arrivals = join_all(
        sockets
            .into_iter()
            .map(|socket| timeout(ARRIVAL_TIMEOUT, receive(socket, nonce))),
    )
    .await;
    let closed = ports
        .iter()
        .zip(arrivals)
        .filter(|(_, arrival)| !matches!(arrival, Ok(Ok(()))));
    Some(Survey::Closed(closed.map(|(port, _)| *port).collect()))
}

async fn receive(socket: io::Result<UdpSocket>, nonce: [u8; 16]) -> io::Result<()> {
    let (socket, mut bytes) = (socket?, [0; 16]);
    while bytes != nonce {
        socket.recv(&mut bytes).await?;
    }
    Ok(())
}

/// The issuer's side. The source port is new, so that no earlier mapping of the router lets the datagrams pass.
pub(super) async fn send(config: &Config, to: IpAddr, nonce: &[u8; 16]) -> io::Result<()> {
    let any = IpFamily::of(to).choose(
        IpAddr::from(Ipv4Addr::UNSPECIFIED),
        Ipv6Addr::UNSPECIFIED.into(),
    );
    let socket = UdpSocket::bind((any, 0)).await?;
    for port in config.public_ports().repeat(COPIES) {
        socket.send_to(nonce, (to, port)).await?;
    }
    Ok(())
}

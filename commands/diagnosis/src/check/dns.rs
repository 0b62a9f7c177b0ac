//! Queries to the name servers that runtimes copy from the node into pods (resolv.conf(5)).

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use node_host::resolver_files::DNS_PORT;

use crate::addresses::connect_udp;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Resolvers also retry a query once.
const ATTEMPTS: u8 = 2;
const HEADER_LENGTH: usize = 12;
/// Asks for the name servers of the root zone. Every name server responds to this query, if only
/// with a refusal (RFC 1035, 4.1).
const QUERY: [u8; 17] = [
    b'h', b'd', // id
    1, 0, // a query, recursion desired
    0, 1, 0, 0, 0, 0, 0, 0, // one question
    0, 0, 2, 0, 1, // ".", NS, IN
];
/// The QR bit in the header's third byte.
const RESPONSE_FLAG: u8 = 0x80;
const MAX_RESPONSE_LENGTH: usize = 4_096;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot query the name server {0}: {1}")]
    Send(IpAddr, io::Error),
    #[error(
        "pods get no response from the name server {0}; check that it is running and that no firewall blocks it"
    )]
    NoResponse(IpAddr),
}

/// Returns the name servers in a resolv.conf, except loopback addresses, which pods cannot reach.
/// Like a resolver, we ignore invalid addresses. We also ignore scoped addresses, because the scope
/// refers to one of the node's interfaces.
pub fn servers(resolv_conf: &str) -> Vec<IpAddr> {
    cni::resolv_conf::parse(resolv_conf)
        .nameservers
        .iter()
        .filter_map(|address| address.parse::<IpAddr>().ok())
        .filter(|address| !address.is_loopback())
        .collect()
}

/// Sends a query from the calling thread's network namespace and returns the round-trip time.
pub fn query(server: IpAddr) -> Result<Duration, Error> {
    let failed = |error| Error::Send(server, error);
    let socket = connect_udp(server, DNS_PORT, RESPONSE_TIMEOUT).map_err(failed)?;
    let mut response = [0; MAX_RESPONSE_LENGTH];
    for _ in 0..ATTEMPTS {
        let start = Instant::now();
        socket.send(&QUERY).map_err(failed)?;
        // Whether it is a timeout or an ICMP error, this attempt got no response.
        let Ok(length) = socket.recv(&mut response) else {
            continue;
        };
        if is_response(&response[..length]) {
            return Ok(start.elapsed());
        }
    }
    Err(Error::NoResponse(server))
}

/// Whether a datagram is a response to [`QUERY`]. The first two bytes of a DNS message are its id.
fn is_response(datagram: &[u8]) -> bool {
    datagram.len() >= HEADER_LENGTH
        && datagram[..2] == QUERY[..2]
        && datagram[2] & RESPONSE_FLAG != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_invalid_name_servers_are_ignored() {
        let text = "# nameserver 10.0.0.1\nsearch x\nnameserver 127.0.0.53\nnameserver 10.0.0.2\nnameserver fd00::2\nnameserver\n";
        let expected: Vec<IpAddr> = ["10.0.0.2", "fd00::2"]
            .iter()
            .filter_map(|text| text.parse().ok())
            .collect();
        assert_eq!(servers(text), expected);
    }
}

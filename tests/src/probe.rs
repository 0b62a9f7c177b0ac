//! Reachability, latency, packet loss, throughput and packet capture between namespaces, without
//! external programs.
mod capture;
pub mod dns;
mod forbidden;
mod http;
mod icmp;
mod interruption;
mod loss;
mod packet;
mod sctp;
mod tap;
mod tcp;
mod throughput;
mod udp;

pub use capture::Capture;
pub use forbidden::Forbidden;
pub use http::{http_request, http_request_with_body};
pub use icmp::{Echo, ping, ping_within};
pub use interruption::uninterrupted;
pub use loss::{Loss, LossMeter};
pub use packet::{Packet, Vxlan};
pub use sctp::{SctpServer, exchange_sctp, sctp_socket};
pub use tap::Tap;
pub use tcp::{Exchange, TcpEcho, echo_byte, exchange, open_echo};
pub use throughput::transfer;
pub use udp::{UdpEcho, exchange_datagram};

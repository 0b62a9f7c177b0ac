//! The state of the sessions for the operator.

use std::io::ErrorKind;

use bgp::{BfdState, Failure, Session, State};
use ipnetwork::IpNetwork;
use jiff::Timestamp;

use crate::config::BgpPeer;
use crate::model::{Problem, Severity};
use crate::status::{About, BgpSession, Warning};

/// The announcements of this node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BgpState {
    /// The sessions, in the order of the configuration.
    pub sessions: Vec<BgpSession>,
    /// Why the addresses of Services are not announced.
    pub services_problem: Option<Problem>,
}

impl BgpSession {
    /// A session that has not started.
    pub fn new(peer: &BgpPeer) -> Self {
        Self {
            address: peer.address,
            asn: peer.asn,
            state: State::Idle,
            bfd: None,
            since: Timestamp::now(),
            prefixes: Vec::new(),
            received_routes: 0,
            last_error: None,
            remedy: None,
        }
    }

    /// Returns whether something has changed that concerns the operator.
    pub(super) fn update(
        &mut self,
        peer: &BgpPeer,
        session: &Session,
        bfd: Option<BfdState>,
    ) -> bool {
        self.received_routes = session.received();
        let failure = session.failure();
        let new = Self {
            state: session.state(),
            bfd,
            since: if self.is_established() == (session.state() == State::Established) {
                self.since
            } else {
                Timestamp::now()
            },
            prefixes: session.announced().keys().copied().collect(),
            last_error: failure.map(ToString::to_string),
            remedy: failure.map(|failure| remedy(failure, peer)),
            ..*self
        };
        let has_changed = new != *self;
        *self = new;
        has_changed
    }

    /// Whether the peer can have routes.
    pub fn is_established(&self) -> bool {
        self.state == State::Established
    }
}

fn remedy(failure: &Failure, peer: &BgpPeer) -> String {
    let address = peer.address;
    match failure {
        Failure::NotConnected(error) => match error.kind() {
            ErrorKind::TimedOut if peer.password.is_some() => format!(
                "compare \"password\" with that of {address}, and check that its TCP port 179 is open"
            ),
            ErrorKind::TimedOut => format!(
                "check that TCP port 179 of {address} is open, and whether it requires a password"
            ),
            ErrorKind::ConnectionRefused => {
                format!("start BGP on {address}, and configure this node as its neighbor")
            }
            ErrorKind::AddrNotAvailable => {
                "set \"source_address\" to an address of this node, or remove it".to_owned()
            }
            _ => format!("check the route to {address}"),
        },
        Failure::Lost(_) => format!("check the connection to {address}"),
        Failure::Closed => {
            format!("check that this node is configured as a neighbor of {address}, and its log")
        }
        Failure::Received(_) | Failure::Sent(_) => format!(
            "compare the AS numbers, the router id and the timers with the configuration of {address}, and read its log"
        ),
    }
}

impl BgpState {
    /// Sessions that are not established after an error, and routes that peers do not get.
    pub fn warnings(&self, pod_cidrs: &[IpNetwork]) -> Vec<Warning> {
        let warning = |text, remedy| Warning {
            about: About::Bgp,
            verdict: Severity::Error,
            text,
            remedy,
        };
        let without_bfd = self.sessions.iter();
        let without_bfd = without_bfd
            .filter(|session| session.is_established() && session.bfd == Some(BfdState::Down))
            .map(|BgpSession { address, .. }| {
                warning(
                    format!(
                        "{address} does not answer BFD packets: a lost connection is detected after the hold time only"
                    ),
                    format!(
                        "enable BFD for this node on {address}, or remove \"bfd_milliseconds\""
                    ),
                )
            });
        let warnings = self.sessions.iter().filter_map(|session| {
        let address = session.address;
        if !session.is_established() {
            let (error, remedy) = (session.last_error.as_ref()?, session.remedy.clone()?);
            let text = format!("no BGP session with {address}: {error}");
            return Some(warning(text, remedy));
        }
        let mut missing = pod_cidrs
            .iter()
            .filter(|cidr| !session.prefixes.contains(cidr));
        // After all prefixes were withdrawn, the node reports another problem.
        let missing = missing.next().filter(|_| !session.prefixes.is_empty())?;
        let text = format!(
            "{address} gets no route to {missing}: it does not accept routes of this address family, or the node has no such underlay address"
        );
        let family = if missing.is_ipv4() { "IPv4" } else { "IPv6" };
        let remedy = format!("enable {family} unicast for this node on {address}");
        Some(warning(text, remedy))
    });
        let services = self.services_problem.iter().map(|problem| {
            let text = format!(
                "the addresses of Services are not announced or not updated: {}",
                problem.cause
            );
            let remedy = problem.remedy.clone();
            warning(
                text,
                remedy.unwrap_or_else(|| "check the API server".into()),
            )
        });
        warnings.chain(without_bfd).chain(services).collect()
    }
}

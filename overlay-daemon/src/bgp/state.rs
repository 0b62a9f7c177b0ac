//! The state of the sessions for the operator.

use std::io::ErrorKind;

use base::IpFamily;
use bgp::{BfdState, Failure, Session, State};
use ipnetwork::IpNetwork;
use jiff::Timestamp;
use node_api::config::BgpPeer;
use node_api::status::{BgpSession, Warning};
use node_api::{Problem, Severity};

use super::ABOUT;

/// The announcements of this node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BgpState {
    /// The sessions, in the order of the configuration.
    pub sessions: Vec<BgpSession>,
    /// Why the addresses of Services are not announced.
    pub services_problem: Option<Problem>,
    /// Whether the routes are known, so that the sessions have started.
    pub has_started: bool,
}

/// Why an established session lacks routes.
pub(super) struct MissingRoutes {
    text: String,
    remedy: String,
}

/// Updates the status of a session. Returns whether something has changed that concerns the operator.
pub(super) fn update_status(
    status: &mut BgpSession,
    peer: &BgpPeer,
    session: &Session,
    bfd: Option<BfdState>,
    missing: Option<MissingRoutes>,
) -> bool {
    status.received_routes = session.received();
    let failure = session.failure();
    let (missing_routes, for_routes) = missing
        .map(|missing| (missing.text, missing.remedy))
        .unzip();
    let new = BgpSession {
        interface: status.interface.clone(),
        missing_routes,
        state: session.state(),
        bfd,
        since: if status.is_established() == (session.state() == State::Established) {
            status.since
        } else {
            Timestamp::now()
        },
        prefixes: session.announced().keys().copied().collect(),
        last_error: failure.map(ToString::to_string),
        remedy: for_routes.or_else(|| failure.map(|failure| remedy(failure, peer))),
        ..*status
    };
    let has_changed = new != *status;
    *status = new;
    has_changed
}

/// Compares the routes of a session with the prefixes that all peers should get.
pub(super) fn missing_routes(
    peer: &BgpPeer,
    session: &Session,
    prefixes: &[IpNetwork],
) -> Option<MissingRoutes> {
    if !session.has_announced() {
        return None;
    }
    let address = &peer.address;
    if prefixes.is_empty() {
        return Some(MissingRoutes {
            text: "gets no routes: this node has no pod CIDR, or cannot carry traffic".to_owned(),
            remedy: "correct the problems that `heddle status` shows".to_owned(),
        });
    }
    let prefix = prefixes
        .iter()
        .find(|prefix| !session.announced().contains_key(prefix))?;
    let family = if prefix.is_ipv4() { "IPv4" } else { "IPv6" };
    let (cause, remedy) = if session.families().contains(&IpFamily::of(prefix.ip())) {
        let alternative = if prefix.is_ipv4() {
            format!("enable extended next hops (RFC 8950) on {address}")
        } else {
            "use an IPv6 address of the router, which can be link-local".to_owned()
        };
        (
            format!("this node has no {family} address on the link to it"),
            format!("add such an address, or {alternative}"),
        )
    } else {
        (
            format!("it does not accept {family} routes in this session"),
            format!("enable {family} unicast for this node on {address}"),
        )
    };
    let text = format!("gets no route to {prefix}: {cause}");
    Some(MissingRoutes { text, remedy })
}

fn remedy(failure: &Failure, peer: &BgpPeer) -> String {
    let address = &peer.address;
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
            ErrorKind::NotFound => format!(
                "write the address as {}%NAME, with an interface that `ip link` shows",
                address.ip
            ),
            ErrorKind::AddrNotAvailable if peer.source_address.is_some() => {
                "set \"source_address\" to an address of this node, or remove it".to_owned()
            }
            _ => format!("check the route to {address}"),
        },
        Failure::Lost(_) => format!("check the connection to {address}"),
        Failure::AddressRemoved(_) => {
            format!("restore the address, or configure the new one as a neighbor of {address}")
        }
        Failure::Closed => {
            format!("check that this node is configured as a neighbor of {address}, and its log")
        }
        Failure::Received(_) | Failure::Sent(_) => format!(
            "compare the AS numbers, the router id and the timers with the configuration of {address}, and read its log"
        ),
    }
}

impl BgpState {
    /// Sessions that are not established, and routes that peers do not get.
    pub fn warnings(&self) -> Vec<Warning> {
        let warning =
            |text: String, remedy: String| Warning::new(ABOUT, Severity::Error, text, remedy);
        let without_bfd = self
            .sessions
            .iter()
            .filter(|session| session.is_established() && session.bfd == Some(BfdState::Down))
            .map(|session| {
                let peer = session.peer();
                warning(
                    format!("{peer} does not answer BFD packets: a lost connection is detected after the hold time only"),
                    format!("enable BFD for this node on {peer}, or remove \"bfd_milliseconds\""),
                )
            });
        let warnings = self.sessions.iter().filter_map(|session| {
            let peer = session.peer();
            let text = match &session.last_error {
                _ if session.is_established() => {
                    format!("{peer} {}", session.missing_routes.as_ref()?)
                }
                Some(error) => format!("no BGP session with {peer}: {error}"),
                None if session.state == State::Active => {
                    let text = format!("no BGP session with {peer}: it has not connected");
                    let remedy = format!("make {peer} connect to this node, or remove \"passive\"");
                    return Some(warning(text, remedy));
                }
                None => return None,
            };
            Some(warning(text, session.remedy.clone()?))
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

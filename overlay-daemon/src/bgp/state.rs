//! Session status and warnings for the operator.

use std::io::ErrorKind;

use base::IpFamily;
use bgp::{BfdState, Failure, Session, SessionState};
use ipnetwork::IpNetwork;
use jiff::Timestamp;
use node_api::config::BgpPeer;
use node_api::status::{BgpSession, Warning};
use node_api::{Problem, Severity};

use super::ABOUT;

/// The state of this node's BGP speaker.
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

/// Updates a session's status. Returns whether anything changed that matters to the operator.
pub(super) fn update_status(
    status: &mut BgpSession,
    peer: &BgpPeer,
    session: &Session,
    bfd: Option<BfdState>,
    missing: Option<MissingRoutes>,
) -> bool {
    // Set this before comparing, so that a new route count alone doesn't count as a change.
    status.received_routes = session.received();
    let failure = session.failure();
    let remedy = match &missing {
        Some(missing) => Some(missing.remedy.clone()),
        None => failure.map(|failure| remedy(failure, peer)),
    };
    let new = BgpSession {
        interface: status.interface.clone(),
        missing_routes: missing.map(|missing| missing.text),
        state: session.state(),
        bfd,
        since: if status.is_established() == (session.state() == SessionState::Established) {
            status.since
        } else {
            Timestamp::now()
        },
        prefixes: session.announced().keys().copied().collect(),
        last_error: failure.map(ToString::to_string),
        remedy,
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
            text: "gets no routes: this node has no subnet, or cannot carry traffic".to_owned(),
            remedy: "correct the problems that `heddle status` shows".to_owned(),
        });
    }
    let prefix = prefixes
        .iter()
        .find(|prefix| !session.announced().contains_key(prefix))?;
    let family = IpFamily::of(prefix.ip());
    // If the session carries the prefix's family, the prefix can only have been left out for lack
    // of a next hop.
    let (cause, remedy) = if session.families().contains(&family) {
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
        let mut warnings: Vec<Warning> = self.sessions.iter().filter_map(session_warning).collect();
        warnings.extend(self.sessions.iter().filter_map(bfd_warning));
        if let Some(problem) = &self.services_problem {
            let text = format!(
                "the addresses of Services are not announced or not updated: {}",
                problem.cause
            );
            let remedy = problem.remedy.as_deref().unwrap_or("check the API server");
            warnings.push(Warning::new(ABOUT, Severity::Error, text, remedy));
        }
        warnings
    }
}

/// The warning for a session that lacks routes, has failed, or waits for the peer to connect (the
/// state `Active`).
fn session_warning(session: &BgpSession) -> Option<Warning> {
    let peer = session.peer();
    let (text, remedy) = if session.is_established() {
        let missing_routes = session.missing_routes.as_ref()?;
        (format!("{peer} {missing_routes}"), session.remedy.clone()?)
    } else if let Some(error) = &session.last_error {
        (
            format!("no BGP session with {peer}: {error}"),
            session.remedy.clone()?,
        )
    } else if session.state == SessionState::Active {
        (
            format!("no BGP session with {peer}: it has not connected"),
            format!("make {peer} connect to this node, or remove \"passive\""),
        )
    } else {
        return None;
    };
    Some(Warning::new(ABOUT, Severity::Error, text, remedy))
}

/// The warning for an established session whose peer does not answer BFD packets.
fn bfd_warning(session: &BgpSession) -> Option<Warning> {
    if !session.is_established() || session.bfd != Some(BfdState::Down) {
        return None;
    }
    let peer = session.peer();
    let text = format!(
        "{peer} does not answer BFD packets: a lost connection is detected after the hold time only"
    );
    let remedy = format!("enable BFD for this node on {peer}, or remove \"bfd_milliseconds\"");
    Some(Warning::new(ABOUT, Severity::Error, text, remedy))
}

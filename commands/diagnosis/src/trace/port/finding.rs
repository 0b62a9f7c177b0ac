//! Interprets the response to a probe, and names the cause where this host can see it.

use std::net::SocketAddr;

use cli_common::output::counted;
use itertools::Itertools;

use super::server::LocalServer;
use super::syn::{Origin, Response};
use crate::trace::result::{Hop, HopKind, Trace};

const FIND_RULE: &str = "look for a firewall rule with `nft list ruleset` and `iptables-save`";

/// What a probe has shown.
pub enum Finding {
    Answers,
    /// The port is closed. The text says what we know about the server's sockets.
    NothingListens(String),
    /// The probe was lost at this hop.
    NoAnswer(Box<Hop>),
    /// The port was not tested, for this reason.
    NotTested(String),
}

/// The connection that a probe simulates.
pub struct Attempt<'a> {
    pub trace: &'a Trace,
    pub to: SocketAddr,
    pub server: Option<LocalServer>,
}

impl Attempt<'_> {
    pub fn interpret(&self, response: Response) -> Finding {
        let lost = match response {
            Response::Accepted(Origin::Loopback) if self.trace.leaves_pod() => {
                return Finding::NotTested("a proxy in the source intercepts connections".into());
            }
            Response::Accepted(_) => return Finding::Answers,
            _ if response.is_refused_in_source(self.trace.leaves_pod()) => self.refused_in_source(),
            Response::Reset(_) => return self.explain_reset(),
            Response::NotSent(error) => self.hop(self.source_place()).lost(
                format!("the source cannot send to {}: {error}", self.to.ip()),
                "check the source's routes with `ip rule` and `ip route`",
            ),
            Response::Unreachable(sender) => self.firewall_of_server().unwrap_or_else(|| {
                self.hop("path").lost(
                    format!("{sender} refuses the connection with an ICMP error"),
                    format!("check the firewall and the routes of {sender}"),
                )
            }),
            Response::Silence => self
                .firewall_of_server()
                .unwrap_or_else(|| self.explain_silence()),
        };
        Finding::NoAnswer(Box::new(lost))
    }

    /// A reset usually means a closed port, but firewalls can send one too.
    fn explain_reset(&self) -> Finding {
        let Some(server) = &self.server else {
            return Finding::NothingListens(
                "the server is down or listens on another address, such as 127.0.0.1, or a firewall resets the connection".into(),
            );
        };
        if server.may_listen() {
            // A chain's policy can only drop.
            let resets = server
                .refusing_chains(self.trace)
                .into_iter()
                .find(|chain| chain.refusal.rule.is_some() && !chain.refusal.has_exceptions);
            if let Some(chain) = resets {
                return Finding::NoAnswer(Box::new(server.firewall_hop(&chain)));
            }
        }
        if server.listens() && server.is_pod() {
            let reason = "the server listens, but something else resets the connection";
            return Finding::NoAnswer(Box::new(self.hop("path").lost(reason, FIND_RULE)));
        }
        let addresses = server.listening_addresses().join(", ");
        Finding::NothingListens(if server.listens() {
            // Runtimes keep a listening socket open on each port that they publish.
            "the host forwards the port, probably to a container in which nothing listens".into()
        } else if addresses.is_empty() {
            format!("no socket listens on {}", server.address)
        } else {
            let wanted = server.address.ip();
            format!("the server listens on {addresses}, but not on {wanted}")
        })
    }

    fn explain_silence(&self) -> Hop {
        if let Some(server) = &self.server
            && server.backlog() > 0
        {
            let waiting = counted(server.backlog() as usize, "connection");
            return self.hop(server.place()).lost(
                format!("the server has not accepted {waiting}, so its queue may be full"),
                "check whether the server is stuck or overloaded",
            );
        }
        let remedy = if self.server.is_some() {
            format!("{FIND_RULE}, on this host and in both containers")
        } else {
            let to = self.to;
            format!("{FIND_RULE}; on the server's host, `heddle trace node {to}` tests the server")
        };
        let reason = "no answer: a firewall or a route drops the connection or its replies";
        self.hop("path").lost(reason, remedy)
    }

    fn firewall_of_server(&self) -> Option<Hop> {
        let server = self.server.as_ref()?;
        let chains = server.refusing_chains(self.trace);
        Some(server.firewall_hop(chains.first()?))
    }

    fn refused_in_source(&self) -> Hop {
        self.hop(self.source_place()).lost(
            "the source's own firewall refuses the connection",
            format!("{FIND_RULE} in the source"),
        )
    }

    fn source_place(&self) -> &'static str {
        if self.trace.starts_in_pod() {
            "pod"
        } else {
            "node"
        }
    }

    fn hop(&self, place: &str) -> Hop {
        Hop::new(place, format!("connection to {}", self.to), "").with_kind(HopKind::Probe)
    }
}

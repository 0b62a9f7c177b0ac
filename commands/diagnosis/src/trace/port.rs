//! Tests the destination's TCP port from the source's network namespace.
//!
//! The hops predict what the kernel will do, and the probe observes it, so the probe has the last
//! word. `syn` sends it, `finding` interprets the response, and `server` inspects a server on this
//! host.

mod finding;
mod server;
mod syn;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::thread;

use netlink::conntrack::{self, Tuple};
use netlink::netns::Netns;
use netlink::{Handle, nft};
use node_api::config::Config;

use self::finding::{Attempt, Finding};
use self::server::LocalServer;
use self::syn::Response;
use super::lookup::{self, run_in};
use super::result::{HopKind, Packet, PortResult, PortTest, Protocol, Trace};

/// Tests `packet`'s port, if it has one, and updates the trace with the result. `from` is the
/// trace's source.
pub fn test_port(config: &Config, trace: &mut Trace, from: &str, packet: Packet) {
    let Some(port) = packet.port else {
        return;
    };
    let finding = match reason_to_skip(trace, packet) {
        Some(reason) => Finding::NotTested(reason),
        None => probe(config, trace, from, port)
            .unwrap_or_else(|error| Finding::NotTested(format!("cannot send the probe: {error}"))),
    };
    let (result, detail) = apply(trace, finding);
    trace.port = Some(PortTest {
        number: port,
        result,
        detail,
    });
}

/// The reason for not sending a probe, if there is one.
fn reason_to_skip(trace: &Trace, packet: Packet) -> Option<String> {
    let protocol = trace.protocol(packet);
    if protocol != Protocol::Tcp {
        return Some(format!(
            "{} cannot be probed",
            protocol.keyword().to_uppercase()
        ));
    }
    // The probe would be counted as a refused connection, both in the flows and in metrics that
    // trigger alerts.
    if trace.hops.iter().any(|hop| hop.kind == HopKind::Refusal) {
        return Some("Heddle's rules refuse the connection".to_owned());
    }
    None
}

fn probe(config: &Config, trace: &mut Trace, from: &str, port: u16) -> io::Result<Finding> {
    let source = Source {
        netns: lookup::source_netns(&config.network, from).map_err(io::Error::other)?,
        address: from.parse().ok(),
    };
    if source.is_virtual_machine() {
        return Ok(Finding::NotTested("the source is a virtual machine".into()));
    }
    let to = SocketAddr::new(trace.dst, port);
    // Read the sockets before probing. Otherwise, a server that is just starting could appear to be
    // listening even though the probe got a reset.
    let server = LocalServer::find(trace, to);
    let response = source.probe(to)?;
    if source.may_refuse_only_root(&response, trace) {
        let reason = "the source's firewall refuses the probe, but has rules for certain users";
        return Ok(Finding::NotTested(reason.into()));
    }
    let finding = Attempt { trace, to, server }.interpret(response);
    if !matches!(finding, Finding::NotTested(_)) {
        probe_backends(trace, &source);
    }
    Ok(finding)
}

/// A probe to a Service reaches only one backend, so this also probes each traced backend directly.
/// Direct probes bypass the Service's rules, so they don't decide whether the packet arrives.
fn probe_backends(trace: &mut Trace, source: &Source) {
    // Policies might refuse a direct probe, whose source is not masqueraded.
    let is_comparable = trace.arrives && trace.starts_in_pod() && !trace.is_masqueraded;
    let Some(service) = &mut trace.service else {
        return;
    };
    if !is_comparable || service.backends.len() < 2 {
        return;
    }
    let backends = service.backends.iter_mut();
    thread::scope(|scope| {
        for backend in backends.filter(|backend| backend.arrives.is_some()) {
            scope.spawn(move || {
                backend.port = Some(match source.probe(backend.address) {
                    Ok(Response::Accepted(_)) => PortResult::Answers,
                    Ok(Response::Reset(_)) => PortResult::NothingListens,
                    Ok(_) => PortResult::NoAnswer,
                    Err(_) => PortResult::NotTested,
                });
            });
        }
    });
}

/// Updates the trace with the finding, and returns the port result and its detail.
fn apply(trace: &mut Trace, finding: Finding) -> (PortResult, Option<String>) {
    match finding {
        Finding::NotTested(reason) => (PortResult::NotTested, Some(reason)),
        Finding::Answers => {
            withdraw_problems(trace);
            (PortResult::Answers, None)
        }
        // The trace already found the cause. Any reset came from the rule that it names.
        Finding::NothingListens(_) | Finding::NoAnswer(_) if !trace.arrives => {
            (PortResult::NoAnswer, None)
        }
        Finding::NothingListens(detail) => (PortResult::NothingListens, Some(detail)),
        Finding::NoAnswer(hop) => {
            trace.arrives = false;
            trace.hops.push(*hop);
            (PortResult::NoAnswer, None)
        }
    }
}

/// Downgrades the predicted losses to remarks, since the port answered. If a Service has several
/// backends, the answer may have come from a different one, so the problems are kept.
fn withdraw_problems(trace: &mut Trace) {
    if let Some(service) = &mut trace.service {
        let [backend] = &mut service.backends[..] else {
            return;
        };
        backend.arrives = Some(true);
    }
    for hop in &mut trace.hops {
        if let Some(problem) = hop.problem.take() {
            hop.effect = format!("the probe has passed, despite this: {}", problem.reason);
        }
    }
    trace.arrives = true;
}

struct Source {
    /// `None` for the node.
    netns: Option<Netns>,
    /// Set if the user has named an address. Otherwise the kernel selects one, as for a real client.
    address: Option<IpAddr>,
}

impl Source {
    fn probe(&self, to: SocketAddr) -> io::Result<Response> {
        let (response, from) = run_in(self.netns.as_ref(), || syn::probe(self.address, to))?;
        if let (Response::Silence | Response::Unreachable(_), Some(from)) = (&response, from) {
            // The result stands even if the entry stays; it expires after two minutes.
            let _ = forget_probe(from, to);
        }
        Ok(response)
    }

    /// Whether the source's firewall refused the probe, and has rules that match on the socket's
    /// owner. The probe is sent as root, so connections from other users may still get through.
    fn may_refuse_only_root(&self, response: &Response, trace: &Trace) -> bool {
        let has_owner_rule = || {
            let found =
                nft::Handle::new().and_then(|mut it| foreign_rules::has_owner_rule(&mut it));
            found.map_err(io::Error::other)
        };
        response.is_refused_in_source(trace.leaves_pod())
            && run_in(self.netns.as_ref(), has_owner_rule).unwrap_or(false)
    }

    /// Whether this is a Kata Containers pod, whose namespace forwards all received packets to a
    /// virtual machine. The probe would never see its response.
    fn is_virtual_machine(&self) -> bool {
        let Some(netns) = &self.netns else {
            return false;
        };
        let links = Handle::in_netns(netns).and_then(|mut inside| inside.links());
        links.is_ok_and(|links| links.iter().any(|link| link.name.ends_with("_kata")))
    }
}

/// Deletes an unanswered probe's conntrack entry on the node. `heddle doctor` would take it for a
/// client that is waiting for this server.
fn forget_probe(from: SocketAddr, to: SocketAddr) -> netlink::Result<()> {
    let syn = Tuple {
        source: from.ip(),
        source_port: from.port(),
        destination: to.ip(),
        destination_port: to.port(),
    };
    let mut handle = conntrack::Handle::new()?;
    let entry = handle.connection(base::Protocol::Tcp.number(), &syn)?;
    handle.delete(entry.as_slice())
}

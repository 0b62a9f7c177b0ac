//! The end of a trace's text. Scripts rely on the first words of the last line: `arrives`, `leaves
//! this host` or `does not arrive`.

use diagnosis::trace::{PortResult, PortTest, Trace};

/// What precedes the last line: why a port is closed, and what differs in the other family.
pub fn notes(trace: &Trace) -> Vec<String> {
    let mut notes = Vec::new();
    match &trace.port {
        None if trace.arrives => notes.push("no port was tested".to_owned()),
        Some(port) if port.result == PortResult::NothingListens => {
            notes.extend(port.detail.clone());
        }
        _ => {}
    }
    if let Some((other, port)) = differing_family(trace) {
        let problem = other.hops.iter().find_map(|hop| hop.problem.as_ref());
        let cause = problem.map(|problem| &problem.reason);
        if let Some(cause) = cause.or(port.detail.as_ref()) {
            notes.push(format!("over {} to {}: {cause}", family(other), other.dst));
        }
        let is_closed = |it: &PortTest| it.result == PortResult::NothingListens;
        if other.dst.is_ipv6()
            && port.result == PortResult::Answers
            && trace.port.as_ref().is_some_and(is_closed)
        {
            notes.push(
                "with prefer_ipv4, clients try IPv4 first: listen on both families, or turn it off"
                    .to_owned(),
            );
        }
    }
    notes
}

pub fn last_line(trace: &Trace) -> String {
    let mut parts = vec![delivery(trace)];
    if let Some(port) = &trace.port {
        parts.extend(port_clause(trace, port));
    }
    if let Some((other, port)) = differing_family(trace) {
        parts.push(format!("over {}, {}", family(other), outcome(port)));
    }
    let backends = trace.service.iter().flat_map(|service| &service.backends);
    let mut results = backends.filter_map(|backend| backend.port);
    if results.any(|result| result != PortResult::Answers) {
        parts.push("not all backends answer".to_owned());
    }
    if trace.arrives
        && let Some(mtu) = trace.mtu
    {
        parts.push(format!("the path MTU is {mtu} bytes"));
    }
    parts.join("; ")
}

/// Whether the network delivers the packet, with any doubt that remains.
fn delivery(trace: &Trace) -> String {
    if !trace.arrives {
        "does not arrive".to_owned()
    } else if trace.ends_at_uplink() {
        "leaves this host".to_owned()
    } else if let Some(index) = trace.doubtful_hop() {
        let step = index + 1;
        format!("arrives unless it is lost at step {step}, which was not checked")
    } else if trace.live.is_some() && !trace.is_confirmed() {
        "arrives as far as it was checked, but the marked packets got no response".to_owned()
    } else {
        "arrives".to_owned()
    }
}

/// Describes the port test. `None` if the packet is lost and the port wasn't tested.
fn port_clause(trace: &Trace, port: &PortTest) -> Option<String> {
    let clause = outcome(port);
    match (port.result, &port.detail) {
        (PortResult::NotTested, _) if !trace.arrives => None,
        (PortResult::NotTested, Some(reason)) => Some(format!("{clause}: {reason}")),
        _ if trace.other_family.is_none() => Some(clause),
        _ if differing_family(trace).is_some() => Some(format!("over {}, {clause}", family(trace))),
        _ => Some(format!("{clause} over IPv4 and IPv6")),
    }
}

fn outcome(port: &PortTest) -> String {
    let number = port.number;
    match port.result {
        PortResult::Answers => format!("port {number} answers"),
        PortResult::NothingListens => format!("nothing listens on port {number}"),
        PortResult::NoAnswer => format!("no answer from port {number}"),
        PortResult::NotTested => format!("port {number} was not tested"),
    }
}

/// The other family's trace and port test, if its result differs.
fn differing_family(trace: &Trace) -> Option<(&Trace, &PortTest)> {
    let other = trace.other_family.as_deref()?;
    let port = other.port.as_ref()?;
    (port.result != trace.port.as_ref()?.result).then_some((other, port))
}

fn family(trace: &Trace) -> &'static str {
    if trace.dst.is_ipv4() { "IPv4" } else { "IPv6" }
}

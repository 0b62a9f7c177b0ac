//! `heddle trace`: the hops as lines of text.

mod conclusion;

use std::thread;

use cli_common::options;
use cli_common::output::{Result, exit_code, print_error, wrapped_line};
use diagnosis::services;
use diagnosis::trace::{self, Backend, Counters, Hop, Packet, PortResult, Protocol, Trace};
use local_node::client;
use node_api::config::Config;
use node_api::status::Status;

/// Follows a packet through the kernel's state, applies the rules of networks and policies, tests
/// the port, and prints the hops.
pub async fn run(config: &Config, options: options::Trace) -> Result {
    let (destination, port) = options::split_port(&options.to, options.port)?;
    let packet = Packet {
        port,
        protocol: options.proto,
    };
    // The trace also works without the daemon. Its absence is reported with the result.
    let response = client::get(&config.run_dir, "/status").await;
    let status = response.as_ref().ok();
    let [from, to] = trace::resolve(config, status, [&options.from, &destination]).await?;
    let request = Request {
        config,
        status,
        from: &from,
        packet,
    };
    let mut trace = request.follow([&from, &to]).await?;
    if options.live {
        trace::live(&config.network, &mut trace, &from, packet)?;
    }
    if !options.no_probe {
        let other_family = request
            .other_family(&trace, &destination, options.other_family)
            .await;
        request.test_port(&mut trace, other_family).await;
    }
    if let Err(error) = &response {
        print_error(&format!(
            "{error}; this trace uses only the state of the kernel"
        ));
    }
    options.format.print(&trace, text)?;
    Ok(exit_code(trace.arrives))
}

/// What the traces in both address families have in common.
struct Request<'a> {
    config: &'a Config,
    status: Option<&'a Status>,
    from: &'a str,
    packet: Packet,
}

impl Request<'_> {
    /// Traces without sending anything to the destination.
    async fn follow(&self, [from, to]: [&str; 2]) -> std::result::Result<Trace, trace::Error> {
        let Self {
            config,
            status,
            packet,
            ..
        } = *self;
        // The kernel's table doesn't have Service names, so fetch them separately.
        let names = services::names(config, to).await;
        let mut trace = trace::trace(config, status, &names, [from, to], packet)?;
        trace::apply_networks(config, status, &mut trace, packet).await;
        trace::apply_policies(config, &mut trace, packet).await;
        Ok(trace)
    }

    /// Tests the port, and concurrently the same port between the `other_family` ends.
    async fn test_port(&self, trace: &mut Trace, other_family: Option<[String; 2]>) {
        let mut other = None;
        if let Some([from, to]) = &other_family {
            // This fails if the source lacks that family.
            let followed = self.follow([from, to]).await;
            other = followed.ok().map(|trace| (trace, from));
        }
        let test = |trace: &mut Trace, from: &str| {
            trace::test_port(self.config, trace, from, self.packet);
        };
        thread::scope(|scope| {
            if let Some((other, from)) = &mut other {
                scope.spawn(|| test(other, from));
            }
            test(trace, self.from);
        });
        trace.other_family = other.map(|(other, _)| Box::new(other));
    }

    /// The ends for a second trace, when testing a TCP port of a dual-stack `destination`. `given`
    /// is the value of `--other-family`.
    async fn other_family(
        &self,
        trace: &Trace,
        destination: &str,
        given: Vec<String>,
    ) -> Option<[String; 2]> {
        let Packet { port, protocol } = self.packet;
        if port.is_none() || protocol.unwrap_or_default() != Protocol::Tcp {
            return None;
        }
        if let Ok(ends) = given.try_into() {
            return Some(ends);
        }
        let address = trace::in_other_family(self.config, destination, trace.dst).await?;
        Some([self.from.to_owned(), address.to_string()])
    }
}

/// The hops, the endpoints of a Service, the results of `--live` and of the probes, and whether the
/// packet arrives.
fn text(trace: &Trace, columns: usize) -> String {
    let mut text = format!("{} -> {}\n", trace.src, trace.dst);
    for (number, hop) in (1..).zip(&trace.hops) {
        text += &hop_lines(number, hop, columns);
    }
    for backend in trace.service.iter().flat_map(|service| &service.backends) {
        text += &backend_line(backend);
    }
    if let Some(live) = trace.live {
        let response = if live.is_answered {
            "the destination responded"
        } else {
            "no response; a firewall in the pod may be dropping them"
        };
        text += &format!("{} marked packets sent: {response}\n", live.sent);
    }
    for note in conclusion::notes(trace) {
        text += &wrapped_line(columns, "note ", &note);
    }
    // Scripts read the last line, so it is never wrapped.
    text + &conclusion::last_line(trace) + "\n"
}

fn backend_line(backend: &Backend) -> String {
    let mark = if backend.arrives == Some(false) {
        'X'
    } else {
        ' '
    };
    let result = match (backend.arrives, backend.port) {
        (None, _) => "not traced",
        (Some(false), _) => "does not arrive",
        (Some(true), Some(PortResult::Answers)) => "arrives, and answers",
        (Some(true), Some(PortResult::NothingListens)) => "arrives, but nothing listens",
        (Some(true), Some(PortResult::NoAnswer)) => "no answer to a direct probe",
        (Some(true), Some(PortResult::NotTested) | None) => "arrives",
    };
    format!("{mark}    backend  {}: {result}\n", backend.address)
}

/// Renders a hop, followed by its dropped packets, problem and remedy. An X marks a hop with a
/// problem.
fn hop_lines(number: usize, hop: &Hop, columns: usize) -> String {
    let mark = if hop.problem.is_some() { 'X' } else { ' ' };
    let head = format!("{mark} {number:>2} {:<8} ", hop.place);
    let indent = " ".repeat(head.chars().count());
    let mut text = wrapped_line(columns, &head, &describe(hop));
    if let Some(lost) = hop.counters.and_then(lost_packets) {
        text += &wrapped_line(columns, &indent, &lost);
    }
    if let Some(problem) = &hop.problem {
        text += &wrapped_line(columns, &indent, &problem.reason);
        text += &wrapped_line(columns, &format!("{indent}-> "), &problem.remedy);
    }
    text
}

/// The kernel object of a hop, what it does with the packet, and whether `--live` has captured the
/// packet there.
fn describe(hop: &Hop) -> String {
    let mut text = hop.object.clone();
    if !hop.effect.is_empty() {
        text += &format!(": {}", hop.effect);
    }
    if let Some(mtu) = hop.mtu {
        text += &format!(", mtu {mtu}");
    }
    if hop.is_foreign_obstacle() {
        text += " (not created by Heddle)";
    }
    match hop.seen {
        Some(true) => text += ", captured",
        Some(false) => text += ", not captured",
        None => {}
    }
    text
}

/// Says how many packets an interface has dropped; `None` if it has dropped none.
fn lost_packets(counters: Counters) -> Option<String> {
    let Counters {
        rx_packets,
        rx_lost,
        tx_packets,
        tx_lost,
        rx_expected_drops,
        tx_expected_drops,
        ..
    } = counters;
    let rx_lost = rx_lost - rx_expected_drops;
    let tx_lost = tx_lost - tx_expected_drops;
    (rx_lost + tx_lost > 0).then(|| {
        format!(
            "dropped since the interface was created: {rx_lost} of {} received packets, {tx_lost} of {} sent packets",
            rx_packets + rx_lost,
            tx_packets + tx_lost
        )
    })
}

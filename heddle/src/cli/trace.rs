//! `heddle trace`: the hops as lines of text.

use std::fmt::Write;

use cli_common::output::{Format, Result, exit_code, print_error, wrapped};
use diagnosis::trace::{self, Counters, Hop, Packet, Trace};
use diagnosis::{client, services};
use node_api::config::Config;

pub async fn run(
    config: &Config,
    ends: [&str; 2],
    packet: Packet,
    live: bool,
    format: Format,
) -> Result {
    let status = client::get(&config.run_dir, "/status").await;
    let resolved = trace::resolve(config, status.as_ref().ok(), ends).await?;
    let ends = resolved.each_ref().map(String::as_str);
    let names = services::names(config, ends[1]).await;
    let mut trace = trace::trace(config, status.as_ref().ok(), &names, ends, packet)?;
    trace::apply_networks(config, status.as_ref().ok(), &mut trace, packet).await;
    trace::apply_policies(config, &mut trace, packet).await;
    if live {
        trace::live(&config.network, &mut trace, ends[0], packet)?;
    }
    if let Err(error) = &status {
        print_error(&format!(
            "{error}; this trace uses only the state of the kernel"
        ));
    }
    format.print(&trace, text)?;
    Ok(exit_code(trace.arrives))
}

fn text(trace: &Trace, columns: usize) -> String {
    let mut text = format!("{} -> {}\n", trace.src, trace.dst);
    for (number, hop) in (1..).zip(&trace.hops) {
        let mark = if hop.problem.is_some() { 'X' } else { ' ' };
        let head = format!("{mark} {number:>2} {:<8} ", hop.place);
        let indent = " ".repeat(head.chars().count());
        let _ = writeln!(text, "{}", wrapped(columns, &head, &describe(hop)));
        if let Some(lost) = hop.counters.and_then(lost_packets) {
            let _ = writeln!(text, "{}", wrapped(columns, &indent, &lost));
        }
        if let Some(problem) = &hop.problem {
            let _ = writeln!(text, "{}", wrapped(columns, &indent, &problem.reason));
            let _ = writeln!(
                text,
                "{}",
                wrapped(columns, &format!("{indent}-> "), &problem.remedy)
            );
        }
    }
    let backends = trace.service.iter().flat_map(|service| &service.backends);
    for backend in backends {
        let (mark, result) = match backend.arrives {
            Some(true) => (' ', ": arrives"),
            Some(false) => ('X', ": does not arrive"),
            None => (' ', ": not traced"),
        };
        let _ = writeln!(text, "{mark}    backend  {}{result}", backend.address);
    }
    if let Some(live) = trace.live {
        let response = match live.is_answered {
            true => "the destination responded",
            false => "no response; a firewall in the pod can be the cause",
        };
        let _ = writeln!(text, "{} marked packets sent: {response}", live.sent);
    }
    let _ = match (trace.arrives, trace.mtu) {
        (true, Some(mtu)) => writeln!(text, "arrives; packets of up to {mtu} bytes"),
        (true, None) => writeln!(text, "arrives"),
        (false, _) => writeln!(text, "does not arrive"),
    };
    text
}

fn describe(hop: &Hop) -> String {
    let mut text = hop.object.clone();
    if !hop.effect.is_empty() {
        let _ = write!(text, ": {}", hop.effect);
    }
    if let Some(mtu) = hop.mtu {
        let _ = write!(text, ", mtu {mtu}");
    }
    if !hop.ours && hop.problem.is_some() {
        text += " (not created by Heddle)";
    }
    match hop.seen {
        Some(true) => text += ", captured",
        Some(false) => text += ", not captured",
        None => {}
    }
    text
}

fn lost_packets(counters: Counters) -> Option<String> {
    let Counters {
        rx_packets,
        rx_lost,
        tx_packets,
        tx_lost,
        ..
    } = counters;
    (rx_lost + tx_lost > 0).then(|| {
        format!(
            "dropped since its creation: {rx_lost} of {} received packets, {tx_lost} of {} sent packets",
            rx_packets + rx_lost,
            tx_packets + tx_lost
        )
    })
}

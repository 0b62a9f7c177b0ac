//! `heddle services`: a table of Services, or the frontends and endpoints of one.

use std::fmt::Write;
use std::process::ExitCode;

use cli_common::output::{Failure, Format, Result, table, wrapped};
use diagnosis::services;
use itertools::Itertools;
use node_api::config::Config;
use node_api::escape;
use node_api::status::{
    EndpointState, ExternalAddress, ListedEndpoint, ListedFrontend, ListedPort, ListedService,
};

/// The number of frontends of a port in the table.
const LISTED_FRONTENDS: usize = 6;

pub async fn run(config: &Config, scope: Option<String>, format: Format) -> Result {
    let services = services::list(config, scope.clone())
        .await
        .map_err(Failure::unavailable)?;
    match scope.filter(|scope| scope.contains('/')) {
        Some(name) if services.is_empty() => {
            return Err(Failure::new(format!(
                "there is no Service {name} with a ClusterIP, or it belongs to another proxy: heddle services lists all"
            )));
        }
        Some(_) => format.print(&services[..], |services, columns| {
            details(&services[0], columns)
        })?,
        None => format.print(&services[..], text)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// A row for each port, then the announced addresses and the problems.
pub fn text(services: &[ListedService], columns: usize) -> String {
    if services.is_empty() {
        return "no Services with a ClusterIP: name a NAMESPACE, or a Service as NAMESPACE/NAME"
            .into();
    }
    let mut rows = vec![["SERVICE", "PORT", "ENDPOINTS", "FRONTENDS"].map(str::to_owned)];
    let mut notes = String::new();
    for service in services {
        let name = escape(&service.name);
        rows.extend(service.ports.iter().map(|port| {
            [
                name.to_string(),
                format!("{}/{}", port.port, port.protocol),
                endpoint_counts(&port.endpoints),
                frontend_addresses(&port.frontends),
            ]
        }));
        let announced = service.external_addresses.iter().filter_map(announcement);
        for note in announced.chain(problems(service)) {
            let _ = writeln!(notes, "{}", wrapped(columns, &format!("{name}: "), &note));
        }
    }
    table(columns, &rows) + &notes
}

/// The settings of a Service, and a line for each frontend and endpoint.
pub fn details(service: &ListedService, columns: usize) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: &str| {
        let _ = writeln!(text, "{}", wrapped(columns, &format!("{name:>9}: "), value));
    };
    line("service", &service.name);
    let (internal, external) = (service.internal_policy, service.external_policy);
    line(
        "policies",
        &format!("internal {internal:?}, external {external:?}"),
    );
    if let Some(seconds) = service.affinity_s {
        line("affinity", &format!("ClientIP for {seconds} s"));
    }
    if let Some(ranges) = &service.source_ranges {
        line("sources", &ranges.iter().join(", "));
    }
    if let Some(port) = service.health_check_port {
        line("health", &format!("TCP port {port}"));
    }
    for external in &service.external_addresses {
        let silent = || format!("{} is not announced by this node", external.address);
        line("address", &announcement(external).unwrap_or_else(silent));
    }
    for port in &service.ports {
        line("port", port_title(port).trim_end());
        for frontend in &port.frontends {
            line("frontend", &frontend_line(frontend));
        }
        for endpoint in &port.endpoints {
            line("endpoint", &endpoint_line(endpoint));
        }
    }
    for problem in problems(service) {
        line("problem", &problem);
    }
    text
}

fn endpoint_counts(endpoints: &[ListedEndpoint]) -> String {
    let states = endpoints.iter().map(|endpoint| endpoint.state).sorted();
    let mut counts: Vec<_> = states
        .dedup_with_count()
        .map(|(count, state)| format!("{count} {state}"))
        .collect();
    let is_passed_over = |endpoint: &&ListedEndpoint| {
        endpoint.state == EndpointState::Ready && endpoint.unused.is_some()
    };
    match endpoints.iter().filter(is_passed_over).count() {
        0 if counts.is_empty() => return "none".into(),
        0 => {}
        unused => counts[0] += &format!(" ({unused} unused)"),
    }
    counts.join(", ")
}

fn frontend_addresses(frontends: &[ListedFrontend]) -> String {
    let mut addresses = frontends.iter().map(|frontend| frontend.address);
    let listed = addresses.by_ref().take(LISTED_FRONTENDS).join(", ");
    match addresses.len() {
        0 if listed.is_empty() => "none".into(),
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

fn announcement(external: &ExternalAddress) -> Option<String> {
    let protocol = if external.address.is_ipv4() {
        "ARP"
    } else {
        "NDP"
    };
    let peers = &external.bgp_peers;
    let ways = [
        (external.holder.as_ref()).map(|holder| format!("by {holder} with {protocol}")),
        (!peers.is_empty())
            .then(|| format!("by this node with BGP to {}", peers.iter().join(", "))),
    ];
    let ways = ways.into_iter().flatten().join(", and ");
    (!ways.is_empty()).then(|| format!("{} is announced {ways}", external.address))
}

fn problems(service: &ListedService) -> impl Iterator<Item = String> {
    let truncation = "it has more ports or endpoints than are listed";
    (service.problems.iter())
        .map(|problem| format!("{}: {}", problem.text, problem.remedy))
        .chain(service.is_truncated.then(|| truncation.to_owned()))
}

fn port_title(port: &ListedPort) -> String {
    format!("{}/{} {}", port.port, port.protocol, port.name)
}

fn frontend_line(frontend: &ListedFrontend) -> String {
    let mut line = format!(
        "{} ({}), {} in use",
        frontend.address, frontend.kind, frontend.endpoints
    );
    if let Some(count) = frontend.external_endpoints {
        let _ = write!(line, ", {count} for outside clients");
    }
    line
}

fn endpoint_line(endpoint: &ListedEndpoint) -> String {
    let mut line = endpoint.address.to_string();
    if let Some(node) = &endpoint.node {
        let _ = write!(line, " on {node}");
    }
    let _ = write!(line, ", {}", endpoint.state);
    if let Some(reason) = &endpoint.unused {
        let _ = write!(line, ", unused: {reason}");
    }
    line
}

//! `heddle services`: a table of Services, or the frontends and endpoints of one.

use std::process::ExitCode;

use cli_common::output::{Failure, Format, Result, table, wrapped_line};
use diagnosis::services;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use local_node::api;
use node_api::config::Config;
use node_api::escape;
use node_api::status::{
    EgressAddress, EgressService, EndpointState, ExternalAddress, ListedEndpoint, ListedFrontend,
    ListedPort, ListedProblem, ListedService,
};

use super::suggestions::LIST_VERBS;

/// The table lists at most this many frontends per port, and counts the rest.
const LISTED_FRONTENDS: usize = 6;

/// Prints one Service's details if `scope` is `NAMESPACE/NAME`, and otherwise the table. If
/// kube-proxy implements Services, only the egress addresses are shown, and only as text.
pub async fn run(config: &Config, scope: Option<String>, format: Format) -> Result {
    let egress = egress_services(config, scope.as_deref()).await?;
    let mut services = match services::list(config, scope.clone()).await {
        Err(services::Error::Disabled) if format.is_text() && !egress.is_empty() => {
            format.print(&egress[..], egress_text)?;
            return Ok(ExitCode::SUCCESS);
        }
        listed => listed.map_err(Failure::unavailable)?,
    };
    // Treat `ls` and `list` as verbs, unless a namespace with that name has Services.
    if services.is_empty()
        && scope
            .as_deref()
            .is_some_and(|word| LIST_VERBS.contains(&word))
    {
        services = services::list(config, None)
            .await
            .map_err(Failure::unavailable)?;
    }
    add_egress(&mut services, egress);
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

/// The Services in `scope` that have an egress address annotation.
async fn egress_services(config: &Config, scope: Option<&str>) -> Result<Vec<EgressService>> {
    if !config.has_egress() {
        return Ok(Vec::new());
    }
    let mut services = api::status(config).await?.egress;
    if let Some(scope) = scope.filter(|scope| !LIST_VERBS.contains(scope)) {
        let namespace = format!("{scope}/");
        services.retain(|service| service.name == scope || service.name.starts_with(&namespace));
    }
    Ok(services)
}

/// Adds the egress addresses and their problems to the Services, which are sorted by name.
fn add_egress(services: &mut [ListedService], egress: Vec<EgressService>) {
    for annotated in egress {
        if let Ok(index) = services.binary_search_by(|service| service.name.cmp(&annotated.name)) {
            services[index].egress_addresses = annotated.egress_addresses;
            services[index].egress_exclude = annotated.egress_exclude;
            services[index].problems.extend(annotated.problems);
        }
    }
}

/// A line for each egress address, and for each problem.
fn egress_text(services: &[EgressService], columns: usize) -> String {
    let mut text = String::new();
    for service in services {
        let name = escape(&service.name);
        let notes = egress_notes(&service.egress_addresses, &service.egress_exclude).into_iter();
        for note in notes.chain(service.problems.iter().map(problem_note)) {
            text += &wrapped_line(columns, &format!("{name}: "), &note);
        }
    }
    text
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
        let egress = egress_notes(&service.egress_addresses, &service.egress_exclude);
        for note in announced.chain(egress).chain(problems(service)) {
            notes += &wrapped_line(columns, &format!("{name}: "), &note);
        }
    }
    table(columns, &rows) + &notes
}

/// The settings of a Service, and a line for each frontend and endpoint.
pub fn details(service: &ListedService, columns: usize) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: &str| {
        text += &wrapped_line(columns, &format!("{name:>9}: "), value);
    };
    line("service", &service.name);
    let internal = service.internal_policy;
    let external = service.external_policy;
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
    for note in egress_notes(&service.egress_addresses, &service.egress_exclude) {
        line("egress", &note);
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

/// The number of endpoints in each state, such as `3 ready (1 unused), 1 terminating`.
fn endpoint_counts(endpoints: &[ListedEndpoint]) -> String {
    if endpoints.is_empty() {
        return "none".into();
    }
    let unused_ready = endpoints
        .iter()
        .filter(|endpoint| endpoint.state == EndpointState::Ready && endpoint.unused.is_some())
        .count();
    let states = endpoints.iter().map(|endpoint| endpoint.state).sorted();
    let mut counts = Vec::new();
    for (count, state) in states.dedup_with_count() {
        if state == EndpointState::Ready && unused_ready > 0 {
            counts.push(format!("{count} {state} ({unused_ready} unused)"));
        } else {
            counts.push(format!("{count} {state}"));
        }
    }
    counts.join(", ")
}

/// Lists the first few frontend addresses, and counts the rest.
fn frontend_addresses(frontends: &[ListedFrontend]) -> String {
    if frontends.is_empty() {
        return "none".into();
    }
    let addresses = frontends.iter().map(|frontend| frontend.address);
    base::short_list(addresses, LISTED_FRONTENDS)
}

/// Says which nodes announce an external address, and how. `None` if this node knows of no
/// announcement.
fn announcement(external: &ExternalAddress) -> Option<String> {
    let mut announcers = Vec::new();
    if let Some(holder) = &external.holder {
        let protocol = if external.address.is_ipv4() {
            "ARP"
        } else {
            "NDP"
        };
        announcers.push(format!("by {holder} with {protocol}"));
    }
    if !external.bgp_peers.is_empty() {
        let peers = external.bgp_peers.iter().join(", ");
        announcers.push(format!("by this node with BGP to {peers}"));
    }
    if announcers.is_empty() {
        return None;
    }
    Some(format!(
        "{} is announced {}",
        external.address,
        announcers.join(", and ")
    ))
}

/// A note for each egress address, and one for the excluded destinations.
fn egress_notes(addresses: &[EgressAddress], excluded: &[IpNetwork]) -> Vec<String> {
    let mut notes: Vec<_> = addresses.iter().map(egress_note).collect();
    if !excluded.is_empty() {
        let cidrs = excluded.iter().join(", ");
        notes.push(format!("its pods reach {cidrs} without an egress address"));
    }
    notes
}

fn egress_note(egress: &EgressAddress) -> String {
    let mut note = format!("{} is the egress address of its pods", egress.address);
    if let Some(holder) = &egress.holder {
        note += &format!(", held by {holder}");
    }
    note
}

fn problem_note(problem: &ListedProblem) -> String {
    format!("{}: {}", problem.text, problem.remedy)
}

/// The problems of a Service with their remedies, and a note if its listing is incomplete.
fn problems(service: &ListedService) -> Vec<String> {
    let mut problems: Vec<_> = service.problems.iter().map(problem_note).collect();
    if service.is_truncated {
        problems.push("it has more ports or endpoints than are listed".to_owned());
    }
    problems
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
        line += &format!(", {count} for outside clients");
    }
    line
}

fn endpoint_line(endpoint: &ListedEndpoint) -> String {
    let mut line = endpoint.address.to_string();
    if let Some(node) = &endpoint.node {
        line += &format!(" on {node}");
    }
    line += &format!(", {}", endpoint.state);
    if let Some(reason) = &endpoint.unused {
        line += &format!(", unused: {reason}");
    }
    line
}

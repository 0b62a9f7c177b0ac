//! The probe of a port: who notices it, what it tolerates, and when it is not sent.
use std::io::ErrorKind;
use std::net::TcpListener;

use anyhow::ensure;
use lab::overlay::{Member, PROGRAM};
use lab::probe::{TcpEcho, exchange};
use lab::releases::PREVIOUS;
use lab::wait::TIMEOUT;
use lab::{Result, wait};
use serde_json::{Value, json};

use super::site::{DELETE_RULE, OPEN, Place, Site, Target, add_rule};
use crate::flows::command::listing;
use crate::network_policy::testbed::policy;
use crate::services::testbed::at;
use lab::releases::Programs;

/// Only probes are sent to this port.
const PROBED: u16 = 9000;

pub fn probe_is_invisible_to_the_server_and_flows() -> Result {
    let site = Site::new()?;
    let mut listeners = Vec::new();
    for place in [Place::NearServer, Place::FarServer, Place::ClientHost] {
        listeners.push(listen(&site, place)?);
    }
    site.set_endpoints(&[&site.far, &site.near], PROBED);
    for target in [
        Target::Near(PROBED),
        Target::Far(PROBED),
        Target::Host(PROBED),
        Target::Service,
    ] {
        for to in site.addresses(target) {
            wait_for_result(&site, &to.to_string(), "answers")?;
        }
    }
    for listener in listeners {
        let accepted = listener.accept();
        let is_empty = matches!(&accepted, Err(error) if error.kind() == ErrorKind::WouldBlock);
        ensure!(is_empty, "{accepted:?}");
    }

    let spec = json!({"podSelector": {}, "ingress": [{"ports": [{"port": OPEN}]}]});
    site.bed.objects.set("networkpolicies", policy("p", &spec));
    let [far, _] = site.addresses(Target::Far(PROBED + 1));
    let refused = format!("{} --port {}", far.ip(), far.port());
    wait_for_result(&site, &refused, "not_tested")?;
    let later = format!("{} --port {}", far.ip(), far.port() + 1);
    site.expect_last_line(&later, false, "does not arrive")?;
    expect_no_flow(&site, PROBED)?;
    expect_no_flow(&site, far.port() + 1)
}

pub fn probe_tolerates_loss_and_reports_untested_ports() -> Result {
    let site = Site::new()?;
    let [far, _] = site.addresses(Target::Far(OPEN));
    let to = far.to_string();
    wait_for_result(&site, &to, "answers")?;
    let two_lost = "tcp dport 8080 tcp flags syn numgen inc mod 3 != 2 drop";
    site.run(Place::FarServer, &add_rule("input", two_lost))?;
    site.expect_last_line(&to, true, "arrives; port 8080 answers")?;
    site.run(Place::FarServer, DELETE_RULE)?;

    site.run(
        Place::FarServer,
        &add_rule("input", "tcp dport 8080 reject"),
    )?;
    site.expect_last_line(&to, false, "does not arrive; no answer from port 8080")?;
    site.expect_last_line(&format!("{to} --no-probe"), true, "arrives; the path MTU")?;
    let [_, far_ipv6] = site.addresses(Target::Far(OPEN));
    let both = format!(
        "{to} --other-family={},{}",
        site.client.addresses[1],
        far_ipv6.ip()
    );
    let neither = "does not arrive; no answer from port 8080 over IPv4 and IPv6";
    site.expect_last_line(&both, false, neither)?;
    let untested = "arrives; port 8080 was not tested";
    site.expect_last_line(&format!("{to} --proto udp"), true, untested)?;
    let without_raw_sockets = format!(
        "setpriv --bounding-set -net_raw {PROGRAM} trace {} {to} | tail -1 | grep '^{untested}'",
        site.source()
    );
    wait::until(TIMEOUT, "a trace without raw sockets", || {
        site.run(Place::ClientHost, &without_raw_sockets)
    })?;

    let _sidecar = listen(&site, Place::Client)?;
    let redirect = "nft 'table inet mesh { chain c { type nat hook output priority 0; tcp dport 8080 redirect to 9000; }; }'";
    site.run(Place::Client, redirect)?;
    site.expect_last_line(&to, true, &format!("{untested}: a proxy"))?;

    site.run(Place::Client, "nft delete table inet mesh")?;
    site.set_endpoints(&[&site.far, &site.near], OPEN);
    let [service, _] = site.addresses(Target::Service);
    wait::until(TIMEOUT, "the results of both backends", || {
        let trace = site.trace(&service.to_string())?;
        let backends = &trace["service"]["backends"];
        let results = [&backends[0]["port"], &backends[1]["port"]];
        let has = |result: &str| results.iter().any(|found| **found == result);
        ensure!(has("answers") && has("no_answer"), "{trace:#}");
        Ok(())
    })
}

/// Both the local daemon and the destination's daemon run the previous release, and have flow
/// recording turned on.
pub fn previous_release_gets_the_probe_and_records_no_flow() -> Result {
    let mut site = Site::new()?;
    let to = site.addresses(Target::Far(PROBED))[0].to_string();
    let _server = listen(&site, Place::FarServer)?;
    for index in [0, 2] {
        let member = &mut site.bed.cluster.members[index];
        member.stop(false)?;
        Programs::of_release(PREVIOUS)?.install(member)?;
        member.start()?;
    }
    site.bed.cluster.ready()?;
    Programs::current()?.install(site.member())?;
    let versions = site.member().heddle("version --json").ok()?;
    let versions: Value = serde_json::from_str(&versions)?;
    ensure!(
        versions["daemon"].is_string() && versions["daemon"] != versions["heddle"],
        "{versions}"
    );
    wait_for_result(&site, &to, "answers")?;
    expect_no_flow(&site, PROBED)?;

    // The previous release's `heddle trace` also runs its port test against a node of this release.
    let server = site.bed.add_pod(1, "current", "server")?;
    let _echo = TcpEcho::start(server.pod.space(), at("::", OPEN))?;
    let words = format!("trace node {}:{OPEN}", server.addresses[0]);
    wait::until(TIMEOUT, "a trace by the previous release", || {
        let output = site.bed.cluster.members[2].heddle(&words).ok()?;
        ensure!(output.contains("port 8080 answers"), "{output}");
        Ok(())
    })
}

/// A server on [`PROBED`] that does not accept by itself.
fn listen(site: &Site, place: Place) -> Result<TcpListener> {
    let listener = site
        .space(place)
        .run(|| TcpListener::bind(at("::", PROBED)))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

fn wait_for_result(site: &Site, to: &str, result: &str) -> Result {
    wait::until(TIMEOUT, &format!("{to}: {result}"), || {
        let trace = site.trace(to)?;
        ensure!(trace["port"]["result"] == result, "{trace:#}");
        Ok(())
    })
}

/// Fails if either node has a flow to the port. A later, real connection shows that they have
/// recorded all earlier packets.
fn expect_no_flow(site: &Site, port: u16) -> Result {
    let count = |member: &Member, port: u16| -> Result<u64> {
        let flows = listing(member, &format!("--port {port}"))?.flows;
        Ok(flows.iter().map(|flow| flow.count).sum())
    };
    for member in [site.member(), &site.bed.cluster.members[2]] {
        let before = count(member, OPEN)?;
        wait::until(TIMEOUT, "the flow of a real connection", || {
            let [to, _] = site.addresses(Target::Far(OPEN));
            exchange(site.space(Place::Client), to, b"x")?;
            ensure!(count(member, OPEN)? > before);
            Ok(())
        })?;
        let flows = listing(member, &format!("--port {port}"))?.flows;
        ensure!(flows.is_empty(), "{flows:?}");
    }
    Ok(())
}

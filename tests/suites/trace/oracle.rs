//! `heddle trace` with a real connection as the oracle: one fault at a time, in both families.

mod faults;

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::panic::resume_unwind;
use std::thread;

use anyhow::{Context, ensure};
use lab::overlay::{Cluster, Member, gossip_config};
use lab::probe::{TcpEcho, exchange};
use lab::wait::TIMEOUT;
use lab::{Result, Space, wait};
use nix::sys::socket::{Backlog, listen};

use self::faults::{Change, Fault, LOOPBACK_ONLY, STUCK};
use super::site::{DELETE_RULE, OPEN, Place, Site, Target, add_rule};
use super::trace;
use crate::networks::containers::Containers;
use crate::services::testbed::at;

/// What a connection meets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Works,
    /// The network delivers the packet to a closed port.
    Closed,
    Lost,
}

pub fn common_faults_agree_with_a_connection() -> Result {
    play(&faults::common())
}

pub fn all_server_and_container_faults_agree_with_a_connection() -> Result {
    play(&faults::of_servers_and_containers())
}

pub fn all_host_and_path_faults_agree_with_a_connection() -> Result {
    play(&faults::of_hosts_and_paths())
}

pub fn all_policy_service_and_egress_faults_agree_with_a_connection() -> Result {
    play(&faults::of_objects())
}

pub fn networks_agree_with_a_connection() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], "names = true"))?;
    cluster.start()?;
    cluster.ready()?;
    let (n1, n3) = (&cluster.members[0], &cluster.members[2]);
    let mut all = Containers::default();
    all.connect(n1, "client", "shop")?;
    all.connect(n1, "near", "blog")?;
    all.connect(n3, "friend", "shop")?;
    all.connect(n3, "far", "blog")?;
    let client = all["client"].space();
    for (name, fate, cause) in [
        ("friend", Fate::Works, ""),
        ("near", Fate::Lost, "no common network"),
        ("far", Fate::Lost, "no common network"),
    ] {
        let _server = TcpEcho::start(all[name].space(), at("::", OPEN))?;
        let addresses = all[name].addresses();
        in_both_families(
            [0, 1].map(|family| (addresses[family], OPEN).into()),
            |to| compare(n1, client, "client", to, fate, cause),
        )
        .context(name)?;
    }
    let _server = TcpEcho::start(all["friend"].space(), at("0.0.0.0", OPEN))?;
    let verdict = "over IPv4, port 8080 answers; over IPv6, nothing listens on port 8080";
    wait::until(TIMEOUT, "the name with both addresses", || {
        let output = n1.heddle("trace client friend:8080").ok()?;
        ensure!(output.contains(verdict), "{output}");
        Ok(())
    })?;
    cluster.members.iter().try_for_each(expect_no_problem)
}

fn play(faults: &[Fault]) -> Result {
    let site = Site::new()?;
    let _loopback_servers = loopback_servers(&site)?;
    let _stuck_server = stuck_server(&site)?;
    expect_working(&site)?;
    let mut failures = Vec::new();
    for fault in faults {
        inject(&site, fault).context(fault.name)?;
        if let Err(error) = check(&site, fault.target, fault.fate, fault.cause) {
            failures.push(format!("{}: {error:#}", fault.name));
        }
        revert(&site, fault).context(fault.name)?;
        expect_working(&site).with_context(|| format!("after: {}", fault.name))?;
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    site.bed
        .cluster
        .members
        .iter()
        .try_for_each(expect_no_problem)
}

fn loopback_servers(site: &Site) -> Result<Vec<TcpEcho>> {
    let mut servers = Vec::new();
    for place in [Place::NearServer, Place::FarServer, Place::ClientHost] {
        for address in ["127.0.0.1", "::1"] {
            servers.push(TcpEcho::start(
                site.space(place),
                at(address, LOOPBACK_ONLY),
            )?);
        }
    }
    Ok(servers)
}

/// A server that never accepts, and the connection that fills its queue.
fn stuck_server(site: &Site) -> Result<(TcpListener, TcpStream)> {
    site.space(Place::NearServer).run(|| {
        let listener = TcpListener::bind(at("::", STUCK))?;
        listen(&listener, Backlog::new(0)?)?;
        Ok((listener, TcpStream::connect(at("::1", STUCK))?))
    })
}

fn inject(site: &Site, fault: &Fault) -> Result {
    match fault.change {
        Change::None => Ok(()),
        Change::Rule(place, hook, rule) => site.run(place, &add_rule(hook, rule)),
        Change::Script(place, script, _) => site.run(place, script),
        Change::Objects(change) => {
            change(site);
            Ok(())
        }
    }
}

fn revert(site: &Site, fault: &Fault) -> Result {
    match fault.change {
        Change::None => Ok(()),
        Change::Rule(place, ..) => site.run(place, DELETE_RULE),
        Change::Script(place, _, script) => site.run(place, script),
        Change::Objects(_) => {
            site.restore_objects();
            Ok(())
        }
    }
}

fn expect_working(site: &Site) -> Result {
    site.bed.cluster.ready()?;
    for target in [
        Target::Near(OPEN),
        Target::Far(OPEN),
        Target::Host(OPEN),
        Target::Service,
        Target::Outside,
    ] {
        check(site, target, Fate::Works, "")?;
    }
    Ok(())
}

fn expect_no_problem(member: &Member) -> Result {
    wait::until(TIMEOUT, "no problem in doctor", || {
        let output = member.heddle("doctor").output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    })
}

fn check(site: &Site, target: Target, fate: Fate, cause: &str) -> Result {
    let client = site.space(Place::Client);
    let member = site.member();
    let source = site.source();
    in_both_families(site.addresses(target), |to| {
        compare(member, client, &source, to, fate, cause)
    })
}

fn in_both_families(to: [SocketAddr; 2], check: impl Fn(SocketAddr) -> Result + Sync) -> Result {
    let check = &check;
    let results = thread::scope(|scope| {
        let threads = to.map(|to| scope.spawn(move || check(to)));
        threads.map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
    });
    results.into_iter().collect()
}

/// Waits until a real connection shows that the fault has taken effect. The first trace after that
/// has to agree with the connection. The `cause` may take longer, until the daemons know it.
fn compare(
    member: &Member,
    client: &Space,
    from: &str,
    to: SocketAddr,
    fate: Fate,
    cause: &str,
) -> Result {
    let connects = wait::until(TIMEOUT, &format!("{to}: {fate:?}"), || {
        let connection = exchange(client, to, b"x");
        ensure!(
            connection.is_ok() == (fate == Fate::Works),
            "{connection:?}"
        );
        Ok(connection.is_ok())
    })?;
    let run_trace = || trace(member, from, &to.to_string());
    let (success, trace) = match run_trace()? {
        // On a busy machine, the peer's reply can come too late.
        (_, trace) if trace.to_string().contains("unknown: no daemon responds") => run_trace()?,
        conclusive => conclusive,
    };
    let result = &trace["port"]["result"];
    let mut hops = trace["hops"].as_array().into_iter().flatten();
    let has_dead_end = hops.any(|hop| !hop["problem"].is_null());
    ensure!(
        (result == "answers") == connects
            && (result == "nothing_listens") == (fate == Fate::Closed)
            && success == (fate != Fate::Lost)
            && has_dead_end != success,
        "expected {fate:?} at {to}: {trace}"
    );
    if trace.to_string().contains(cause) {
        return Ok(());
    }
    wait::until(TIMEOUT, cause, || {
        let (_, trace) = run_trace()?;
        ensure!(trace.to_string().contains(cause), "{trace}");
        Ok(())
    })
}

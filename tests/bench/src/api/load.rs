//! What a daemon with policies and Services costs at two sizes of a cluster: a start, restarts of
//! both sides, and the writes to its disk.
use std::ops::Range;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::Context;
use lab::kubernetes::API_SERVER_IP;
use lab::overlay::Member;
use lab::{Result, find};
use serde_json::json;

use super::objects::{self, REPLICAS};
use super::{create_pod, kilobytes_until_quiet, received_bytes, start};
use crate::api_server::{ApiServer, Session};
use crate::progress;
use crate::row::{Findings, Row};
use crate::services::SLICES;
use crate::services::objects::{endpoints, service, slice};

/// The default of the environment variable `API_NODES`.
const NODES: &str = "100,1000";
const SECOND_PORT: u16 = 6444;
const PODS_PER_NODE: usize = 30;
/// One in each second of a minute.
const NEW_PODS: usize = 60;
/// Longer than the daemon's back-off and the spread of its lists, and than the delay of its writes.
const SETTLING: Duration = Duration::from_secs(30);

pub fn run() -> Result<Findings> {
    let mut findings = Findings::default();
    if let Err(missing) = find::kubernetes() {
        findings
            .skipped
            .push(format!("restarts against an API server: {missing}"));
        return Ok(findings);
    }
    let mut server = ApiServer::start()?;
    let mut session = server.connect()?;
    session.create(
        "/api/v1/namespaces/default/serviceaccounts",
        &objects::service_account(),
    )?;
    session.create(
        "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies",
        &objects::policy(),
    )?;
    let (mut nodes, mut pods) = (0, 0);
    for (host, size) in (21..).zip(
        std::env::var("API_NODES")
            .unwrap_or(NODES.into())
            .split(','),
    ) {
        let size: usize = size.parse().context("API_NODES")?;
        progress(&format!("api_load: creating {size} nodes"));
        server.create_all(pods..size * PODS_PER_NODE, add_pod)?;
        add_nodes(&server, nodes..size)?;
        (nodes, pods) = (size, size * PODS_PER_NODE);
        let urls = [6443, SECOND_PORT].map(|port| format!("https://{API_SERVER_IP}:{port}"));
        let member = server.add_member(
            host,
            &format!("network_policy = true\nservices = true\napi_servers = {urls:?}"),
        )?;
        for (id, what, unit, figure) in measure(&mut server, member, pods)? {
            let what = format!("{nodes} nodes, {pods} pods: {what}");
            findings.rows.push(Row::new(
                format!("api_load.{nodes}.{id}"),
                what,
                unit,
                figure,
            ));
        }
        pods += NEW_PODS + 1;
    }
    Ok(findings)
}

fn add_pod(session: &mut Session, number: usize) -> Result {
    create_pod(session, number, &format!("worker-{}", number / 32))
}

/// With the Services of their pods.
fn add_nodes(server: &ApiServer, nodes: Range<usize>) -> Result {
    let [first, end] = [nodes.start, nodes.end].map(|count| count * PODS_PER_NODE / REPLICAS);
    server.create_all(nodes, |session, number| {
        session.create("/api/v1/nodes", &objects::node(number))
    })?;
    server.create_all(first..end, |session, number| {
        session.create("/api/v1/namespaces/default/services", &service(number))?;
        session.create(
            SLICES,
            &slice(number, 0, (number * REPLICAS..).take(REPLICAS)),
        )
    })
}

/// The id, the description, the unit and the value of a row.
type Figure = (&'static str, &'static str, &'static str, f64);

fn measure(server: &mut ApiServer, mut member: Member, pods: usize) -> Result<Vec<Figure>> {
    let second = server.control_plane.further_api_server(SECOND_PORT)?;
    progress("api_load: the first start");
    let mut figures = vec![(
        "start",
        "received for the first start",
        "kB",
        start(&mut member)?,
    )];
    figures.push((
        "cpu",
        "CPU time of that start",
        "ms",
        member.running()?.work()?.cpu.as_secs_f64() * 1e3,
    ));
    figures.push(("memory", "resident memory", "MiB", member.memory()?));

    progress("api_load: new pods");
    thread::sleep(SETTLING);
    let (mut session, before, begin) = (server.connect()?, written_bytes(&member)?, Instant::now());
    for number in 0..NEW_PODS {
        add_pod(&mut session, pods + number)?;
        let members = (number * REPLICAS..).take(REPLICAS).chain([pods + number]);
        session.patch(
            &format!("{SLICES}/service-{number}-0"),
            &json!({"endpoints": endpoints(members)}),
        )?;
        thread::sleep(Duration::from_secs(number as u64 + 1).saturating_sub(begin.elapsed()));
    }
    figures.push((
        "written",
        "written in a minute with a new pod each second",
        "kB",
        (written_bytes(&member)? - before) / 1e3,
    ));

    progress("api_load: restarts");
    member.stop(false)?;
    add_pod(&mut session, pods + NEW_PODS)?;
    figures.push((
        "restart",
        "received after a restart of the daemon",
        "kB",
        start(&mut member)?,
    ));
    let before = received_bytes(&member)?;
    server.control_plane.kill_api_server();
    thread::sleep(SETTLING);
    figures.push((
        "one_server",
        "received after the end of one of two API servers",
        "kB",
        kilobytes_until_quiet(&member, before)?,
    ));
    let before = received_bytes(&member)?;
    drop(second);
    server.control_plane.start_api_server()?;
    thread::sleep(SETTLING);
    figures.push((
        "only_server",
        "received after a restart of the only API server",
        "kB",
        kilobytes_until_quiet(&member, before)?,
    ));
    member.stop(true)?;
    Ok(figures)
}

/// The argument of all calls of write(2), also to the log and to sockets.
fn written_bytes(member: &Member) -> Result<f64> {
    let counters = fs::read_to_string(format!("/proc/{}/io", member.pid()?))?;
    let count = counters
        .lines()
        .find_map(|line| line.strip_prefix("wchar: "));
    Ok(count.context("wchar")?.parse()?)
}

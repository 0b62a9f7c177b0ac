//! Recorded flows: the cost of the history for connections, of a flood of refused packets, and of a
//! million distinct flows.
use std::net::{IpAddr, UdpSocket};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::Member;
use lab::{Result, wait};
use serde_json::{Value, json};

use crate::packet::{TestPath, cpu_time};
use crate::peers::TIMEOUT;
use crate::policy::pair::{Pair, add_pod};
use crate::progress;
use crate::row::{Findings, Row};
use crate::times::{MEDIAN, Times};

/// Many, because the differences are a few percent.
const ROUNDS: usize = 101;
/// The number of other pods in the cluster.
const PODS: Option<usize> = Some(10);
/// Refused packets per second, in [`BURSTS`] equal parts.
const FLOOD_RATE: u32 = 50_000;
const BURSTS: u32 = 1000;
const FLOOD_SECONDS: u32 = 5;
/// The flows go to this many ports of each of [`SERVERS`] addresses.
const PORTS: u16 = 1000;
const SERVERS: u16 = 1000;
/// The pause after each server, for about 50,000 flows per second.
const SERVER_PAUSE: Duration = Duration::from_millis(16);

type Measure = fn(&TestPath, &mut Times) -> Result;

pub fn run() -> Result<Findings> {
    let mut rows = history("flows", "", "")?;
    rows.extend(history(
        "flows.slow",
        ", without eBPF",
        "fast_path = false",
    )?);
    rows.extend(flood()?);
    rows.push(distinct_flows()?);
    Ok(Findings {
        rows,
        ..Findings::default()
    })
}

/// The floor is a cluster without the history. The daemons run on any CPU, so their time has a row
/// of its own.
fn history(id: &str, path: &str, config: &str) -> Result<Vec<Row>> {
    let measures: [(&str, &str, Measure); 2] = [
        ("tcp", "TCP round trip", TestPath::tcp),
        (
            "crr",
            "TCP connection with one round trip",
            TestPath::connections,
        ),
    ];
    let pair = |is_on| Pair::new(PODS, &format!("flow_history = {is_on}\n{config}"));
    let mut pairs = [pair(true)?, pair(false)?];
    let mut rows = Vec::new();
    for (name, title, measure) in measures {
        progress(&format!("flows: {title}{path}"));
        let mut times = [Times::default(), Times::default()];
        let before = [cpu_time(&pairs[0].members)?, cpu_time(&pairs[1].members)?];
        for round in 0..ROUNDS {
            for side in [round % 2, 1 - round % 2] {
                measure(&pairs[side].path, &mut times[side])?;
            }
        }
        let what = format!("{title} with flow_history{path}");
        let row = Row::time(format!("{id}.{name}.p50"), what, &times[0], MEDIAN);
        rows.push(row.floor(times[1].micros(MEDIAN)).runs(ROUNDS));
        if name == "crr" {
            let each = |side: usize| -> Result<f64> {
                let used = cpu_time(&pairs[side].members)?.saturating_sub(before[side]);
                Ok(used.as_secs_f64() * 1e6 / times[side].len() as f64)
            };
            let what = format!("CPU time of both daemons for such a connection{path}");
            rows.push(Row::new(format!("{id}.crr.cpu"), what, "µs", each(0)?).floor(each(1)?));
        }
    }
    pairs.iter_mut().try_for_each(Pair::stop)?;
    Ok(rows)
}

/// Each packet has another port than the previous one, so that the daemon cannot combine them.
fn flood() -> Result<Vec<Row>> {
    progress("flows: flood");
    let mut pair = Pair::new(PODS, "flow_history = true")?;
    let member = &pair.members[0];
    // The policies allow only other pods.
    let outside: IpAddr = [192, 0, 1, 1].into();
    let other = add_pod(&pair.objects, member, "default", "other")?;
    let quiet = other.pod.space().run(|| UdpSocket::bind("0.0.0.0:0"))?;
    let noisy = pair.path.from.run(|| UdpSocket::bind("0.0.0.0:0"))?;
    let send = |seconds| -> Result<f64> {
        let (start, mut ports) = (Instant::now(), (10_000..u16::MAX).cycle());
        for burst in 1..=seconds * BURSTS {
            for port in ports.by_ref().take((FLOOD_RATE / BURSTS) as usize) {
                noisy.send_to(b"x", (outside, port))?;
            }
            sleep((Duration::from_secs(1) * burst / BURSTS).saturating_sub(start.elapsed()));
        }
        Ok(f64::from(seconds * FLOOD_RATE) / start.elapsed().as_secs_f64())
    };
    let (before, start) = (member.running()?.work()?.cpu, Instant::now());
    let rate = send(FLOOD_SECONDS)?;
    let share = member
        .running()?
        .work()?
        .cpu
        .saturating_sub(before)
        .div_duration_f64(start.elapsed());

    let mut delays = Times::default();
    thread::scope(|scope| -> Result {
        let flooding = scope.spawn(|| send(FLOOD_SECONDS));
        for port in (1..1000).take_while(|_| !flooding.is_finished()) {
            let start = Instant::now();
            quiet.send_to(b"x", (outside, port))?;
            wait::until(TIMEOUT, "refusal of the other pod", || {
                ensure!(listing(member, port)?["flows"][0]["verdict"] == "refused");
                Ok(())
            })?;
            delays.push(start.elapsed());
        }
        Ok(())
    })?;
    pair.stop()?;
    let what = format!(
        "{:.0}000 refused packets per second from one pod",
        rate / 1000.0
    );
    Ok(vec![
        Row::new(
            "flows.flood.cpu",
            format!("{what}: the daemon's share of a core"),
            "%",
            100.0 * share,
        ),
        Row::time(
            "flows.flood.delay.p99",
            format!("{what}: until `heddle flows` shows another pod's refusal, p99"),
            &delays,
            99,
        ),
    ])
}

fn distinct_flows() -> Result<Row> {
    progress("flows: a million flows");
    let mut pair = Pair::new(PODS, "flow_history = true\nmax_connections_per_pod = 0")?;
    let member = &pair.members[0];
    let spec = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{}]});
    let metadata = json!({"name": "open", "namespace": "default"});
    pair.objects.set(
        "networkpolicies",
        json!({"metadata": metadata, "spec": spec}),
    );
    // Short-lived conntrack entries keep the table from filling up.
    let script = "ip route add local 198.18.0.0/16 dev lo; sysctl -qw net.netfilter.nf_conntrack_udp_timeout=1";
    sh(member.node.space(), script)?;
    let socket = pair.path.from.run(|| UdpSocket::bind("0.0.0.0:0"))?;
    let wait_allowed = |port| {
        wait::until(TIMEOUT, "allowed flow", || {
            socket.send_to(b"x", ("198.18.255.1", port))?;
            let listing = listing(member, port)?;
            ensure!(listing["flows"].to_string().contains("\"allowed\""));
            Ok(listing)
        })
    };
    wait_allowed(PORTS + 1)?;
    let before = member.memory()?;
    for server in 1..=SERVERS {
        let [high, low] = server.to_be_bytes();
        for port in 1..=PORTS {
            socket.send_to(b"x", (IpAddr::from([198, 18, high, low]), port))?;
        }
        sleep(SERVER_PAUSE);
    }
    let coverage = &wait_allowed(PORTS + 2)?["nodes"][0];
    let growth = member.memory()? - before;
    let what = format!(
        "growth of the daemon's memory by a million distinct flows, {} of them lost",
        coverage["lost"]
    );
    pair.stop()?;
    Ok(Row::new("flows.memory", what, "MiB", growth))
}

fn listing(member: &Member, port: u16) -> Result<Value> {
    let text = member
        .heddle(&format!("flows --port {port} -o json"))
        .ok()?;
    Ok(serde_json::from_str(&text)?)
}

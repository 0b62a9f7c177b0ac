//! Very many Services, and one with very many endpoints. The API server is a fake.
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;
use lab::kubernetes::FakeObjects;
use lab::overlay::Cluster;
use lab::{Result, wait};

use super::CHANGES;
use super::objects::{service, slice};
use crate::progress;
use crate::row::{Findings, Row};
use crate::times::{MEDIAN, Times};

/// Services, slices of each, and endpoints of each slice.
const SIZES: [[usize; 3]; 2] = [[50_000, 1, 2], [1, 50, 100]];
const POLL_INTERVAL: Duration = Duration::from_micros(100);

pub fn run() -> Result<Findings> {
    let mut findings = Findings::default();
    for size in SIZES {
        findings.rows.extend(measure(size)?);
    }
    Ok(findings)
}

fn measure([services, slices, length]: [usize; 3]) -> Result<[Row; 3]> {
    let total = services * slices * length;
    let subject = format!(
        "{total} endpoints in {services} Service{}",
        if services == 1 { "" } else { "s" }
    );
    progress(&subject);
    let objects = FakeObjects::default();
    for number in 0..services {
        objects.set("services", service(number));
        for part in 0..slices {
            let first = (number * slices + part) * length;
            objects.set("endpointslices", slice(number, part, first..first + length));
        }
    }
    let (mut cluster, _server) = Cluster::on_kubernetes("services = true", &objects, |_| {})?;
    let (member, begin) = (&mut cluster.members[0], Instant::now());
    member.start()?;
    member.wait_for("all endpoints", |status| {
        status["services"]["in_force"] == true && status["services"]["endpoints"] == total
    })?;
    let start = begin.elapsed();
    let mut nft = member.node.run(netlink::nft::Handle::new)?;
    let mut changes = Times::default();
    for round in 0..CHANGES {
        sleep(Duration::from_millis(300));
        // The lowest address alternates with the highest, so the endpoints of all slots change.
        let pods = (1..length).chain([if round % 2 == 0 { total } else { 0 }]);
        let (generation, object, begin) = (nft.generation()?, slice(0, 0, pods), Instant::now());
        objects.set("endpointslices", object);
        while nft.generation()? == generation {
            ensure!(begin.elapsed() < wait::TIMEOUT, "the change has no effect");
            sleep(POLL_INTERVAL);
        }
        changes.push(begin.elapsed());
    }
    let id = |name: &str| format!("service_limits.{services}.{name}");
    Ok([
        Row::new(
            id("start"),
            format!("{subject}: from the start until they are served"),
            "ms",
            start.as_secs_f64() * 1e3,
        ),
        Row::time(
            id("change"),
            format!("{subject}: one changed endpoint"),
            &changes,
            MEDIAN,
        ),
        Row::new(
            id("memory"),
            format!("{subject}: peak memory without code"),
            "MiB",
            member.peak_memory()?,
        ),
    ])
}

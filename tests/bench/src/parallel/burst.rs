//! The CPU time of an ADD on a node that starts all its containers at once, as after a reboot.
use std::slice;
use std::sync::Barrier;
use std::thread::sleep;
use std::time::Duration;

use lab::overlay::{Member, gossip_config};
use lab::{Fabric, Pod, Result};
use serde_json::json;

use super::run_concurrently;
use crate::row::Row;
use crate::times::{MEDIAN, Times};
use crate::{cnitool, packet, progress};

const FEW: usize = 25;
const MANY: usize = 250;
const ROUNDS: usize = 5;
/// The number of isolated networks, among which every second container is distributed.
const NETWORKS: usize = 5;
const FIRST_PORT: usize = 10_000;
/// The daemon finishes its work for the containers within this time after the last ADD.
const SETTLING: Duration = Duration::from_secs(1);
/// For the kernel to delete the namespaces of the previous node.
const PAUSE: Duration = Duration::from_secs(3);

pub fn row() -> Result<Row> {
    let mut few = Times::default();
    let mut many = Times::default();
    for round in 1..=ROUNDS {
        progress(&format!("parallel: all at once, round {round} of {ROUNDS}"));
        few.push(cpu_time_per_add(FEW)?);
        many.push(cpu_time_per_add(MANY)?);
        sleep(PAUSE);
    }
    let what = format!("CPU time of one ADD: {MANY} at once ÷ {FEW} at once");
    Ok(Row::time("parallel.burst.cpu", what, &many, MEDIAN).floor(few.micros(MEDIAN)))
}

/// Attaches `count` containers to a new node. The time is that of `cnitool`, the plugins and the
/// daemon.
fn cpu_time_per_add(count: usize) -> Result<Duration> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let config = gossip_config(&["192.0.1.11"], "names = true");
    let mut member = Member::new(&fabric, "node", 1, 11, &config)?;
    member.start()?;
    member.wait_ready(0)?;
    let mut pods = Vec::new();
    for number in 0..count {
        pods.push((number, member.node.pod(&format!("c{number}"))?));
    }

    let before = cpu_time(&member)?;
    let barrier = Barrier::new(count);
    member.node.run(|| {
        run_concurrently(&pods, count, |(number, pod)| {
            barrier.wait();
            add(*number, pod)
        })
    })?;
    sleep(SETTLING);
    Ok((cpu_time(&member)? - before) / u32::try_from(count)?)
}

/// Attaches a container with a name and a host port. Must run on the node.
fn add(number: usize, pod: &Pod) -> Result {
    let network = format!("n{}", number / 2 % NETWORKS);
    let mapping = json!({"hostPort": FIRST_PORT + number, "containerPort": 80, "protocol": "tcp"});
    let call = cnitool::Call {
        verb: "add",
        pod,
        plugins: cnitool::HEDDLE_PLUGINS.as_ref(),
        networks: (number % 2 == 1).then_some(&network),
        capabilities: json!({"portMappings": [mapping]}),
    };
    call.run()
}

/// The CPU time of the daemon, `cnitool` and the plugins.
fn cpu_time(member: &Member) -> Result<Duration> {
    Ok(cnitool::cpu_time()? + packet::cpu_time(slice::from_ref(member))?)
}

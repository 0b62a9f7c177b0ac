//! One host port for several pods under disjoint conditions.
use anyhow::ensure;
use lab::Result;
use lab::chain::{Attached, Chain};
use lab::inspect::sh;
use serde_json::{Value, json};

use crate::portmap::{portmap, reaches, repair, socket_address};

fn with_condition(condition: &str) -> Value {
    let words: Vec<_> = condition.split(' ').collect();
    portmap(
        &[(8080, 80, "tcp", "0.0.0.0")],
        json!({"conditionsV4": words}),
    )
}

pub fn disjoint_conditions_share_a_port() -> Result {
    let chain = Chain::new()?;
    sh(chain.node.space(), "ip address add 192.0.2.9/24 dev up0")?;
    let pods = [
        (
            chain.attach("holder")?,
            with_condition("-i up0 -d 192.0.2.1"),
        ),
        (
            chain.attach("second")?,
            with_condition("-i up0 -d 192.0.2.9"),
        ),
        (chain.attach("rest")?, with_condition("! -i up0,up1")),
    ];
    let (client, late) = (chain.attach("client")?, chain.attach("late")?);
    let paths = [
        (chain.world.space(), "192.0.2.1"),
        (chain.world.space(), "192.0.2.9"),
        (client.pod.space(), "192.0.2.1"),
    ];
    let expect_served = |from: usize| -> Result {
        for ((pod, conf), (client, host)) in pods.iter().zip(paths).skip(from) {
            let to = socket_address(host, 8080)?;
            ensure!(reaches(client, to, pod)?, "{}", pod.pod.name());
            chain.check(conf, pod)?;
        }
        Ok(())
    };
    let expect_refused = |conf: &Value, owner: &Attached| -> Result {
        let (code, message) = chain.rejected_add(conf, &late)?;
        let container = format!("container {}", owner.pod.name());
        ensure!(code == 7 && message.contains(&container), "{message}");
        Ok(())
    };
    let before = chain.snapshot()?;
    // The second round repeats each ADD.
    for (pod, conf) in pods.iter().chain(&pods) {
        chain.add(conf, pod)?;
    }
    expect_served(0)?;
    expect_refused(&with_condition("-i up0 -d 192.0.2.0/30"), &pods[0].0)?;
    expect_refused(&with_condition("-i up0 -d 192.0.2.8/30"), &pods[1].0)?;
    sh(chain.node.space(), "nft flush ruleset")?;
    repair(&chain)?;
    expect_served(0)?;

    // The others keep their share when the pod that holds the port ends.
    chain.del(&pods[0].1, &pods[0].0)?;
    expect_served(1)?;
    expect_refused(&with_condition("-i cbr0"), &pods[2].0)?;
    chain.del(&pods[2].1, &pods[2].0)?;
    expect_refused(&with_condition(""), &pods[1].0)?;
    sh(
        chain.node.space(),
        "nft flush chain inet heddle_cni portmap-guests",
    )?;
    chain.check_failure(&pods[1].1, &pods[1].0)?;
    chain.del(&pods[1].1, &pods[1].0)?;
    chain.snapshot()?.same_as(&before)
}

//! Electors that get an empty disk, and run nothing but `heddle join`.

use anyhow::ensure;
use lab::Result;
use lab::overlay::Machine;

use super::{cidrs, expect_traffic, hosts, reinstall, wait_for_electors};

/// `manual::host_is_replaced` has both.
pub fn elector_returns_with_its_name_or_its_address() -> Result {
    let [n1, n2, mut n3] = hosts("")?;
    reinstall(&mut n3, 23)?;
    let output = n3.member_mut()?.join(n1.member()?)?;
    ensure!(output.contains("replaces the node n3"), "{output}");
    n3.member()?.wait_ready(2)?;
    wait_for_electors(n2.member()?, 3)?;

    reinstall(&mut n3, 23)?;
    join_as(&mut n3, "other", &n2)?;
    n3.member()?.wait_ready(2)?;
    crate::electors::wait_for_list(n1.member()?, &["n1", "n2", "other"])?;
    wait_for_electors(n1.member()?, 3)?;
    // The former node may only have moved.
    let status = n1.member()?.status()?;
    ensure!(status["peers"]["n3"]["state"] == "down", "{status:#}");
    expect_traffic(&n3, &n1, "web")
}

pub fn only_elector_returns() -> Result {
    for name in ["n1", "other"] {
        let [mut n1, n2] = hosts("")?;
        let before = cidrs(&n2, 1)?;
        reinstall(&mut n1, 11)?;
        join_as(&mut n1, name, &n2)?;
        assert_ne!(cidrs(&n1, 1)?, before);
        assert_eq!(cidrs(&n2, 1)?, before);
        expect_traffic(&n1, &n2, "web")?;
    }
    Ok(())
}

pub fn two_of_three_electors_return() -> Result {
    let [mut n1, mut n2, n3] = hosts("")?;
    reinstall(&mut n1, 11)?;
    reinstall(&mut n2, 12)?;
    for machine in [&mut n1, &mut n2] {
        machine.member_mut()?.join(n3.member()?)?;
    }
    for machine in [&n1, &n2, &n3] {
        machine.member()?.wait_ready(2)?;
        wait_for_electors(machine.member()?, 3)?;
    }
    expect_traffic(&n1, &n2, "web")
}

fn join_as(machine: &mut Machine, name: &str, issuer: &Machine) -> Result {
    let token = issuer.member()?.heddle("token create").ok()?;
    let member = machine.member_mut()?;
    let command = format!("join --no-install --node-name {name} {token}");
    member.heddle(&command).ok()?;
    member.start()
}

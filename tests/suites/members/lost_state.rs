//! Hosts that have lost files of `state_dir`.

use anyhow::ensure;
use lab::failure::ensure_fails_with;
use lab::probe::ping;
use lab::{Result, wait};

use super::{STATE, cidrs, expect_traffic, hosts, join_again};
use super::{wait_for_electors, wait_for_problem, wait_for_promise};

/// The host is the only elector at first.
pub fn host_returns_with_its_containers() -> Result {
    let [mut n1, n2] = hosts("")?;
    let before = cidrs(&n1, 1)?;
    let web = n1.member()?.add_pod("web")?;
    let client = n2.member()?.add_pod("client")?;
    for lost in ["node.json", "gossip.json", "*"] {
        n1.stop(true)?;
        n1.sh(&format!("rm /var/lib/heddle/{lost}"))?;
        n1.member_mut()?.start()?;
        assert_eq!(cidrs(&n1, 1)?, before, "{lost}");
        wait::until(wait::TIMEOUT, lost, || {
            ping(client.pod.space(), web.addresses[0])
        })?;
        wait_for_promise(&n1)?;
    }
    Ok(())
}

pub fn first_host_founds_no_cluster_after_a_new_key() -> Result {
    let [mut n1, n2, _n3] = hosts("")?;
    let damage = format!("echo '{{' >{STATE}");
    for (fault, problem) in [
        ("rm -r /var/lib/heddle", "it has lost its state"),
        (&*damage, "the file is damaged"),
    ] {
        n2.member()?.wait_ready(2)?;
        n2.member()?.heddle("gossip-key rotate").ok()?;
        n1.power_off()?;
        n1.boot()?;
        n1.sh(fault)?;
        n1.member_mut()?.start()?;
        wait_for_problem(&n1, problem)?;
        let member = n1.member()?;
        let refused = member.node.pod("refused")?;
        ensure_fails_with(member.attach(&refused, ""), "heddle-bridge")?;
        member.delete_pod(&refused)?;
        ensure!(!member.heddle("doctor").output()?.status.success());
        let rotation = member.heddle("gossip-key rotate").output()?;
        ensure!(!rotation.status.success(), "{fault}: {rotation:?}");

        join_again(&mut n1, &n2)?;
        n1.member()?.wait_ready(2)?;
        wait_for_electors(n1.member()?, 3)?;
    }
    n1.sh(&format!("test -s {STATE}.damaged"))?;
    expect_traffic(&n1, &n2, "web")
}

//! A DNS name never resolves to an unrelated container.

use lab::Result;

use crate::host::{single_node_with_names, start};
use crate::networks::containers::Containers;

pub fn short_names_stay_in_their_nomad_namespace() -> Result {
    let mut cluster = single_node_with_names()?;
    start(&mut cluster)?;
    let (member, mut all) = (&cluster.members[0], Containers::default());
    for namespace in ["default", "prod", "staging"] {
        for job in ["app", "db"] {
            // Override `K8S_POD_NAME` with an invalid DNS name, so that the container's only names
            // come from its Nomad job. If an argument is repeated, the last value wins.
            let args = format!(";K8S_POD_NAME=*;NOMAD_JOB_ID={job};NOMAD_NAMESPACE={namespace}");
            all.connect_with(member, &format!("{namespace}-{job}"), "heddle", &args, "{}")?;
        }
    }
    all.connect(member, "cache", "heddle")?;
    for (client, name, server) in [
        ("staging-app", "db", "staging-db"),
        ("prod-app", "db.heddle.internal", "prod-db"),
        ("default-app", "db", "default-db"),
        ("cache", "db", "default-db"),
        ("staging-app", "cache.heddle.internal", "cache"),
        ("staging-app", "db.prod.heddle.internal", "prod-db"),
        ("staging-app", "db.default.heddle.internal", "default-db"),
    ] {
        all[client].wait_for_answer(name, &[all[server].ipv4()])?;
    }
    for namespace in ["staging", "default"] {
        all.disconnect(&format!("{namespace}-db"), "heddle")?;
        all[&format!("{namespace}-app")].expect_failure("db.heddle.internal", "NXDomain")?;
    }
    Ok(())
}

/// A name that is added for a container disappears with that container. One that is added for an
/// IP address stays.
pub fn name_for_a_container_ends_with_it() -> Result {
    let mut cluster = single_node_with_names()?;
    start(&mut cluster)?;
    let (member, mut all) = (&mut cluster.members[0], Containers::default());
    all.connect(member, "client", "heddle")?;
    all.connect(member, "db", "heddle")?;
    let address = all["db"].ipv4();
    all["client"].wait_for_answer("db", &[address])?;
    let added = member.heddle("names add billing db").output()?;
    let has_hint = added.stderr.contains("--network-alias");
    assert!(added.status.success() && has_hint, "{}", added.stderr);
    all["client"].wait_for_answer("billing", &[address])?;
    member.heddle(&format!("names add fixed {address}")).ok()?;

    member.stop(true)?;
    let reused = all.disconnect("db", "heddle")?;
    all.connect_with(member, "stranger", "heddle", &reused, "{}")?;
    member.start()?;
    all["client"].wait_for_answer("fixed", &[address])?;
    all["client"].expect_failure("billing.heddle.internal", "NXDomain")
}

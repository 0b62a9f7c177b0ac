//! `heddle pods` and `heddle trace` with the names that container runtimes pass.
use anyhow::ensure;
use lab::Result;
use lab::overlay::Cluster;
use serde_json::{Value, json};

use crate::host::{single_node_with_names, start};

pub fn names_of_podman_and_nomad_are_used() -> Result {
    let cluster = Cluster::fixed("")?;
    let member = &cluster.members[0];
    let add = |name, args| member.add_pod_with_args(name, &format!("IgnoreUnknown=1;{args}"));
    let api = "NOMAD_NAMESPACE=default;NOMAD_JOB_ID=bill/periodic-1;NOMAD_GROUP_NAME=api";
    // The working directory of the commands, `/`, has a directory with this name.
    let container = add("a", "K8S_POD_NAME=etc")?;
    let allocation = add("b", api)?;
    let pods = member.heddle("pods").ok()?;
    for name in ["etc ", "default/bill/periodic-1.api "] {
        ensure!(pods.lines().any(|line| line.starts_with(name)), "{pods}");
    }
    for name in ["default/bill/periodic-1.api", "bill/periodic-1"] {
        let trace = member.heddle(&format!("trace etc {name}")).ok()?;
        for pod in [&container, &allocation] {
            ensure!(trace.contains(&pod.addresses[0].to_string()), "{trace}");
        }
    }
    let second = add("c", api)?;
    let error = member.heddle("trace etc bill/periodic-1").output()?.stderr;
    ensure!(
        error.contains("several pods") && error.contains(&second.addresses[0].to_string()),
        "{error}"
    );
    Ok(())
}

pub fn own_namespace_is_searched_first() -> Result {
    let mut cluster = single_node_with_names()?;
    start(&mut cluster)?;
    let pod = cluster.members[0].node.pod("app")?;
    for (args, search) in [
        (
            "NOMAD_NAMESPACE=Staging",
            &["staging.heddle.internal", "heddle.internal"][..],
        ),
        ("NOMAD_NAMESPACE=*", &["heddle.internal"]),
        ("K8S_POD_NAME=app", &["heddle.internal"]),
    ] {
        let output = pod
            .cnitool("add", "heddle")
            .env("CNI_ARGS", format!("IgnoreUnknown=1;{args}"))
            .ok()?;
        let result: Value = serde_json::from_str(&output)?;
        assert_eq!(result["dns"]["search"], json!(search));
        pod.cnitool("del", "heddle").ok()?;
    }
    Ok(())
}

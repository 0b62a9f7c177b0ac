//! Pods that KubeVirt, Kata, Multus or a VPN client have added or rearranged, imitated by the steps
//! in their sources.
use anyhow::{Context, ensure};
use lab::Result;
use lab::inspect::sh;
use lab::overlay::Cluster;
use serde_json::Value;

use super::{doctor, problems};

/// The name of each pod, and the commands in it.
const PODS: [(&str, &str); 5] = [
    (
        "kubevirt",
        "ip link set eth0 down; ip address flush dev eth0; ip link set eth0 name eth0-nic address 02:00:00:00:00:01
         ip link add k6t-eth0 up type bridge; ip link set eth0-nic master k6t-eth0 up",
    ),
    (
        "kata-macvtap",
        "ip link add tap0_kata link eth0 type macvtap mode bridge; ip link set eth0 address 02:00:00:00:00:02; ip address flush dev eth0",
    ),
    (
        "kata-tcfilter",
        "ip link add tap0_kata up type veth peer name guest; tc qdisc add dev eth0 ingress",
    ),
    (
        "multus",
        "ip link add net1 up type veth peer name lan; ip link set lan up; ip route replace default dev net1",
    ),
    (
        "vpn",
        "ip link add tun0 up type veth peer name far; ip route delete default; ip route add 0.0.0.0/1 dev tun0; ip route add 128.0.0.0/1 dev tun0",
    ),
];

/// An ordinary pod without its address is still reported.
pub fn virtual_machines_and_moved_default_routes_are_healthy() -> Result {
    let cluster = Cluster::fixed("")?;
    let member = &cluster.members[0];
    for (name, commands) in PODS {
        sh(member.add_pod(name)?.pod.space(), commands)?;
    }
    sh(
        member.add_pod("broken")?.pod.space(),
        "ip address flush dev eth0",
    )?;
    let (_, findings) = doctor(member, "")?;
    let of_check = |check: &str| {
        problems(&findings)
            .filter(|it| it["check"] == check)
            .count()
    };
    ensure!(
        [
            of_check("pods"),
            of_check("attachments"),
            of_check("leases")
        ] == [1, 1, 0],
        "{findings:#?}"
    );
    Ok(())
}

/// The runtime caches such a pod under Multus' network, and Multus has a cache of its own.
pub fn pods_of_multus_are_listed_traced_and_checked() -> Result {
    const THROUGH_MULTUS: &str = r#"cd /var/lib/cni/results
        config=$(echo '{"cniVersion": "1.0.0", "name": "multus", "plugins": [{"type": "multus"}]}' | base64 -w0)
        for file in heddle-*; do
            sed 's/"networkName":"heddle"/"networkName":"multus"/; s|"config":"[^"]*"|"config":"'$config'"|' $file >multus-${file#heddle-}
            rm $file
        done"#;
    let cluster = Cluster::fixed("")?;
    let member = &cluster.members[0];
    let node = member.node.space();
    let args = "IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web";
    let web = member.add_pod_with_args("web", args)?;
    sh(node, THROUGH_MULTUS)?;
    let _unknown = member.add_pod("unknown")?;
    sh(node, "rm /var/lib/cni/results/heddle-*")?;

    member.heddle("gc").env("CNI_PATH", "/opt/cni/bin").ok()?;
    let pods: Vec<Value> = serde_json::from_str(&member.heddle("pods --json").ok()?)?;
    let listed = pods.iter().find(|pod| pod["name"] == "shop/web");
    let listed = listed.with_context(|| format!("{pods:?}"))?;
    ensure!(listed["addresses"][0] == web.addresses[0].to_string());
    member.heddle("trace --no-probe shop/web 10.32.1.1").ok()?;

    let link = listed["interface"].as_str().context("no link")?;
    sh(node, &format!("bridge link set dev {link} hairpin off"))?;
    let (_, findings) = doctor(member, "")?;
    for text in [
        "shop/web: hairpin is off",
        "1 of 2 containers: cannot be checked",
    ] {
        let has_text = |it: &Value| it["text"].as_str().is_some_and(|it| it.contains(text));
        ensure!(findings.iter().any(has_text), "{text}: {findings:#?}");
    }
    Ok(())
}

//! Rolling updates of the DaemonSet.
use std::time::Instant;

use lab::Result;

use crate::fixture;
use crate::packet_loss::expect_no_loss;
use crate::services::set_proxy_mode;
use crate::shared_cluster::{NEXT_IMAGE, SharedCluster};

/// Updates to another version with kube-proxy in nftables mode, and back in iptables mode.
pub fn rolling_update_loses_no_packet() -> Result {
    let nftables = update("nftables", NEXT_IMAGE);
    let iptables = update("iptables", lab::oci::HEDDLE);
    nftables.and(iptables)
}

fn update(proxy_mode: &str, image: &str) -> Result {
    set_proxy_mode(proxy_mode)?;
    fixture::with(|cluster| {
        let pods = cluster.web_pods()?;
        expect_no_loss(&pods[0], &[&pods[1], &pods[2]], || {
            let start = Instant::now();
            let conditions = network_conditions(cluster)?;
            cluster.kubectl().run(&format!(
                "-n heddle set image daemonset heddle heddle={image} install={image}"
            ))?;
            cluster.wait_for_rollout()?;
            cluster.wait_until_ready()?;
            assert_eq!(network_conditions(cluster)?, conditions);
            println!(
                "updated to {image} in {:.1} s, with kube-proxy in {proxy_mode} mode",
                start.elapsed().as_secs_f64()
            );
            Ok(())
        })
    })
}

/// Each write of a condition changes its times.
pub fn network_conditions(cluster: &SharedCluster) -> Result<String> {
    let path = r#"{.items[*].status.conditions[?(@.type=="NetworkUnavailable")]}"#;
    cluster
        .kubectl()
        .run(&format!("get nodes -o jsonpath={path}"))
}

//! Many ports for health checks, and clients that keep them busy.
use std::fs;
use std::net::TcpStream;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::NODES;
use lab::probe::http_request;
use lab::{Result, wait};
use serde_json::json;

use super::testbed::{Testbed, at, service};

const PORTS: std::ops::Range<u16> = 31_000..31_200;

/// The daemon starts with fewer files than it needs for the ports.
pub fn idle_clients_do_not_exhaust_the_files() -> Result {
    let mut bed = Testbed::new("")?;
    let member = &mut bed.cluster.members[0];
    member.stop(false)?;
    for port in PORTS {
        bed.objects.set("services", json!({
            "metadata": {"namespace": "default", "name": format!("web-{port}")},
            "spec": {
                "type": "LoadBalancer", "clusterIPs": [format!("10.96.1.{}", port - PORTS.start)], "ports": [{"port": 80}],
                "externalTrafficPolicy": "Local", "healthCheckNodePort": port,
            },
        }));
    }
    member.start_by(&["prlimit", "--nofile=200:4096"])?;
    let files = format!("/proc/{}/fd", member.pid()?);
    let connect = |port| TcpStream::connect(at(NODES[0].1[0], port));
    let ask_all = || {
        PORTS.into_iter().try_for_each(|port| {
            let stream = connect(port)?;
            stream.set_read_timeout(Some(wait::TIMEOUT))?;
            let answer = http_request(stream, "GET /healthz HTTP/1.1\r\nHost: node")?;
            ensure!(answer.contains(&format!("web-{port}")), "{answer}");
            Ok(())
        })
    };
    let outside = bed.cluster.fabric.space();
    wait::until(wait::TIMEOUT, "answer of all ports", || {
        outside.run(ask_all)
    })?;
    let before = fs::read_dir(&files)?.count();
    let idle = PORTS.flat_map(|port| [port; 4]).map(connect);
    let _idle = outside.run(|| idle.collect::<std::io::Result<Vec<_>>>())?;
    outside.run(ask_all)?;
    let added = fs::read_dir(&files)?.count().saturating_sub(before);
    ensure!(added < 600, "{added} further files are open");
    Ok(())
}

/// The administrator cannot open a port that Kubernetes chooses at random.
pub fn ports_pass_an_input_policy_of_drop() -> Result {
    let bed = Testbed::new("")?;
    let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": PORTS.start});
    bed.objects.set("services", service(&spec));
    let firewall = "for ipt in iptables ip6tables; do $ipt -F INPUT; $ipt -A INPUT -p tcp --syn -j REJECT; done";
    for _reload in 0..2 {
        sh(bed.node(0), firewall)?;
        for address in NODES[0].1 {
            let connect = |port| {
                bed.cluster
                    .fabric
                    .space()
                    .run(|| TcpStream::connect(at(address, port)))
            };
            wait::until(wait::TIMEOUT, "the port", || Ok(connect(PORTS.start)?))?;
            ensure!(connect(10_256).is_err(), "another port is open");
        }
    }
    bed.objects.set("services", service(&json!({})));
    wait::until(wait::TIMEOUT, "the removal of the rule", || {
        sh(
            bed.node(0),
            "iptables -S INPUT >/run/rules; ! grep heddle /run/rules",
        )
    })
    .map(drop)
}

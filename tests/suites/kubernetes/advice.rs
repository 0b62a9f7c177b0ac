//! Policies that Heddle suggests and kubectl applies.
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::kubernetes::Kubectl;
use lab::{Result, Space};
use serde_json::{Value, json};

use crate::fixture;
use crate::refusal::expect_refused;
use crate::shared_cluster::{TIMEOUT, pod_spec};

pub const NAMESPACE: &str = "advice";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub fn suggested_policies_allow_only_what_was_observed() -> Result {
    fixture::with(|cluster| {
        let kubectl = cluster.kubectl();
        let namespace =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
        let service = json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "back", "namespace": NAMESPACE},
            "spec": {"selector": {"app": "1e3"}, "ports": [{"port": 8080, "targetPort": 80}]},
        });
        // Without quotes, kubectl would read both labels as other types.
        let objects = [
            namespace,
            deployment("front", "no", "n1"),
            deployment("back", "1e3", "n3"),
            service,
        ];
        cluster.with_objects(&objects, || {
            let pods = cluster.pods("suite=advice -A", 2)?;
            let (front, back, web) = (&pods[0], &pods[1], cluster.web_pods()?);
            let service = kubectl.get(&format!("-n {NAMESPACE} service back"))?;
            let service: IpAddr = service["spec"]["clusterIP"]
                .as_str()
                .context("cluster IP")?
                .parse()?;
            let n2 = cluster.kubernetes.worker("n2").node().space();
            let observed = [
                (&front.space, (service, 8080)),
                (&web[1].space, (front.ips[1], 80)),
                (&back.space, (web[0].ip, 80)),
                (n2, (front.ip, 80)),
            ];
            let unobserved = [
                (&back.space, (front.ip, 80)),
                (&web[1].space, (back.ip, 80)),
                (n2, (back.ip, 80)),
            ];
            let connect_observed = || {
                observed
                    .iter()
                    .try_for_each(|(from, to)| connect(from, *to))
            };
            Kubectl::retry(TIMEOUT, "connections without policies", connect_observed)?;

            let heddle = |arguments: &str, input: &str| {
                let exec = format!(
                    "-n heddle exec -i daemonset/heddle -c heddle -- /heddle policy {arguments}"
                );
                kubectl.command(&exec).stdin(input).ok()
            };
            let suggested = Kubectl::retry(TIMEOUT, "rules for all connections", || {
                let suggested = heddle(&format!("suggest -n {NAMESPACE}"), "")?;
                let peers =
                    ["podSelector:", "ipBlock:"].map(|peer| suggested.matches(peer).count());
                // Three policies, each with DNS, four peers, and the nodes.
                ensure!(peers[0] == 10 && peers[1] > 0, "{suggested}");
                Ok(suggested)
            })?;
            ensure!(suggested.contains("# Deployment front"), "{suggested}");
            heddle("preview -f - --min-period 0", &suggested)?;
            kubectl.apply(suggested.clone())?;
            Kubectl::retry(TIMEOUT, "refused connections", || {
                for (from, to) in unobserved {
                    expect_refused(from, to.into()).with_context(|| suggested.clone())?;
                }
                Ok(())
            })?;
            connect_observed().context(suggested)
        })
    })
}

pub fn deployment(name: &str, app: &str, node: &str) -> Value {
    let labels = json!({"app": app, "suite": "advice"});
    let mut spec = pod_spec(json!({}));
    spec["nodeName"] = node.into();
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}},
    })
}

pub fn connect(from: &Space, to: (IpAddr, u16)) -> Result {
    let to = SocketAddr::from(to);
    let stream = from.run(|| TcpStream::connect_timeout(&to, CONNECT_TIMEOUT));
    stream.map(drop).with_context(|| to.to_string())
}

//! The chart refuses settings that exclude each other. `heddle config check` is the oracle.
use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};
use lab::{Result, find};
use node_api::config::{Config, EXCLUSIONS, Exclusion};
use serde_json::Value;

use super::{TEMPLATE, checked_configuration, configuration, helm, objects, rendered};

/// Abbreviations in the values below.
const MACROS: [(&str, &str); 5] = [
    ("EGRESS", "POOL,loadBalancer.egress=true"),
    (
        "POOL",
        "loadBalancer.enabled=true,FIRST.name=a,FIRST.addresses={192.0.2.8/29}",
    ),
    ("FIRST", "loadBalancer.pools[0]"),
    ("SECOND", "loadBalancer.pools[1]"),
    (
        "BGP",
        "config.bgp.asn=1,config.bgp.peers[0].asn=2,config.bgp.peers[0].address=192.0.2.1",
    ),
];

/// Arguments of `--set`, and a part of the chart's message.
#[rustfmt::skip]
const REFUSED: &[(&str, &str)] = &[
    ("config.encryption=required,config.previous_devices={flannel.1}", "config.previous_devices=[\"flannel.1\"]"),
    ("config.public_address=none,config.multicast=true,networkPolicy=false", "config.public_address=none"),
    ("config.names=true", "config.names=true"),
    ("config.ingress_policy=isolated", "networkPolicy=true"),
    ("EGRESS,config.routing=vxlan", "loadBalancer.egress=true cannot be combined with config.routing=vxlan"),
    ("EGRESS,config.direct_routing=never", "config.routing=vxlan"),
    ("EGRESS,config.encryption=required", "config.encryption=required"),
    ("EGRESS,networkPolicy=false", "networkPolicy=false: set loadBalancer.egress to false, or set networkPolicy to true"),
    ("EGRESS,FIRST.announce=none", "announce=layer2"),
    ("EGRESS,config.routing=vxlan,env[0].name=HEDDLE_LOG,env[0].value=debug", "config.routing=vxlan"),
    ("config.load_balancer.egress=true,config.load_balancer.pools[0].name=a,config.load_balancer.pools[0].addresses={192.0.2.8/29},networkPolicy=false", "config.load_balancer.egress=true"),
    ("config.multicast=true", "networkPolicy=true"),
    ("config.multicast=true,networkPolicy=false,config.encryption=required", "config.encryption=required"),
    ("config.multicast=true,networkPolicy=false,config.ingress_policy=same-bridge", "config.ingress_policy=same-bridge"),
    ("config.multicast=true,networkPolicy=false,config.routing=native", "config.routing=native"),
    ("config.source_check=false", "networkPolicy=true"),
    ("config.source_check=false,networkPolicy=false,config.ingress_policy=isolated", "config.ingress_policy=isolated"),
    ("config.source_exemptions[0].macs=true,networkPolicy=false,config.encryption=required", "add \"namespaces\""),
    ("config.routing=auto,config.direct_routing=never", "remove config.direct_routing"),
    ("metrics.enabled=true,metrics.port=7948", "metrics.port=7948 cannot be combined with http.port=7948"),
    ("config.probe_port=7946", "config.gossip_port=7946"),
    ("config.encryption=required,config.vxlan_port=7950", "config.wireguard_port=7950"),
    ("clusterCidrs={10.1.0.0/16,10.2.0.0/16}", "one range per address family"),
    ("clusterCidrs={fd00::/112}", "config.node_prefix_v6=64"),
    ("POOL,FIRST.announce=bgp", "config.bgp is not set"),
    ("POOL,FIRST.announce=none,FIRST.interfaces={eth1}", "remove interfaces"),
    ("POOL,SECOND.name=a,SECOND.addresses={192.0.2.16/29}", "occurs twice"),
    ("POOL,SECOND.name=b,SECOND.addresses={192.0.2.15-192.0.2.20}", "overlaps 192.0.2.8/29"),
    ("POOL,clusterCidrs={192.0.0.0/16}", "overlaps 192.0.0.0/16 in clusterCidrs"),
];

/// Close neighbours of the refused values.
#[rustfmt::skip]
const ACCEPTED: &[&str] = &[
    "config.encryption=required,fastPath=true,config.vxlan_port=7951",
    "EGRESS,config.vxlan_port=7950",
    "config.encryption=off,config.names=false,config.multicast=false",
    "config.encryption=preferred,config.previous_devices={flannel.1},config.public_address=externalip",
    "EGRESS,config.routing=native,SECOND.name=b,SECOND.announce=none,SECOND.addresses={192.0.2.16-192.0.2.20,fd00::/120}",
    "POOL,config.routing=vxlan,config.direct_routing=never,networkPolicy=false,FIRST.interfaces={eth1}",
    "POOL,FIRST.announce=bgp,BGP,clusterCidrs={192.0.3.0/24,fd00::/112},config.node_prefix_v6=120",
    "config.multicast=true,networkPolicy=false,config.routing=vxlan,config.source_exemptions[0].macs=true",
    "config.source_check=false,networkPolicy=false,config.ingress_policy=open,config.encryption=preferred",
    "config.source_exemptions[0].macs=true,config.source_exemptions[0].namespaces={vm}",
    // Features that are off.
    "metrics.port=7948,config.vxlan_port=7950,FIRST.name=a,FIRST.addresses={192.0.2.8/29},FIRST.announce=bgp",
    "config.ingress_policy=open",
    "config.ingress_policy=null,config.public_address=null,config.vxlan_port=null",
    // Variables override the file.
    "EGRESS,config.routing=vxlan,env[0].name=HEDDLE_DIRECT_ROUTING,env[0].value=auto",
    "EGRESS,config.encryption=required,env[0].name=heddle_encryption,env[0].value=off",
    "metrics.enabled=true,metrics.port=7948,env[0].name=HEDDLE_HTTP,env[0].value=127.0.0.1:9000",
    // Peers that repeat an address for different nodes.
    "BGP,config.bgp.peers[0].nodes={a},config.bgp.peers[1].asn=3,config.bgp.peers[1].address=192.0.2.1,config.bgp.peers[1].nodes={b}",
];

fn options(values: &str) -> String {
    let expand = |text: String, (name, value): &(&str, &str)| text.replace(name, value);
    MACROS.iter().fold(format!("--set {values}"), expand)
}

pub fn chart_refuses_what_the_daemon_refuses() -> Result {
    let unchecked = UncheckedChart::new()?;
    let mut untested: Vec<_> = EXCLUSIONS.iter().filter(is_reachable).collect();
    for (values, message) in REFUSED {
        let options = options(values);
        let output = helm(&format!("{TEMPLATE} {options}"))?;
        ensure!(
            !output.status.success() && output.stderr.contains(message),
            "{values}: {}",
            output.stderr
        );
        let objects = unchecked.render(&options)?;
        let verdict = checked_configuration(&objects);
        ensure!(verdict.is_err(), "the daemon accepts {values}");
        // A former key or a value of the wrong type does not deserialize.
        if let Ok(config) = toml::from_str::<Config>(configuration(&objects)?) {
            for violated in config.violated_exclusions() {
                untested.retain(|exclusion| texts(exclusion) != texts(violated));
            }
        }
    }
    ensure!(untested.is_empty(), "add these to REFUSED: {untested:#?}");
    Ok(())
}

pub fn chart_accepts_what_the_daemon_accepts() -> Result {
    for values in ACCEPTED {
        checked_configuration(&rendered(&options(values))?).context(values)?;
    }
    // Only the node knows this variable's value.
    rendered(&options(
        "config.multicast=true,env[0].name=HEDDLE_MULTICAST,env[0].valueFrom.fieldRef.fieldPath=metadata.labels['multicast']",
    ))
    .map(drop)
}

fn texts(exclusion: &Exclusion) -> [&str; 2] {
    [exclusion.setting.text, exclusion.excludes.text]
}

/// The chart always selects Kubernetes, and has a default for the cluster CIDRs.
fn is_reachable(exclusion: &&Exclusion) -> bool {
    let impossible = [
        r#"`membership` other than `"kubernetes"`"#,
        r#"`membership = "etcd"`"#,
        "empty `cluster_cidrs`",
    ];
    !impossible.contains(&exclusion.excludes.text)
}

/// A copy of the chart without its check for conflicts.
struct UncheckedChart(tempfile::TempDir);

impl UncheckedChart {
    fn new() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let chart = find::workspace().join("conf/helm/heddle/.");
        #[allow(clippy::disallowed_methods, reason = "no part of the product")]
        let mut copy = Command::new("cp");
        let status = copy.arg("-r").arg(chart).arg(directory.path()).status()?;
        ensure!(status.success(), "cp: {status}");
        fs::remove_file(directory.path().join("templates/conflicts.yaml"))?;
        Ok(Self(directory))
    }

    fn render(&self, options: &str) -> Result<Vec<Value>> {
        let template = TEMPLATE.replace("CHART", &self.0.path().to_string_lossy());
        let output = helm(&format!("{template} {options}"))?;
        ensure!(output.status.success(), "{options}: {output:?}");
        objects(&output.stdout)
    }
}

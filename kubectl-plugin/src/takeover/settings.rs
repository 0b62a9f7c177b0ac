//! Compares the settings of kube-proxy with Heddle's keys.

use ipnetwork::IpNetwork;
use itertools::Itertools;
use jiff::SignedDuration;
use services::Settings;

use super::difference::Difference;
use super::kube_proxy::KubeProxy;

pub(super) fn differences(proxy: &KubeProxy, config: &Settings) -> Vec<Difference> {
    node_ports(proxy, config)
        .into_iter()
        .chain(conntrack(proxy, config))
        .chain(without_equivalent(proxy))
        .collect()
}

fn node_ports(proxy: &KubeProxy, config: &Settings) -> Option<Difference> {
    let (written, own) = (proxy.get("nodePortAddresses"), &config.node_port_addresses);
    let has_all = written.is_empty() && proxy.get("mode") != "nftables";
    // An operator who has chosen ranges does not want all addresses.
    let served = if has_all && own.is_empty() {
        "0.0.0.0/0,::/0"
    } else {
        &written
    };
    let ranges = served
        .split(',')
        .filter_map(|text| text.trim().parse::<IpNetwork>().ok());
    let ranges = ranges
        .filter(|range| !range.network().is_loopback())
        .collect_vec();
    let is_covered = ranges.iter().all(|range| {
        own.iter()
            .any(|outer| outer.prefix() <= range.prefix() && outer.contains(range.ip()))
    });
    let list = ranges.iter().join(",");
    (!is_covered).then(|| Difference::error(
        "nodePortAddresses",
        format!("kube-proxy serves NodePorts at all addresses in {list}, such as floating ones; Heddle would use others"),
        format!("--set 'services.nodePortAddresses={{{list}}}'"),
    ))
}

fn conntrack(proxy: &KubeProxy, config: &Settings) -> impl Iterator<Item = Difference> {
    let own = config.conntrack;
    let fields = [
        ("conntrack.maxPerCore", "max_per_core", own.max_per_core),
        ("conntrack.min", "min", own.min),
        (
            "conntrack.tcpEstablishedTimeout",
            "tcp_established_seconds",
            own.tcp_established_seconds,
        ),
        (
            "conntrack.tcpCloseWaitTimeout",
            "tcp_close_wait_seconds",
            own.tcp_close_wait_seconds,
        ),
        ("conntrack.udpTimeout", "udp_seconds", own.udp_seconds),
        (
            "conntrack.udpStreamTimeout",
            "udp_stream_seconds",
            own.udp_stream_seconds,
        ),
    ];
    fields.into_iter().filter_map(|(field, key, own)| {
        let written = proxy.get(field);
        let number: i64 = written
            .parse()
            .ok()
            .or_else(|| Some(written.parse::<SignedDuration>().ok()?.as_secs()))?;
        (number != i64::from(own)).then(|| {
            Difference::error(
                field,
                format!("kube-proxy has {written}, Heddle {own}"),
                format!("--set services.conntrack.{key}={number}"),
            )
        })
    })
}

fn without_equivalent(proxy: &KubeProxy) -> Vec<Difference> {
    let is_any_of = |field, values: &[&str]| values.contains(&proxy.get(field).as_str());
    let ranges = proxy.get("nodePortAddresses");
    let is_loopback = |text: &str| {
        text == "localhost"
            || text
                .parse::<IpNetwork>()
                .is_ok_and(|range| range.contains([127, 0, 0, 1].into()))
    };
    let has_loopback = ranges.is_empty() || ranges.split(',').any(is_loopback);
    let checks = [
        (
            has_loopback
                && is_any_of("mode", &["", "iptables"])
                && !is_any_of("iptables.localhostNodePorts", &["false"]),
            Difference::warning(
                "iptables.localhostNodePorts",
                "NodePorts at 127.0.0.1 stop working",
                "let such clients, for example of a registry, use the address of the node",
            ),
        ),
        (
            is_any_of("iptables.masqueradeAll", &["true"])
                || is_any_of("nftables.masqueradeAll", &["true"]),
            Difference::warning(
                "masqueradeAll",
                "endpoints see the address of a pod that uses a ClusterIP, not that of its node",
                "check the NetworkPolicies and access lists that name nodes",
            ),
        ),
        (
            is_any_of("mode", &["ipvs"]),
            Difference::warning(
                "ipvs.scheduler",
                "endpoints are chosen at random, and ClusterIPs answer no ping",
                "use sessionAffinity: ClientIP in place of the schedulers sh and mh",
            ),
        ),
        (
            !is_any_of("detectLocalMode", &["", "ClusterCIDR", "NodeCIDR"]),
            Difference::warning(
                "detectLocalMode",
                "pods are recognised by their address, not by their interface",
                "check that clusterCidrs contains all pods",
            ),
        ),
        (
            !is_any_of(
                "healthzBindAddress",
                &["", "0.0.0.0", "::", "0.0.0.0:10256", "[::]:10256"],
            ),
            Difference::warning(
                "healthzBindAddress",
                "/healthz is at port 10256 of all addresses",
                "change the health checks of external load balancers",
            ),
        ),
        (
            !is_any_of(
                "metricsBindAddress",
                &["", "127.0.0.1", "127.0.0.1:10249", "[::1]:10249"],
            ),
            Difference::warning(
                "metricsBindAddress",
                "the metrics of kube-proxy end, and those of Heddle have other names",
                "--set metrics.enabled=true, and remove the alerts for kube-proxy",
            ),
        ),
    ];
    checks
        .into_iter()
        .filter_map(|(applies, difference)| applies.then_some(difference))
        .collect()
}

//! Compares kube-proxy's settings with Heddle's.

use std::net::Ipv4Addr;

use ipnetwork::IpNetwork;
use itertools::Itertools;
use jiff::SignedDuration;
use services::Settings;

use super::difference::Difference;
use super::kube_proxy::KubeProxy;

/// Lists the kube-proxy settings whose effect Heddle would not reproduce with `config`.
pub(super) fn differences(proxy: &KubeProxy, config: &Settings) -> Vec<Difference> {
    node_ports(proxy, config)
        .into_iter()
        .chain(conntrack(proxy, config))
        .chain(without_equivalent(proxy))
        .collect()
}

/// A difference if kube-proxy serves NodePorts at addresses that `node_port_addresses` does not
/// cover.
fn node_ports(proxy: &KubeProxy, config: &Settings) -> Option<Difference> {
    let written = proxy.get("nodePortAddresses");
    let own = &config.node_port_addresses;
    // If the setting is absent, kube-proxy uses all addresses, except in `nftables` mode.
    let proxy_uses_all = written.is_empty() && proxy.get("mode") != "nftables";
    // An operator who has chosen ranges for Heddle does not want all addresses.
    let served = if proxy_uses_all && own.is_empty() {
        "0.0.0.0/0,::/0"
    } else {
        &written
    };
    // Only CIDRs need a matching range. An empty value and `primary` match Heddle's default, and
    // `without_equivalent` reports loopback addresses.
    let ranges = served
        .split(',')
        .filter_map(|text| text.trim().parse::<IpNetwork>().ok())
        .filter(|range| !range.network().is_loopback())
        .collect_vec();
    let is_covered = ranges.iter().all(|range| {
        own.iter()
            .any(|outer| outer.prefix() <= range.prefix() && outer.contains(range.ip()))
    });
    if is_covered {
        return None;
    }
    let list = ranges.iter().join(",");
    Some(Difference::error(
        "nodePortAddresses",
        format!(
            "kube-proxy serves NodePorts at all addresses in {list}, such as floating ones; Heddle would use others"
        ),
        format!("--set 'services.nodePortAddresses={{{list}}}'"),
    ))
}

/// Returns a difference for each conntrack limit or timeout that kube-proxy sets to a different
/// value than Heddle.
fn conntrack(proxy: &KubeProxy, config: &Settings) -> impl Iterator<Item = Difference> {
    let own = config.conntrack;
    // kube-proxy's field, Heddle's key, and Heddle's value.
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
        let number = number_or_seconds(&written)?;
        (number != i64::from(own)).then(|| {
            Difference::error(
                field,
                format!("kube-proxy has {written}, Heddle {own}"),
                format!("--set services.conntrack.{key}={number}"),
            )
        })
    })
}

/// Parses a number, or a duration such as `1m30s` as seconds. Returns `None` for an empty string,
/// which means the default. kube-proxy would refuse to start with any other value.
fn number_or_seconds(text: &str) -> Option<i64> {
    if let Ok(number) = text.parse() {
        return Some(number);
    }
    let duration: SignedDuration = text.parse().ok()?;
    Some(duration.as_secs())
}

/// Whether kube-proxy serves NodePorts at 127.0.0.1, which it can only do in `iptables` mode.
fn has_localhost_node_ports(proxy: &KubeProxy) -> bool {
    // Other keywords, such as `primary`, are not CIDRs and don't include 127.0.0.1.
    let is_loopback = |text: &str| {
        text == "localhost"
            || text
                .parse::<IpNetwork>()
                .is_ok_and(|range| range.contains(Ipv4Addr::LOCALHOST.into()))
    };
    let ranges = proxy.get("nodePortAddresses");
    let has_loopback = ranges.is_empty() || ranges.split(',').any(is_loopback);
    let is_iptables = matches!(proxy.get("mode").as_str(), "" | "iptables");
    has_loopback && is_iptables && proxy.get("iptables.localhostNodePorts") != "false"
}

/// Warns about each kube-proxy setting that has no equivalent in Heddle. An empty value means the
/// default.
fn without_equivalent(proxy: &KubeProxy) -> Vec<Difference> {
    let is_any_of = |field, values: &[&str]| values.contains(&proxy.get(field).as_str());
    let mut warnings = Vec::new();
    if has_localhost_node_ports(proxy) {
        warnings.push(Difference::warning(
            "iptables.localhostNodePorts",
            "NodePorts at 127.0.0.1 stop working",
            "let such clients, for example of a registry, use the address of the node",
        ));
    }
    if proxy.get("iptables.masqueradeAll") == "true"
        || proxy.get("nftables.masqueradeAll") == "true"
    {
        warnings.push(Difference::warning(
            "masqueradeAll",
            "endpoints see the address of a pod that uses a ClusterIP, not that of its node",
            "check the NetworkPolicies and access lists that name nodes",
        ));
    }
    if proxy.get("mode") == "ipvs" {
        warnings.push(Difference::warning(
            "ipvs.scheduler",
            "endpoints are chosen at random, and ClusterIPs answer no ping",
            "use sessionAffinity: ClientIP in place of the schedulers sh and mh",
        ));
    }
    if !is_any_of("detectLocalMode", &["", "ClusterCIDR", "NodeCIDR"]) {
        warnings.push(Difference::warning(
            "detectLocalMode",
            "pods are recognised by their address, not by their interface",
            "check that clusterCidrs contains all pods",
        ));
    }
    if !is_any_of(
        "healthzBindAddress",
        &["", "0.0.0.0", "::", "0.0.0.0:10256", "[::]:10256"],
    ) {
        warnings.push(Difference::warning(
            "healthzBindAddress",
            "/healthz is at port 10256 of all addresses",
            "change the health checks of external load balancers",
        ));
    }
    if !is_any_of(
        "metricsBindAddress",
        &["", "127.0.0.1", "127.0.0.1:10249", "[::1]:10249"],
    ) {
        warnings.push(Difference::warning(
            "metricsBindAddress",
            "the metrics of kube-proxy end, and those of Heddle have other names",
            "--set metrics.enabled=true, and remove the alerts for kube-proxy",
        ));
    }
    warnings
}

use serde_json::json;

use super::*;

fn remedies(differences: Vec<Difference>) -> Vec<String> {
    differences
        .into_iter()
        .map(|difference| difference.remedy)
        .collect()
}

#[test]
fn file_and_flags_get_the_values_that_correct_them() {
    let file = "kind: ClusterConfiguration\r\n---\r\nkind: KubeProxyConfiguration\r\nmode: nftables\r\nnodePortAddresses: [192.0.2.0/24]\r\n\
                conntrack: {maxPerCore: null, udpTimeout: 0s, tcpEstablishedTimeout: 24h0m0s, tcpCloseWaitTimeout: 1m30s}\r\n";
    let flags = [
        "kube-proxy",
        "--proxy-mode",
        "nftables",
        "--nodeport-addresses=192.0.2.0/24",
        "--conntrack-tcp-timeout-close-wait=90s",
    ];
    let corrected = toml::from_str(
        "node_port_addresses = ['192.0.2.0/24']\nconntrack.tcp_close_wait_seconds = 90",
    )
    .unwrap();
    for proxy in [
        KubeProxy::parse(file).unwrap(),
        KubeProxy::from_flags(&flags),
    ] {
        assert_eq!(
            remedies(settings::differences(&proxy, &Settings::default())),
            [
                "--set 'services.nodePortAddresses={192.0.2.0/24}'",
                "--set services.conntrack.tcp_close_wait_seconds=90"
            ]
        );
        assert!(settings::differences(&proxy, &corrected).is_empty());
    }
}

#[test]
fn defaults_of_kube_proxy_differ_in_the_addresses_of_node_ports() {
    let differences = settings::differences(
        &KubeProxy::from_flags(&["kube-proxy"]),
        &Settings::default(),
    );
    let subjects: Vec<_> = differences
        .iter()
        .map(|difference| &difference.subject)
        .collect();
    assert_eq!(
        subjects,
        ["nodePortAddresses", "iptables.localhostNodePorts"]
    );
}

#[test]
fn suggested_ranges_keep_all_external_ips_working() {
    let objects = json!({
        "nodes": [{"status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}}],
        "services": [{"spec": {"clusterIP": "10.96.0.9", "externalIPs": ["192.0.2.1", "203.0.113.1"], "ports": [{"port": 80}]}}],
    });
    let check = |keys| {
        remedies(
            serde_json::from_value::<objects::Objects>(objects.clone())
                .unwrap()
                .differences(&toml::from_str(keys).unwrap()),
        )
    };
    assert_eq!(
        check(""),
        ["--set 'services.externalIPRanges={192.0.2.1/32,203.0.113.1/32}'"; 2]
    );
    assert!(check("external_ip_ranges = ['192.0.2.1/32', '203.0.113.1/32']").is_empty());
}

#[test]
fn load_balancer_of_the_control_plane_is_explained() {
    let slice = |name: &str, address: &str| {
        json!({
            "metadata": {"namespace": "default", "name": name, "labels": {"kubernetes.io/service-name": name}},
            "addressType": "IPv4", "ports": [{"port": 6443}], "endpoints": [{"addresses": [address]}],
        })
    };
    let check = |backend: &str, keys: &str| {
        let objects = json!({
            "services": [{
                "metadata": {"namespace": "default", "name": "front"},
                "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.9", "ports": [{"port": 6443}]},
                "status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.1"}]}},
            }],
            "slices": [slice("kubernetes", "192.0.2.1"), slice("front", backend)],
        });
        let objects: objects::Objects = serde_json::from_value(objects).unwrap();
        objects.differences(&toml::from_str(keys).unwrap())
    };
    let listed = "api_servers = ['https://203.0.113.1:6443']";
    for keys in ["", listed] {
        let differences = check("192.0.2.1", keys);
        assert_eq!(differences[0].severity, base::Severity::Warning);
        assert_eq!(
            remedies(differences),
            ["list the API servers themselves: --set 'apiServers={https://192.0.2.1:6443}'"]
        );
    }
    assert!(check("10.244.0.5", "").is_empty());
    assert_eq!(
        check("10.244.0.5", listed)[0].severity,
        base::Severity::Error
    );
}

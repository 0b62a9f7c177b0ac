//! What `heddle services`, `status`, `trace`, `doctor` and the metrics say about Services.
use std::os::unix::net::UnixStream;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::Member;
use lab::probe::{exchange, http_request};
use lab::{Result, wait};
use serde_json::{Value, json};

use super::changes::next_endpoint;
use super::slices::{Endpoint, ready, set_slices};
use super::testbed::{CLUSTER_IPS, PORT, TARGET_PORT, Testbed, at, expect_seen_as, service};

/// Rules as kube-proxy leaves them, for `web` and for a deleted Service. The endpoint of both is
/// the router.
const STALE_RULES: &str = r#"iptables-nft-restore --noflush <<END
*nat
:KUBE-SERVICES - [0:0]
:KUBE-SVC-OLD - [0:0]
:KUBE-KUBELET-CANARY - [0:0]
-A PREROUTING -j KUBE-SERVICES
-A KUBE-SERVICES -d 10.96.0.1/32 -p tcp -m comment --comment "default/web cluster IP" -m tcp --dport 80 -j KUBE-SVC-OLD
-A KUBE-SERVICES -d 10.96.0.7/32 -p tcp -m comment --comment "default/old cluster IP" -m tcp --dport 80 -j KUBE-SVC-OLD
-A KUBE-SVC-OLD -p tcp -j DNAT --to-destination 192.0.1.1:8080
COMMIT
END
nft 'table ip6 kube-proxy { chain services { }; }'"#;

/// Waits until a command has this result and prints all texts. Returns its output.
pub fn expect_output(
    member: &Member,
    command: &str,
    succeeds: bool,
    texts: &[&str],
) -> Result<String> {
    wait::until(wait::TIMEOUT, command, || {
        let output = member.heddle(command).output()?;
        let printed = format!("{}{}", output.stdout, output.stderr);
        let missing = texts.iter().find(|text| !printed.contains(**text));
        ensure!(
            output.status.success() == succeeds && missing.is_none(),
            "{}, missing {missing:?}:\n{printed}",
            output.status
        );
        Ok(output.stdout)
    })
}

/// The findings of doctor's checks that concern Services or could mistake their rules, unless they
/// are `ok`.
pub fn findings(member: &Member) -> Result<Vec<Value>> {
    let output = member.heddle("doctor --json").output()?;
    let mut findings: Vec<Value> = serde_json::from_str(&output.stdout)?;
    let checks = [
        "services",
        "sysctls",
        "forwarding",
        "masquerade",
        "attachments",
    ];
    findings.retain(|it| it["verdict"] != "good" && checks.iter().any(|name| it["check"] == *name));
    Ok(findings)
}

pub fn services_are_listed_with_their_endpoints_and_problems() -> Result {
    let bed = Testbed::new("external_ip_ranges = ['203.0.113.0/24', '2001:db8::/32']")?;
    let member = &bed.cluster.members[0];
    let [first, second, third] = [0, 1, 2].map(|node| &bed.pods[node].addresses[..]);
    set_slices(
        &bed.objects,
        &[
            ready(first, "n1"),
            Endpoint(second, "n2", json!({"ready": false, "terminating": true})),
            Endpoint(third, "n3\n\u{1b}[2J", json!({"ready": false})),
        ],
    );
    bed.objects.set(
        "services",
        service(&json!({"externalIPs": ["192.0.1.12", "203.0.113.1"]})),
    );
    let mut other =
        service(&json!({"clusterIPs": ["10.96.0.2"], "ports": [{"port": 53, "protocol": "UDP"}]}));
    other["metadata"] = json!({"namespace": "shop", "name": "dns"});
    bed.objects.set("services", other);

    let counts = "1 ready, 1 terminating, 1 not ready".replace('1', "2");
    let texts = [
        &counts,
        "10.96.0.1:80, [fd96::1]:80, 192.0.1.11:30080",
        "shop/dns",
        "192.0.1.12 is not served",
    ];
    expect_output(member, "services", true, &texts)?;
    let texts = [
        &format!("{}:{TARGET_PORT} on n1, ready\n", first[0]),
        "on n2, terminating, unused: other endpoints are ready",
        "on n3\\u000a\\u001b[2J, not ready",
        "203.0.113.1:80 (ExternalIP), 1 in use",
    ];
    expect_output(member, "services default/web", true, &texts)?;
    let listed: Value = serde_json::from_str(&member.heddle("services shop --json").ok()?)?;
    ensure!(
        listed[0]["name"] == "shop/dns" && listed[1].is_null(),
        "{listed}"
    );
    expect_output(
        member,
        "services shop/web",
        false,
        &["there is no Service shop/web"],
    )?;

    expect_output(
        member,
        "status",
        true,
        &["services: 2 applied, 11 frontends, 8 endpoints, 1 problems"],
    )?;
    let findings = findings(member)?;
    ensure!(
        findings.len() == 1 && findings[0]["remedy"] == "heddle services lists them",
        "{findings:?}"
    );
    let archive = member.heddle("report /run").ok()?;
    let reported = sh(
        bed.node(0),
        &format!("tar -xOf {} --wildcards '*/services.json'", archive.trim()),
    )?;
    ensure!(reported.contains("shop/dns"), "{reported}");

    lab::probe::exchange_datagram(bed.pod(0), at(CLUSTER_IPS[0], PORT), b"x")?;
    bed.objects.delete("services", "default/web");
    wait::until(wait::TIMEOUT, "the metrics", || {
        let request = "GET /metrics HTTP/1.1\r\nHost: localhost";
        let socket = || http_request(UnixStream::connect("/run/heddle/heddle.sock")?, request);
        let metrics = member.node.run(socket)?;
        let lines = [
            "heddle_services 1",
            "heddle_service_frontends{state=\"no_endpoints\"} 1",
            "heddle_service_endpoints 0",
            "heddle_service_problems 0",
            "heddle_service_deleted_flows_total 1",
        ];
        ensure!(
            lines
                .iter()
                .all(|it| metrics.lines().any(|line| line == *it)),
            "{metrics}"
        );
        Ok(())
    })
}

pub fn traces_follow_the_table_also_without_the_daemon() -> Result {
    let mut bed = Testbed::new("")?;
    let from = bed.pods[0].addresses[0];
    let trace = |bed: &Testbed, to: &str, arrives: bool, texts: &[&str]| {
        let command = format!("trace {from} {to}");
        expect_output(&bed.cluster.members[0], &command, arrives, texts).map(drop)
    };
    let set = |bed: &Testbed, spec: Value| {
        let mut object = service(&spec);
        object["status"] = json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.1"}]}});
        bed.objects.set("services", object);
    };
    set(&bed, json!({}));
    trace(
        &bed,
        "10.96.0.1",
        false,
        &["default/web:TCP has no endpoints"],
    )?;
    trace(
        &bed,
        "10.96.0.1 --port 81",
        false,
        &["default/web has no such port, but 80/tcp, 80/udp"],
    )?;
    trace(&bed, "10.96.0.9", false, &["no Service has it"])?;

    bed.set_endpoints(&[0]);
    trace(
        &bed,
        "10.96.0.1 --proto udp",
        true,
        &["default/web:UDP, 1 backend", "masqueraded"],
    )?;
    bed.set_endpoints(&[1, 2]);
    trace(
        &bed,
        "10.96.0.1",
        true,
        &["2 backends", "at random for each connection\n"],
    )?;
    trace(
        &bed,
        "192.0.1.11 --port 30080",
        true,
        &["default/web:TCP", "masqueraded"],
    )?;
    trace(&bed, "192.0.1.11", true, &["belongs to the node"])?;
    let texts = ["[fd96::1]:80/tcp: default/web:TCP", "masqueraded"];
    expect_output(&bed.cluster.members[0], "trace node fd96::1", true, &texts)?;

    let restricted = json!({"type": "LoadBalancer", "internalTrafficPolicy": "Local", "loadBalancerSourceRanges": ["10.32.2.0/24"]});
    set(&bed, restricted);
    trace(
        &bed,
        "10.96.0.1",
        false,
        &["Local and no endpoint on this node"],
    )?;
    trace(
        &bed,
        "203.0.113.1",
        false,
        &["not in the loadBalancerSourceRanges"],
    )?;
    let texts = ["2 backends", "masqueraded"];
    set(
        &bed,
        json!({"type": "LoadBalancer", "sessionAffinity": "ClientIP", "loadBalancerSourceRanges": ["10.32.0.0/23"]}),
    );
    trace(&bed, "203.0.113.1", true, &texts)?;

    let chosen = next_endpoint(&bed, bed.pod(0), at(CLUSTER_IPS[0], PORT))?;
    let affinity =
        format!("backend {chosen}:{TARGET_PORT}: chosen by the client's session affinity");
    bed.cluster.members[0].stop(false)?;
    sh(bed.node(0), STALE_RULES)?;
    trace(
        &bed,
        "10.96.0.1",
        true,
        &[&affinity, "default/web:TCP, 1 backend"],
    )?;
    trace(
        &bed,
        "10.96.0.7",
        true,
        &["default/old", "backend 192.0.1.1:8080"],
    )?;
    trace(&bed, "10.96.0.9", false, &["no Service has it"])?;
    sh(bed.node(0), "nft flush chain inet heddle_services frontend")?;
    trace(
        &bed,
        "10.96.0.1 --proto udp",
        false,
        &["default/web:UDP is missing in the table"],
    )?;
    expect_output(
        &bed.cluster.members[0],
        "doctor",
        false,
        &["heddle_services: its rules are missing"],
    )?;
    expect_output(
        &bed.cluster.members[0],
        "services",
        false,
        &["no daemon answers"],
    )
    .map(drop)
}

pub fn doctor_names_leftovers_and_pods_that_need_br_netfilter() -> Result {
    let bed = Testbed::new("")?;
    let member = &bed.cluster.members[0];
    sh(
        bed.node(0),
        "sysctl -qew net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0",
    )?;
    let neighbour = member.add_pod("neighbour")?;
    let to = at(CLUSTER_IPS[0], PORT);
    bed.objects.set("services", service(&json!({})));
    bed.set_endpoints(&[0]);
    expect_seen_as(neighbour.pod.space(), to, Some(neighbour.addresses[0]))?;
    let trace = format!("trace {} 10.96.0.1", neighbour.addresses[0]);
    expect_output(member, &trace, true, &["the only choice\n"])?;
    assert_eq!(findings(member)?, [Value::Null; 0]);

    sh(bed.node(0), STALE_RULES)?;
    exchange(neighbour.pod.space(), to, b"x")?;
    expect_output(member, &trace, true, &["table heddle_services"])?;
    let leftovers = findings(member)?;
    ensure!(leftovers.len() == 2, "{leftovers:?}");
    for finding in leftovers {
        let remedy = finding["remedy"].as_str().unwrap();
        sh(bed.node(0), remedy.split_once("--cleanup, or: ").unwrap().1)?;
    }
    assert_eq!(findings(member)?, [Value::Null; 0]);
    sh(bed.node(0), "iptables-nft -t nat -S KUBE-KUBELET-CANARY")?;

    // The route of a pod that started without the key.
    sh(bed.pod(0), "ip route replace 10.32.1.0/24 dev eth0")?;
    expect_output(member, &trace, false, &["bypasses Heddle's rules"])?;
    expect_output(
        member,
        "doctor",
        false,
        &["1 pods, such as eth0", "bridge-nf-call-iptables=1"],
    )
    .map(drop)
}

//! Traces to Services: the backends in kube-proxy's rules, in each proxy mode, and missing rules.
use std::fs;
use std::net::SocketAddr;

use anyhow::ensure;
use lab::inspect::sh;
use lab::ipvs::add_service;
use lab::overlay::{Cluster, Member};
use lab::probe::{TcpEcho, exchange};
use lab::{Result, wait};

use super::{TIMEOUT, object_kinds, problem_hop, trace};

/// The rules of kube-proxy 1.20 in mode `iptables` for three Services: `default/kubernetes`,
/// `shop/web` with the backends ONE and TWO, and `shop/empty` without backends.
const IPTABLES_RULES: &str = r#"*nat
:PREROUTING ACCEPT [0:0]
:OUTPUT ACCEPT [0:0]
:KUBE-SERVICES - [0:0]
:KUBE-MARK-MASQ - [0:0]
:KUBE-SVC-NPX46M4PTMTKRN6Y - [0:0]
:KUBE-SVC-WEB - [0:0]
:KUBE-SEP-APISERVER - [0:0]
:KUBE-SEP-FIRST - [0:0]
:KUBE-SEP-SECOND - [0:0]
-A PREROUTING -m comment --comment "kubernetes service portals" -j KUBE-SERVICES
-A OUTPUT -m comment --comment "kubernetes service portals" -j KUBE-SERVICES
-A KUBE-MARK-MASQ -j MARK --set-xmark 0x4000/0x4000
-A KUBE-SERVICES -d 10.96.0.1/32 -p tcp -m comment --comment "default/kubernetes:https cluster IP" -m tcp --dport 443 -j KUBE-SVC-NPX46M4PTMTKRN6Y
-A KUBE-SERVICES ! -s 10.32.0.0/16 -d 10.96.0.10/32 -p tcp -m comment --comment "shop/web:http cluster IP" -m tcp --dport 80 -j KUBE-MARK-MASQ
-A KUBE-SERVICES -d 10.96.0.10/32 -p tcp -m comment --comment "shop/web:http cluster IP" -m tcp --dport 80 -j KUBE-SVC-WEB
-A KUBE-SVC-NPX46M4PTMTKRN6Y -j KUBE-SEP-APISERVER
-A KUBE-SVC-WEB -m comment --comment "shop/web:http" -m statistic --mode random --probability 0.5 -j KUBE-SEP-FIRST
-A KUBE-SVC-WEB -m comment --comment "shop/web:http" -j KUBE-SEP-SECOND
-A KUBE-SEP-APISERVER -p tcp -m tcp -j DNAT --to-destination 192.0.2.1:6443
-A KUBE-SEP-FIRST -s ONE/32 -j KUBE-MARK-MASQ
-A KUBE-SEP-FIRST -p tcp -m comment --comment "shop/web:http" -m tcp -j DNAT --to-destination ONE:8080
-A KUBE-SEP-SECOND -p tcp -m comment --comment "shop/web:http" -m tcp -j DNAT --to-destination TWO:8080
COMMIT
*filter
:FORWARD ACCEPT [0:0]
:KUBE-SERVICES - [0:0]
-A FORWARD -m conntrack --ctstate NEW -j KUBE-SERVICES
-A KUBE-SERVICES -d 10.96.0.20/32 -p tcp -m comment --comment "shop/empty:http has no endpoints" -m tcp --dport 80 -j REJECT
COMMIT
"#;

const NFTABLES_RULES: &str = r#"table ip kube-proxy {
  map service-ips {
    type ipv4_addr . inet_proto . inet_service : verdict
    elements = { 10.96.0.10 . tcp . 80 : goto service-ULMVA6XW-shop/web/tcp/http }
  }
  map no-endpoint-services {
    type ipv4_addr . inet_proto . inet_service : verdict
    elements = { 10.96.0.20 . tcp . 80 comment "shop/empty:http" : drop }
  }
  chain endpoint-1-shop/web/tcp/http__ONE/8080 { meta l4proto tcp dnat to ONE:8080; }
  chain endpoint-2-shop/web/tcp/http__TWO/8080 { meta l4proto tcp dnat to TWO:8080; }
  chain service-ULMVA6XW-shop/web/tcp/http {
    numgen random mod 2 vmap {
      0 : goto endpoint-1-shop/web/tcp/http__ONE/8080,
      1 : goto endpoint-2-shop/web/tcp/http__TWO/8080
    }
  }
  chain nat-prerouting {
    type nat hook prerouting priority dstnat;
    ip daddr . meta l4proto . th dport vmap @service-ips
  }
}
"#;

pub fn rules_of_every_proxy_mode_are_followed() -> Result {
    let cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let member = &cluster.members[0];
    let space = member.node.space();
    let beside = member.add_pod("beside")?.addresses[0].to_string();
    let [from, pod2, pod3] = [0, 1, 2].map(|index: usize| pods[index].addresses[0].to_string());
    let tracer = Tracer { member, from };
    let backends = [(pod2.as_str(), true), (pod3.as_str(), true)];
    let modes = [
        (
            "iptables",
            "iptables-nft-restore",
            IPTABLES_RULES,
            Some("iptables-nft"),
        ),
        (
            "legacy iptables",
            "iptables-legacy-restore",
            IPTABLES_RULES,
            Some("iptables-legacy"),
        ),
        ("nftables", "nft -f", NFTABLES_RULES, None),
    ];
    for (mode, restore, rules, iptables) in modes {
        load(member, restore, rules, [&pod2, &pod3])?;
        tracer.expect_backends(mode, "10.96.0.10", &backends)?;
        tracer.expect_backends(mode, "10.96.0.10 --port 80 --proto tcp", &backends)?;
        tracer.expect_problem("10.96.0.10 --port 81", "has no such port, but 80/tcp")?;
        tracer.expect_problem("10.96.0.20", "shop/empty:http has no endpoints")?;
        let (success, no_service) = trace(member, &tracer.from, "198.51.100.1")?;
        ensure!(success && no_service["service"].is_null(), "{no_service:#}");
        match iptables {
            Some(iptables) => tracer.expect_missing_iptables_rules(iptables)?,
            None => sh(space, "nft delete table ip kube-proxy").map(drop)?,
        }
        if mode == "iptables" {
            sh(space, "nft flush ruleset")?;
        }
    }

    let flush = "iptables-legacy -t nat -F; iptables-legacy -t nat -X; iptables-legacy -F; iptables-legacy -X";
    sh(space, flush)?;
    let deleted = "10.32.3.99";
    load(
        member,
        "iptables-nft-restore",
        IPTABLES_RULES,
        [&beside, deleted],
    )?;
    let backends = [(beside.as_str(), true), (deleted, false)];
    tracer.expect_backends("iptables", "10.96.0.10", &backends)?;
    tracer.expect_problem("10.96.0.10", "it is not leased")?;

    // Responses of a backend on the same node are bridged, so kube-proxy's rules apply to them only
    // with br_netfilter.
    load(
        member,
        "iptables-nft-restore",
        IPTABLES_RULES,
        [&beside, &pod2],
    )?;
    let sysctl = "net.bridge.bridge-nf-call-iptables";
    sh(space, &format!("sysctl -qw {sysctl}=0"))?;
    tracer.expect_problem("10.96.0.10", "bypasses kube-proxy's rules")?;
    sh(space, &format!("sysctl -qw {sysctl}=1"))?;
    let backends = [(beside.as_str(), true), (pod2.as_str(), true)];
    tracer.expect_backends("iptables", "10.96.0.10", &backends)
}

pub fn virtual_servers_of_ipvs_are_followed() -> Result {
    let cluster = Cluster::fixed("")?;
    cluster.members[0].close_open_pairs()?;
    let pods = cluster.pods()?;
    let member = &cluster.members[0];
    for (family, service) in ["10.96.0.10", "fd96::10"].into_iter().enumerate() {
        let backend = TcpEcho::start(
            pods[2].pod.space(),
            (pods[2].addresses[family], 8080).into(),
        )?;
        let address = SocketAddr::new(service.parse()?, 80);
        add_service(member.node.space(), address, &[backend.address()])?;
        add_service(member.node.space(), (address.ip(), 81).into(), &[])?;
        exchange(pods[0].pod.space(), address, b"from a pod")?;
        exchange(member.node.space(), address, b"from the node")?;

        let from = pods[0].addresses[family].to_string();
        let (success, trace) = trace(member, &from, &format!("{service} --port 80"))?;
        let found = &trace["service"];
        ensure!(
            success
                && found["form"] == "IPVS"
                && found["backends"][0]["address"] == backend.address().to_string(),
            "{trace:#}"
        );
        Tracer { member, from }
            .expect_problem(&format!("{service} --port 81"), "has no endpoints")?;
    }
    Ok(())
}

/// Loads rules on a node with two backends.
fn load(member: &Member, restore: &str, rules: &str, backends: [&str; 2]) -> Result {
    let text = rules
        .replace("ONE", backends[0])
        .replace("TWO", backends[1]);
    member.node.run(|| fs::write("/run/rules", text))?;
    sh(member.node.space(), &format!("{restore} /run/rules")).map(drop)
}

/// Traces from a pod.
struct Tracer<'a> {
    member: &'a Member,
    from: String,
}

impl Tracer<'_> {
    /// Waits until the trace to a Service has exactly these backends, each with whether a packet
    /// arrives there.
    fn expect_backends(&self, mode: &str, to: &str, backends: &[(&str, bool)]) -> Result {
        let expected: Vec<(String, bool)> = backends
            .iter()
            .map(|(address, arrives)| (format!("{address}:8080"), *arrives))
            .collect();
        wait::until(TIMEOUT, &format!("trace with mode {mode}"), || {
            let (success, trace) = trace(self.member, &self.from, to)?;
            let service = &trace["service"];
            let found = service["backends"].as_array().into_iter().flatten();
            let found: Vec<(String, bool)> = found
                .map(|backend| {
                    let address = backend["address"].as_str().unwrap_or_default();
                    (address.to_owned(), backend["arrives"] == true)
                })
                .collect();
            ensure!(
                success == backends.iter().all(|(_, arrives)| *arrives)
                    && service["form"] == mode
                    && service["name"] == "shop/web:http"
                    && found == expected
                    && object_kinds(&trace).contains(&"backend"),
                "{trace:#}"
            );
            Ok(())
        })
    }

    fn expect_problem(&self, to: &str, reason: &str) -> Result {
        let (success, trace) = trace(self.member, &self.from, to)?;
        let hop = problem_hop(&trace)?;
        let found = hop["problem"]["reason"].as_str().unwrap_or_default();
        ensure!(
            !success && found.contains(reason),
            "expected {reason:?}: {trace:#}"
        );
        Ok(())
    }

    /// A Service without a rule, a deleted rule, and a deleted jump to kube-proxy's rules.
    fn expect_missing_iptables_rules(&self, iptables: &str) -> Result {
        self.expect_problem("10.96.0.30", "kube-proxy's rule is missing")?;
        for (rule, reason) in [
            (
                "KUBE-SERVICES -d 10.96.0.10/32 -p tcp -m comment --comment 'shop/web:http cluster IP' -m tcp --dport 80 -j KUBE-SVC-WEB",
                "kube-proxy's rule is missing",
            ),
            (
                "PREROUTING -m comment --comment 'kubernetes service portals' -j KUBE-SERVICES",
                "the jump to them is missing",
            ),
        ] {
            let space = self.member.node.space();
            sh(space, &format!("{iptables} -t nat -D {rule}"))?;
            self.expect_problem("10.96.0.10", reason)?;
            sh(space, &format!("{iptables} -t nat -A {rule}"))?;
        }
        Ok(())
    }
}

//! Connections to Services, whose destination kube-proxy has translated when the policies see them.
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::FakeObjects;
use lab::overlay::Placed;
use lab::probe::{TcpEcho, UdpEcho};
use lab::{Result, wait};
use serde_json::{Value, json};

use crate::network_policy::TIMEOUT;
use crate::network_policy::attempt::Outcome::{self, Connected, Refused, TimedOut};
use crate::network_policy::attempt::attempt;
use crate::network_policy::cluster_policies::{KIND, define_kind};
use crate::network_policy::kube_proxy::{
    CLUSTER_IPS, EXTERNAL_IPS, Mode, NODE_IPS, NODE_PORTS, Port, TARGET_PORT, address, with_rules,
};
use crate::network_policy::testbed::{Testbed, policy};

pub fn refused_services_are_reset_with_br_netfilter() -> Result {
    refused_services_are_reset(&testbed(1)?)
}

pub fn refused_services_are_reset_without_br_netfilter() -> Result {
    refused_services_are_reset(&testbed(0)?)
}

pub fn only_cluster_policies_apply_to_hairpins_with_br_netfilter() -> Result {
    only_cluster_policies_apply_to_hairpins(&testbed(1)?)
}

pub fn only_cluster_policies_apply_to_hairpins_without_br_netfilter() -> Result {
    only_cluster_policies_apply_to_hairpins(&testbed(0)?)
}

/// By the client's egress and by the backend's ingress, which is on the same node or on another
/// one.
fn refused_services_are_reset(testbed: &Testbed) -> Result {
    let near = testbed.add(0, "near", "app=server")?;
    let far = testbed.add(1, "far", "app=server")?;
    let _servers = [serve(testbed, &near)?, serve(testbed, &far)?];
    let client = testbed.add(0, "client", "app=client")?;
    let closed = testbed.add(0, "closed", "app=closed")?;
    let stranger = testbed.add(0, "stranger", "app=other")?;
    let from = json!([{"podSelector": app("client")}, {"podSelector": app("closed")}]);
    let ingress = json!({"podSelector": app("server"), "ingress": [{"from": from}]});
    let egress = |label| json!({"podSelector": app(label), "policyTypes": ["Egress"]});
    let set = |name, spec: &Value| {
        testbed.objects.set("networkpolicies", policy(name, spec));
        testbed.wait_until_applied()
    };
    set("in", &ingress)?;
    let ports = [Port::new(80, &[&near]), Port::new(81, &[&far])];
    let all = |addresses, offset: u16| {
        let ports = [80, 81].into_iter().flat_map(|port| [(0, port), (1, port)]);
        ports.map(move |(family, port)| address(addresses, family, offset + port))
    };
    for mode in [Mode::Iptables, Mode::Nftables] {
        set("out", &egress("closed"))?;
        with_rules(testbed.members[0].node.space(), mode, &ports, || {
            for to in all(CLUSTER_IPS, 0) {
                expect(&client, to, Connected)?;
                expect_reset(&stranger, to)?;
            }
            for to in all(CLUSTER_IPS, 0)
                .chain(all(EXTERNAL_IPS, 0))
                .chain(all(NODE_IPS, NODE_PORTS))
            {
                expect_reset(&closed, to)?;
            }
            let connect = |to| client.pod.run(|| TcpStream::connect_timeout(&to, TIMEOUT));
            let streams: Vec<_> = all(CLUSTER_IPS, 0)
                .map(connect)
                .collect::<std::io::Result<_>>()?;
            set("out", &egress("client"))?;
            streams.into_iter().try_for_each(expect_end)
        })
        .with_context(|| format!("{mode:?}"))?;
    }
    Ok(())
}

/// The pod is the only backend of the Service.
fn only_cluster_policies_apply_to_hairpins(testbed: &Testbed) -> Result {
    let pod = testbed.add(0, "server", "app=server")?;
    let _servers = serve(testbed, &pod)?;
    let member = &testbed.members[0];
    let deny = |tier: &str, direction: &str, peers: &str| {
        let rules = json!([{"action": "Deny", peers: [{"namespaces": {}}]}]);
        let spec =
            json!({"tier": tier, "priority": 1, "subject": {"namespaces": {}}, direction: rules});
        testbed
            .objects
            .set(KIND, json!({"metadata": {"name": "deny"}, "spec": spec}));
    };
    let check = |mode, expected| {
        testbed.wait_until_applied()?;
        with_rules(member.node.space(), mode, &[Port::new(80, &[&pod])], || {
            // A denied attempt takes its whole time limit, so both families run at once.
            std::thread::scope(|scope| {
                let pod = &pod;
                let run = |family| {
                    scope.spawn(move || expect(pod, address(CLUSTER_IPS, family, 80), expected))
                };
                let mut threads = [0, 1].map(run).into_iter();
                threads.try_for_each(|thread| thread.join().unwrap())
            })?;
            let trace = |to| {
                member
                    .heddle(&format!("policy trace default/server {to} --port 80"))
                    .output()
            };
            let (service, direct) = (trace(CLUSTER_IPS[0])?, trace("default/server")?);
            ensure!(
                service.status.success() == (expected == Connected),
                "{service:?}"
            );
            ensure!(direct.status.success(), "{direct:?}");
            testbed.expect(&pod, &pod, TARGET_PORT, Connected)
        })
    };
    deny("Baseline", "egress", "to");
    check(Mode::Nftables, TimedOut).context("Baseline")?;
    let isolating = json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]});
    testbed
        .objects
        .set("networkpolicies", policy("p", &isolating));
    for mode in [Mode::Iptables, Mode::Nftables] {
        check(mode, Connected).context("NetworkPolicy")?;
    }
    // The exception from the NetworkPolicy for egress must not skip the ingress.
    deny("Admin", "ingress", "from");
    check(Mode::Iptables, TimedOut).context("Admin")
}

pub fn trace_admits_that_node_ports_hide_the_client() -> Result {
    let testbed = Testbed::new()?;
    let near = testbed.add(0, "near", "app=server")?;
    let far = testbed.add(1, "far", "app=client")?;
    let _client = testbed.add(0, "client", "app=client")?;
    let from = json!([{"from": [{"podSelector": app("client")}]}]);
    let ingress = json!({"podSelector": app("server"), "ingress": from});
    testbed
        .objects
        .set("networkpolicies", policy("in", &ingress));
    testbed.wait_until_applied()?;
    let member = &testbed.members[0];
    let ports = [Port::new(80, &[&near]), Port::new(81, &[&far])];
    let remote_client = far.addresses[0].to_string();
    let other_node = testbed.members[0].status()?["peers"]["n2"]["endpoint"].clone();
    let other_node = other_node.as_str().context("no endpoint")?;
    with_rules(member.node.space(), Mode::Nftables, &ports, || {
        for (from, node, port, is_known) in [
            ("default/client", NODE_IPS[0], NODE_PORTS + 80, true),
            ("default/client", NODE_IPS[0], NODE_PORTS + 81, false),
            (&remote_client, NODE_IPS[0], NODE_PORTS + 80, false),
            ("default/client", other_node, NODE_PORTS + 80, false),
            ("default/client", other_node, 22, true),
        ] {
            let args = format!("policy trace {from} {node} --port {port}");
            let output = member.heddle(&args).output()?;
            let is_unknown = output.stdout.contains(": unknown: ");
            ensure!(
                output.status.success() == is_known && is_unknown != is_known,
                "{args}: {output:?}"
            );
        }
        Ok(())
    })
}

/// The verdict for each endpoint, with the target port. The daemon's image has neither `nft` nor
/// `iptables-save`.
pub fn trace_resolves_services_to_their_endpoints() -> Result {
    let testbed = Testbed::new()?;
    let near = testbed.add(0, "near", "app=server")?;
    let far = testbed.add(1, "far", "app=other")?;
    let client = testbed.add(0, "client", "app=client")?;
    let to = json!([{"to": [{"podSelector": app("server")}], "ports": [{"port": TARGET_PORT}]}]);
    let egress = json!({"podSelector": app("client"), "policyTypes": ["Egress"], "egress": to});
    testbed
        .objects
        .set("networkpolicies", policy("out", &egress));
    let from = json!([{"from": [{"podSelector": app("client")}]}]);
    let ingress = json!({"podSelector": app("server"), "ingress": from});
    testbed
        .objects
        .set("networkpolicies", policy("in", &ingress));
    testbed.wait_until_applied()?;
    let ports = [
        Port::new(80, &[&near]),
        Port {
            local: Some(&near),
            ..Port::new(81, &[&near, &far])
        },
        Port::new(82, &[]),
    ];
    let member = &testbed.members[0];
    let check = |mode, family: usize| -> Result {
        // `lines` are parts of the lines after the first.
        let trace = |from: &str, to: SocketAddr, protocol, is_allowed, lines: &[&str]| -> Result {
            let args = format!(
                "policy trace {from} {} --port {} --proto {protocol}",
                to.ip(),
                to.port()
            );
            let mut command = member.heddle(&args);
            if mode != Mode::LegacyIptables {
                command.env("PATH", "/nonexistent");
            }
            let output = command.output()?;
            let found: Vec<_> = output.stdout.lines().collect();
            let is_expected = output.status.success() == is_allowed
                && found.len() == 1 + lines.len()
                && found[0].contains(&format!("Service default/web:{protocol}8"))
                && found[1..]
                    .iter()
                    .zip(lines)
                    .all(|(line, part)| line.contains(part));
            ensure!(is_expected, "{args}: {output:?}");
            Ok(())
        };
        let [near, far] =
            [&near, &far].map(|pod| SocketAddr::new(pod.addresses[family], TARGET_PORT));
        let allowed = format!(
            "{near} (default/near): egress allowed by default/out, ingress allowed by default/in"
        );
        let refused =
            format!("{far} (its own node decides about ingress): refused: no egress rule");
        for (addresses, offset) in [(CLUSTER_IPS, 0), (EXTERNAL_IPS, 0), (NODE_IPS, NODE_PORTS)] {
            let to = |port| address(addresses, family, offset + port);
            trace("default/client", to(80), "tcp", true, &[&allowed])?;
            trace(
                "default/client",
                to(81),
                "tcp",
                false,
                &[&allowed, &refused],
            )?;
        }
        let service = |port| address(CLUSTER_IPS, family, port);
        trace(
            "default/client",
            service(80),
            "udp",
            false,
            &["refused: no egress rule"],
        )?;
        trace("default/client", service(82), "tcp", false, &[])?;
        trace(
            NODE_IPS[family],
            service(80),
            "tcp",
            true,
            &["not restricted"],
        )?;
        let outside = ["198.51.100.1", "2001:db8:1::1"][family];
        trace(
            outside,
            address(EXTERNAL_IPS, family, 81),
            "tcp",
            false,
            &["(default/near): refused: no ingress rule"],
        )?;

        let run = |to: String| {
            member
                .heddle(&format!("policy trace {} {to}", client.addresses[family]))
                .output()
        };
        let wrong_port = run(format!("{} --port {TARGET_PORT}", CLUSTER_IPS[family]))?;
        ensure!(
            wrong_port
                .stderr
                .contains("use one of 80/tcp, 80/udp, 81/tcp"),
            "{wrong_port:?}"
        );
        let all_ports = run(CLUSTER_IPS[family].to_owned())?;
        ensure!(
            all_ports.stdout.matches("is the Service").count() == 6,
            "{all_ports:?}"
        );
        let node = run(format!("{} --port 22", NODE_IPS[family]))?;
        ensure!(
            node.stdout.lines().count() == 1 && node.stdout.contains("refused"),
            "{node:?}"
        );
        Ok(())
    };
    for mode in [Mode::Iptables, Mode::Nftables, Mode::LegacyIptables] {
        with_rules(member.node.space(), mode, &ports, || {
            check(mode, 0).and_then(|()| check(mode, 1))
        })
        .with_context(|| format!("{mode:?}"))?;
    }
    Ok(())
}

/// NodeLocal DNSCache has the cluster IP of the DNS Service on an interface, and exempts it from
/// connection tracking, and so from NAT.
pub fn node_local_dns_is_allowed_by_its_address() -> Result {
    let testbed = Testbed::new()?;
    let coredns = testbed.add(1, "coredns", "app=dns")?;
    let client = testbed.add(0, "client", "app=client")?;
    let (member, to) = (&testbed.members[0], address(CLUSTER_IPS, 0, 53));
    let (node, ip) = (member.node.space(), to.ip());
    sh(
        node,
        &format!(
            "ip link add nodelocaldns type bridge
        ip address add {ip} dev nodelocaldns
        for protocol in tcp udp; do
            iptables-nft -t raw -A PREROUTING -d {ip} -p $protocol --dport 53 -j NOTRACK
            iptables-nft -t raw -A OUTPUT -s {ip} -p $protocol --sport 53 -j NOTRACK
        done"
        ),
    )?;
    let _cache = (TcpEcho::start(node, to)?, UdpEcho::start(node, to)?);
    with_rules(node, Mode::Iptables, &[Port::new(53, &[&coredns])], || {
        for (peer, expected) in [
            (json!({"podSelector": app("dns")}), Refused),
            (json!({"ipBlock": {"cidr": format!("{ip}/32")}}), Connected),
        ] {
            let spec = json!({"podSelector": app("client"), "egress": [{"to": [peer]}]});
            testbed.objects.set("networkpolicies", policy("p", &spec));
            testbed.wait_until_applied()?;
            expect(&client, to, expected)?;
            let trace = format!("policy trace default/client {ip} --port 53 --proto udp");
            let output = member.heddle(&trace).output()?;
            ensure!(
                output.status.success() == (expected == Connected),
                "{output:?}"
            );
        }
        Ok(())
    })
}

/// With ClusterNetworkPolicies, and this value of `bridge-nf-call-iptables`.
pub fn testbed(br_netfilter: u8) -> Result<Testbed> {
    let objects = FakeObjects::default();
    define_kind(&objects);
    let testbed = Testbed::with_objects(objects, 24, "")?;
    for member in &testbed.members {
        let script = format!(
            "sysctl -qw net.bridge.bridge-nf-call-iptables={br_netfilter} net.bridge.bridge-nf-call-ip6tables={br_netfilter}"
        );
        sh(member.node.space(), &script)?;
    }
    Ok(testbed)
}

fn app(name: &str) -> Value {
    json!({"matchLabels": {"app": name}})
}

fn serve(testbed: &Testbed, pod: &Placed) -> Result<(Vec<TcpEcho>, Vec<UdpEcho>)> {
    let addresses = pod.addresses.iter();
    let udp = addresses.map(|ip| UdpEcho::start(pod.pod.space(), (*ip, TARGET_PORT).into()));
    Ok((
        testbed.serve(pod, &[TARGET_PORT])?,
        udp.collect::<Result<_>>()?,
    ))
}

/// For TCP and UDP.
fn expect(client: &Placed, to: SocketAddr, expected: Outcome) -> Result {
    wait::until(
        TIMEOUT,
        &format!("{expected:?} from {} to {to}", client.pod.name()),
        || {
            let outcomes = client
                .pod
                .run(|| ["TCP", "UDP"].map(|protocol| attempt(protocol, to)));
            ensure!(outcomes == [expected; 2], "{outcomes:?}");
            Ok(())
        },
    )
}

/// An ICMP error has another error number.
fn expect_reset(client: &Placed, to: SocketAddr) -> Result {
    expect(client, to, Refused)?;
    let result = client.pod.run(|| TcpStream::connect_timeout(&to, TIMEOUT));
    let kind = result.err().map(|error| error.kind());
    ensure!(kind == Some(ErrorKind::ConnectionRefused), "{to}: {kind:?}");
    Ok(())
}

/// The next segment of a revoked connection is answered by a reset.
fn expect_end(mut stream: TcpStream) -> Result {
    let to = stream.peer_addr();
    stream.set_read_timeout(Some(TIMEOUT))?;
    let result = stream
        .write_all(b"x")
        .and_then(|()| stream.read_to_end(&mut Vec::new()));
    let kind = result.err().map(|error| error.kind());
    ensure!(kind == Some(ErrorKind::ConnectionReset), "{to:?}: {kind:?}");
    Ok(())
}

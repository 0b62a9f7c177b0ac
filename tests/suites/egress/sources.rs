//! Which connections get the egress address.
use std::net::{SocketAddr, UdpSocket};

use anyhow::ensure;
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::probe::{TcpEcho, exchange, exchange_datagram, ping};
use lab::{Result, wait};
use serde_json::json;

use super::testbed::{
    LAN_SERVER, MAIL, PORT, Pair, SERVER, SHOP, Testbed, ensure_source, node_addresses,
};
use crate::network_policy::testbed::policy;
use crate::services::testbed::at;

/// The VXLAN port and the probe port.
const GUARDED_PORTS: [u16; 2] = [8472, 7947];

/// What kube-proxy with `masqueradeAll`, wg-quick and a firewall that masquerades leave on a node.
/// The VPN takes the packets to the server.
const OTHER_PROGRAMS: &str = "
nft -f - <<'END'
table inet others {
    chain marks { type filter hook prerouting priority mangle; iifname cbr0 meta mark set meta mark | 0x44000; }
    chain sources { type nat hook postrouting priority srcnat; oifname eth0 th dport 7000 meta mark & 0x44000 == 0x44000 masquerade; }
    chain blanket { type nat hook postrouting priority srcnat + 10; oifname eth0 th dport 7000 masquerade; }
}
END
ip route add 192.0.2.1 via 192.0.1.1 table 51820
ip -6 route add fd00:2::1 via fd00:1::1 table 51820
for ip in 'ip -4' 'ip -6'; do
    $ip rule add pref 99 not fwmark 51820 table 51820
    $ip rule add pref 98 table main suppress_prefixlength 0
done
sysctl -qw net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.all.src_valid_mark=1";

const SECOND_PORT: &str = "
nft -f - <<'END'
table inet ports {
    chain services {
        type nat hook prerouting priority dstnat
        ip daddr 192.0.2.1 udp dport 7001 dnat ip to 192.0.2.1:7000
        ip6 daddr fd00:2::1 udp dport 7001 dnat ip6 to [fd00:2::1]:7000
    }
}
END";

const SECOND_POOL: Pair = ["192.0.9.200", "fd00:9::c8"];
const SOURCE_CHECK: &str = "
nft -f - <<'END'
table inet sources {
    chain check {
        type filter hook input priority filter
        iifname sw1 ip saddr 192.0.9.0/24 drop
        iifname sw1 ip6 saddr fd00:9::/64 drop
    }
}
END";
/// The commands from the guide, for both families.
const SECOND_GATEWAY: &str = "
ip route add default via 192.0.9.1 table 100
ip rule add fwmark 0xff000000/0xff000000 lookup 100 priority 1000
ip -6 route add default via fd00:9::1 table 100
ip -6 rule add fwmark 0xff000000/0xff000000 lookup 100 priority 1000";

pub fn only_outbound_connections_of_selected_pods_get_the_address() -> Result {
    let bed = Testbed::new("services = true")?;
    bed.add_service("mail", MAIL)?;
    bed.add_service("shop", SHOP)?;
    let (mail, shop, others) = (
        bed.add_pods("mail")?,
        bed.add_pods("shop")?,
        bed.add_pods("web")?,
    );
    for node in 0..2 {
        for servers in [SERVER, LAN_SERVER] {
            ensure_source(&mail[node], servers, MAIL)?;
            ensure_source(&shop[node], servers, SHOP)?;
            ensure_source(&others[node], servers, node_addresses(node))?;
        }
    }
    bed.expect_only(&MAIL, || {
        for pod in &mail {
            for server in SERVER {
                ping(pod.pod.space(), server.parse()?)?;
                exchange_datagram(pod.pod.space(), at(server, PORT), b"x")?;
                // Enough for the fast path.
                exchange(pod.pod.space(), at(server, PORT), &vec![7; 20_000_000])?;
            }
        }
        Ok(())
    })?;

    let member = &bed.cluster.members[0];
    for command in ["services -o wide", "services default/mail -o wide"] {
        let listing = member.heddle(command).ok()?;
        ensure!(
            listing.contains("192.0.1.200 is the egress address"),
            "{listing}"
        );
    }

    // The guard `overlay_ports` would masquerade these datagrams.
    for (server, expected) in SERVER.into_iter().zip(MAIL) {
        for port in GUARDED_PORTS {
            let socket = bed.router().run(|| UdpSocket::bind(at(server, port)))?;
            socket.set_read_timeout(Some(wait::TIMEOUT))?;
            for pod in &mail {
                let any = at(
                    if server.contains(':') {
                        "::"
                    } else {
                        "0.0.0.0"
                    },
                    0,
                );
                let client = pod.pod.space().run(|| UdpSocket::bind(any))?;
                client.send_to(b"x", at(server, port))?;
                let (_, source) = socket.recv_from(&mut [0])?;
                ensure!(
                    source.ip().to_string() == expected && source.port() < 1024,
                    "{source}"
                );
            }
        }
    }

    for (node, other) in [(0, 1), (1, 0)] {
        let pod = &mail[node];
        for family in 0..2 {
            let own = pod.addresses[family];
            let to_pod = SocketAddr::new(others[other].addresses[family], PORT);
            let _server = TcpEcho::start(others[other].pod.space(), to_pod)?;
            assert_eq!(exchange(pod.pod.space(), to_pod, b"x")?.seen.ip(), own);
            let to_node = at(node_addresses(other)[family], PORT);
            let _server = TcpEcho::start(bed.node(other), to_node)?;
            let seen = exchange(pod.pod.space(), to_node, b"x")?.seen.ip();
            assert_eq!(seen.to_string(), node_addresses(node)[family]);
        }
    }

    // The endpoint of `mail` is each of its pods in turn, and that of `shop` is the outside server.
    let set_endpoint = |service: &str, family: usize, address: String| {
        let kind = ["IPv4", "IPv6"][family];
        let labels = json!({"kubernetes.io/service-name": service});
        bed.objects.set("endpointslices", json!({
            "metadata": {"namespace": "default", "name": format!("{service}-{kind}"), "labels": labels},
            "addressType": kind, "ports": [{"port": PORT, "protocol": "TCP"}], "endpoints": [{"addresses": [address]}],
        }));
    };
    for family in 0..2 {
        set_endpoint("shop", family, SERVER[family].into());
        for pod in &mail {
            let address = pod.addresses[family];
            let _server = TcpEcho::start(pod.pod.space(), SocketAddr::new(address, PORT))?;
            set_endpoint("mail", family, address.to_string());
            bed.until("an incoming connection", || {
                exchange(bed.router(), at(MAIL[family], 80), b"x")
            })?;
            let seen = bed.until("a connection through a Service", || {
                exchange(pod.pod.space(), at(SHOP[family], 80), b"x")
            })?;
            assert_eq!(seen.seen.ip().to_string(), MAIL[family]);
        }
    }

    let spec = json!({"podSelector": {"matchLabels": {"app": "mail"}}, "policyTypes": ["Egress"]});
    bed.objects.set("networkpolicies", policy("none", &spec));
    for pod in &mail {
        bed.until("the policy", || {
            ensure_fails(
                exchange(pod.pod.space(), at(SERVER[0], PORT), b"x"),
                Failure::Refused,
            )
        })?;
    }
    Ok(())
}

/// The daemons do not implement Services, as beside kube-proxy.
pub fn first_packets_have_the_address_beside_other_programs() -> Result {
    let bed = Testbed::new("flow_history = true")?;
    for node in 0..2 {
        sh(bed.node(node), OTHER_PROGRAMS)?;
    }
    bed.add_service("mail", MAIL)?;
    bed.expect_only(&MAIL, || {
        for number in 0..10 {
            let pod = bed.add_pod(number % 2, &format!("mail{number}"), "mail")?;
            ensure_source(&pod, SERVER, MAIL)?;
            ensure_source(&pod, LAN_SERVER, MAIL)?;
        }
        Ok(())
    })?;
    for node in 0..2 {
        let other = bed.add_pod(node, &format!("web{node}"), "web")?;
        ensure_source(&other, SERVER, node_addresses(node))?;
        // A saved ruleset loads at boot.
        sh(
            bed.node(node),
            "nft list table inet heddle_egress >/run/saved.nft; unshare --net nft -f /run/saved.nft",
        )?;
    }
    Ok(())
}

/// As with two Services that share an external endpoint, the node must change a source port.
pub fn connections_that_clash_after_dnat_both_work() -> Result {
    let bed = Testbed::new("")?;
    bed.add_service("mail", MAIL)?;
    let pods = bed.add_pods("mail")?;
    bed.wait_for_source(&pods, MAIL)?;
    for (node, pod) in pods.iter().enumerate() {
        sh(bed.node(node), SECOND_PORT)?;
        for (server, any) in SERVER.into_iter().zip(["0.0.0.0", "::"]) {
            let client = pod.pod.space().run(|| UdpSocket::bind(at(any, 0)))?;
            client.set_read_timeout(Some(wait::TIMEOUT))?;
            // Only a connection's later packets show that it is translated.
            for port in [PORT, PORT + 1, PORT + 1] {
                client.send_to(b"x", at(server, port))?;
                let (_, sender) = client.recv_from(&mut [0; 256])?;
                assert_eq!(sender, at(server, port));
            }
        }
    }
    Ok(())
}

pub fn pool_on_a_second_interface_works() -> Result {
    const SERVERS: Pair = ["192.0.9.1", "fd00:9::1"];
    let bed = with_second_network()?;
    let _servers = [
        TcpEcho::start(bed.router(), at(SERVERS[0], PORT))?,
        TcpEcho::start(bed.router(), at(SERVERS[1], PORT))?,
    ];
    for pod in bed.add_pods("mail")? {
        bed.until("the source", || ensure_source(&pod, SERVERS, SECOND_POOL))?;
    }
    Ok(())
}

/// The router accepts the second network's addresses only from that network.
pub fn guides_routing_rule_selects_the_second_gateway() -> Result {
    let bed = with_second_network()?;
    sh(bed.router(), SOURCE_CHECK)?;
    for node in 0..2 {
        sh(bed.node(node), SECOND_GATEWAY)?;
    }
    bed.wait_for_source(&bed.add_pods("mail")?, SECOND_POOL)?;
    for (node, pod) in bed.add_pods("web")?.iter().enumerate() {
        ensure_source(pod, SERVER, node_addresses(node))?;
    }
    Ok(())
}

/// n1 and n2 with a second interface, in whose LAN the Service `mail` has its addresses.
fn with_second_network() -> Result<Testbed> {
    let bed = Testbed::new("")?;
    bed.cluster.fabric.switch(9)?;
    for node in 0..2 {
        let space = bed.node(node);
        bed.router()
            .connect(&format!("second{node}"), Some("sw9"), space, "eth1")?;
        space.configure(
            "eth1",
            &[
                &format!("192.0.9.1{node}/24"),
                &format!("fd00:9::1{node}/64"),
            ],
        )?;
    }
    bed.add_service("mail", SECOND_POOL)?;
    Ok(bed)
}

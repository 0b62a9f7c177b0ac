//! Changes of the objects, and of the holder.
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{NODES, Placed};
use lab::probe::{LossMeter, ping};
use lab::{Result, wait};
use serde_json::json;

use super::testbed::{MAIL, PORT, Pair, Recorder, SERVER, SHOP, Testbed, node_addresses, service};
use crate::services::testbed::at;

/// A UDP flow of each family from each pod. It keeps its ports, and so its conntrack entry.
pub fn start_flows(pods: &[Placed]) -> Result<Vec<LossMeter>> {
    start_flows_to(pods, SERVER)
}

pub fn start_flows_to(pods: &[Placed], servers: Pair) -> Result<Vec<LossMeter>> {
    let mut flows = Vec::new();
    for pod in pods {
        for server in servers {
            let interval = Duration::from_millis(20);
            flows.push(LossMeter::start_at(
                interval,
                pod.pod.space(),
                at(server, PORT),
            )?);
        }
    }
    wait_for_echoes(&mut flows)?;
    Ok(flows)
}

pub fn wait_for_echoes(flows: &mut [LossMeter]) -> Result {
    flows.iter_mut().try_for_each(LossMeter::wait_for_echo)
}

pub fn pods_follow_addresses_labels_and_selectors() -> Result {
    let bed = Testbed::new("fast_path = false")?;
    let pods = bed.add_pods("mail")?;
    let mut flows = start_flows(&pods)?;

    bed.objects.set("services", service("mail", &[]));
    bed.wait_until_refused(&pods)?;
    bed.expect_only(&MAIL, || {
        bed.wait_until_refused(&[bed.add_pod(0, "new", "mail")?])?;
        bed.add_service("mail", MAIL)?;
        bed.wait_for_source(&pods, MAIL)?;
        wait_for_echoes(&mut flows)
    })?;

    bed.add_service("shop", SHOP)?;
    bed.expect_only(&[MAIL, SHOP].concat(), || {
        pods.iter().try_for_each(|pod| bed.set_label(pod, "shop"))?;
        bed.wait_for_source(&pods, SHOP)?;
        wait_for_echoes(&mut flows)
    })?;
    bed.expect_only(&SHOP, || wait_for_echoes(&mut flows))?;

    let mut changed = service("shop", &SHOP);
    changed["spec"]["selector"] = json!({"app": "shop", "tier": "front"});
    bed.objects.set("services", changed);
    for node in 0..2 {
        bed.wait_for_source(&pods[node..=node], node_addresses(node))?;
    }
    bed.expect_masqueraded(&mut flows)?;

    bed.objects.set("services", service("shop", &SHOP));
    bed.wait_for_source(&pods, SHOP)?;
    bed.objects.delete("services", "default/shop");
    bed.objects.delete("services", "default/mail");
    for node in 0..2 {
        bed.wait_for_source(&pods[node..=node], node_addresses(node))?;
        bed.until("the removal of the rules", || {
            let rules = sh(
                bed.node(node),
                "ip rule; ip -6 rule; ip route show table all",
            )?;
            ensure!(
                !rules.contains("lookup 17") && !rules.contains("table 17"),
                "{rules}"
            );
            Ok(())
        })?;
    }
    Ok(())
}

pub fn address_survives_a_cordon_and_the_loss_of_its_holder() -> Result {
    let bed = Testbed::new("")?;
    bed.add_service("mail", MAIL)?;
    let pods = bed.add_pods("mail")?;
    bed.expect_only(&MAIL, || {
        let mut flows = start_flows(&pods)?;
        let first = bed.holder(MAIL[0])?;
        let second = 1 - first;
        bed.set_cordon(first, true);
        bed.until("the handover", || {
            ensure!(bed.holder(MAIL[0])? == second);
            Ok(())
        })?;
        bed.wait_for_source(&pods, MAIL)?;
        wait_for_echoes(&mut flows)?;

        bed.set_cordon(first, false);
        let port = NODES[second].0;
        sh(bed.router(), &format!("ip link set {port} nomaster"))?;
        bed.wait_for_source(&pods[first..=first], MAIL)?;
        sh(bed.router(), &format!("ip link set {port} master sw1"))?;
        bed.holder(MAIL[0])?;
        bed.wait_for_source(&pods, MAIL)?;
        wait_for_echoes(&mut flows)
    })
}

/// A UDP flow of a pod, with sockets at both ends.
struct Flow {
    client: UdpSocket,
    server: UdpSocket,
    source: &'static str,
}

impl Flow {
    const PORTS: [u16; 2] = [7001, 7002];

    fn start(bed: &Testbed, pod: &Placed, family: usize, port: u16) -> Result<Self> {
        let (own, server) = (pod.addresses[family], at(SERVER[family], port));
        let flow = Self {
            client: pod.pod.space().run(|| UdpSocket::bind((own, port)))?,
            server: bed.router().run(|| UdpSocket::bind(server))?,
            source: MAIL[family],
        };
        flow.client.connect(server)?;
        flow.client.set_read_timeout(Some(wait::TIMEOUT))?;
        flow.server.set_read_timeout(Some(wait::TIMEOUT))?;
        flow.exchange()?;
        Ok(flow)
    }

    /// Fails unless a request has the egress address, and its reply arrives.
    fn exchange(&self) -> Result {
        self.client.send(b"request")?;
        let (_, seen) = self.server.recv_from(&mut [0; 8])?;
        ensure!(seen.ip().to_string() == self.source, "the source is {seen}");
        self.deliver_to(seen)
    }

    fn deliver_to(&self, address: SocketAddr) -> Result {
        self.server.send_to(b"reply", address)?;
        self.client.recv(&mut [0; 8])?;
        Ok(())
    }
}

/// A reply that the former holder delivers must not turn the pod's next packets into replies.
pub fn late_reply_after_a_handover_does_not_expose_the_pods_address() -> Result {
    let bed = Testbed::new("")?;
    bed.add_service("mail", MAIL)?;
    let pods = bed.add_pods("mail")?;
    bed.wait_for_source(&pods, MAIL)?;
    let holder = bed.holder(MAIL[0])?;
    let successor = 1 - holder;
    let (pod, node) = (&pods[successor], node_addresses(successor));
    let [port, published_port] = Flow::PORTS;
    let mut flows = Vec::new();
    for (family, address) in pod.addresses.iter().enumerate() {
        let route = format!("ip route add {address} via {}", node[family]);
        sh(bed.router(), &route)?;
        ping(bed.router(), *address)?;
        flows.push(Flow::start(&bed, pod, family, port)?);
    }
    let published = Flow::start(&bed, pod, 0, published_port)?;

    bed.set_cordon(holder, true);
    bed.until("the end of the connections", || {
        let entries = sh(bed.node(successor), "conntrack -L; conntrack -L -f ipv6")?;
        let is_listed = |port| entries.contains(&format!("dport={port} "));
        ensure!(!Flow::PORTS.into_iter().any(is_listed), "{entries}");
        Ok(())
    })?;
    bed.wait_for_source(&pods, MAIL)?;
    for flow in &flows {
        flow.server.send_to(b"late", flow.client.local_addr()?)?;
        flow.exchange()?;
    }

    // After its translation, this packet looks like a late reply.
    let node_port = format!(
        "nft 'add table ip ports
              add chain ip ports node_port {{ type nat hook prerouting priority dstnat; }}
              add rule ip ports node_port udp dport 30002 dnat to {}'",
        published.client.local_addr()?
    );
    sh(bed.node(successor), &node_port)?;
    published.deliver_to(at(node[0], 30002))
}

/// The guide's two statements about a daemon that stays down.
pub fn stopped_daemon_needs_a_cordon_and_leaks_no_other_source_address() -> Result {
    let mut bed = Testbed::new("")?;
    bed.add_service("mail", MAIL)?;
    let pods = bed.add_pods("mail")?;
    let recorder = Recorder::start(bed.router())?;
    let first = bed.holder(MAIL[0])?;
    let second = 1 - first;
    bed.set_cordon(first, true);
    bed.until("the routes of the former holder", || {
        sh(
            bed.node(first),
            "ip rule | grep 17800 && ip -6 rule | grep 17800",
        )
    })?;
    bed.wait_for_source(&pods, MAIL)?;
    bed.cluster.members[first].stop(true)?;
    bed.wait_for_source(&pods, MAIL)?;
    bed.set_cordon(first, false);
    bed.cluster.members[first].start()?;
    bed.cluster.ready()?;

    // Without a cordon, the addresses expire. Deleting them saves the wait.
    let mut flows = start_flows(&pods[second..=second])?;
    bed.cluster.members[second].stop(true)?;
    sh(
        bed.node(second),
        &format!(
            "ip address flush to {}; ip address flush to {}",
            MAIL[0], MAIL[1]
        ),
    )?;
    bed.wait_for_source(&pods[first..=first], MAIL)?;
    for flow in &mut flows {
        flow.wait_for_datagrams(10)?;
    }
    bed.cluster.members[second].start()?;
    bed.wait_for_source(&pods, MAIL)?;
    wait_for_echoes(&mut flows)?;
    recorder.expect_only(&MAIL)
}

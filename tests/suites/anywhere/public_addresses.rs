//! Nodes behind 1:1 NAT and forwarded ports.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;

use anyhow::ensure;
use lab::inspect::sh;
use lab::kubernetes::{FakeApiServer, FakeObjects, node};
use lab::nat::{FIRST_HOST, Nat, Site};
use lab::overlay::{Internet, Member, gossip_config};
use lab::probe::{TcpEcho, exchange};
use lab::{Result, wait};
use serde_json::json;

use crate::join::expect_refusal;

pub fn sites_are_connected_without_encryption() -> Result {
    sites_are_connected("")
}

/// Two hosts in a cloud, and one behind forwarded ports that has the private address of the first.
pub fn sites_are_connected(options: &str) -> Result {
    let internet = Internet::new()?;
    let (mut first, cloud) = internet.home("first", 10, Nat::OneToOne)?;
    let mut second = Member::unconfigured(&cloud.fabric, "second", FIRST_HOST + 1)?;
    let (mut office, site) = internet.home("office", 20, Nat::Forwarded)?;
    complete_checksums(&[&first, &second, &office])?;
    first.init(&format!("--public-address 192.0.2.10 {options}"))?;
    ensure!(
        office
            .join(&first)?
            .contains("its router forwards the ports")
    );
    second
        .heddle(&(second.join_command(&first)? + " --public-address 192.0.2.11"))
        .ok()?;
    second.start()?;
    expect_connectivity(&[&first, &second, &office])?;
    expect_endpoint(&first, "second", "192.168.1.11")?;
    expect_endpoint(&second, "first", "192.168.1.10")?;
    expect_endpoint(&office, "second", "192.0.2.11")?;

    first.heddle("cluster status").ok()?;
    let events = office.heddle("events").ok()?;
    ensure!(!events.contains("repaired"), "{events}");

    second.stop(false)?;
    first.stop(false)?;
    second.start()?;
    let status = second.wait_for("the stored peers", |status| {
        status["peers"]["first"].is_object()
    })?;
    assert_eq!(status["peers"]["first"]["endpoint"], "192.168.1.10");
    first.start()?;

    site.renumber(30)?;
    expect_endpoint(&first, "office", "192.0.2.30")?;
    expect_endpoint(&second, "office", "192.0.2.30")?;
    for member in [&first, &second, &office] {
        member.wait_for("a status without warnings", |status| {
            status["warnings"] == json!([])
        })?;
    }
    Ok(())
}

/// A token that was created before the change works after it.
pub fn dns_name_follows_the_first_hosts_changing_address() -> Result {
    let internet = Internet::new()?;
    let (mut home, site) = internet.home("home", 10, Nat::Forwarded)?;
    let mut server = internet.server("server", 11)?;
    complete_checksums(&[&home, &server])?;
    expect_refusal(
        &home,
        "init --no-install --public-address home.example",
        "does not resolve",
    )?;
    expect_refusal(
        &home,
        "init --no-install --public-address auto",
        "connect to the first one",
    )?;
    let spaces = [home.node.space().clone(), server.node.space().clone()];
    let publish = |number: u8| {
        site.renumber(number)?;
        let script = format!("rm -f /etc/hosts; echo 192.0.2.{number} home.example >/etc/hosts");
        spaces
            .iter()
            .try_for_each(|space| sh(space, &script).map(drop))
    };
    publish(10)?;
    home.init("--public-address home.example")?;
    let command = server.join_command(&home)?;
    publish(20)?;
    server.heddle(&command).ok()?;
    server.start()?;
    expect_endpoint(&server, "home", "192.0.2.20")?;
    server.stop(false)?;
    publish(30)?;
    server.start()?;
    expect_endpoint(&server, "home", "192.0.2.30")?;
    expect_connectivity(&[&home, &server])
}

pub fn nat_is_named_as_the_cause() -> Result {
    let internet = Internet::new()?;
    let config = gossip_config(
        &["192.0.1.11", "192.0.1.12", "192.0.2.20"],
        "multicast = true",
    );
    let (home, site) = internet.home("home", 10, Nat::Preserving)?;
    let cloud = Site::new(&internet.fabric, 20, Nat::OneToOne)?;
    let mut members = [
        Member::new(&internet.fabric, "n1", 1, 11, &config)?,
        Member::new(&site.fabric, "by-hand", 1, FIRST_HOST + 1, &config)?,
        Member::new(&cloud.fabric, "elector", 1, FIRST_HOST, &config)?,
    ];
    members.iter_mut().try_for_each(Member::start)?;
    for (member, address) in members[1..].iter().zip(["192.0.2.10", "192.0.2.20"]) {
        wait::until(wait::TIMEOUT, "the diagnosis", || {
            let findings = member.heddle("doctor --json").output()?.stdout;
            ensure!(
                findings.contains(&format!("see this node at {address}"))
                    && !findings.contains("unknown key"),
                "{findings}"
            );
            Ok(())
        })?;
    }
    let command = home.join_command(&members[0])?;
    expect_refusal(
        &home,
        &command,
        "behind NAT at 192.0.2.10, and the cluster has no relays",
    )?;
    expect_refusal(
        &home,
        &format!("{command} --public-address none"),
        "\"multicast\" is true",
    )
}

/// The API server is a mock. The third node is in the segment of the router, so that a direct route
/// would seem possible.
pub fn nodes_of_kubernetes_use_external_ips() -> Result {
    let internet = Internet::new()?;
    let cloud = Site::new(&internet.fabric, 10, Nat::OneToOne)?;
    let config = "membership = \"kubernetes\"\nkubeconfig = \"/etc/heddle/kubeconfig\"\npublic_address = \"ExternalIP\"";
    let server = SocketAddr::from(([192, 0, 2, 1], 8000));
    let mut members = vec![Member::new(&internet.fabric, "n20", 2, 20, config)?];
    let mut nodes = BTreeMap::from([node("n20", "192.0.2.20", "10.32.20.0/24")]);
    for host in [10, 11] {
        let (name, internal) = (format!("n{host}"), format!("192.168.1.{host}"));
        let (_, mut object) = node(&name, &internal, &format!("10.32.{host}.0/24"));
        object["metadata"]["labels"] = json!({"topology.kubernetes.io/region": "cloud"});
        object["status"]["addresses"] = json!([{"type": "InternalIP", "address": internal}, {"type": "ExternalIP", "address": format!("192.0.2.{host}")}]);
        nodes.insert(name.clone(), object);
        members.push(Member::new(&cloud.fabric, &name, 1, host, config)?);
    }
    complete_checksums(&Vec::from_iter(&members))?;
    FakeApiServer::start_with(
        internet.fabric.space(),
        server,
        nodes,
        &FakeObjects::default(),
    )?;
    for member in &mut members {
        member
            .node
            .run(|| fs::write("/etc/heddle/kubeconfig", FakeApiServer::kubeconfig(server)))?;
        member.start()?;
    }
    expect_connectivity(&Vec::from_iter(&members))?;
    expect_endpoint(&members[0], "n10", "192.0.2.10")?;
    expect_endpoint(&members[1], "n11", "192.168.1.11")
}

/// Makes the nodes send complete checksums, as on a wire. A veth passes an offloaded checksum on, and
/// NAT then corrupts the outer one of a VXLAN packet. Whether the receiver notices depends on the
/// kernel.
pub fn complete_checksums(members: &[&Member]) -> Result {
    for member in members {
        sh(member.node.space(), "ethtool -K eth0 tx off")?;
    }
    Ok(())
}

/// A new pod on each node exchanges large packets with that of the next node, in each family and
/// with its own address.
pub fn expect_connectivity(members: &[&Member]) -> Result {
    let mut pods = Vec::new();
    for member in members {
        member.wait_ready(members.len() - 1)?;
        pods.push(member.add_pod("pod")?);
    }
    for (client, server) in pods.iter().zip(pods.iter().cycle().skip(1)) {
        for address in &server.addresses {
            let echo = TcpEcho::start(server.pod.space(), (*address, 0).into())?;
            let connection = exchange(client.pod.space(), echo.address(), &[1; 100_000])?;
            ensure!(connection.seen == connection.local, "{connection:?}");
        }
    }
    Ok(())
}

fn expect_endpoint(member: &Member, peer: &str, address: &str) -> Result {
    let waited = member.wait_for(&format!("{peer} at {address}"), |status| {
        status["peers"][peer]["endpoint"] == address
            && status["peers"][peer]["state"] == "established"
    });
    waited.map(drop)
}

//! Rules and name servers of other container networks on the same host.

use anyhow::{Context, ensure};
use lab::chain::{drop_forwarded_packets, world};
use lab::inspect::{ruleset, sh};
use lab::probe::{TcpEcho, exchange, ping};
use lab::{Node, Plugins, Result, find};
use serde_json::{Value, json};

use super::doctor;
use crate::host::{publishing_pod, single_node, single_node_with_names, start};
use crate::portmap::portmap;

fn finding<'a>(findings: &'a [Value], check: &str) -> Result<&'a Value> {
    findings
        .iter()
        .find(|finding| finding["check"] == check)
        .with_context(|| format!("{findings:#?}"))
}

/// At first, the pod's conflist lacks the `firewall` plugin.
pub fn forward_policy_is_found_without_a_daemon() -> Result {
    let node = Node::new("n1")?;
    Plugins::heddle(&node)?;
    let _world = world(&node)?;
    drop_forwarded_packets(node.space())?;
    let example: Value = serde_json::from_str(include_str!("../../../conf/10-heddle.conflist"))?;
    let mut former = example.clone();
    former["plugins"] = json!([example["plugins"][0]]);
    let configure = |list: &Value| {
        node.run(|| std::fs::write("/etc/cni/net.d/10-heddle.conflist", list.to_string()))
    };
    let verdict = || -> Result<Value> {
        let output = node
            .command(find::heddle()?)
            .args(["doctor", "--json"])
            .output()?;
        let findings: Vec<Value> = serde_json::from_str(&output.stdout)?;
        Ok(finding(&findings, "forwarding")?["verdict"].clone())
    };
    let pod = node.pod("web")?;
    configure(&former)?;
    pod.cnitool("add", "heddle").ok()?;
    assert_eq!(verdict()?, "bad");

    configure(&example)?;
    for verb in ["check", "del", "add"] {
        pod.cnitool(verb, "heddle").ok()?;
    }
    assert_eq!(verdict()?, "good");
    ping(pod.space(), "192.0.2.2".parse()?)?;
    sh(node.space(), "nft flush chain ip filter HEDDLE-FORWARD")?;
    ensure!(pod.cnitool("check", "heddle").ok().is_err());
    Ok(())
}

/// The reference plugin's rules for port 8080 of the container `old` in the network `weave`.
fn stale_rules(iptables: &str) -> String {
    format!(
        r#"nat() {{ {iptables} -t nat "$@"; }}
        nat -N CNI-HOSTPORT-DNAT; nat -N CNI-DN-1; nat -A PREROUTING -j CNI-HOSTPORT-DNAT
        nat -A CNI-HOSTPORT-DNAT -m comment --comment 'dnat name: "weave" id: "old"' -j CNI-DN-1
        nat -A CNI-DN-1 -p tcp --dport 8080 -j DNAT --to 192.0.1.11:9"#
    )
}

pub fn remedy_frees_a_captured_host_port() -> Result {
    let mut cluster = single_node("")?;
    start(&mut cluster)?;
    let member = &cluster.members[0];
    let node = member.node.space();
    let web = publishing_pod(member, "web", 8080)?;
    let _server = TcpEcho::start(web.pod.space(), "[::]:80".parse()?)?;
    let connect = || exchange(cluster.fabric.space(), "192.0.1.11:8080".parse()?, b"x");
    let nftables = "nft 'table ip cni_hostport { chain hostports { type nat hook prerouting priority -100;
        tcp dport 81 dnat to 192.0.1.11:9; ip daddr 192.0.1.11 tcp dport 8080 dnat to 192.0.1.11:9; }; }'";
    for script in [
        &stale_rules("iptables-nft"),
        &stale_rules("iptables-legacy"),
        nftables,
    ] {
        sh(node, script)?;
        ensure!(connect().is_err(), "{script}");
        let (_, findings) = doctor(member, "")?;
        let remedy = finding(&findings, "host ports")?["remedy"].as_str();
        sh(node, remedy.context(script.to_owned())?)?;
        connect()?;
    }
    assert_eq!(
        finding(&doctor(member, "")?.1, "host ports")?["verdict"],
        "good"
    );
    Ok(())
}

pub fn overridden_port_forward_is_reported() -> Result {
    let mut cluster = single_node("")?;
    start(&mut cluster)?;
    let member = &cluster.members[0];
    let node = member.node.space();
    let _late = publishing_pod(member, "late", 81)?;
    let early = member.node.pod("early")?;
    let ports = json!({"portMappings": [{"hostPort": 80, "containerPort": 80, "protocol": "tcp"}]});
    let mut add = early.cnitool("add", "heddle");
    add.env("CNI_ARGS", "IgnoreUnknown=1;HEDDLE_EARLY_PORTS=ipv4");
    add.env("CAP_ARGS", ports.to_string()).ok()?;
    let nft = |chain: &str, rule: &str| {
        format!(
            "nft 'table inet own {{ chain {chain} {{ type nat hook prerouting priority -100; {rule}; }}; }}'"
        )
    };
    let append = "-t nat -A PREROUTING -p tcp";
    let harmless = format!(
        "ip address add 192.0.1.21/32 dev lo
        iptables-nft {append} -m multiport --dports 81,443 -j DNAT --to 198.51.100.1
        iptables-nft {append} -d 198.51.100.0/24 --dport 80 -j REDIRECT --to-ports 3128
        iptables-nft {append} -d 198.51.100.7 -j DNAT --to 198.51.100.1
        iptables-nft -t nat -N DOCKER; iptables-nft {append} -j DOCKER
        iptables-nft -t nat -A DOCKER -p tcp --dport 80 -j DNAT --to 172.17.0.2:80
        {}",
        nft(
            "harmless",
            "tcp dport 80 dnat ip6 to fd00::1; udp dport 80 redirect; tcp dport 20-30 redirect"
        )
    );
    sh(node, &harmless)?;
    let report = || -> Result<Value> { Ok(finding(&doctor(member, "")?.1, "host ports")?.clone()) };
    assert_eq!(report()?["verdict"], "good", "{}", report()?);
    for (script, expected) in [
        (
            format!("iptables-nft {append} -d 192.0.1.21 --dport 80 -j DNAT --to 198.51.100.1"),
            "for 192.0.1.21 in the chain ip nat PREROUTING",
        ),
        (
            format!("iptables-legacy {append} -d 192.0.1.21 -j DNAT --to 198.51.100.1"),
            "PREROUTING (iptables-legacy -t nat)",
        ),
        (
            nft("web", "tcp dport 70-90 redirect to :9090"),
            "inet own web",
        ),
    ] {
        sh(node, &script)?;
        let findings = json!(doctor(member, "")?.1).to_string();
        ensure!(findings.contains(expected), "{script}: {findings}");
    }
    Ok(())
}

pub fn only_the_end_of_a_pod_removes_its_former_host_port() -> Result {
    let node = Node::new("n1")?;
    let plugins = Plugins::heddle(&node)?;
    sh(node.space(), &stale_rules("iptables-nft"))?;
    for (id, ifname, key, remains) in [
        ("old", "eth0", "K8S_POD_NAME", true),
        ("old", "net1", "K8S_POD_UID", true),
        ("ld", "eth0", "K8S_POD_UID", true),
        ("old", "eth0", "K8S_POD_NAMESPACE", false),
    ] {
        let call = plugins.call("DEL", &portmap(&[], json!({})));
        call.id(id)
            .ifname(ifname)
            .args(&format!("IgnoreUnknown=1;{key}=x"))
            .send()?
            .done()?;
        assert_eq!(
            ruleset(node.space())?.contains("CNI-DN-1"),
            remains,
            "{id} {ifname} {key}"
        );
    }
    Ok(())
}

/// A file stands in for aardvark-dns.
pub fn container_with_two_name_servers_is_reported() -> Result {
    let mut cluster = single_node_with_names()?;
    start(&mut cluster)?;
    let member = &cluster.members[0];
    let _shop = member.add_pod_with_args("shop", "IgnoreUnknown=1;K8S_POD_NAME=shop")?;
    let pods: Value = serde_json::from_str(&member.heddle("pods --json").ok()?)?;
    for (id, is_reported) in [(&json!("other"), false), (&pods[0]["container"], true)] {
        sh(
            member.node.space(),
            &format!(
                "D=/run/containers/networks/aardvark-dns; mkdir -p $D; printf '10.89.0.1\n%s 10.89.0.2  shop\n' {id} >$D/one"
            ),
        )?;
        let text = finding(&doctor(member, "")?.1, "podman")?["text"].to_string();
        assert_eq!(text.contains("container shop"), is_reported, "{text}");
    }
    Ok(())
}

//! Nodes are isolated from the host and from each other, and snapshots detect changes.
use std::path::Path;

use lab::{Case, Need, Node, Plugins, Result, Snapshot, cases};
use serde_json::json;

pub fn cases() -> Vec<Case> {
    let tools = ["ip", "nft", "tc"].map(Need::Program);
    let reference = ["bridge", "host-local"].map(Need::Reference);
    cases![
        files_of_a_node_are_private,
        snapshot_detects_every_change: tools,
        reference_plugins_can_be_called: reference.into_iter().chain(tools),
    ]
}

fn files_of_a_node_are_private() -> Result {
    let (one, two) = (Node::new("one")?, Node::new("two")?);
    for dir in ["/run", "/etc/cni/net.d", "/opt/cni/bin", "/var/lib/cni"] {
        let file = Path::new(dir).join("lab-test");
        one.run(|| std::fs::write(&file, "x"))?;
        assert!(
            one.run(|| file.exists()),
            "{} is missing on the node that wrote it",
            file.display()
        );
        assert!(
            !two.run(|| file.exists()),
            "{} is visible on another node",
            file.display()
        );
        assert!(!file.exists(), "{} is visible on the host", file.display());
    }
    Ok(())
}

fn snapshot_detects_every_change() -> Result {
    let node = Node::new("node")?;
    let take = || Snapshot::of(node.space());
    node.command("ip")
        .args(["link", "add", "br0", "up", "type", "bridge"])
        .ok()?;
    let changes = [
        "ip link set br0 mtu 1400",
        "ip address add 192.0.2.1/24 dev br0",
        "ip route add 198.51.100.0/24 via 192.0.2.2",
        "ip rule add from 192.0.2.9 table 100",
        "nft add table inet x",
        "nft 'add set inet x s { type ipv4_addr; }'",
        "nft 'add element inet x s { 192.0.2.7 }'",
        "sysctl -q net.ipv4.ip_forward=1",
        "touch /var/lib/cni/x",
        "chmod 600 /var/lib/cni/x",
    ];
    for change in changes {
        let before = take()?;
        take()?.same_as(&before)?;
        node.command("sh").args(["-c", change]).ok()?;
        assert!(take()?.same_as(&before).is_err(), "not detected: {change}");
    }
    Ok(())
}

fn reference_plugins_can_be_called() -> Result {
    let node = Node::new("node")?;
    let (plugins, pod) = (Plugins::reference(&node), node.pod("p1")?);
    let conf = json!({
        "cniVersion": "1.0.0", "name": "net", "type": "bridge", "bridge": "cbr0", "isGateway": true,
        "ipam": {"type": "host-local", "subnet": "10.1.0.0/24"},
    });
    let result = plugins.add(&conf, &pod)?.result()?;
    assert_eq!(result["ips"][0]["address"], "10.1.0.2/24");
    let before = Snapshot::of(node.space())?;
    let (code, message) = plugins.add(&conf, &pod)?.failure()?;
    assert!(
        code == 999 && message.contains("already exists"),
        "{code}: {message}"
    );
    plugins.check(&conf, &pod, &result)?.done()?;
    Snapshot::of(node.space())?.same_as(&before)?;
    plugins.del(&conf, &pod)?.done()
}

//! A whole chain of plugins, switched from the reference plugins to Heddle and back. One pod of
//! each stays on the node and must not be affected.
use anyhow::{Context, ensure};
use lab::chain::drop_forwarded_packets;
use lab::inspect::{ruleset, sh, wait_for_final_addresses};
use lab::whole_chain::WholeChain;
use lab::{Node, Plugins, Pod, Result, Snapshot, conf};
use serde_json::{Value, json};
use sha2::{Digest, Sha512};

/// One node with both sets of plugins and the same configurations for both.
struct Testbed {
    node: Node,
    heddle: WholeChain,
    reference: WholeChain,
}

/// A configuration that all releases of the reference plugins support. Each pod has its own host
/// port.
fn confs(port: u16) -> Vec<Value> {
    let mapping =
        |protocol: &str| json!({"hostPort": port, "containerPort": 80, "protocol": protocol});
    let rate = 100_000_000;
    let mut confs = vec![
        conf::bridge(json!({
            "isDefaultGateway": true, "ipMasq": true, "hairpinMode": true, "ipam": conf::dual_stack(),
        })),
        conf::plugin(
            "portmap",
            json!({"runtimeConfig": {"portMappings": [mapping("tcp"), mapping("udp")]}}),
        ),
        conf::plugin("firewall", json!({"backend": "iptables"})),
        conf::plugin(
            "bandwidth",
            json!({"ingressRate": rate, "ingressBurst": rate, "egressRate": rate, "egressBurst": rate}),
        ),
    ];
    for conf in &mut confs {
        conf["cniVersion"] = "1.0.0".into();
    }
    confs
}

impl Testbed {
    fn new() -> Result<Testbed> {
        let node = Node::new("node")?;
        let heddle = Plugins::heddle(&node)?;
        drop_forwarded_packets(node.space())?;
        sh(
            node.space(),
            "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1",
        )?;
        let of = |plugins: Plugins| WholeChain {
            node: node.clone(),
            plugins,
            confs: confs(8080),
        };
        let testbed = Testbed {
            heddle: of(heddle),
            reference: of(Plugins::reference(&node)),
            node,
        };
        // Creates the objects that both sets of plugins leave on a node permanently.
        for chain in [&testbed.reference, &testbed.heddle] {
            let first = testbed.node.pod("first")?;
            let result = chain.add(&first)?;
            chain.del(&first, Some(&result))?;
            first.unmount(false)?;
        }
        Ok(testbed)
    }

    /// Adds one pod with each set of plugins.
    fn add_permanent_pods(&self) -> Result<[Pod; 2]> {
        Ok([
            self.add_pod(&self.reference, "reference", 8081)?,
            self.add_pod(&self.heddle, "heddle", 8082)?,
        ])
    }

    /// Adds a pod with its own host port.
    fn add_pod(&self, chain: &WholeChain, name: &str, port: u16) -> Result<Pod> {
        let pod = self.node.pod(name)?;
        let mut chain = chain.clone();
        chain.confs = confs(port);
        chain.add(&pod)?;
        Ok(pod)
    }

    /// Heddle's GC, which needs cniVersion 1.1.0.
    fn gc(&self) -> Result {
        let mut chain = self.heddle.clone();
        for conf in &mut chain.confs {
            conf["cniVersion"] = "1.1.0".into();
        }
        chain.gc(&["reference", "heddle"])
    }

    /// The reference plugin does not skip duplicate address detection, so the local route of the
    /// bridge's IPv6 address appears later.
    fn snapshot(&self) -> Result<Snapshot> {
        wait_for_final_addresses(self.node.space())?;
        Ok(self.heddle.snapshot()?.without(&["/run/xtables.lock"]))
    }
}

/// Heddle removes pods that the reference plugins added: by DEL with a result, by DEL without one,
/// and by GC. Until then, CHECK accepts them.
pub fn attachment_added_by_the_reference_is_deleted_by_heddle() -> Result {
    let testbed = Testbed::new()?;
    let Testbed {
        heddle, reference, ..
    } = &testbed;
    let _pods = testbed.add_permanent_pods()?;
    let before = testbed.snapshot()?;
    let pod = testbed.node.pod("x")?;
    let result = reference.add(&pod)?;
    ensure!(
        ruleset(testbed.node.space())?.contains("CNI-"),
        "the reference plugin created nothing"
    );
    for plugin in 0..heddle.confs.len() {
        let check = heddle.call("CHECK", plugin, &pod, Some(&result));
        check.send()?.done()?;
    }
    for _ in 0..2 {
        heddle.del(&pod, Some(&result))?;
        let now = testbed.snapshot()?;
        now.same_as(&before).context("DEL with the result")?;
    }
    // The rules of the reference `firewall` contain the address only: without a result they stay.
    let without_firewall_rules =
        |snapshot: Snapshot| snapshot.without(&["\"chain\":\"CNI-FORWARD\""]);
    let before = without_firewall_rules(before);
    reference.add(&pod)?;
    heddle.del(&pod, None)?;
    without_firewall_rules(testbed.snapshot()?)
        .same_as(&before)
        .context("DEL without a result")?;
    reference.add(&pod)?;
    // The pod's namespace and link disappear without a DEL.
    sh(pod.space(), "ip link delete eth0")?;
    pod.unmount(false)?;
    for _ in 0..2 {
        testbed.gc()?;
        let now = without_firewall_rules(testbed.snapshot()?);
        now.same_as(&before).context("GC")?;
    }
    Ok(())
}

/// The reference plugins remove the link and the lease of pods that Heddle added. Heddle's GC
/// removes the rest.
pub fn attachment_added_by_heddle_is_deleted_by_the_reference() -> Result {
    let testbed = Testbed::new()?;
    let Testbed {
        heddle, reference, ..
    } = &testbed;
    let _pods = testbed.add_permanent_pods()?;
    let before = testbed.snapshot()?;
    let pod = testbed.node.pod("x")?;
    for with_result in [true, false] {
        let result = heddle.add(&pod)?;
        let previous = with_result.then_some(&result);
        for plugin in (1..reference.confs.len()).rev() {
            reference
                .call("DEL", plugin, &pod, previous)
                .send()?
                .done()?;
        }
        // Releases before 1.9 report an error when `iptables` does not find a chain, after they
        // have done everything else. The next DEL succeeds.
        let first = reference.call("DEL", 0, &pod, previous).send()?;
        if !first.is_success() {
            let (_, message) = first.failure()?;
            ensure!(message.contains("does not exist"), "{message}");
            reference.call("DEL", 0, &pod, previous).send()?.done()?;
        }
        let link = sh(testbed.node.space(), "ip -o link show master cbr0")?;
        ensure!(link.lines().count() == 2, "{link}");
        testbed.gc()?;
        let now = testbed.snapshot()?;
        now.same_as(&before)
            .context("GC of Heddle after DEL of the reference")?;
    }
    Ok(())
}

/// The masquerade rules of reference releases since 1.6, written as these releases write them.
pub fn masquerade_rules_in_nftables_are_deleted() -> Result {
    let testbed = Testbed::new()?;
    let rules = || {
        let list = "nft list table inet cni_plugins_masquerade";
        sh(testbed.node.space(), list)
    };
    sh(
        testbed.node.space(),
        "nft 'table inet cni_plugins_masquerade { chain masq_checks { }; chain postrouting { type nat hook postrouting priority srcnat; goto masq_checks; }; }'",
    )?;
    let digest = |text: &str| hex::encode(&Sha512::digest(text)[..8]);
    let add = |network: &str, id: &str, last: u8| -> Result {
        let comment = format!(
            "{}-{}, net: {network}, if: eth0, id: {id}",
            digest(network),
            digest(&format!("eth0:{id}"))
        );
        let rule = format!(
            "ip saddr 10.88.0.{last} ip daddr != 10.88.0.0/24 masquerade comment \"{comment}\""
        );
        let mut nft = testbed.node.command("nft");
        let line = format!("add rule inet cni_plugins_masquerade masq_checks {rule}");
        nft.args(["-f", "-"]).stdin(line).ok().map(drop)
    };
    add("lab", "reference", 20)?;
    add("other", "x", 21)?;
    let before = rules()?;
    let pod = testbed.node.pod("x")?;
    add("lab", "x", 22)?;
    for _ in 0..2 {
        testbed.heddle.del(&pod, None)?;
        ensure!(rules()? == before, "DEL: {}", rules()?);
    }
    add("lab", "x", 22)?;
    for _ in 0..2 {
        testbed.gc()?;
        ensure!(rules()? == before, "GC: {}", rules()?);
    }
    Ok(())
}

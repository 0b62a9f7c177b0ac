//! The example configurations in `conf/`: each works unchanged, and DEL removes everything.
use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;

use anyhow::{Context, ensure};
use lab::chain::{drop_forwarded_packets, world};
use lab::inspect::{ip, sh};
use lab::probe::{TcpEcho, exchange, ping};
use lab::{Case, Need, Node, Plugins, Pod, Result, Snapshot, find, shipped};
use serde_json::{Value, json};

/// A file in `conf/` and its test.
type Example = (&'static str, fn() -> Result);

/// Every file in `conf/` that a runtime reads.
const EXAMPLES: [Example; 6] = [
    ("10-heddle.conflist", || {
        pods_are_routed("10-heddle.conflist", 1)
    }),
    ("10-heddle-dual-stack.conflist", || {
        pods_are_routed("10-heddle-dual-stack.conflist", 2)
    }),
    ("20-layer2.conflist", layer_2_connects_pods),
    ("30-static.conflist", static_address_is_assigned),
    ("90-reference-names.conflist", || {
        pods_are_routed("90-reference-names.conflist", 1)
    }),
    ("99-loopback.conf", loopback_addresses_answer),
];

pub fn cases() -> Vec<Case> {
    let needs = [Need::HeddleCni, Need::Program("ip"), Need::Program("nft")];
    let examples = EXAMPLES.map(|(file, body)| Case::new(file, body).needs(needs));
    let completeness = Case::new("every_example_is_tested", every_example_is_tested);
    let capabilities = Case::new(
        "daemonset_has_the_capabilities_of_the_unit",
        daemonset_has_the_capabilities_of_the_unit,
    );
    examples
        .into_iter()
        .chain([completeness, capabilities])
        .collect()
}

/// The lab starts daemons with those of the unit. A pod has one more, which affects only its
/// mounted directories.
fn daemonset_has_the_capabilities_of_the_unit() -> Result {
    let capabilities = [shipped::capabilities(), vec!["DAC_OVERRIDE"]].concat();
    for file in ["base/daemonset.yaml", "heddle.yaml"] {
        let text = fs::read_to_string(find::workspace().join("conf/kubernetes").join(file))?;
        let objects: Vec<Value> = serde_saphyr::from_multiple(&text)?;
        let daemonset = objects.iter().find(|object| object["kind"] == "DaemonSet");
        let daemon = &daemonset.context(file)?["spec"]["template"]["spec"]["containers"][0];
        assert_eq!(
            daemon["securityContext"]["capabilities"],
            json!({"drop": ["ALL"], "add": capabilities}),
            "{file}"
        );
    }
    Ok(())
}

fn every_example_is_tested() -> Result {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(find::workspace().join("conf"))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if [".conf", ".conflist"]
            .iter()
            .any(|ending| name.ends_with(ending))
        {
            found.insert(name);
        }
    }
    let tested = EXAMPLES.map(|(file, _)| file.to_owned());
    assert_eq!(found, BTreeSet::from(tested));
    Ok(())
}

/// A node with one example as its only configuration, two pods and a host outside.
struct Testbed {
    node: Node,
    example: Value,
    pods: [Pod; 2],
    world: Pod,
}

impl Testbed {
    fn new(file: &str) -> Result<Testbed> {
        let node = Node::new("node")?;
        Plugins::heddle(&node)?;
        let text = fs::read_to_string(find::workspace().join("conf").join(file))?;
        node.run(|| fs::write(format!("/etc/cni/net.d/{file}"), &text))?;
        let pods = [node.pod("a")?, node.pod("b")?];
        // The outside host has no route to the pods, so it can answer masqueraded packets only.
        let world = world(&node)?;
        Ok(Testbed {
            node,
            example: serde_json::from_str(&text).context(text)?,
            pods,
            world,
        })
    }

    /// The newest cniVersion of the example, which a current runtime uses.
    fn version(&self) -> &str {
        let newest = self.example["cniVersions"]
            .as_array()
            .and_then(|v| v.last());
        let version = newest.unwrap_or(&self.example["cniVersion"]);
        version.as_str().unwrap_or_default()
    }

    fn cnitool(&self, verb: &str, pod: &Pod) -> Result<String> {
        let name = self.example["name"].as_str().context("no name")?;
        pod.cnitool(verb, name)
            .env("NETCONFPATH", "/etc/cni/net.d")
            .ok()
    }

    fn add(&self, pod: &Pod) -> Result<Value> {
        let result: Value = serde_json::from_str(&self.cnitool("add", pod)?)?;
        assert_eq!(result["cniVersion"], self.version());
        Ok(result)
    }

    /// Adds the pods, calls `verify` with their results, and then makes CHECK and DEL. Node and
    /// pods must then be in the same state as before. ADD and DEL are made once before that,
    /// because the first attachment leaves some objects permanently: the bridge with its gateway
    /// address, the last reserved address, and 127.0.0.1 on a `lo` that is down.
    fn test_lifecycle(&self, pods: &[Pod], verify: impl FnOnce(&[Value]) -> Result) -> Result {
        for pod in pods {
            self.add(pod)?;
            self.cnitool("del", pod)?;
        }
        let before = self.snapshots()?;
        self.cnitool("status", &pods[0])?;
        let results: Vec<Value> = pods
            .iter()
            .map(|pod| self.add(pod))
            .collect::<Result<_>>()?;
        ensure!(
            self.snapshots()?[1].same_as(&before[1]).is_err(),
            "ADD changed nothing"
        );
        verify(&results)?;
        for verb in ["check", "del", "del"] {
            for pod in pods {
                self.cnitool(verb, pod)?;
            }
        }
        for (now, before) in self.snapshots()?.iter().zip(&before) {
            now.same_as(before)?;
        }
        Ok(())
    }

    /// Snapshots of the node and of its pods.
    fn snapshots(&self) -> Result<Vec<Snapshot>> {
        let pods = self.pods.iter().map(Pod::space);
        let places = [self.node.space()].into_iter().chain(pods);
        places
            .map(|place| Ok(Snapshot::of(place)?.without(&["last_reserved_ip"])))
            .collect()
    }
}

/// The `address` or `gateway` of an entry in a result's `ips`.
fn address(result: &Value, index: usize, key: &str) -> Result<IpAddr> {
    let text = result["ips"][index][key].as_str();
    let text = text.with_context(|| format!("no {key} {index} in {result}"))?;
    Ok(text.split('/').next().unwrap_or_default().parse()?)
}

/// For each address family: pods reach each other without address translation, the gateway, and the
/// outside host.
fn pods_are_routed(file: &str, families: usize) -> Result {
    let testbed = Testbed::new(file)?;
    // As Docker does.
    drop_forwarded_packets(testbed.node.space())?;
    testbed.test_lifecycle(&testbed.pods, |results| {
        let [a, b] = &testbed.pods;
        for (index, outside) in ["192.0.2.2", "2001:db8::2"][..families].iter().enumerate() {
            ping(a.space(), address(&results[0], index, "gateway")?)?;
            let to = address(&results[1], index, "address")?;
            ping(a.space(), to)?;
            let server = TcpEcho::start(b.space(), (to, 0).into())?;
            let tcp = exchange(a.space(), server.address(), &[1; 100_000])?;
            assert_eq!(tcp.seen, tcp.local, "a packet between pods was masqueraded");
            let outside: IpAddr = outside.parse()?;
            let server = TcpEcho::start(testbed.world.space(), (outside, 0).into())?;
            exchange(a.space(), server.address(), b"hello")?;
        }
        assert_eq!(results[0]["ips"].as_array().map(Vec::len), Some(families));
        Ok(())
    })
}

/// A network without addresses: the pods configure their own, and the node has none.
fn layer_2_connects_pods() -> Result {
    let testbed = Testbed::new("20-layer2.conflist")?;
    testbed.test_lifecycle(&testbed.pods, |_| {
        let [a, b] = &testbed.pods;
        for (pod, own) in [(a, "10.20.0.1"), (b, "10.20.0.2")] {
            sh(pod.space(), &format!("ip address add {own}/24 dev eth0"))?;
        }
        ping(a.space(), "10.20.0.2".parse()?)?;
        let server = TcpEcho::start(b.space(), "10.20.0.2:0".parse()?)?;
        exchange(a.space(), server.address(), &[1; 100_000])?;
        let on_bridge = ip(testbed.node.space(), "-4 address show dev lan0")?;
        ensure!(
            on_bridge.is_empty(),
            "the bridge has addresses: {on_bridge:?}"
        );
        Ok(())
    })
}

/// One pod with the address in the file.
fn static_address_is_assigned() -> Result {
    let testbed = Testbed::new("30-static.conflist")?;
    testbed.test_lifecycle(&testbed.pods[..1], |results| {
        let pod = testbed.pods[0].space();
        assert_eq!(results[0]["ips"][0]["address"], "10.33.0.5/24");
        ping(pod, "10.33.0.1".parse()?)?;
        ping(testbed.node.space(), "10.33.0.5".parse()?)?;
        // An address of the node outside the pod's network, reached through the default route.
        ping(pod, "192.0.2.1".parse()?).map(drop)
    })
}

fn loopback_addresses_answer() -> Result {
    let testbed = Testbed::new("99-loopback.conf")?;
    testbed.test_lifecycle(&testbed.pods, |_| {
        for pod in &testbed.pods {
            ping(pod.space(), "127.0.0.1".parse()?)?;
            ping(pod.space(), "::1".parse()?)?;
        }
        Ok(())
    })
}

//! DEL succeeds, also when repeated, and removes everything, in whatever state the runtime has left
//! the pod and whatever configuration it passes.

use anyhow::Context;
use lab::inspect::sh;
use lab::{
    Case, Need, NetnsState, Node, Plugins, Pod, Result, Snapshot, cases, conf, send_all, with_prev,
};
use serde_json::{Value, json};

pub fn cases() -> Vec<Case> {
    let needs = [Need::HeddleCni, Need::Program("ip"), Need::Program("nft")];
    cases![
        needs;
        bridge_attachment_is_deleted_in_every_state,
        layer_2_attachment_is_deleted_in_every_state,
        host_local_lease_is_released_in_every_state,
        loopback_del_succeeds_in_every_state,
        concurrent_dels_succeed,
        netns_of_the_host_is_rejected,
        veth_pair_of_the_reference_plugin_is_deleted: ["bridge", "host-local"].map(Need::Reference),
        gc_removes_only_stale_attachments,
    ]
}

/// The configuration that the runtime passes to DEL.
#[derive(Clone, Copy, Debug)]
enum DelConf {
    WithPrevResult,
    WithoutPrevResult,
    /// With keys that ADD would reject, and other ranges.
    Invalid,
}

const CONFS: [DelConf; 3] = [
    DelConf::WithPrevResult,
    DelConf::WithoutPrevResult,
    DelConf::Invalid,
];

/// Adds a pod, brings it into each state and deletes it twice, with each configuration. The node
/// must then be in the same state as before. Another pod exists all the time.
fn del_in_every_state(conf: &Value, invalid: &Value) -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    plugins.add(conf, &node.pod("other")?)?.done()?;
    add_and_del(&plugins, conf, &node.pod("first")?)?;
    let before = snapshot(&node)?;
    for state in NetnsState::ALL {
        for del_conf in CONFS {
            let name = format!("{state:?}-{del_conf:?}");
            let pod = node.pod(&name)?;
            let result = plugins.add(conf, &pod)?.result()?;
            let after = snapshot(&node)?;
            assert!(after.same_as(&before).is_err(), "ADD changed nothing");
            let conf = match del_conf {
                DelConf::WithPrevResult => with_prev(conf, &result),
                DelConf::WithoutPrevResult => conf.clone(),
                DelConf::Invalid => invalid.clone(),
            };
            let netns = state.apply(&pod)?;
            for time in ["first", "second"] {
                let call = plugins.call("DEL", &conf).pod(&pod).netns(&netns);
                let reply = call.send()?;
                reply
                    .done()
                    .with_context(|| format!("{name}, {time} DEL"))?;
                assert_eq!(reply.output.stdout, "", "DEL must not print anything");
            }
            remove_netns_file(&pod);
            snapshot(&node)?.same_as(&before).context(name)?;
        }
    }
    Ok(())
}

/// Creates the objects that a plugin leaves on a node permanently, such as the bridge.
fn add_and_del(plugins: &Plugins, conf: &Value, pod: &Pod) -> Result {
    plugins.add(conf, pod)?.done()?;
    plugins.del(conf, pod)?.done()?;
    pod.unmount(false)
}

/// The state of the node, without the last reserved address, which `host-local` keeps.
fn snapshot(node: &Node) -> Result<Snapshot> {
    Ok(Snapshot::of(node.space())?.without(&["last_reserved_ip"]))
}

/// Removes the pod's file from `/run/netns`, whether or not a namespace is mounted on it.
fn remove_netns_file(pod: &Pod) {
    let _ = pod.unmount(false);
    pod.node().run(|| {
        let _ = std::fs::remove_file(pod.netns());
    });
}

fn bridge_attachment_is_deleted_in_every_state() -> Result {
    let conf = conf::bridge(json!({
        "isDefaultGateway": true, "ipMasq": true, "macspoofchk": true, "hairpinMode": true, "ipam": conf::dual_stack(),
    }));
    let mut invalid = conf::with(
        conf.clone(),
        json!({"mtu": -5, "hairpinMode": true, "promiscMode": true, "ipMasq": false}),
    );
    invalid["ipam"]["ranges"] = json!([[{"subnet": "10.1.2.3/24"}]]);
    del_in_every_state(&conf, &invalid)
}

fn layer_2_attachment_is_deleted_in_every_state() -> Result {
    let conf = conf::bridge(json!({"ipam": null}));
    del_in_every_state(&conf, &conf::with(conf.clone(), json!({"vlan": 99999})))
}

fn host_local_lease_is_released_in_every_state() -> Result {
    let conf = json!({"cniVersion": "1.0.0", "name": "leases", "type": "host-local", "ipam": conf::dual_stack()});
    let invalid = conf::with(
        conf.clone(),
        json!({"ipam": {"type": "host-local", "ranges": [[{"subnet": "nonsense"}]]}}),
    );
    del_in_every_state(&conf, &invalid)
}

fn loopback_del_succeeds_in_every_state() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    let conf = json!({"cniVersion": "1.0.0", "name": "lo", "type": "loopback"});
    for state in NetnsState::ALL {
        let pod = node.pod(&format!("{state:?}"))?;
        plugins.add(&conf, &pod)?.done()?;
        let netns = state.apply(&pod)?;
        for _ in 0..2 {
            let call = plugins.call("DEL", &conf).pod(&pod).netns(&netns);
            call.send()?.done()?;
        }
        let lo = lab::inspect::ip_one(node.space(), "link show dev lo")?.to_string();
        assert!(lo.contains("LOWER_UP"), "lo of the host is down: {lo}");
    }
    Ok(())
}

fn concurrent_dels_succeed() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    let conf = conf::bridge(json!({"isGateway": true, "ipMasq": true, "macspoofchk": true}));
    add_and_del(&plugins, &conf, &node.pod("first")?)?;
    for round in 0..10 {
        let before = snapshot(&node)?;
        let pod = node.pod(&format!("p{round}"))?;
        plugins.add(&conf, &pod)?.done()?;
        let del = plugins.call("DEL", &conf).pod(&pod);
        for reply in send_all(&[del.clone(), del.clone(), del])? {
            reply.done()?;
        }
        pod.unmount(false)?;
        snapshot(&node)?.same_as(&before)?;
    }
    Ok(())
}

fn netns_of_the_host_is_rejected() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    sh(
        node.space(),
        "ip link add eth0 type veth peer name x; touch /run/netns/self; mount --bind /proc/self/ns/net /run/netns/self",
    )?;
    let before = Snapshot::of(node.space())?;
    for conf in [
        conf::bridge(json!({})),
        json!({"cniVersion": "1.0.0", "name": "lo", "type": "loopback"}),
    ] {
        let call = |verb| {
            plugins
                .call(verb, &conf)
                .id("x")
                .ifname("eth0")
                .netns("/run/netns/self")
        };
        let (code, message) = call("ADD").send()?.failure()?;
        assert!(
            code == 8 && message.contains("CNI_NETNS_OVERRIDE"),
            "{code}: {message}"
        );
        let _ = call("DEL").send()?;
        Snapshot::of(node.space())?.same_as(&before)?;
    }
    Ok(())
}

/// On a node that switches from the reference plugins while pods run, the veth pair has a random
/// name.
fn veth_pair_of_the_reference_plugin_is_deleted() -> Result {
    let node = Node::new("node")?;
    let (heddle, reference) = (Plugins::heddle(&node)?, Plugins::reference(&node));
    let conf = conf::with(
        conf::bridge(json!({"isGateway": true})),
        json!({"cniVersion": "1.0.0"}),
    );
    add_and_del(&reference, &conf, &node.pod("first")?)?;
    let pod = node.pod("reference")?;
    // Heddle's first call creates the directory of its lease index.
    heddle.del(&conf, &pod)?.done()?;
    let before = snapshot(&node)?;
    reference.add(&conf, &pod)?.done()?;
    heddle.del(&conf, &pod)?.done()?;
    snapshot(&node)?.same_as(&before)
}

fn gc_removes_only_stale_attachments() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    let conf = conf::bridge(
        json!({"isGateway": true, "ipMasq": true, "macspoofchk": true, "ipam": conf::dual_stack()}),
    );
    let other = conf::with(
        conf.clone(),
        json!({"name": "other", "ipam": {"type": "host-local", "subnet": "10.99.0.0/24"}}),
    );
    plugins.add(&conf, &node.pod("live")?)?.done()?;
    plugins.add(&other, &node.pod("elsewhere")?)?.done()?;
    add_and_del(&plugins, &conf, &node.pod("first")?)?;
    let before = snapshot(&node)?.without(&["/run/netns"]);
    for name in ["stale1", "stale2", "stale3"] {
        plugins.add(&conf, &node.pod(name)?)?.done()?;
    }
    // Without a list of valid attachments GC removes nothing.
    let all_present = snapshot(&node)?;
    plugins.call("GC", &conf).send()?.done()?;
    snapshot(&node)?.same_as(&all_present)?;
    plugins.gc(&conf, &[("live", "eth0")])?.done()?;
    snapshot(&node)?.without(&["/run/netns"]).same_as(&before)?;
    plugins.gc(&conf, &[("live", "eth0")])?.done()?;
    snapshot(&node)?.without(&["/run/netns"]).same_as(&before)
}

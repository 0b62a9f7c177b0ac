//! A node switches from the reference plugins (written in Go) to Heddle while pods run. The
//! reference plugins added the pods; Heddle's DEL and GC must remove everything they created.
//! `tuning` and the plugins of the suite `links` have such cases in their own suites.
mod chain;
mod guide;
mod portmap;
mod previous_overlay;
mod weave;

use anyhow::ensure;
use lab::chain::{Attached, Chain, drop_forwarded_packets};
use lab::inspect::{ip, ruleset, sh};
use lab::{Case, Need, Plugins, Result, cases, conf, with_prev};
use serde_json::{Value, json};

pub fn cases() -> Vec<Case> {
    let needs = [
        Need::HeddleCni,
        Need::Program("ip"),
        Need::Program("nft"),
        Need::Program("iptables"),
        Need::Program("ip6tables"),
    ];
    let bandwidth = [
        Need::Reference("bandwidth"),
        Need::Link("ifb"),
        Need::Qdisc("tbf"),
    ];
    let chain = [
        Need::Reference("bridge"),
        Need::Link("ifb"),
        Need::Qdisc("tbf"),
    ];
    cases![
        needs;
        portmap::rules_in_iptables_are_deleted: [Need::Reference("portmap")],
        portmap::rules_in_nftables_are_deleted: [Need::Reference("portmap")],
        firewall_rules_are_deleted: [Need::Reference("firewall")],
        bandwidth_queues_are_deleted: bandwidth,
        chain::masquerade_rules_in_nftables_are_deleted: chain,
        chain::attachment_added_by_the_reference_is_deleted_by_heddle: chain,
        chain::attachment_added_by_heddle_is_deleted_by_the_reference: chain,
        previous_overlay::old_routes_take_precedence_until_they_are_deleted: [Need::Heddle, Need::Link("vxlan")],
        previous_overlay::switched_nodes_encrypt_and_reach_the_others: [Need::Heddle, Need::Link("vxlan"), Need::Link("wireguard")],
        previous_overlay::leases_of_existing_pods_are_kept: [Need::Heddle, Need::Link("vxlan")],
        weave::commands_replace_weave_net: [Need::Heddle, Need::Link("vxlan"), Need::Program("ipset")],
        guide::commands_replace_the_reference_plugins_of_running_pods: [
            Need::Reference("bridge"), Need::Reference("host-local"), Need::Reference("portmap"),
        ],
    ]
}

/// Calls the reference plugin with cniVersion 1.0.0, which all of its releases support.
fn reference(chain: &Chain, verb: &str, conf: &Value, to: &Attached) -> Result {
    let version = json!({"cniVersion": "1.0.0"});
    let result = conf::with(to.result.clone(), version.clone());
    let conf = conf::with(with_prev(conf, &result), version);
    let call = Plugins::reference(&chain.node).call(verb, &conf);
    call.pod(&to.pod).send()?.done()
}

/// Heddle's DEL: with the result, the runtime configuration and the namespace, or without any of
/// them.
fn del(chain: &Chain, conf: &Value, to: &Attached, with_result: bool) -> Result {
    if with_result {
        return chain.del(conf, to);
    }
    let bare = conf::with(conf.clone(), json!({"runtimeConfig": null}));
    chain
        .plugins
        .call("DEL", &bare)
        .pod(&to.pod)
        .netns("")
        .send()?
        .done()
}

/// The rules of the reference plugin contain the address only, so only a DEL with a result can find
/// them. Its own DEL has the same limit.
fn firewall_rules_are_deleted() -> Result {
    let chain = Chain::new()?;
    drop_forwarded_packets(chain.node.space())?;
    let (kept, removed) = (chain.attach("kept")?, chain.attach("removed")?);
    let conf = conf::plugin("firewall", json!({"backend": "iptables"}));
    reference(&chain, "ADD", &conf, &kept)?;
    let before = chain.snapshot()?;
    reference(&chain, "ADD", &conf, &removed)?;
    ensure!(
        ruleset(chain.node.space())?.contains(&removed.address(1)?.to_string()),
        "the reference plugin created nothing"
    );
    for _ in 0..2 {
        del(&chain, &conf, &removed, true)?;
        chain.snapshot()?.same_as(&before)?;
    }
    // ADD and DEL of a pod by Heddle still restore the state.
    let new = chain.attach("new")?;
    let before = chain.snapshot()?;
    chain.add(&conf, &new)?;
    chain.del(&conf, &new)?;
    chain.snapshot()?.same_as(&before)
}

fn bandwidth_queues_are_deleted() -> Result {
    let chain = Chain::new()?;
    let rate = 8_000_000;
    let conf = conf::plugin(
        "bandwidth",
        json!({"ingressRate": rate, "ingressBurst": rate, "egressRate": rate, "egressBurst": rate}),
    );
    let (kept, removed) = (chain.attach("kept")?, chain.attach("removed")?);
    reference(&chain, "ADD", &conf, &kept)?;
    for with_result in [true, false] {
        let before = chain.snapshot()?.without(&["qdisc"]);
        reference(&chain, "ADD", &conf, &removed)?;
        for _ in 0..2 {
            del(&chain, &conf, &removed, with_result)?;
            chain.snapshot()?.without(&["qdisc"]).same_as(&before)?;
        }
        // DEL leaves the queues of the host link, which the kernel deletes with the link.
        sh(
            chain.node.space(),
            &format!(
                "tc qdisc delete dev {0} root; tc qdisc delete dev {0} ingress || true",
                removed.host_link()?
            ),
        )
        .ok();
    }
    // GC deletes the ifb of a pod that no longer exists. It keeps the ifbs of other networks and of
    // valid pods.
    let ifbs = || -> Result<usize> { Ok(ip(chain.node.space(), "link show type ifb")?.len()) };
    let other = conf::with(conf.clone(), json!({"name": "other"}));
    reference(&chain, "ADD", &other, &removed)?;
    let dead = chain.attach("dead")?;
    reference(&chain, "ADD", &conf, &dead)?;
    chain.detach(&dead)?;
    ensure!(ifbs()? == 3, "the reference plugin created nothing");
    for _ in 0..2 {
        chain.plugins.gc(&conf, &[("kept", "eth0")])?.done()?;
        ensure!(ifbs()? == 2, "{}", sh(chain.node.space(), "ip link")?);
    }
    Ok(())
}

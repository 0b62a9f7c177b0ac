//! Rules of both backends of the reference `portmap`.
use std::net::SocketAddr;

use anyhow::ensure;
use lab::chain::{Attached, Chain};
use lab::inspect::{ruleset, sh};
use lab::probe::exchange;
use lab::{Result, conf};
use serde_json::{Value, json};

use crate::migration::{del, reference};

fn portmap(port: u16, changes: Value) -> Value {
    let ports = json!([
        {"hostPort": port, "containerPort": 80, "protocol": "tcp"},
        {"hostPort": port, "containerPort": 53, "protocol": "udp"},
    ]);
    let plain = json!({"runtimeConfig": {"portMappings": ports}});
    conf::plugin("portmap", conf::with(plain, changes))
}

fn is_reachable(chain: &Chain, port: u16) -> bool {
    let to = SocketAddr::from(([192, 0, 2, 1], port));
    exchange(chain.world.space(), to, b"hello").is_ok()
}

pub fn rules_in_iptables_are_deleted() -> Result {
    let chain = Chain::new()?;
    let (kept, removed) = (chain.attach("kept")?, chain.attach("removed")?);
    let _servers = (kept.serve(80)?, removed.serve(80)?);
    let backend = json!({"backend": "iptables"});
    reference(&chain, "ADD", &portmap(8081, backend.clone()), &kept)?;
    let conf = portmap(8082, backend);
    let before = chain.snapshot()?;
    for with_result in [true, false] {
        reference(&chain, "ADD", &conf, &removed)?;
        ensure!(
            is_reachable(&chain, 8082),
            "the reference plugin created nothing"
        );
        for _ in 0..2 {
            del(&chain, &conf, &removed, with_result)?;
            chain.snapshot()?.same_as(&before)?;
        }
        ensure!(is_reachable(&chain, 8081) && !is_reachable(&chain, 8082));
    }
    // GC keeps the rules of other networks, and changes nothing without a list of valid
    // attachments.
    let other = portmap(8083, json!({"backend": "iptables", "name": "other"}));
    let elsewhere = chain.attach("elsewhere")?;
    reference(&chain, "ADD", &other, &elsewhere)?;
    let before = chain.snapshot()?;
    reference(&chain, "ADD", &conf, &removed)?;
    let all_present = chain.snapshot()?;
    chain.plugins.call("GC", &conf).send()?.done()?;
    let both = [("kept", "eth0"), ("removed", "eth0")];
    chain.plugins.gc(&conf, &both)?.done()?;
    chain.snapshot()?.same_as(&all_present)?;
    for _ in 0..2 {
        chain.plugins.gc(&conf, &both[..1])?.done()?;
        chain.snapshot()?.same_as(&before)?;
    }
    ensure!(is_reachable(&chain, 8081) && !is_reachable(&chain, 8082));
    // Rules of Heddle and of the reference plugin work on the same node.
    chain.add(&conf, &removed)?;
    ensure!(is_reachable(&chain, 8081) && is_reachable(&chain, 8082));
    chain.del(&conf, &removed)?;
    chain.del(&portmap(8081, json!({})), &kept)?;
    chain.del(&other, &elsewhere)?;
    let left = ruleset(chain.node.space())?;
    ensure!(!left.contains("CNI-DN-"), "{left}");
    Ok(())
}

/// Writes the rules that the reference plugin 1.6 to 1.9 creates for a container, for machines with
/// an older release.
fn write_reference_rules(chain: &Chain, pod: &Attached, port: u16) -> Result {
    for (index, family) in [(0, "ip"), (1, "ip6")] {
        let address = pod.address(index)?;
        let to = SocketAddr::new(address, 80);
        let id = pod.pod.name();
        let script = format!(
            "table {family} cni_hostport {{
               chain hostports {{ tcp dport {port} dnat to {to} comment \"{id}\"; }};
               chain hostip_hostports {{ }};
               chain hostports_all {{ }};
               chain prerouting {{ type nat hook prerouting priority dstnat; }};
               chain masquerading {{
                 type nat hook postrouting priority srcnat;
                 {family} saddr {address} {family} daddr {address} masquerade comment \"{id}\"; }};
             }}
             flush chain {family} cni_hostport hostports_all
             add rule {family} cni_hostport hostports_all jump hostip_hostports
             add rule {family} cni_hostport hostports_all jump hostports
             flush chain {family} cni_hostport prerouting
             add rule {family} cni_hostport prerouting fib daddr type local jump hostports_all"
        );
        let mut nft = chain.node.command("nft");
        nft.args(["-f", "-"]).stdin(script).ok()?;
    }
    Ok(())
}

pub fn rules_in_nftables_are_deleted() -> Result {
    let chain = Chain::new()?;
    let backend = json!({"backend": "nftables"});
    let probe = chain.attach("probe")?;
    reference(&chain, "ADD", &portmap(1, backend.clone()), &probe)?;
    let is_supported = ruleset(chain.node.space())?.contains("cni_hostport");
    reference(&chain, "DEL", &portmap(1, backend.clone()), &probe)?;
    sh(chain.node.space(), "nft flush ruleset")?;
    let add = |port, pod: &Attached| match is_supported {
        true => reference(&chain, "ADD", &portmap(port, backend.clone()), pod),
        false => write_reference_rules(&chain, pod, port),
    };
    let (kept, removed) = (chain.attach("kept")?, chain.attach("removed")?);
    let _servers = (kept.serve(80)?, removed.serve(80)?);
    add(8081, &kept)?;
    let before = chain.snapshot()?;
    let conf = portmap(8082, json!({}));
    for with_result in [true, false] {
        add(8082, &removed)?;
        ensure!(
            is_reachable(&chain, 8082),
            "the reference plugin created nothing"
        );
        for _ in 0..2 {
            del(&chain, &conf, &removed, with_result)?;
            chain.snapshot()?.same_as(&before)?;
        }
        ensure!(is_reachable(&chain, 8081) && !is_reachable(&chain, 8082));
    }
    // Rules of all networks of a container have the same comment; only the address identifies the
    // network.
    add(8082, &removed)?;
    let all_present = chain.snapshot()?;
    let mut elsewhere = removed.result.clone();
    elsewhere["ips"] = json!([{"address": "10.99.0.2/24", "interface": 2}]);
    let second = Attached {
        pod: removed.pod.clone(),
        result: elsewhere,
    };
    chain.del(&portmap(8082, json!({"name": "other"})), &second)?;
    chain.snapshot()?.same_as(&all_present)?;
    chain.del(&conf, &removed)?;
    chain.snapshot()?.same_as(&before)
}

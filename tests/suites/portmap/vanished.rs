//! A pod ends without DEL, as by k3s' scripts.
use anyhow::ensure;
use lab::chain::{Attached, Chain};
use lab::inspect::{ruleset, sh};
use lab::{Plugins, Result, conf};
use serde_json::{Value, json};

use crate::portmap::{portmap, serve, socket_address, source_seen};

fn with_port() -> Value {
    portmap(&[(8080, 80, "tcp", "")], json!({}))
}

fn kill(chain: &Chain, attached: &Attached) -> Result {
    attached.pod.unmount(false)?;
    sh(
        chain.node.space(),
        &format!("ip link delete {}", attached.host_link()?),
    )
    .map(drop)
}

fn objects(chain: &Chain) -> Result<String> {
    let node = chain.node.space();
    Ok(ruleset(node)? + &sh(node, "ip link; ls /run/heddle-cni/rules")?)
}

pub fn next_owner_of_the_address_inherits_nothing() -> Result {
    let chain = Chain::new()?;
    let bridge = conf::bridge(json!({"ipMasq": true, "macspoofchk": true}));
    let (killed, living) = (
        chain.attach_to(&bridge, "killed")?,
        chain.attach_to(&bridge, "living")?,
    );
    chain.add(&with_port(), &killed)?;
    let firewall = json!({"cniVersion": "1.1.0", "name": "lab", "type": "firewall", "ingressPolicy": "same-bridge"});
    chain.add(&firewall, &killed)?;
    let other_port = portmap(&[(8081, 80, "tcp", "")], json!({}));
    chain.add(&other_port, &living)?;
    kill(&chain, &killed)?;
    sh(chain.node.space(), "rm -r /var/lib/cni/networks")?;

    let same_address = conf::bridge(json!({"args": {"cni": {"ips": [killed.address(0)?]}}}));
    let next = chain.attach_to(&same_address, "next")?;
    assert_eq!(next.address(0)?, killed.address(0)?);
    let objects = objects(&chain)?;
    ensure!(!objects.contains("killed"), "{objects}");
    chain.check(&other_port, &living)
}

pub fn port_is_free_for_a_new_pod() -> Result {
    let chain = Chain::new()?;
    let (killed, next) = (chain.attach("killed")?, chain.attach("next")?);
    chain.add(&with_port(), &killed)?;
    kill(&chain, &killed)?;
    chain.add(&with_port(), &next)?;
    let _servers = serve(&next, 80)?;
    source_seen(chain.world.space(), socket_address("192.0.2.1", 8080)?).map(drop)
}

pub fn pod_of_another_plugin_is_noticed() -> Result {
    let chain = Chain::new()?;
    let reference = Plugins::reference(&chain.node);
    let attach = |name| -> Result<Attached> {
        let pod = chain.node.pod(name)?;
        let mut result = reference
            .add(&conf::bridge(json!({"cniVersion": "1.0.0"})), &pod)?
            .result()?;
        result["cniVersion"] = "1.1.0".into();
        Ok(Attached { pod, result })
    };
    let (killed, next) = (attach("killed")?, attach("next")?);
    chain.add(&with_port(), &killed)?;
    chain.add(&portmap(&[], json!({})), &next)?;
    chain.check(&with_port(), &killed)?;
    kill(&chain, &killed)?;
    chain.add(&portmap(&[], json!({})), &next)?;
    let objects = objects(&chain)?;
    ensure!(!objects.contains("killed"), "{objects}");
    Ok(())
}

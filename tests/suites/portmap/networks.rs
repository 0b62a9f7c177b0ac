//! A container with two networks to which the runtime passes the same ports, as podman does.
use anyhow::Context;
use lab::chain::{Attached, Chain};
use lab::probe::TcpEcho;
use lab::{Result, conf, with_prev};
use serde_json::{Value, json};

use crate::portmap::{portmap, socket_address, source_seen};

/// The port is redirected to the network that was added first, and after its DEL to the other one.
pub fn second_network_takes_over_the_port_after_del_of_the_first() -> Result {
    let chain = Chain::new()?;
    let ports = [
        (8080, 80, "tcp", ""),
        (8080, 80, "tcp", "192.0.2.1"),
        (9090, 80, "tcp", ""),
    ];
    let named = |name: &str, condition: &str| {
        portmap(
            &ports,
            json!({"name": name, "conditionsV4": ["ip", "saddr", "!=", condition]}),
        )
    };
    let (one, two) = (named("lab", "10.1.1.1"), named("two", "10.2.2.2"));
    let (first, second) = (chain.attach("pod")?, second(&chain)?);
    let call = |verb: &str, conf: &Value, to: &Attached| {
        let call = chain.plugins.call(verb, &with_prev(conf, &to.result));
        let reply = call.pod(&to.pod).id("pod").send()?;
        reply.done().with_context(|| verb.to_owned())
    };
    // The server runs in that pod only, so a successful connection proves where the port is
    // redirected.
    let ensure_redirected_to = |to: &Attached| -> Result {
        let _server = TcpEcho::start(to.pod.space(), socket_address("0.0.0.0", 80)?)?;
        for port in [8080, 9090] {
            source_seen(chain.world.space(), socket_address("192.0.2.1", port)?)?;
        }
        Ok(())
    };
    let before = chain.snapshot()?;
    for (first, second, conf, other) in
        [(&first, &second, &one, &two), (&second, &first, &two, &one)]
    {
        call("ADD", conf, first)?;
        // `route_localnet` of the bridge stays set until its last port is removed.
        let snapshot = || {
            Ok::<_, anyhow::Error>(
                chain
                    .snapshot()?
                    .without(&["route_localnet", "hostport_devices"]),
            )
        };
        let with_first_network = snapshot()?;
        call("ADD", other, second)?;
        call("CHECK", conf, first)?;
        call("CHECK", other, second)?;
        ensure_redirected_to(first)?;
        // DEL of the network whose ports are not in use removes all of its rules.
        call("DEL", other, second)?;
        snapshot()?.same_as(&with_first_network)?;
        call("ADD", other, second)?;
        call("ADD", other, second)?;
        call("DEL", conf, first)?;
        ensure_redirected_to(second)?;
        call("CHECK", other, second)?;
        call("DEL", other, second)?;
        chain.snapshot()?.same_as(&before)?;
    }
    Ok(())
}

/// A pod on a second network with its own bridge.
fn second(chain: &Chain) -> Result<Attached> {
    let bridge = conf::bridge(json!({
        "name": "two", "bridge": "cbr1", "isDefaultGateway": true,
        "ipam": {"type": "host-local", "subnet": "10.99.0.0/24"},
    }));
    chain.attach_to(&bridge, "second")
}

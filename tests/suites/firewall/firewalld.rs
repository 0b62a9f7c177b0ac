//! firewalld's zones, with a fake firewalld on a real D-Bus daemon. The daemon disconnects clients
//! that send an invalid message.
use std::collections::BTreeMap;
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::*;
use crate::firewall::dbus::{Call, Reply, Service};
use lab::system_bus::{self, SOCKET};
use lab::{Node, Plugins};

const NAME: &str = "org.fedoraproject.FirewallD1";

/// The zone of each source.
type Zones = Arc<Mutex<BTreeMap<String, String>>>;

/// Starts a fake firewalld with the zones `trusted` and `pods`. It ends with the D-Bus daemon.
fn start_firewalld(node: &Node) -> Result<Zones> {
    let zones = Zones::default();
    let (inside, (ready, is_ready)) = (zones.clone(), std::sync::mpsc::channel());
    node.spawn(move || -> Result {
        let mut service = Service::new(SOCKET, NAME)?;
        ready.send(())?;
        loop {
            let call = service.next()?;
            let zones = &mut inside.lock();
            service.reply(&call, &reply(zones, &call))?;
        }
    });
    is_ready.recv_timeout(Duration::from_secs(10))?;
    Ok(zones)
}

/// Answers as firewalld 1.3 does (`core/fw_zone.py` and `server/firewalld.py`).
fn reply(zones: &mut BTreeMap<String, String>, call: &Call) -> Reply {
    match (call.member.as_str(), call.arguments.as_slice()) {
        ("getZoneOfSource", [source]) => {
            Reply::String(zones.get(source).cloned().unwrap_or_default())
        }
        (_, [zone, _]) if !["trusted", "pods"].contains(&zone.as_str()) => {
            Reply::Error(format!("INVALID_ZONE: {zone}"))
        }
        ("querySource", [zone, source]) => Reply::Boolean(zones.get(source) == Some(zone)),
        ("addSource", [zone, source]) => match zones.get(source) {
            Some(has) if has == zone => Reply::Error(format!(
                "ZONE_ALREADY_SET: '{source}' already bound to '{zone}'"
            )),
            Some(_) => Reply::Error(format!("ZONE_CONFLICT: '{source}' already bound to a zone")),
            None => {
                zones.insert(source.clone(), zone.clone());
                Reply::String(zone.clone())
            }
        },
        ("removeSource", [zone, source]) => {
            zones.remove(source);
            Reply::String(zone.clone())
        }
        (member, arguments) => Reply::Error(format!("no method {member} of {arguments:?}")),
    }
}

fn sources(zones: &Zones) -> Vec<(String, String)> {
    let zones = zones.lock();
    zones.clone().into_iter().collect()
}

/// The sources that the plugin adds for a pod: both its addresses.
fn expected_sources(pod: &Attached, zone: &str) -> Result<Vec<(String, String)>> {
    Ok(vec![
        (format!("{}/32", pod.address(0)?), zone.to_owned()),
        (format!("{}/128", pod.address(1)?), zone.to_owned()),
    ])
}

pub fn pod_addresses_are_added_to_the_firewalld_zone() -> Result {
    let chain = Chain::new()?;
    let _daemon = system_bus::start(&chain.node)?;
    let zones = start_firewalld(&chain.node)?;
    let (pod, other) = (chain.attach("pod")?, chain.attach("other")?);
    let before = chain.snapshot()?;
    for (changes, zone) in [
        (json!({}), "trusted"),
        (
            json!({"backend": "firewalld", "firewalldZone": "pods"}),
            "pods",
        ),
    ] {
        let conf = firewall(changes);
        chain.plugins.status(&conf)?.done()?;
        for _ in 0..2 {
            chain.add(&conf, &pod)?;
            assert_eq!(sources(&zones), expected_sources(&pod, zone)?);
        }
        chain.check(&conf, &pod)?;
        chain.add(&conf, &other)?;
        // A reload of firewalld removes them.
        zones.lock().retain(|source, _| !source.contains('.'));
        let message = chain.check_failure(&conf, &pod)?;
        ensure!(message.contains("firewalld"), "{message}");
        // DEL identifies the attachment without a result, and with another zone configured.
        let bare = conf::with(conf.clone(), json!({"firewalldZone": "elsewhere"}));
        for _ in 0..2 {
            chain.plugins.del(&bare, &pod.pod)?.done()?;
            assert_eq!(sources(&zones), expected_sources(&other, zone)?[1..]);
        }
        chain.plugins.gc(&conf, &[("other", "eth0")])?.done()?;
        assert_eq!(sources(&zones).len(), 1);
        chain.plugins.gc(&conf, &[])?.done()?;
        assert_eq!(sources(&zones), []);
        chain.snapshot()?.same_as(&before)?;
    }
    // Another backend does not use firewalld.
    chain.add(&firewall(json!({"backend": "nftables"})), &pod)?;
    assert_eq!(sources(&zones), []);
    Ok(())
}

/// DEL of a removed pod arrives after a new pod has received its address.
pub fn late_del_keeps_a_reused_address_in_its_zone() -> Result {
    let chain = Chain::new()?;
    let _daemon = system_bus::start(&chain.node)?;
    let zones = start_firewalld(&chain.node)?;
    let pod = chain.attach("new")?;
    let conf = firewall(json!({}));
    let stale = |verb: &str| {
        let call = chain.plugins.call(verb, &with_prev(&conf, &pod.result));
        call.pod(&pod.pod).id("old").send()?.done()
    };
    stale("ADD")?;
    chain.add(&conf, &pod)?;
    stale("DEL")?;
    assert_eq!(sources(&zones), expected_sources(&pod, "trusted")?);
    chain.del(&conf, &pod)?;
    assert_eq!(sources(&zones), []);
    Ok(())
}

pub fn add_fails_when_the_firewalld_backend_is_unavailable() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let explicit = firewall(json!({"backend": "firewalld"}));
    let unavailable = || -> Result {
        let (code, message) = chain.rejected_add(&explicit, &pod)?;
        ensure!(
            code == 11 && message.contains("firewalld"),
            "{code}: {message}"
        );
        let (code, message) = chain.plugins.status(&explicit)?.failure()?;
        ensure!(
            code == 50 && message.contains("firewalld"),
            "{code}: {message}"
        );
        // Without an explicit backend, ADD succeeds when firewalld does not run.
        chain.add(&firewall(json!({})), &pod)?;
        chain.del(&firewall(json!({})), &pod)
    };
    unavailable()?;
    let daemon = system_bus::start(&chain.node)?;
    unavailable()?;
    let zones = start_firewalld(&chain.node)?;
    let (code, message) =
        chain.rejected_add(&firewall(json!({"firewalldZone": "nowhere"})), &pod)?;
    ensure!(
        code == 7 && message.contains("nowhere"),
        "{code}: {message}"
    );
    assert_eq!(sources(&zones), []);
    // firewalld ends while a pod exists.
    let before = chain.snapshot()?;
    chain.add(&explicit, &pod)?;
    drop(daemon);
    chain.del(&explicit, &pod)?;
    chain.snapshot()?.same_as(&before)
}

pub fn del_removes_zone_sources_in_every_netns_state() -> Result {
    let chain = Chain::new()?;
    let _daemon = system_bus::start(&chain.node)?;
    let zones = start_firewalld(&chain.node)?;
    chain.ensure_del_succeeds(&firewall(json!({})))?;
    assert_eq!(sources(&zones), []);
    Ok(())
}

/// With firewalld, the reference plugin writes no rules to FORWARD.
pub fn check_accepts_a_pod_of_the_reference_plugin() -> Result {
    let chain = Chain::new()?;
    let _daemon = system_bus::start(&chain.node)?;
    let zones = start_firewalld(&chain.node)?;
    sh(
        chain.node.space(),
        "iptables -A FORWARD -i virbr0 -j ACCEPT",
    )?;
    let pod = chain.attach("pod")?;
    let conf = firewall(json!({}));
    reference::add(&chain, "nft", &conf, &pod)?;
    chain.check(&conf, &pod)?;
    zones.lock().clear();
    chain.check_failure(&conf, &pod).map(drop)
}

pub fn failed_add_keeps_a_source_of_another_zone() -> Result {
    let chain = Chain::new()?;
    let _daemon = system_bus::start(&chain.node)?;
    let zones = start_firewalld(&chain.node)?;
    let pod = chain.attach("pod")?;
    let foreign = expected_sources(&pod, "pods")?.split_off(1);
    zones.lock().extend(foreign.clone());
    let conf = firewall(json!({}));
    let (_, message) = chain.rejected_add(&conf, &pod)?;
    ensure!(message.contains("ZONE_CONFLICT"), "{message}");
    chain.del(&conf, &pod)?;
    assert_eq!(sources(&zones), foreign);
    Ok(())
}

pub fn bus_that_hangs_up_counts_as_no_firewalld() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let listener = chain.node.run(|| {
        std::fs::create_dir_all("/run/dbus")?;
        UnixListener::bind(SOCKET)
    })?;
    // One connection each for ADD, CHECK, STATUS and the ADD that requires firewalld.
    std::thread::spawn(move || listener.incoming().take(4).for_each(drop));
    let conf = firewall(json!({}));
    chain.add(&conf, &pod)?;
    chain.check(&conf, &pod)?;
    chain.plugins.status(&conf)?.done()?;
    chain.del(&conf, &pod)?;
    let (code, message) = chain.rejected_add(&firewall(json!({"backend": "firewalld"})), &pod)?;
    ensure!(code == 11 && message.contains("D-Bus"), "{code}: {message}");
    Ok(())
}

/// CHECK of the reference plugin calls `querySource` and ignores the reply.
pub fn check_detects_a_missing_zone_source_and_the_reference_does_not() -> Result {
    let chain = Chain::new()?;
    let _daemon = system_bus::start(&chain.node)?;
    let zones = start_firewalld(&chain.node)?;
    let pod = chain.attach("pod")?;
    let version = json!({"cniVersion": "1.0.0"});
    let result = conf::with(pod.result.clone(), version.clone());
    let conf = with_prev(
        &conf::with(firewall(json!({"backend": "firewalld"})), version),
        &result,
    );
    let reference = Plugins::reference(&chain.node);
    for plugins in [&reference, &chain.plugins] {
        plugins.add(&conf, &pod.pod)?.done()?;
        assert_eq!(sources(&zones), expected_sources(&pod, "trusted")?);
        zones.lock().clear();
        let check_succeeds = plugins
            .call("CHECK", &conf)
            .pod(&pod.pod)
            .send()?
            .is_success();
        assert_eq!(check_succeeds, std::ptr::eq(plugins, &reference));
    }
    Ok(())
}

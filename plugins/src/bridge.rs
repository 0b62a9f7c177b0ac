//! `bridge`: connects the pod to a Linux bridge with a veth pair.
//!
//! This file contains the order of the steps; the steps themselves are in `bridge/`.

mod check;
mod conf;
mod device;
mod gateway;
mod node_status;
mod port;
mod vlan_gateway;

use cni::{AddResult, Call, Interface, Plugin, Result};
use ipnetwork::IpNetwork;
use netlink::Handle;

use self::conf::BridgeConf;
use crate::error::{Failures, kernel};
use crate::interface::{self, ContainerInterface};
use crate::ipam::{self, Ipam};
use crate::lock::Lock;
use crate::rules::LazyHandle;
use crate::undo::{self, Undo};
use crate::{mac_spoof, masquerade, new_pod, pod_netns, rules, source_check, veth};

/// The plugin. Its keys are in `bridge/conf.rs`.
#[derive(Debug)]
pub struct Bridge;

/// Index of the container interface in the result, after the bridge and the host end.
const CONTAINER_INDEX: usize = 2;

impl Plugin for Bridge {
    fn about(&self) -> &'static str {
        "CNI bridge plugin of Heddle"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let conf = BridgeConf::from_call(call)?;
        if let Some(file) = &conf.status_file {
            node_status::require_ready(file)?;
        }
        undo::on_failure(|undo| add(call, &conf, undo))
    }

    /// Identifies everything by the attachment: the configuration may have changed since ADD, and neither the network
    /// namespace nor `prevResult` need exist.
    fn del(&self, call: &Call) -> Result<()> {
        let mut failures = Failures::default();
        failures.record(veth::delete(call));
        match rules::open() {
            Ok(mut nft) => {
                failures.record(mac_spoof::remove(&mut nft, call));
                failures.record(source_check::remove(&mut nft, call));
                failures.record(masquerade::remove(&mut nft, call));
            }
            Err(error) => failures.record(Err(error)),
        }
        failures.record(ipam::del(call));
        failures.into_result()
    }

    fn check(&self, call: &Call) -> Result<()> {
        let conf = BridgeConf::from_call(call)?;
        ipam::check(call)?;
        check::check(call, &conf)
    }

    fn gc(&self, call: &Call) -> Result<()> {
        let mut failures = Failures::default();
        failures.record(veth::gc(call));
        match rules::open() {
            Ok(mut nft) => {
                failures.record(mac_spoof::gc(&mut nft, call));
                failures.record(source_check::gc(&mut nft, call));
                failures.record(masquerade::gc(&mut nft, call));
            }
            Err(error) => failures.record(Err(error)),
        }
        failures.record(ipam::gc(call));
        failures.into_result()
    }

    fn status(&self, call: &Call) -> Result<()> {
        let conf = BridgeConf::from_call(call)?;
        if let Some(file) = &conf.status_file {
            node_status::status(file)?;
        }
        device::status(&conf)?;
        if conf.ip_masq || conf.mac_spoof_check || conf.source_check {
            masquerade::status()?;
        }
        ipam::status(call)
    }
}

fn add<'a>(call: &'a Call, conf: &'a BridgeConf, undo: &mut Undo<'a>) -> Result<AddResult> {
    let netns = pod_netns::open(call)?;
    let ipam = Ipam::from_conf(call)?;
    let mut host = Handle::new().map_err(kernel)?;

    // Hold the lock until the veth pair is attached, so that no other call deletes the bridge in between.
    let lock = Lock::host_shared()?;
    let (bridge, lock) = device::ensure(&mut host, call, conf, lock, undo)?;
    let mtu = conf.mtu.unwrap_or(bridge.mtu);
    let veth = port::create(&mut host, call, conf, &bridge, mtu, &netns, undo)?;
    drop(lock);

    let mut result = match &ipam {
        Some(ipam) => ipam.allocate(call, CONTAINER_INDEX, undo)?,
        None => AddResult::default(),
    };
    let gateways = gateway::plan(&mut host, conf, &bridge, &mut result)?;

    let addresses: Vec<IpNetwork> = result.ips.iter().map(|ip| ip.address).collect();
    let first = addresses.first().map(IpNetwork::ip);
    let derived = port::mac_from_address(&mut host, call, conf, &bridge, first);
    let container_mac = derived.map_or(veth.container_mac, |(mac, _)| mac);
    let announce = derived.is_none_or(|(_, announce)| announce);

    let mut nft = LazyHandle::default();
    if conf.mac_spoof_check {
        undo.push("the MAC spoof check", || {
            mac_spoof::remove(&mut rules::open()?, call)
        });
        mac_spoof::add(nft.open()?, call, container_mac)?;
    }
    if conf.source_check {
        undo.push("the source check", || {
            source_check::remove(&mut rules::open()?, call)
        });
        let is_quiet = port::is_quiet(conf, &bridge);
        source_check::add(nft.open()?, call, container_mac, &addresses, is_quiet)?;
    }

    // An announcement must pass the port. Otherwise the port is set up last, when it has a carrier: the bridge then updates the state of all
    // ports once instead of three times.
    if announce || conf.disable_container_interface {
        port::set_up(&mut host, &veth.host_name)?;
    }
    if !conf.disable_container_interface {
        let mut pod = Handle::in_netns(&netns).map_err(kernel)?;
        let interface = ContainerInterface {
            netns: &netns,
            name: &call.attachment.ifname,
            duplicate_address_detection: conf.duplicate_address_detection,
            subnet_via_gateway: conf.policy_socket.is_some(),
            ignore_router_advertisements: conf.source_check,
            // `port::announce` does this, when the port is forwarding.
            announce: false,
            mac: derived.map(|(mac, _)| mac),
        };
        interface.configure(&mut pod, &result, |pod, index| match announce {
            true => port::announce(&mut host, &veth.host_name, pod, index, container_mac),
            false => port::set_up(&mut host, &veth.host_name),
        })?;
    }
    if conf.ip_masq && !addresses.is_empty() {
        undo.push("the masquerade rules", || {
            masquerade::remove(&mut rules::open()?, call)
        });
        masquerade::add(nft.open()?, call, &addresses)?;
    }
    if !announce && !conf.disable_container_interface {
        port::wait_until_forwarding(&mut host, &veth.host_name)?;
    }
    // The gateway addresses come last, because they are not undone: other pods may use them immediately.
    let vlan_gateway = gateways.apply(&mut host, conf, &bridge)?;
    if let Some(socket) = &conf.policy_socket {
        new_pod::announce(socket, call, &addresses)?;
    }

    result.interfaces = vec![
        Interface {
            name: bridge.name,
            mac: Some(bridge.mac.to_string()),
            mtu: Some(bridge.mtu),
            ..Interface::default()
        },
        Interface {
            name: veth.host_name,
            mac: Some(veth.host_mac.to_string()),
            mtu: Some(mtu),
            ..Interface::default()
        },
        interface::result_entry(call, Some(container_mac), Some(mtu))?,
    ];
    result.interfaces.extend(vlan_gateway);
    if let Some(dns) = &conf.dns {
        result.dns = dns.clone();
    }
    Ok(result)
}

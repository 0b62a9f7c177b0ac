//! `bridge`: connects the pod to a Linux bridge with a veth pair.
//!
//! This file puts the steps in order; they are implemented in `bridge/`.

mod announcement;
mod check;
mod conf;
mod description;
mod device;
mod early_connection;
mod flooding;
mod gateway;
mod guards;
mod leasing;
mod mac;
mod mark;
mod mtu;
mod networks;
mod node_status;
mod port;
mod vlan_gateway;

use cni::{AddResult, Call, Plugin, Result, clock};
use ipnetwork::IpNetwork;
use netlink::Handle;

use self::announcement::Announcement;
use self::conf::BridgeConf;
pub use self::description::describe;
use self::port::NewPort;
use crate::disconnection;
use crate::shared::error::{Failures, kernel};
use crate::shared::interface::{self, ContainerInterface};
use crate::shared::ipam::{self, Ipam};
use crate::shared::lock::Lock;
use crate::shared::records::{self, RulePlugin};
use crate::shared::reuse::connections::{self, RemoveVanished};
use crate::shared::rules::LazyHandle;
use crate::shared::source_check::PodSources;
use crate::shared::undo::{self, Undo};
use crate::shared::{
    features, links, mac_spoof, masquerade, new_pod, pod_netns, rules, source_check, uplink, veth,
};

#[derive(Debug)]
pub struct Bridge(pub RemoveVanished);

/// Index of the container interface in the result, after the bridge and the host end.
const CONTAINER_INDEX: usize = 2;

impl Plugin for Bridge {
    fn about(&self) -> &'static str {
        "CNI bridge plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let call = node_status::current_call(call)?;
        let conf = BridgeConf::from_call(&call)?;
        undo::on_failure(|undo| add(&call, &conf, self.0, undo))
    }

    /// Finds everything by attachment alone, because the configuration may have changed since ADD,
    /// and the network namespace and `prevResult` may be missing.
    fn del(&self, call: &Call) -> Result<()> {
        let call = &*node_status::leasing_call(call);
        let disconnection = disconnection::prepare(call);
        let daemon = disconnection.as_ref().ok().copied().flatten();
        ipam::del_with(call, || detach(call).and(disconnection.map(drop)))?;
        if let Some(socket) = daemon {
            cni::admission::await_rules(socket);
        }
        Ok(())
    }

    fn check(&self, call: &Call) -> Result<()> {
        let call = node_status::leasing_call(call);
        let call = node_status::checked_call(&call)?;
        let conf = BridgeConf::from_call(&call)?;
        ipam::check(&call)?;
        check::check(&call, &conf)
    }

    fn gc(&self, call: &Call) -> Result<()> {
        let mut failures = Failures::default();
        failures.record(records::gc(call, RulePlugin::Bridge));
        failures.record(veth::gc(call));
        if let Some(mut nft) = failures.record(rules::open_if_supported()).flatten() {
            failures.record(mac_spoof::gc(&mut nft, call));
            failures.record(source_check::gc(&mut nft, call));
            failures.record(masquerade::gc(&mut nft, call));
        }
        failures.record(ipam::gc(call));
        failures.into_result()
    }

    fn status(&self, call: &Call) -> Result<()> {
        let conf = BridgeConf::from_call(call)?;
        // Check kernel features first: if one is missing, that is also why the daemon isn't ready.
        features::require(&conf.required_features())?;
        if let Some(file) = &conf.status_file {
            node_status::status(file)?;
        }
        device::status(&conf)?;
        ipam::status(call)
    }
}

/// Runs the steps of ADD in order: bridge, veth pair, addresses, the rules that guard the port,
/// container interface, masquerading, and finally gateway addresses and policies. The pod cannot
/// send anything until its guards are in place.
fn add<'a>(
    call: &'a Call,
    conf: &'a BridgeConf,
    remove_vanished: RemoveVanished,
    undo: &mut Undo<'a>,
) -> Result<AddResult> {
    let requested = networks::requested(call, conf)?;
    let netns = pod_netns::open(call)?;
    let ipam = Ipam::from_conf(call)?;
    let mut host = Handle::new().map_err(kernel)?;

    // Hold the lock until the veth pair is attached, so that no other call deletes the bridge in
    // between.
    let lock = Lock::host_shared()?;
    let (mut bridge, lock) = device::ensure(&mut host, call, conf, lock, undo)?;
    let mut mtu = conf.mtu.unwrap_or(bridge.mtu);
    let settings = port::veth_settings(call, conf, &bridge, ipam.as_ref(), mtu);
    let NewPort { veth, pinned_index } =
        port::create(&mut host, call, conf, &bridge, settings, &netns, undo)?;
    drop(lock);
    port::disable_ipv6(&veth.host_name);

    let mut nft = LazyHandle::default();
    let connects_early = ipam.as_ref().is_some_and(Ipam::needs_interface);
    if connects_early {
        early_connection::start(&mut host, &mut nft, call, conf, &veth, &netns, undo)?;
    }
    let mut result = match &ipam {
        Some(ipam) => leasing::allocate(&mut host, call, conf, bridge.index, ipam, undo)?,
        None => AddResult::default(),
    };
    let leased_at = clock::monotonic();
    let mut keeps_mac = conf.mac.is_some();
    if connects_early {
        keeps_mac |= early_connection::finish(&mut host, conf, &veth)?;
    }
    if conf.mtu.is_none() && uplink::is_too_small(mtu, &result) {
        port::raise_mtu_for_ipv6(&mut host, &veth.host_name, &netns)?;
        bridge.raise_mtu_for_ipv6(&mut host, &call.conf.name)?;
        mtu = uplink::MIN_IPV6_MTU;
    }
    let gateways = gateway::plan(&mut host, conf, &bridge, &mut result)?;
    // Wait for the daemon to apply the rules that isolate the pod's networks. The result is `Some`
    // if this interface's routes must yield to another interface's.
    let additional = networks::admit(conf, requested, &netns, &result)?;

    let addresses: Vec<IpNetwork> = result.ips.iter().map(|ip| ip.address).collect();
    let ips: Vec<_> = addresses.iter().map(IpNetwork::ip).collect();
    let announcement = Announcement::prepare(&mut host, call, conf, bridge.index, &ips, keeps_mac);
    let container_mac = announcement.derived_mac.unwrap_or(veth.container_mac);

    result.interfaces = vec![
        interface::host_entry(&bridge.name, Some(bridge.mac), Some(bridge.mtu)),
        interface::host_entry(&veth.host_name, Some(veth.host_mac), Some(mtu)),
        interface::result_entry(call, Some(container_mac), Some(mtu))?,
    ];
    // These settings write nftables rules. Save the record first, so that a repair can restore the
    // rules as soon as they exist.
    if conf.mac_spoof_check || conf.source_check.is_some() || conf.ip_masq {
        records::save(call, RulePlugin::Bridge, &result, undo);
    }

    if let Some(ipam) = &ipam {
        // Delete conntrack entries left by an earlier pod with these addresses before the new pod
        // can send.
        connections::delete_previous(call, ipam, &addresses, leased_at, &mut nft, remove_vanished);
    }
    let sources = PodSources {
        mac: container_mac,
        addresses: &ips,
        exemption: &conf.exemption,
    };
    let options = || port::options(conf, bridge.multicast_snooping, &result.routes);
    let is_checked = guards::add(&mut nft, call, conf, &sources, options, undo)?;
    if let Some(index) = pinned_index {
        flooding::pin(&mut host, &veth.host_name, index, container_mac, is_checked)?;
    }

    // Once the container interface is up, holds a netlink handle in the pod and the interface's
    // index.
    let mut pod = None;
    if conf.disable_container_interface {
        port::set_up(&mut host, &veth.host_name)?;
    } else {
        let mut handle = Handle::in_netns(&netns).map_err(kernel)?;
        let interface = ContainerInterface {
            netns: &netns,
            name: &call.attachment.ifname,
            duplicate_address_detection: conf.duplicate_address_detection,
            subnet_via_gateway: conf.subnet_via_gateway,
            ignore_router_advertisements: conf.source_check.is_some(),
            // The bridge would drop an announcement sent this early, because it hasn't yet noticed
            // the port's carrier (net/core/link_watch.c).
            announce: false,
            mac: announcement.derived_mac,
        };
        // Bring the port up last, when it will have a carrier right away. The bridge then updates
        // the state of all its ports once instead of three times.
        let connect = || port::set_up(&mut host, &veth.host_name);
        let index = match &additional {
            Some(additional) => networks::configure(&interface, &mut handle, additional, connect)?,
            None => interface.configure(&mut handle, &result, connect)?,
        };
        // The pod works without this preference, so only warn on failure.
        let mut prefer_ipv4 = || {
            handle.prefer_ipv4(&netns, interface.name, &ips)?;
            if conf.allows_other_sources() {
                handle.pin_ipv6_source(index, &ips)?;
            }
            netlink::Result::Ok(())
        };
        if conf.prefer_ipv4
            && let Err(error) = prefer_ipv4()
        {
            cni::warn(format_args!("cannot apply \"preferIPv4\": {error}"));
        }
        pod = Some((handle, index));
    }
    if conf.ip_masq && !addresses.is_empty() {
        undo.push("the masquerade rules", || {
            masquerade::remove(&mut rules::open()?, call)
        });
        masquerade::add(nft.open()?, call, &addresses)?;
    }
    // An address announcement would be lost unless the port is forwarding and the interface can
    // send.
    if let Some((pod, index)) = &mut pod {
        port::wait_until_forwarding(&mut host, &bridge, &veth.host_name)?;
        links::wait_until_operational(pod, &netns, &call.attachment.ifname)?;
        announcement.send(pod, &netns, &call.attachment.ifname, *index, container_mac)?;
    }
    // Add the gateway addresses last: they are never rolled back, because other pods may start
    // using them immediately.
    let vlan_gateway = gateways.apply(&mut host, conf, &bridge)?;
    if let Some(socket) = &conf.policy_socket {
        new_pod::await_policies(socket, call, &addresses)?;
    }

    result.interfaces.extend(vlan_gateway);
    if let Some(dns) = &conf.dns {
        result.dns = dns.clone();
    }
    if conf.search_namespace
        && let Some(namespace) = ::ipam::nomad_namespace(call)
        && let Some(domain) = result.dns.search.first()
    {
        result.dns.search.insert(0, format!("{namespace}.{domain}"));
    }
    Ok(result)
}

/// Removes the attachment's record, veth pair and rules. Continues after an error.
fn detach(call: &Call) -> Result<()> {
    let mut failures = Failures::default();
    failures.record(records::remove(call, RulePlugin::Bridge));
    let had_own_veth = failures.record(veth::delete(call)) == Some(true);
    if let Some(mut nft) = failures.record(rules::open_if_supported()).flatten() {
        failures.record(mac_spoof::remove(&mut nft, call));
        failures.record(source_check::remove(&mut nft, call));
        failures.record(masquerade::remove(&mut nft, call));
        if !had_own_veth {
            failures.record(mac_spoof::reference::remove(&mut nft, call));
        }
    }
    failures.into_result()
}

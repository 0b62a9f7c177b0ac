//! `ptp`: connects the pod to the host with a veth pair. The host routes the pod's packets; there
//! is no bridge.

mod conf;
mod host;
mod source_check;

use cni::{AddResult, Call, Plugin, Result};
use ipnetwork::IpNetwork;
use netlink::features::{FIB, MASQUERADE, VETH};
use netlink::{Handle, link};

use self::conf::PtpConf;
use crate::shared::contents::Contents;
use crate::shared::error::{Failures, kernel};
use crate::shared::interface::check::{
    Expected, attachment_ips, compare, previous, require_routes,
};
use crate::shared::interface::{self, ContainerInterface};
use crate::shared::ipam::{self, Ipam};
use crate::shared::records::{self, RulePlugin};
use crate::shared::reuse::connections::{self, RemoveVanished};
use crate::shared::rules::LazyHandle;
use crate::shared::undo::{self, Undo};
use crate::shared::veth::Creator;
use crate::shared::{features, forwarding, links, masquerade, pod_netns, rules, uplink, veth};

#[derive(Debug)]
pub struct Ptp(pub RemoveVanished);

/// Index of the container interface in the result, after the host end.
const CONTAINER_INDEX: usize = 1;

impl Plugin for Ptp {
    fn about(&self) -> &'static str {
        "CNI ptp plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let conf = PtpConf::from_call(call)?;
        undo::on_failure(|undo| add(call, &conf, self.0, undo))
    }

    /// Identifies everything by the attachment, because the configuration may have changed since
    /// ADD.
    fn del(&self, call: &Call) -> Result<()> {
        ipam::del_with(call, || detach(call))
    }

    fn check(&self, call: &Call) -> Result<()> {
        let conf = PtpConf::from_call(call)?;
        ipam::check(call)?;
        let result = previous(call)?;
        let mut host = Handle::new().map_err(kernel)?;
        let (host_end, creator) = veth::require_host_end(&mut host, call)?;
        // `prevResult` covers the whole chain, so it may include other interfaces' addresses.
        let own = AddResult {
            ips: attachment_ips(call, result).cloned().collect(),
            ..AddResult::default()
        };
        host::check(&mut host, &host_end, &own)?;
        let (mut pod, eth) = compare(call, result, Expected::up("veth"))?;
        // Compare the two ends only if an MTU is configured, because the reference `tuning` plugin
        // changes just the pod's end.
        if conf.mtu.is_some() && creator == Creator::Heddle {
            veth::check_mtu(&host_end, &eth)?;
        }
        require_routes(&mut pod, &interface::gateway_routes(eth.index, &own))?;
        // The reference plugin ignores `sourceCheck`.
        if conf.source_check && creator == Creator::Heddle {
            source_check::check(&mut rules::open()?, call)?;
        }
        if conf.ip_masq {
            masquerade::check(call, &addresses(&own), creator)?;
        }
        Ok(())
    }

    fn gc(&self, call: &Call) -> Result<()> {
        let mut failures = Failures::default();
        failures.record(records::gc(call, RulePlugin::Ptp));
        failures.record(veth::gc(call));
        if let Some(mut nft) = failures.record(rules::open_if_supported()).flatten() {
            failures.record(source_check::gc(&mut nft, call));
            failures.record(masquerade::gc(&mut nft, call));
        }
        failures.record(ipam::gc(call));
        failures.into_result()
    }

    fn status(&self, call: &Call) -> Result<()> {
        let conf = PtpConf::from_call(call)?;
        let mut needed = vec![VETH];
        if conf.ip_masq {
            needed.push(MASQUERADE);
        }
        if conf.source_check {
            needed.push(FIB);
        }
        features::require(&needed)?;
        ipam::status(call)
    }
}

/// The steps of ADD: veth pair, addresses, the host end, the source check, the container interface,
/// masquerading.
fn add<'a>(
    call: &'a Call,
    conf: &PtpConf,
    remove_vanished: RemoveVanished,
    undo: &mut Undo<'a>,
) -> Result<AddResult> {
    let netns = pod_netns::open(call)?;
    let ipam = Ipam::required(call)?;
    let mut host = Handle::new().map_err(kernel)?;
    let mut mtu = match conf.mtu {
        Some(mtu) => mtu,
        None => uplink::mtu(&mut host)?,
    };
    let settings = veth::VethSettings {
        mtu,
        host_mac: None,
        container_mac: None,
        master: None,
    };
    let set_alias = link::set_alias_by_name;
    let pair = veth::create(&mut host, call, settings, &netns, set_alias, undo)?;
    let mut nft = LazyHandle::default();
    if ipam.needs_interface() {
        guard(&mut nft, call, conf, undo)?;
        host::connect_early(&mut host, &pair.host_name)?;
    }
    let mut result = ipam.allocate(call, CONTAINER_INDEX, undo)?;
    let leased_at = cni::clock::monotonic();
    if conf.mtu.is_none() && uplink::is_too_small(mtu, &result) {
        mtu = uplink::MIN_IPV6_MTU;
        let host_end = links::require(&mut host, &pair.host_name)?;
        veth::set_mtu(&mut host, &host_end, &netns, mtu)?;
    }
    host::choose_gateways(&mut result)?;
    let addresses = addresses(&result);
    forwarding::enable(&addresses)?;
    host::configure(&mut host, &pair.host_name, &result)?;

    let mut pod = Handle::in_netns(&netns).map_err(kernel)?;
    let interface = ContainerInterface {
        netns: &netns,
        name: &call.attachment.ifname,
        duplicate_address_detection: false,
        subnet_via_gateway: true,
        ignore_router_advertisements: false,
        announce: true,
        mac: None,
    };
    result.interfaces = vec![
        interface::host_entry(&pair.host_name, Some(pair.host_mac), Some(mtu)),
        interface::result_entry(call, Some(pair.container_mac), Some(mtu))?,
    ];
    // These settings write nftables rules. Save the record first, so that a repair can restore the
    // rules as soon as they exist.
    if conf.source_check || conf.ip_masq {
        records::save(call, RulePlugin::Ptp, &result, undo);
    }
    // Delete conntrack entries left by an earlier pod with these addresses before the new pod can
    // send.
    connections::delete_previous(
        call,
        &ipam,
        &addresses,
        leased_at,
        &mut nft,
        remove_vanished,
    );
    if !ipam.needs_interface() {
        guard(&mut nft, call, conf, undo)?;
    }
    // The host end is already up, so the `connect` callback has nothing to do.
    interface.configure(&mut pod, &result, || Ok(()))?;
    if conf.ip_masq {
        undo.push("the masquerade rules", || {
            masquerade::remove(&mut rules::open()?, call)
        });
        masquerade::add(nft.open()?, call, &addresses)?;
    }

    if let Some(dns) = &conf.dns {
        result.dns = dns.clone();
    }
    Ok(result)
}

/// Adds the source check, if it is configured. It does not depend on the pod's addresses.
fn guard<'a>(
    nft: &mut LazyHandle,
    call: &'a Call,
    conf: &PtpConf,
    undo: &mut Undo<'a>,
) -> Result<()> {
    if !conf.source_check {
        return Ok(());
    }
    undo.push("the source check", || {
        source_check::remove(&mut rules::open()?, call)
    });
    source_check::add(nft.open()?, call)
}

/// Removes the attachment's record, veth pair and rules. Continues after an error.
fn detach(call: &Call) -> Result<()> {
    let mut failures = Failures::default();
    failures.record(records::remove(call, RulePlugin::Ptp));
    failures.record(veth::delete(call));
    if let Some(mut nft) = failures.record(rules::open_if_supported()).flatten() {
        failures.record(source_check::remove(&mut nft, call));
        failures.record(masquerade::remove(&mut nft, call));
    }
    failures.into_result()
}

/// Adds a recorded ADD's rules to the table's desired `contents`, for a repair.
///
/// # Errors
/// If the configuration is invalid.
pub fn describe(call: &Call, contents: &mut Contents) -> Result<()> {
    let conf = PtpConf::from_call(call)?;
    if conf.source_check {
        source_check::describe(contents, call);
    }
    if conf.ip_masq {
        let addresses: Vec<_> = attachment_ips(call, previous(call)?)
            .map(|ip| ip.address)
            .collect();
        masquerade::describe(contents, call, &addresses);
    }
    Ok(())
}

fn addresses(result: &AddResult) -> Vec<IpNetwork> {
    result.ips.iter().map(|ip| ip.address).collect()
}

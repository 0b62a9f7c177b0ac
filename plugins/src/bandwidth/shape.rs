//! A pod's token bucket filters, and the `ifb` device that shapes its outgoing traffic.

use cni::{Call, Error, Result, identity};
use netlink::link::{self, NewLink};
use netlink::tc::{self, Filter, TokenBucket};
use netlink::{Handle, Link};

use super::conf::BandwidthConf;
use crate::shared::error::{ignore_missing, kernel, new_link};
use crate::shared::interface::check::check_failed;
use crate::shared::{link_removal, links};

/// Name prefix for `ifb` devices, same as the reference plugin's.
pub const IFB_PREFIX: &str = "bwp";
/// Number of hexadecimal digits after the prefix.
pub const IFB_DIGITS: usize = 12;
/// The ifindex that a redirect reports once its target device has been deleted.
const DELETED_LINK: u32 = 0;

pub fn ifb_name(call: &Call) -> String {
    let alias = links::alias(call);
    format!("{IFB_PREFIX}{}", identity::digest(&alias, IFB_DIGITS))
}

/// Adds the filters to the host end `link`. Returns the `ifb` device if packets from the pod are
/// limited.
///
/// # Errors
/// Code 7 if the link has a conflicting qdisc. Kernel errors are passed on, for example if `ifb` is
/// not supported.
pub fn apply(
    host: &mut Handle,
    call: &Call,
    conf: &BandwidthConf,
    link: &Link,
) -> Result<Option<Link>> {
    let ingress = conf.ingress.map(|bucket| bucket.request(link.index));
    let Some(egress) = conf.egress else {
        return match host.execute(ingress.into_iter().collect()) {
            Err(error) if error.is_already_exists() => Err(conflict(link)),
            outcome => outcome.map(|()| None).map_err(kernel),
        };
    };
    let ifb = create_ifb(host, &ifb_name(call), link.mtu)?;
    // The alias names the attachment, so that GC can find a leftover device.
    let alias = links::alias(call);
    let mut batch = vec![
        link::set_alias(ifb.index, &alias),
        egress.request(ifb.index),
        link::set_up(ifb.index),
        tc::add_ingress_qdisc(link.index),
    ];
    // Queue the limit for traffic to the pod between the ingress qdisc and its filter. Without some
    // other change in between, the kernel waits for an RCU grace period before adding the filter.
    batch.extend(ingress);
    batch.push(tc::redirect_ingress(link.index, ifb.index));
    match host.execute(batch) {
        Ok(()) => Ok(Some(ifb)),
        // The kernel still executed the rest of the batch, so everything may be in place, for
        // example if an empty ingress qdisc already existed.
        Err(error) if error.is_already_exists() => match check(host, conf, link, &ifb.name) {
            Ok(()) => Ok(Some(ifb)),
            Err(_) => Err(conflict(link)),
        },
        Err(error) => Err(kernel(error)),
    }
}

/// Removes the redirect and the `ifb` of an earlier ADD.
///
/// # Errors
/// Code 7 if the link has another program's ingress filters, which the redirect would bypass.
pub fn prepare_redirect(
    host: &mut Handle,
    call: &Call,
    link: &Link,
    ifb: Option<&Link>,
) -> Result<()> {
    let filters = host.ingress_filters(link.index).map_err(kernel)?;
    if !filters.iter().all(|filter| is_own(filter, ifb)) {
        return Err(conflict(link));
    }
    let has_redirect = !filters.is_empty();
    if has_redirect {
        host.delete_ingress_qdisc(link.index).map_err(kernel)?;
    }
    // The reference plugin's device may belong to another interface of the pod.
    match ifb.filter(|ifb| has_redirect || ifb.name == ifb_name(call)) {
        Some(ifb) => link_removal::delete(host, ifb.index),
        None => Ok(()),
    }
}

/// Removes a link's redirect to `ifb`. Also removes the ingress qdisc, unless another program has
/// filters on it.
pub fn remove_redirect(host: &mut Handle, index: u32, ifb: Option<&Link>) -> Result<()> {
    let filters = host.ingress_filters(index).map_err(kernel)?;
    let (own, others): (Vec<_>, Vec<_>) =
        filters.into_iter().partition(|filter| is_own(filter, ifb));
    // An interrupted ADD leaves the `ifb` and an empty qdisc.
    let has_own_qdisc = !own.is_empty() || ifb.is_some();
    if has_own_qdisc && others.is_empty() {
        return host.delete_ingress_qdisc(index).map_err(kernel);
    }
    own.iter()
        .try_for_each(|filter| ignore_missing(host.execute(vec![filter.delete()])))
}

fn is_own(filter: &Filter, ifb: Option<&Link>) -> bool {
    filter
        .redirect
        .is_some_and(|target| target == DELETED_LINK || ifb.is_some_and(|ifb| ifb.index == target))
}

fn conflict(link: &Link) -> Error {
    Error::invalid_config(format!(
        "the limits conflict with another qdisc or filter of {0}: remove \"clsact\" from the configuration of bridge, or see `tc qdisc show dev {0}`",
        link.name
    ))
}

/// Creates the `ifb` device, still down, and keeps the kernel from giving it an IPv6 link-local
/// address.
fn create_ifb(host: &mut Handle, name: &str, mtu: u32) -> Result<Link> {
    // Leave the device down for now, because adding a qdisc to a link that is up costs an RCU grace
    // period.
    let new = NewLink {
        name,
        mtu: Some(mtu),
        ..NewLink::default()
    };
    let created = host.execute(vec![new.ifb(), link::disable_address_generation(name)]);
    // On a host without IPv6, only the second request fails, and we don't need it there.
    if let Err(error) = created
        && !error.is_ipv6_disabled()
    {
        return Err(new_link("ifb", error));
    }
    links::require(host, name)
}

/// Removes an `ifb` device if it exists.
pub fn remove_ifb(host: &mut Handle, name: &str) -> Result<()> {
    match host.link(name).map_err(kernel)? {
        Some(ifb) => link_removal::delete(host, ifb.index),
        None => Ok(()),
    }
}

/// Compares the filters with the configuration. `name` is the name of the `ifb`.
///
/// # Errors
/// Code 999 for the first filter or device that is missing or differs.
pub fn check(host: &mut Handle, conf: &BandwidthConf, link: &Link, name: &str) -> Result<()> {
    if let Some(ingress) = conf.ingress {
        check_bucket(host, link, ingress)?;
    }
    let Some(egress) = conf.egress else {
        return Ok(());
    };
    let ifb = host.link(name).map_err(kernel)?.filter(|ifb| ifb.up);
    let Some(ifb) = ifb else {
        return Err(check_failed(format!(
            "packets from the pod are not limited: {name} is missing or down"
        )));
    };
    let filters = host.ingress_filters(link.index).map_err(kernel)?;
    if !filters.iter().any(|it| it.redirect == Some(ifb.index)) {
        return Err(check_failed(format!(
            "packets from the pod are not limited: `tc filter show dev {} ingress` shows no redirection to {name}",
            link.name
        )));
    }
    check_bucket(host, &ifb, egress)
}

fn check_bucket(host: &mut Handle, link: &Link, expected: TokenBucket) -> Result<()> {
    let name = &link.name;
    let Some(found) = host.token_bucket(link.index).map_err(kernel)? else {
        return Err(check_failed(format!(
            "{name} has no token bucket filter: see `tc qdisc show dev {name}`"
        )));
    };
    // The limit already includes the burst. We don't compare the burst itself, because the kernel
    // reports it as a rounded 32-bit duration that overflows at 275 seconds.
    if found.rate == expected.rate && found.limit == expected.limit {
        return Ok(());
    }
    Err(check_failed(format!(
        "the token bucket filter of {name} has rate {} B/s and limit {} B instead of {} and {}",
        found.rate, found.limit, expected.rate, expected.limit
    )))
}

//! Early ports: host ports that take precedence over other programs' NAT rules.
//!
//! Host ports normally come after those rules, so that Services and the administrator's rules win,
//! as with the reference plugin. But Docker and podman write their own rules for the same ports,
//! pointing to a different interface of the container, so our drivers for them request early ports.
//! An early port is also listed in a set that two higher-priority base chains consult.
//!
//! A container that joins a second network gets early ports too, if it may have a source check.
//! nerdctl and podman 4 publish ports on every network, and requests must enter through the last
//! one, whose default route carries the replies.

use std::borrow::Cow;

use base::IpFamily;
use cni::Call;
use cni::identity::DOCKER_ID_PREFIX;
use cni::netavark::{EARLY_ALL, EARLY_IPV4, EARLY_PORTS};
use netlink::Handle;
use netlink::nft::{Concatenation, Expr, Hook, KeyPart, Op, Transaction, Type};

use super::reference;
use super::table::{self, EARLY_PREROUTING, Location, PODMAN_DNS, PORT_MAPS};
use crate::shared::pod_netns;
use crate::shared::records::{self, RulePlugin};

const OUTPUT: &str = "portmap-early-output";
const DNS_PORT: u16 = 53;
const PODMAN_BRIDGE_PREFIX: &str = "podman";

/// Which ports the caller wants to be early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlyPorts {
    None,
    Docker,
    Ipv4,
    All,
}

impl EarlyPorts {
    pub fn of(call: &Call) -> Self {
        if call.attachment.container_id.starts_with(DOCKER_ID_PREFIX) {
            return Self::Docker;
        }
        match call.args.value(EARLY_PORTS) {
            Some(EARLY_IPV4) => Self::Ipv4,
            Some(EARLY_ALL) => Self::All,
            _ => Self::None,
        }
    }

    /// The sets that must contain the key of this location.
    pub fn sets(self, location: &Location) -> Vec<&'static str> {
        let is_ipv4 = location.maps.service.family == IpFamily::Ipv4;
        if self == Self::None || (self == Self::Ipv4 && !is_ipv4) {
            return Vec::new();
        }
        let mut sets = vec![location.maps.early];
        let is_dns = matches!(location.key.as_service(), Some((None, _, DNS_PORT)));
        if self != Self::Docker && is_ipv4 && is_dns {
            sets.push(PODMAN_DNS);
        }
        sets
    }
}

/// Decides which of an ADD's ports are early, and returns the `CNI_ARGS` to record. If we make the
/// ports early on our own, we add that to the recorded arguments, because a repair cannot enter the
/// container's namespace to decide again.
pub fn decide(call: &Call) -> (EarlyPorts, Cow<'_, str>) {
    if !(is_undecided(call) && may_check_sources(call) && has_another_network(call)) {
        return (EarlyPorts::of(call), call.args.raw().into());
    }
    let args = match call.args.raw() {
        "" => format!("{EARLY_PORTS}={EARLY_ALL}"),
        args => format!("{args};{EARLY_PORTS}={EARLY_ALL}"),
    };
    (EarlyPorts::All, args.into())
}

/// Whether it is up to us to decide if the ports are early. Our Docker driver's ports always are,
/// our podman driver passes [`EARLY_PORTS`], and with Kubernetes, Services always come first.
fn is_undecided(call: &Call) -> bool {
    !call.attachment.container_id.starts_with(DOCKER_ID_PREFIX)
        && call.args.value(EARLY_PORTS).is_none()
        && !reference::is_for_kubernetes(call)
}

/// Whether the attachment may have a source check, which would drop replies sent from another
/// network's address. Such attachments always have a record, and looking for it is cheaper than
/// entering a namespace.
fn may_check_sources(call: &Call) -> bool {
    [RulePlugin::Bridge, RulePlugin::Ptp]
        .into_iter()
        .any(|plugin| records::exists(call, plugin))
}

/// Whether the container has several veth pairs. We can't go by the interface number, because
/// nerdctl attaches networks concurrently. portmap doesn't otherwise need the container's
/// namespace, so any failure counts as a single network.
fn has_another_network(call: &Call) -> bool {
    let count_veths = || {
        let netns = pod_netns::open(call).ok()?;
        let links = Handle::in_netns(&netns).ok()?.links().ok()?;
        let kinds = links.iter().filter_map(|link| link.kind.as_deref());
        Some(kinds.filter(|kind| *kind == "veth").count())
    };
    count_veths().is_some_and(|count| count > 1)
}

/// Creates the sets and the base chains. The objects of [`table::create`] must exist.
pub fn create(transaction: &mut Transaction) {
    for maps in &PORT_MAPS {
        transaction.add_set(maps.early, maps.key_type());
    }
    transaction.add_set(PODMAN_DNS, Type::Service);
    let mut incoming = vec![table::skip_incoming_loopback()];
    incoming.extend(IpFamily::ALL.map(skip_podman_dns));
    let outgoing = vec![table::skip_outgoing_loopback()];
    for (name, hook, exceptions) in [
        (EARLY_PREROUTING, Hook::DNAT_PREROUTING, incoming),
        (OUTPUT, Hook::DNAT_OUTPUT, outgoing),
    ] {
        transaction.add_chain_with_rules(name, Some(hook.shifted(-1)), exceptions);
        for maps in &PORT_MAPS {
            let is_early = Expr::service_key_in_set(maps.service, maps.early);
            transaction.add_rule(name, is_early.then(table::local_packets()), None);
        }
    }
}

/// Lets DNS queries from podman containers to their gateway fall through to the later chains.
fn skip_podman_dns(family: IpFamily) -> Expr {
    let is_published = Concatenation::new(family, &[KeyPart::Protocol, KeyPart::Port]);
    Expr::input_interface_prefix(PODMAN_BRIDGE_PREFIX, Op::Equal)
        .then(is_published.in_set(PODMAN_DNS))
        .then(Expr::destination_is_on_input_interface())
        .then(Expr::accept())
}

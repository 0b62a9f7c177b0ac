//! Early ports: host ports that precede the NAT rules of other programs.
//!
//! Host ports normally follow those rules, so that Services and the administrator's rules win, as
//! with the reference plugin. But Docker and podman have their own rules for the same ports, which
//! lead to another interface of the container. Their drivers therefore ask for early ports, which
//! are also elements of sets that two earlier base chains consult.

use std::borrow::Cow;

use base::IpFamily;
use cni::netavark::{self, EARLY_ALL, EARLY_IPV4, EARLY_PORTS};
use cni::{Call, CniArgs};
use netlink::nft::{Concatenation, Expr, Hook, KeyPart, Op, Transaction, Type};

use super::table::{self, Location, PORT_MAPS};

/// The early base chains. If the first one exists, all objects of [`create`] exist.
pub const PREROUTING: &str = "portmap-early-prerouting";
pub const OUTPUT: &str = "portmap-early-output";
/// Set of the DNS ports that podman's containers have published on all addresses. With podman's
/// `dns_bind_port`, netavark redirects this port of its bridges to its own DNS server, and those
/// queries must reach that rule first.
pub const PODMAN_DNS: &str = "hostport_podman_dns";

const DNS_PORT: u16 = 53;
const PODMAN_BRIDGE_PREFIX: &str = "podman";
/// The Docker driver of every release starts its container ids with this.
const DOCKER_ID_PREFIX: &str = "docker-";
/// The value of [`EARLY_PORTS`] in the record of a call that only resembles the podman driver's.
const EARLY_NONE: &str = "none";

/// The ports that the caller wants early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlyPorts {
    None,
    Docker,
    PodmanIpv4,
    Podman,
}

impl EarlyPorts {
    pub fn of(call: &Call) -> Self {
        if call.attachment.container_id.starts_with(DOCKER_ID_PREFIX) {
            return Self::Docker;
        }
        call.args.value(EARLY_PORTS).map_or(Self::None, Self::parse)
    }

    /// The same for a recorded call. Before 0.6.0, the podman driver didn't pass [`EARLY_PORTS`].
    pub fn of_recorded(call: &Call) -> Self {
        if is_unmarked_podman(call) {
            return Self::parse(netavark::early_ports());
        }
        Self::of(call)
    }

    fn parse(value: &str) -> Self {
        match value {
            EARLY_IPV4 => Self::PodmanIpv4,
            EARLY_ALL => Self::Podman,
            _ => Self::None,
        }
    }

    /// The sets that must contain the key of this location.
    pub fn sets(self, location: &Location) -> Vec<&'static str> {
        let is_ipv4 = location.maps.service.family == IpFamily::Ipv4;
        if self == Self::None || (self == Self::PodmanIpv4 && !is_ipv4) {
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

/// The call as ADD records it. podman 4 runs the plugins itself, with the arguments of our earlier
/// podman drivers, so its records say explicitly that no port is early.
pub fn for_record(call: &Call) -> Cow<'_, Call> {
    if !is_unmarked_podman(call) {
        return Cow::Borrowed(call);
    }
    Cow::Owned(Call {
        args: CniArgs::new(format!("{};{EARLY_PORTS}={EARLY_NONE}", call.args.raw())),
        ..call.clone()
    })
}

/// podman passes a pod name without a namespace.
fn is_unmarked_podman(call: &Call) -> bool {
    let has = |key| call.args.value(key).is_some();
    EarlyPorts::of(call) == EarlyPorts::None
        && has("K8S_POD_NAME")
        && ![EARLY_PORTS, "K8S_POD_NAMESPACE", "K8S_POD_UID"]
            .into_iter()
            .any(has)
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
        (PREROUTING, Hook::DNAT_PREROUTING, incoming),
        (OUTPUT, Hook::DNAT_OUTPUT, outgoing),
    ] {
        transaction.add_base_chain(name, hook.shifted(-1));
        for rule in exceptions {
            transaction.add_rule(name, rule, None);
        }
        for maps in &PORT_MAPS {
            let is_early = Expr::service_key_in_set(maps.service, maps.early);
            transaction.add_rule(name, is_early.then(table::local_packets()), None);
        }
    }
}

/// Leaves the queries that podman's containers send to their gateway to the later chains.
fn skip_podman_dns(family: IpFamily) -> Expr {
    let is_published = Concatenation::new(family, &[KeyPart::Protocol, KeyPart::Port]);
    Expr::input_interface_prefix(PODMAN_BRIDGE_PREFIX, Op::Equal)
        .then(is_published.in_set(PODMAN_DNS))
        .then(Expr::destination_is_on_input_interface())
        .then(Expr::accept())
}

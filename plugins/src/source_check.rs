//! `sourceCheck`: drops frames from a pod whose source is not an address of the pod.
//!
//! The base chain of `bridge heddle_cni` accepts IPv4 packets if interface, MAC and IP address are in the set `sources4`. It sends
//! other frames from the ports in `source_ports` to the chain `sources-check`, which accepts ARP and IPv6 if the same applies to
//! `sources4` or `sources6`. All other frames, router advertisements, redirects and the messages of DHCP servers are dropped. The
//! cost of a packet does not depend on the number of pods. Frames are dropped before the bridge learns their MAC, so that a pod
//! cannot fill its forwarding database.
//!
//! A new interface sends about five IPv6 frames for duplicate address detection and MLD snooping, and the bridge copies each of them to
//! all ports. They are dropped for the ports in `quiet_ports`.

use std::net::Ipv6Addr;

use cni::{Call, Result, identity};
use ipnetwork::IpNetwork;
use netlink::Mac;
use netlink::nft::{
    Chain, Element, Expr, Family, FrameSource, Handle, Hook, Key, Set, Table, Transaction, Type,
};

use crate::error::kernel;
use crate::interface::check::check_failed;
use crate::shared_table::{NAME, TablePart};
use crate::{rules, stale};

const TABLE: Table = Table {
    family: Family::Bridge,
    name: NAME,
};
const PORTS: &str = "source_ports";
const QUIET_PORTS: &str = "quiet_ports";
const IPV4: &str = "sources4";
const IPV6: &str = "sources6";
const SETS: [&str; 4] = [PORTS, QUIET_PORTS, IPV4, IPV6];
const BASE_CHAIN: &str = "sources";
const CHECK_CHAIN: &str = "sources-check";
const PART: TablePart = TablePart {
    chains: &[BASE_CHAIN, CHECK_CHAIN],
    prefix: CHECK_CHAIN,
    sets: &SETS,
    inner_sets: &[],
};

/// `ETH_P_IP`, `ETH_P_ARP` and `ETH_P_IPV6`, include/uapi/linux/if_ether.h.
const ETHER_TYPE_IPV4: u16 = 0x0800;
const ETHER_TYPE_ARP: u16 = 0x0806;
const ETHER_TYPE_IPV6: u16 = 0x86dd;
/// ICMPv6 message types (RFC 4861, section 4).
const ROUTER_ADVERTISEMENT: u8 = 134;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const REDIRECT: u8 = 137;
/// Ports of DHCP servers (RFC 2131, section 4.1; RFC 8415, section 7.2).
const DHCP_SERVER: u16 = 67;
const DHCPV6_SERVER: u16 = 547;

/// Drops frames from the attachment's port with another source than `mac` and `addresses`. With `is_quiet`, also drops those for duplicate
/// address detection and MLD snooping.
///
/// # Errors
/// The kernel's error.
pub fn add(
    nft: &mut Handle,
    call: &Call,
    mac: Mac,
    addresses: &[IpNetwork],
    is_quiet: bool,
) -> Result<()> {
    let port = identity::host_link_name(&call.attachment);
    let mut keys = keys(&port, mac, addresses);
    keys.push(match is_quiet {
        true => (QUIET_PORTS, Key::interface(&port)),
        // The source of duplicate address detection (RFC 4862, section 5.4.2).
        false => (
            IPV6,
            Key::interface_source(&port, mac, Ipv6Addr::UNSPECIFIED.into()),
        ),
    });
    match commit(nft, call, &keys) {
        // Elements of an attachment of the same name that was not deleted.
        Err(error) if error.is_already_exists() => {
            remove(nft, call)?;
            commit(nft, call, &keys).map_err(kernel)
        }
        outcome => outcome.map_err(kernel),
    }
}

fn commit(nft: &mut Handle, call: &Call, keys: &[(&str, Key)]) -> netlink::Result<()> {
    let owner = rules::owner_comment(call);
    nft.commit_with_retry(TABLE, |nft, transaction| {
        if nft.chain(TABLE, BASE_CHAIN)?.is_none() {
            // It is read again after the generation. Otherwise two calls could both create everything.
            transaction.require_generation(nft.generation()?);
            if nft.chain(TABLE, BASE_CHAIN)?.is_none() {
                create(transaction);
            }
        }
        for (set, key) in keys {
            let element = Element {
                comment: Some(owner.clone()),
                ..Element::from(key.clone())
            };
            transaction.add_elements(set, &[element]);
        }
        Ok(())
    })
}

/// The elements that each attachment has: set and key.
fn keys(port: &str, mac: Mac, addresses: &[IpNetwork]) -> Vec<(&'static str, Key)> {
    let sources = addresses.iter().map(IpNetwork::ip);
    let mut keys = vec![(PORTS, Key::interface(port))];
    keys.extend(sources.chain([link_local(mac).into()]).map(|address| {
        let set = if address.is_ipv4() { IPV4 } else { IPV6 };
        (set, Key::interface_source(port, mac, address))
    }));
    keys
}

/// The link-local address that the kernel derives from a MAC address (RFC 4291, appendix A).
fn link_local(mac: Mac) -> Ipv6Addr {
    let [a, b, c, d, e, f] = mac.bytes();
    Ipv6Addr::from([
        0xfe,
        0x80,
        0,
        0,
        0,
        0,
        0,
        0,
        a ^ 2,
        b,
        c,
        0xff,
        0xfe,
        d,
        e,
        f,
    ])
}

fn create(transaction: &mut Transaction) {
    transaction.add_table();
    for (name, key) in [
        (PORTS, Type::InterfaceName),
        (QUIET_PORTS, Type::InterfaceName),
        (IPV4, Type::InterfaceMacIpv4),
        (IPV6, Type::InterfaceMacIpv6),
    ] {
        transaction.add_set(&Set {
            name,
            key,
            verdicts: false,
        });
    }
    transaction.add_chain(&Chain {
        name: CHECK_CHAIN,
        hook: None,
    });
    for rule in check_rules() {
        transaction.add_rule(CHECK_CHAIN, rule, None);
    }
    transaction.add_chain(&Chain {
        name: BASE_CHAIN,
        hook: Some(Hook::BRIDGE_PREROUTING),
    });
    for rule in base_rules() {
        transaction.add_rule(BASE_CHAIN, rule, None);
    }
}

/// Most packets match the first rule. Among the others are fragments, which have no port.
fn base_rules() -> [Expr; 4] {
    let ipv4 = || Expr::protocol(ETHER_TYPE_IPV4);
    let valid = || ipv4().then(Expr::frame_source_in_set(FrameSource::Ipv4, IPV4));
    let from_pods = || Expr::input_interface_in_set(PORTS);
    [
        valid()
            .then(Expr::source_port(DHCP_SERVER, false))
            .then(Expr::accept()),
        ipv4()
            .then(Expr::udp_source_port(DHCP_SERVER))
            .then(from_pods())
            .then(Expr::drop_packet()),
        valid().then(Expr::accept()),
        from_pods().then(Expr::jump(CHECK_CHAIN)),
    ]
}

fn check_rules() -> Vec<Expr> {
    let source = Expr::frame_source_in_set;
    let icmpv6 =
        |message_type| Expr::protocol(ETHER_TYPE_IPV6).then(Expr::icmpv6_type(message_type));
    let accept = |expression: Expr| expression.then(Expr::accept());
    let drop = |expression: Expr| expression.then(Expr::drop_packet());
    vec![
        accept(
            Expr::protocol(ETHER_TYPE_ARP)
                .then(source(FrameSource::ArpFrame, IPV4))
                .then(source(FrameSource::ArpSender, IPV4)),
        ),
        drop(Expr::protocol(ETHER_TYPE_IPV6).then(Expr::udp_source_port(DHCPV6_SERVER))),
        drop(icmpv6(ROUTER_ADVERTISEMENT)),
        drop(icmpv6(REDIRECT)),
        drop(
            Expr::protocol(ETHER_TYPE_IPV6)
                .then(Expr::solicited_node_report())
                .then(Expr::input_interface_in_set(QUIET_PORTS)),
        ),
        accept(
            icmpv6(NEIGHBOUR_ADVERTISEMENT)
                .then(source(FrameSource::NeighbourAdvertisement, IPV6))
                .then(source(FrameSource::Ipv6, IPV6)),
        ),
        drop(icmpv6(NEIGHBOUR_ADVERTISEMENT)),
        accept(Expr::protocol(ETHER_TYPE_IPV6).then(source(FrameSource::Ipv6, IPV6))),
        Expr::drop_packet(),
    ]
}

/// Removes the elements of the attachment.
///
/// # Errors
/// The kernel's error.
pub fn remove(nft: &mut Handle, call: &Call) -> Result<()> {
    let owner = rules::owner_comment(call);
    remove_owned(nft, |label| label == owner)
}

/// Removes the elements of removed attachments to the call's network.
///
/// # Errors
/// The kernel's error.
pub fn gc(nft: &mut Handle, call: &Call) -> Result<()> {
    remove_owned(nft, stale::mark_filter(call, identity::COMMENT_MAX))
}

/// Removes elements by their owner, and all objects after the last one.
fn remove_owned(nft: &mut Handle, is_owned: impl Fn(&str) -> bool) -> Result<()> {
    nft.commit_with_retry(TABLE, |nft, transaction| {
        if nft.chain(TABLE, BASE_CHAIN)?.is_none() {
            return Ok(());
        }
        let generation = nft.generation()?;
        let mut is_used = false;
        for set in SETS {
            let (owned, others): (Vec<_>, Vec<_>) = nft
                .elements(TABLE, set)?
                .into_iter()
                .partition(|element| element.comment.as_deref().is_some_and(&is_owned));
            is_used |= !others.is_empty();
            let keys: Vec<Element> = owned
                .into_iter()
                .map(|element| element.key.into())
                .collect();
            transaction.delete_elements(set, &keys);
        }
        if !is_used {
            transaction.require_generation(generation);
            PART.delete(transaction, &nft.chains(TABLE)?);
        }
        Ok(())
    })
    .map_err(kernel)
}

/// Checks that the frames of the attachment's port are checked.
///
/// # Errors
/// Code 999 for the first missing element.
pub fn check(call: &Call, mac: Mac, addresses: &[IpNetwork]) -> Result<()> {
    let mut nft = rules::open()?;
    let port = identity::host_link_name(&call.attachment);
    for (set, key) in keys(&port, mac, addresses) {
        if nft.element(TABLE, set, &key).map_err(kernel)?.is_none() {
            return Err(check_failed(format!(
                "\"sourceCheck\" does not apply to the pod: an element is missing in `nft list set bridge {NAME} {set}`"
            )));
        }
    }
    Ok(())
}

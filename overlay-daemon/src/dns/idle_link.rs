//! The link that stands in for the bridge while no container runs. systemd-resolved uses a DNS
//! server only through a link with a carrier, and the bridge is then missing or has none.
//!
//! It is a veth pair, because not all kernels have dummy links.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink::address::{self, Flags};
use netlink::link::{self, Veth};
use netlink::netns::Netns;
use netlink::{Handle, Mac};
use node_api::names::IDLE_DNS_LINKS;

pub const NAME: &str = IDLE_DNS_LINKS[0];
const PEER: &str = IDLE_DNS_LINKS[1];

/// Creates the link unless it is up and has exactly these addresses.
pub fn ensure(gateways: &[IpAddr]) -> netlink::Result<()> {
    let mut handle = Handle::new()?;
    if let Some(existing) = handle.link(NAME)? {
        let addresses = handle.addresses(Some(existing.index))?;
        let found: BTreeSet<_> = addresses.iter().map(|it| it.network.ip()).collect();
        if existing.carrier && found == gateways.iter().copied().collect() {
            return Ok(());
        }
        remove()?;
    }
    let own_netns = Netns::current()?;
    let veth = Veth {
        name: NAME,
        peer_name: PEER,
        peer_netns: &own_netns,
        mtu: None,
        mac: Mac::from([0x02, 0, 0, 0, 0x53, 1]),
        peer_mac: Mac::from([0x02, 0, 0, 0, 0x53, 2]),
        master: None,
        up: false,
    };
    handle.execute(vec![veth.request()])?;
    // A host without IPv6 refuses this, and generates no addresses anyway.
    let _ = handle.execute(IDLE_DNS_LINKS.map(link::disable_address_generation).into());
    let Some(created) = handle.link(NAME)? else {
        return Ok(());
    };
    let flags = Flags {
        nodad: true,
        noprefixroute: true,
        ..Flags::default()
    };
    let mut requests = Vec::from(IDLE_DNS_LINKS.map(link::set_up_by_name));
    requests.extend(
        gateways
            .iter()
            .map(|it| address::add(created.index, (*it).into(), flags)),
    );
    handle.execute(requests)
}

/// Removes the link, and returns whether it existed.
///
/// # Errors
/// If the kernel refuses a request.
pub fn remove() -> netlink::Result<bool> {
    let mut handle = Handle::new()?;
    let Some(existing) = handle.link(NAME)? else {
        return Ok(false);
    };
    handle.execute(vec![link::delete(existing.index)])?;
    Ok(true)
}

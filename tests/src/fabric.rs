//! The virtual underlay between nodes: switches and a router, in a network namespace.
use anyhow::Context;
use netlink::link::{self, Bridge};
use netlink::sysctl;

use crate::network::{get, has_ipv6, next_mac};
use crate::{Node, Result, Space};

/// Switches and the router that connects them. Switch `n` has the subnets 192.0.`n`.0/24 and
/// fd00:`n`::/64; the router has their first addresses. Clones are the same fabric, which is
/// removed with the last clone.
#[derive(Clone, Debug)]
pub struct Fabric {
    space: Space,
    /// This switch and all later ones use 192.168.`n`.0/24 instead of 192.0.`n`.0/24.
    first_private_switch: Option<u8>,
    is_ipv4_only: bool,
}

impl Fabric {
    /// A router without switches.
    pub fn new() -> Result<Fabric> {
        let space = Space::bare("fabric")?;
        space.run(|| {
            sysctl::set("net/ipv4/ip_forward", "1")?;
            if !has_ipv6() {
                return Ok(());
            }
            sysctl::set("net/ipv6/conf/all/forwarding", "1")?;
            sysctl::set("net/ipv6/conf/default/accept_dad", "0")
        })?;
        Ok(Fabric {
            space,
            first_private_switch: None,
            is_ipv4_only: false,
        })
    }

    /// The same with private addresses, as in an office.
    pub fn lan() -> Result<Fabric> {
        Fabric::private_from(0)
    }

    /// Like [`Fabric::new`], with private addresses on `switch` and all later switches.
    pub fn private_from(switch: u8) -> Result<Fabric> {
        Ok(Fabric {
            first_private_switch: Some(switch),
            ..Fabric::new()?
        })
    }

    /// The network of a [`crate::nat::Site`]: a LAN without IPv6.
    pub(crate) fn private() -> Result<Fabric> {
        Ok(Fabric {
            is_ipv4_only: true,
            ..Fabric::lan()?
        })
    }

    /// The router's namespace: a host outside of every node.
    pub fn space(&self) -> &Space {
        &self.space
    }

    /// Adds switch `n`, a bridge called `sw<n>`.
    pub fn switch(&self, n: u8) -> Result {
        let name = format!("sw{n}");
        let bridge = Bridge {
            name: &name,
            ..Bridge::default()
        };
        let mut netlink = self.space.netlink()?;
        netlink.execute(vec![bridge.request()])?;
        // Otherwise it has the MAC of a port, and the nodes lose their router for half a minute
        // when that port is deleted.
        let index = get(&mut netlink, &name)?.index;
        netlink.execute(vec![link::set_mac(index, next_mac())])?;
        self.configure(&self.space, &name, n, 1)
    }

    /// Connects a node's `eth0` to switch `n` with host number `host` in both subnets. The switch's
    /// end of the link has the name of the node.
    pub fn join(&self, node: &Node, n: u8, host: u8) -> Result {
        let switch = format!("sw{n}");
        self.space
            .connect(node.name(), Some(&switch), node.space(), "eth0")?;
        self.address(node, n, host)
    }

    /// Gives a node's `eth0` host number `host` in the subnets of switch `n` and default routes
    /// through the router, and sets it up.
    pub fn address(&self, node: &Node, n: u8, host: u8) -> Result {
        self.configure(node.space(), "eth0", n, host)?;
        node.space().route("0.0.0.0/0", &self.ipv4(n, 1))?;
        if self.has_ipv6() {
            node.space().route("::/0", &format!("fd00:{n}::1"))?;
        }
        Ok(())
    }

    /// Disconnects a node from its switch, or connects it again.
    pub fn plugged(&self, node: &Node, plugged: bool) -> Result {
        let mut netlink = self.space.netlink()?;
        let port = netlink.link(node.name())?;
        let index = port.context("the node is not on this fabric")?.index;
        let change = if plugged {
            link::set_up(index)
        } else {
            link::set_down(index)
        };
        Ok(netlink.execute(vec![change])?)
    }

    /// Gives a link the addresses of host `host` on switch `n`.
    fn configure(&self, space: &Space, link: &str, n: u8, host: u8) -> Result {
        let (v4, v6) = (self.ipv4(n, host) + "/24", format!("fd00:{n}::{host}/64"));
        if self.has_ipv6() {
            space.configure(link, &[&v4, &v6])
        } else {
            space.configure(link, &[&v4])
        }
    }

    fn ipv4(&self, n: u8, host: u8) -> String {
        let is_private = self.first_private_switch.is_some_and(|first| n >= first);
        format!("192.{}.{n}.{host}", if is_private { 168 } else { 0 })
    }

    fn has_ipv6(&self) -> bool {
        has_ipv6() && !self.is_ipv4_only
    }
}

//! The unit lets BGP distinguish a shutdown of the system from a restart of the daemon.
use anyhow::ensure;
use lab::inspect::{monitor, sh};
use lab::{Node, Result, wait};

use crate::bgp::router::{ASN, Bird, ROUTER_ASN, documented};
use crate::systemd::host::{CONFIG, DEB, Host, TIMEOUT};

pub fn router_removes_the_routes_at_a_shutdown_only() -> Result {
    let (mut host, fabric) = Host::single("shutdown", DEB)?;
    // Without another port, the switch would lose its carrier, and the router its routes.
    let other = Node::new("other")?;
    fabric.join(&other, 1, 12)?;
    let router = fabric.space();
    let _bird = Bird::with(router, &documented("BIRD 2")?)?;
    let expect_route = |is_expected: bool| {
        wait::until(TIMEOUT, "routes of the router", || {
            let routes = sh(router, "ip route show protocol bird")?;
            ensure!(routes.contains("via 192.0.1.11") == is_expected, "{routes}");
            Ok(())
        })
    };
    let bgp = format!(
        "[bgp]\nasn = {ASN}\n[[bgp.peers]]\naddress = \"192.0.1.1\"\nasn = {ROUTER_ASN}\nrestart_seconds = 4095\nhold_seconds = 0"
    );
    host.sh(&format!("echo '{bgp}' >>{CONFIG}; systemctl start heddle"))?;
    expect_route(true)?;

    let changes = monitor(router, "ip monitor route")?;
    host.sh("systemctl restart heddle; systemctl stop heddle; systemctl start heddle")?;
    wait::until(TIMEOUT, "announcement", || {
        host.sh("heddle bgp | grep -q /")
    })?;
    let changes = changes.log()?;
    ensure!(!changes.contains("Deleted"), "{changes}");

    host.machine.power_off()?;
    expect_route(false)
}

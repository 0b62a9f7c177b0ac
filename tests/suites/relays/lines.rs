//! Hosts without a common address family, and without a clock.

use anyhow::ensure;
use lab::Result;
use lab::inspect::sh;
use lab::nat::Nat;
use lab::overlay::{Internet, wait_for_route};

use super::{Traffic, expect_output, lose_tunnels, untrusted_internet};
use crate::anywhere::expect_connectivity;
use crate::anywhere::families::{Line, host};

/// The host with only IPv6 lets only answers in, and two of the three electors have only IPv4.
pub fn relay_connects_ipv4_only_and_ipv6_only_hosts() -> Result {
    let internet = untrusted_internet()?;
    let mut both = host(&internet, "both", 11, Line::Both)?;
    let mut a = host(&internet, "a", 12, Line::Ipv4)?;
    let mut b = host(&internet, "b", 13, Line::Ipv4)?;
    let mut six = host(&internet, "six", 14, Line::Ipv6)?;
    let rules =
        "type filter hook input priority 0; iifname eth0 meta l4proto udp ct state new drop";
    sh(
        six.node.space(),
        &format!("nft 'table inet router {{ chain input {{ {rules}; }}; }}'"),
    )?;
    both.init("")?;
    a.join(&both)?;
    b.join(&both)?;
    expect_output(&both, "electors", "192.0.1.13")?;
    let output = six.join(&both)?;
    ensure!(
        output.contains("accepts no incoming connections over IPv6"),
        "{output}"
    );
    wait_for_route(&a, &six, &["both"])?;
    expect_output(
        &a,
        "peers",
        "one node has only IPv4, and the other only IPv6",
    )?;
    expect_connectivity(&[&both, &a, &six, &b])
}

/// Sets the clock of the whole machine, so it runs only in a virtual one. The router chooses a new
/// port after the boot.
pub fn hidden_host_reconnects_after_its_clock_is_set_back() -> Result {
    let internet = Internet::new()?;
    let mut server = internet.server("server", 11)?;
    let (mut pi, site) = internet.home("pi", 10, Nat::Random)?;
    server.init("--encrypt")?;
    pi.join(&server)?;
    wait_for_route(&pi, &server, &[])?;
    let mut traffic = Traffic::start(&pi, &server)?;
    pi.stop(true)?;
    lose_tunnels(&pi)?;
    sh(site.router(), "conntrack -F; date -s '1 hour ago'")?;
    pi.start()?;
    let returned = traffic.meter.wait_for_echo();
    sh(site.router(), "date -s '1 hour'")?;
    returned?;
    traffic.meter.wait_for_echo()
}

//! Hosts with one address family and with both. The suite `relays` has the pairs without a common
//! one.

use anyhow::ensure;
use lab::Result;
use lab::inspect::sh;
use lab::overlay::{Internet, Member};

use super::expect_connectivity;
use crate::join::expect_refusal;

/// The underlay addresses of a host. Its IPv6 address is global.
#[derive(Clone, Copy, Debug)]
pub enum Line {
    Ipv4,
    Ipv6,
    Both,
    /// As at home: the IPv4 address is that of all such hosts, and leads to no other one.
    Ipv6AndPrivateIpv4,
}

/// A server without a configuration.
pub fn host(internet: &Internet, name: &str, number: u8, line: Line) -> Result<Member> {
    let member = internet.server(name, number)?;
    let no_ipv4 = "ip -4 address flush dev eth0";
    let ipv6 = format!("ip address add 2001:db8::{number}/64 dev eth0 nodad");
    let script = match line {
        Line::Ipv4 => "ip -6 route flush default".to_owned(),
        Line::Ipv6 => format!("{no_ipv4}; {ipv6}"),
        Line::Both => ipv6,
        Line::Ipv6AndPrivateIpv4 => {
            format!("{no_ipv4}; {ipv6}; ip address add 192.168.1.10/32 dev eth0")
        }
    };
    let space = member.node.space();
    sh(
        space,
        &format!("ip -6 address flush dev eth0 scope global; {script}"),
    )?;
    Ok(member)
}

/// The second host prefers another source address than the one that it publishes, as with temporary
/// addresses.
pub fn single_stack_hosts_join_a_dual_stack_host() -> Result {
    let internet = Internet::new()?;
    let mut both = host(&internet, "both", 11, Line::Both)?;
    let mut six = host(&internet, "six", 32, Line::Ipv6)?;
    let mut four = host(&internet, "four", 13, Line::Ipv4)?;
    sh(
        six.node.space(),
        "ip address add 2001:db8::10/128 dev eth0 nodad; ip route add 2001:db8::11 dev eth0 src 2001:db8::10",
    )?;
    both.init("")?;
    six.join(&both)?;
    six.wait_ready(1)?;
    sh(
        six.node.space(),
        "ip route del 2001:db8::11; ip address del 2001:db8::10/128 dev eth0",
    )?;
    expect_connectivity(&[&both, &six])?;
    four.join(&both)?;
    both.wait_ready(2)?;
    four.wait_for("the cause", |status| {
        status["ready"] == true
            && status["problems"]
                .to_string()
                .contains("six: it has no IPv4")
    })
    .map(drop)
}

pub fn hosts_with_private_ipv4_use_ipv6() -> Result {
    let internet = Internet::new()?;
    let mut first = host(&internet, "first", 11, Line::Ipv6AndPrivateIpv4)?;
    let mut home = host(&internet, "home", 12, Line::Ipv6AndPrivateIpv4)?;
    let mut server = host(&internet, "server", 13, Line::Both)?;
    first.init("")?;
    for member in [&mut home, &mut server] {
        let output = member.join(&first)?;
        ensure!(output.contains("reach this host over IPv6"), "{output}");
    }
    expect_connectivity(&[&first, &home, &server])?;
    home.heddle("token create").ok().map(drop)
}

pub fn missing_family_fails_join_unless_the_issuer_is_dual_stack() -> Result {
    let internet = Internet::new()?;
    let mut four = host(&internet, "four", 11, Line::Ipv4)?;
    let mut both = host(&internet, "both", 12, Line::Both)?;
    let mut six = host(&internet, "six", 13, Line::Ipv6)?;
    four.init("")?;
    let command = six.join_command(&four)?;
    expect_refusal(&six, &command, "no IPv4 route to the issuer")?;
    both.join(&four)?;
    both.wait_ready(1)?;
    six.join(&both)?;
    six.wait_for("a pod CIDR and a peer", |status| {
        status["ready"] == true && status["peers"]["both"]["state"] == "established"
    })
    .map(drop)
}

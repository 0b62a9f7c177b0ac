//! Messages name a port, a key or an address only if the evidence points there.

use std::net::UdpSocket;

use anyhow::ensure;
use lab::Result;
use lab::inspect::sh;
use lab::nat::Nat;
use lab::overlay::Internet;

use crate::join::expect_refusal;

pub fn busy_port_is_not_taken_for_a_closed_one() -> Result {
    let internet = Internet::new()?;
    let mut server = internet.server("server", 11)?;
    let (home, _site) = internet.home("home", 10, Nat::Forwarded)?;
    server.init("")?;
    let _holder = home.node.run(|| UdpSocket::bind("0.0.0.0:8472"))?;
    let command = home.join_command(&server)?;
    expect_refusal(&home, &command, "cannot open UDP port 8472")
}

pub fn stopped_elector_is_not_blamed_on_a_port_or_key() -> Result {
    let internet = Internet::new()?;
    let mut first = internet.server("first", 11)?;
    let mut second = internet.server("second", 12)?;
    first.init("")?;
    second.heddle(&second.join_command(&first)?).ok()?;
    first.stop(true)?;
    second.start()?;
    let status = second.wait_for("the problem", |status| {
        status["problems"]
            .to_string()
            .contains("no gossip from 192.0.1.11")
    })?;
    let said = format!("{} {}", status["problems"], status["warnings"]);
    ensure!(!said.contains("port") && !said.contains("key"), "{said}");
    Ok(())
}

/// The file of cloud-init is an imitation. The remedy of the warning works.
pub fn private_token_address_on_a_cloud_server_is_reported() -> Result {
    let internet = Internet::new()?;
    let (mut cloud, _site) = internet.home("cloud", 10, Nat::OneToOne)?;
    let mut server = internet.server("server", 11)?;
    let space = cloud.node.space().clone();
    sh(
        &space,
        "mkdir -p /run/cloud-init; echo aws >/run/cloud-init/cloud-id",
    )?;
    let output = cloud.heddle("init --no-install --node-name cloud").ok()?;
    let warning = "warning: the token has only the private address 192.168.1.10";
    ensure!(output.contains(warning), "{output}");
    cloud.start()?;
    cloud.wait_ready(0)?;
    let command = server.join_command(&cloud)?;
    expect_refusal(&server, &command, "only the private address 192.168.1.10")?;

    cloud.stop(false)?;
    sh(
        &space,
        "sed -i '1i public_address = \"192.0.2.10\"' /etc/heddle/heddle.toml",
    )?;
    cloud.start()?;
    cloud.wait_ready(0)?;
    server.join(&cloud)?;
    server.wait_ready(1).map(drop)
}

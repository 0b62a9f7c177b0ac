//! Tests how `init`, `join` and `config set` handle encryption on hosts with public addresses.

use anyhow::ensure;
use lab::nat::Nat;
use lab::overlay::{Internet, wait_for_route};
use lab::probe::ping;
use lab::{Need, Result, Trust};

use super::{config, expect_refusal, join, token, unconfigured};

/// If the kernel has WireGuard, the test uses `--multicast` to keep the host from encrypting.
pub fn host_that_cannot_encrypt_is_refused_before_it_uses_the_token() -> Result {
    let (option, obstacle) = match Need::Link("wireguard").missing() {
        Some(_) => ("", "modprobe -a wireguard"),
        None => ("--multicast", "multicast cannot be encrypted"),
    };
    let mut cluster = unconfigured()?;
    for member in &cluster.members {
        member.node.space().set_trust(Trust::AsConfigured);
    }
    let [n1, n2, n3] = &mut cluster.members[..] else {
        unreachable!()
    };
    for part in [obstacle, "--trusted-network CIDR"] {
        expect_refusal(n1, &format!("init --no-install {option}"), part)?;
    }
    n1.init(&format!("--trusted-network 192.0.1.0/24 {option}"))?;
    let narrow = "config set trusted_networks 10.0.0.0/8";
    expect_refusal(n1, narrow, obstacle)?;

    // n3 is outside the trusted network.
    let token = token(n1, "--uses 1")?;
    expect_refusal(n3, &join(&token, "n3"), obstacle)?;
    let one_sided = join(&token, "n3") + " --trusted-network 192.0.0.0/16";
    expect_refusal(n3, &one_sided, "would have no path")?;
    n2.heddle(&join(&token, "n2")).ok()?;
    let file = config(n2)?;
    ensure!(
        file.contains("\ntrusted_networks = [\"192.0.1.0/24\"]\n")
            && !file.contains("\nencryption"),
        "{file}"
    );
    n2.start()?;
    n2.wait_ready(1).map(drop)
}

pub fn former_values_say_what_they_mean() -> Result {
    let mut internet = Internet::new()?;
    internet.trust = Trust::AsConfigured;
    let host = internet.server("n1", 11)?;
    let set = |words| host.heddle(&format!("config set {words}")).ok();
    set("trusted_networks 192.0.1.0/24")?;
    let output = set("encryption off")?;
    ensure!(output.contains("still encrypted outside"), "{output}");
    let output = set("encryption preferred")?;
    ensure!(output.contains("all traffic between nodes"), "{output}");
    // The file must still have "preferred" and must not have `trusted_networks`, which would
    // override it.
    let file = config(&host)?;
    ensure!(
        file.contains("\nencryption = \"preferred\"\n") && !file.contains("\ntrusted_networks"),
        "{file}"
    );
    Ok(())
}

pub fn server_takes_a_host_behind_nat_without_options() -> Result {
    let mut internet = Internet::new()?;
    internet.trust = Trust::AsConfigured;
    let mut server = internet.server("server", 11)?;
    let (mut home, _site) = internet.home("home", 10, Nat::Preserving)?;
    server.init("")?;
    let output = home.join(&server)?;
    ensure!(output.contains("accepts no incoming"), "{output}");
    home.wait_ready(1)?;
    wait_for_route(&home, &server, &[])?;
    let web = server.add_pod("web")?;
    ping(home.add_pod("client")?.pod.space(), web.addresses[0]).map(drop)
}

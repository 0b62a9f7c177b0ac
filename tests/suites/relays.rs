//! Hosts that nobody can dial, their relays and their direct paths. The benchmark measures how long
//! a failure interrupts the traffic.

mod changes;
mod failures;
mod fast_path;
mod hidden_hosts;
mod kubernetes;
mod lines;
mod routers;

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::{addresses, sh};
use lab::nat::{self, Nat, Site};
use lab::overlay::{Internet, Member, NEEDS, Placed};
use lab::probe::{LossMeter, UdpEcho, ping_within};
use lab::releases::PREVIOUS;
use lab::trust::Trust;
use lab::{Case, Need, Result, Space, cases, wait};

use crate::compatibility::relay_paths::direct_paths_stored_by_releases_are_loaded;
use crate::compatibility::upgrade::encrypted_cluster_is_upgraded_and_returns_without_loss;
use crate::networks::containers::Containers;

const DATAGRAM_INTERVAL: Duration = Duration::from_millis(10);

pub fn cases() -> Vec<Case> {
    cases![
        [&NEEDS[..], &nat::NEEDS, &[Need::Link("wireguard")]].concat();
        hidden_hosts::relay_connects_hidden_hosts_and_sees_no_plaintext: [Need::Program("ip6tables")],
        hidden_hosts::neighbours_use_their_local_addresses,
        hidden_hosts::small_mtus_and_host_firewalls_are_no_obstacle,
        public_addresses_work_with_encryption,
        networks_are_isolated_through_a_relay,
        fast_path::relayed_connections_use_the_fast_path_and_stay_encrypted,
        changes::direct_path_loses_no_packet,
        changes::relayed_path_loses_no_packet,
        failures::hosts_stay_connected_after_relay_loss_and_address_change,
        failures::ordinary_nodes_are_relayed_while_their_path_fails,
        failures::low_mtu_link_without_fragments_carries_tcp,
        failures::host_returns_elsewhere_after_all_keys_were_replaced,
        kubernetes::homes_stay_connected_and_unreadable_through_failures,
        kubernetes::pair_without_a_plain_path_starts_to_encrypt_through_the_relay,
        kubernetes::workers_in_one_lan_are_upgraded_and_return_without_loss: [Need::Release(PREVIOUS)],
        lines::relay_connects_ipv4_only_and_ipv6_only_hosts,
        lines::hidden_host_reconnects_after_its_clock_is_set_back: [Need::Variable("HEDDLE_KERNEL")],
        routers::hosts_behind_one_router_connect_directly_and_can_roam,
        routers::direct_path_crosses_a_router_without_an_input_filter,
        routers::hosts_reconnect_after_either_host_or_the_relay_crashes,
        encrypted_cluster_is_upgraded_and_returns_without_loss: [Need::Release(PREVIOUS)],
        direct_paths_stored_by_releases_are_loaded,
    ]
}

fn public_addresses_work_with_encryption() -> Result {
    crate::anywhere::sites_are_connected("--encrypt")
}

fn networks_are_isolated_through_a_relay() -> Result {
    let mut homes = Homes::new(Nat::Random)?;
    homes.form_cluster()?;
    let mut all = Containers::of_two_projects(&homes.a, &homes.b)?;
    all.connect(&homes.server, "proxy", "shop")?;
    all.wait_for_matrix()?;
    all["shop-web"].wait_for_answer("db", &[all["shop-db"].ipv4()])
}

/// A simulated internet whose hosts use Heddle's default `trusted_networks`.
fn untrusted_internet() -> Result<Internet> {
    Ok(Internet {
        trust: Trust::AsConfigured,
        ..Internet::new()?
    })
}

/// A server, and the hosts `a` and `b` in two homes, which have the same private address.
struct Homes {
    internet: Internet,
    server: Member,
    a: Member,
    b: Member,
    sites: [Site; 2],
}

impl Homes {
    /// The router of `a` preserves ports.
    fn new(nat_of_b: Nat) -> Result<Homes> {
        let internet = untrusted_internet()?;
        let ((a, first), (b, second)) = (
            internet.home("a", 10, Nat::Preserving)?,
            internet.home("b", 20, nat_of_b)?,
        );
        Ok(Homes {
            server: internet.server("server", 11)?,
            internet,
            a,
            b,
            sites: [first, second],
        })
    }

    fn form_cluster(&mut self) -> Result {
        self.server.init("")?;
        for member in [&mut self.a, &mut self.b] {
            let output = member.join(&self.server)?;
            ensure!(
                output.contains("behind NAT, and accepts no incoming"),
                "{output}"
            );
        }
        self.members()
            .into_iter()
            .try_for_each(|member| member.wait_ready(2).map(drop))
    }

    fn members(&self) -> [&Member; 3] {
        [&self.server, &self.a, &self.b]
    }
}

/// Datagrams between new pods of two nodes.
struct Traffic {
    meter: LossMeter,
    echo: UdpEcho,
    pods: [Placed; 2],
}

impl Traffic {
    fn start(from: &Member, to: &Member) -> Result<Traffic> {
        let pods = [from.add_pod("client")?, to.add_pod("server")?];
        let (client, address) = (pods[0].pod.space(), pods[1].addresses[0]);
        ping_within(client, address, wait::TIMEOUT)?;
        let echo = UdpEcho::start(pods[1].pod.space(), (address, 0).into())?;
        Ok(Traffic {
            meter: LossMeter::start_at(DATAGRAM_INTERVAL, client, echo.address())?,
            echo,
            pods,
        })
    }

    /// Starts the next measurement, and returns the lost datagrams of this one.
    fn take_losses(&mut self) -> Result<Vec<usize>> {
        self.meter.wait_for_echo()?;
        let next = LossMeter::start_at(
            DATAGRAM_INTERVAL,
            self.pods[0].pod.space(),
            self.echo.address(),
        )?;
        Ok(std::mem::replace(&mut self.meter, next).stop()?.lost)
    }

    fn expect_no_loss(&mut self, during: &str) -> Result {
        let lost = self.take_losses()?;
        ensure!(
            lost.is_empty(),
            "{during}: {} datagrams were lost, from number {}",
            lost.len(),
            lost[0]
        );
        Ok(())
    }
}

/// Drops the arriving packets that match an expression of nftables, in place of earlier ones; none
/// for an empty one.
fn block(space: &Space, packets: &str) -> Result {
    let rule = if packets.is_empty() {
        String::new()
    } else {
        format!("{packets} drop;")
    };
    let chain = format!("chain arriving {{ type filter hook prerouting priority -500; {rule} }}");
    sh(
        space,
        &format!(
            "nft 'table inet block; delete table inet block; table inet block {{ {chain}; }}'"
        ),
    )
    .map(drop)
}

/// As a reboot does.
fn lose_tunnels(member: &Member) -> Result {
    sh(
        member.node.space(),
        "for name in $(ls /sys/class/net | grep ^wg); do ip link delete $name; done",
    )
    .map(drop)
}

/// Returns the address on `wg.heddle` that begins with `start`. If there are several, returns the
/// last one in sort order.
fn address_on_tunnel(space: &Space, start: &str) -> Result<IpAddr> {
    let found = addresses(space, "wg.heddle")?
        .into_iter()
        .filter(|it| it.starts_with(start))
        .max();
    Ok(found
        .context("no address")?
        .trim_end_matches("/128")
        .parse()?)
}

/// Waits until the output of a command contains a text, wherever its lines are wrapped.
fn expect_output(member: &Member, command: &str, text: &str) -> Result {
    wait::until(wait::TIMEOUT, text, || {
        let output = member.heddle(command).output()?.stdout;
        ensure!(
            Vec::from_iter(output.split_whitespace())
                .join(" ")
                .contains(text),
            "{output}"
        );
        Ok(())
    })
}

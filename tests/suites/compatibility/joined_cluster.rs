//! Creates a cluster with the previous release's `heddle init` and `heddle join`, and then upgrades
//! it node by node.

use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::probe::{LossMeter, TcpEcho, UdpEcho, echo_byte, open_echo};
use lab::releases::PREVIOUS;
use lab::{Result, wait};

use crate::scenarios::container::Spec;
use crate::scenarios::world::{TIMEOUT, World};
use lab::releases::Programs;

const DATAGRAM_INTERVAL: Duration = Duration::from_millis(50);
/// Three electors, and one other host.
const HOSTS: usize = 4;

/// Datagrams and a TCP connection from one container to another.
struct Flow {
    meter: LossMeter,
    connection: TcpStream,
    _servers: (UdpEcho, TcpEcho),
}

/// After each node, addresses, networks, names, ports and `doctor` are compared with the model of
/// the scenarios. Half way, a host of each version joins with a token of the other one, and the key
/// is replaced. No datagram is lost, and no connection ends.
pub fn upgrade_under_traffic_keeps_every_feature() -> Result {
    let old = Programs::of_release(PREVIOUS)?;
    let new = Programs::current()?;
    World::new(0)?.run("upgrade", |world| {
        world.found(HOSTS, &old)?;
        for index in 0..HOSTS {
            start_containers(world, index)?;
        }
        world.heal()?;
        let last = &mut world.hosts[HOSTS - 1];
        let address = last.containers[0].addresses[0];
        last.heddle(&format!("names add wiki {address}"))?;
        last.added_names.insert(("wiki".into(), address));
        last.heddle("gossip-key rotate")?;
        let flows = start_traffic(world)?;

        for index in 0..HOSTS + 1 {
            if index == HOSTS / 2 {
                for (programs, issuer) in [(&old, 0), (&new, HOSTS - 1)] {
                    let joining = world.add_host(programs)?;
                    wait::until(TIMEOUT, "join", || world.join(joining, issuer))?;
                }
                world.heal()?;
                world.hosts[0].heddle("gossip-key rotate")?;
            }
            upgrade(world, index, &new)?;
            for flow in &flows {
                echo_byte(&flow.connection).context("a connection has ended")?;
            }
        }
        for flow in flows {
            let loss = flow.meter.stop()?;
            ensure!(loss.sent > 0 && loss.lost.is_empty(), "{loss:?}");
        }
        Ok(())
    })
}

/// One in the default network, and one with a published port in another network.
fn start_containers(world: &mut World, index: usize) -> Result {
    let web = world.new_spec("web");
    let db = Spec {
        networks: "shop",
        published_port: Some(8080),
        ..world.new_spec("db")
    };
    world.start_container(index, &web)?;
    world.start_container(index, &db)
}

/// From each host to the next one, in both networks and by both address families.
fn start_traffic(world: &World) -> Result<Vec<Flow>> {
    let mut flows = Vec::new();
    let next_hosts = world.hosts.iter().cycle().skip(1);
    for (host, next) in world.hosts.iter().zip(next_hosts) {
        for (from, to) in host.containers.iter().zip(&next.containers) {
            for address in &to.addresses {
                let udp = UdpEcho::start(to.pod.space(), (*address, 0).into())?;
                let tcp = TcpEcho::start(to.pod.space(), (*address, 0).into())?;
                flows.push(Flow {
                    connection: open_echo(from.pod.space(), tcp.address())?,
                    meter: LossMeter::start_at(DATAGRAM_INTERVAL, from.pod.space(), udp.address())?,
                    _servers: (udp, tcp),
                });
            }
        }
    }
    Ok(flows)
}

/// The upgraded host also starts a container.
fn upgrade(world: &mut World, index: usize, programs: &Programs) -> Result {
    world.note(format!("{} is upgraded", world.hosts[index].name()));
    let host = &mut world.hosts[index];
    host.machine.stop(false)?;
    programs.install(host.member()?)?;
    host.start_daemon()?;
    let app = Spec {
        networks: "heddle,shop",
        ..world.new_spec("app")
    };
    world.start_container(index, &app)?;
    world.heal()
}

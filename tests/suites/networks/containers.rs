//! Tracks containers and their networks, and checks each pair of containers against this rule: a
//! container can reach an address only if that address is attached to one of the container's
//! networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, UdpSocket};
use std::ops::Index;
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use ipnetwork::IpNetwork;
use lab::failure::ensure_fails_with;
use lab::overlay::Member;
use lab::probe::dns::Client;
use lab::probe::{TcpEcho, exchange};
use lab::{Command, Pod, Result, Space, wait};
use serde_json::Value;

/// The time after which a datagram counts as lost.
pub const SILENCE: Duration = Duration::from_millis(100);

/// A container of any runtime.
#[derive(Clone, Debug)]
pub struct Party {
    pub space: Space,
    pub addresses: Vec<IpAddr>,
    pub networks: BTreeSet<String>,
    /// The networks that each address is attached to. An address without an entry is attached to
    /// all of `networks`.
    attached: BTreeMap<IpAddr, String>,
}

/// The name of a sender, and the address to which it sends.
type Cell = (String, IpAddr);

impl Party {
    /// With the addresses that it has now. `networks` are separated by commas.
    pub fn new(space: &Space, networks: &str) -> Result<Party> {
        let all = space.run(|| netlink::Handle::new()?.addresses(None))?;
        let is_ours = |address: &IpAddr| {
            address
                .to_string()
                .starts_with(if address.is_ipv4() { "10." } else { "fd" })
        };
        Ok(Party {
            space: space.clone(),
            addresses: all
                .iter()
                .map(|address| address.network.ip())
                .filter(is_ours)
                .collect(),
            networks: networks.split(',').map(str::to_owned).collect(),
            attached: BTreeMap::new(),
        })
    }

    /// Records each address's network. `interfaces` is the JSON of `.NetworkSettings.Networks` from
    /// the runtime's `inspect` command.
    pub fn inspected(mut self, interfaces: &str) -> Result<Party> {
        let interfaces: BTreeMap<String, Value> = serde_json::from_str(interfaces)?;
        for network in &self.networks {
            let name = network.trim_end_matches(":internal");
            let interface = interfaces.get(name).context(name.to_owned())?;
            for key in ["IPAddress", "GlobalIPv6Address"] {
                if let Some(Ok(address)) = interface[key].as_str().map(str::parse) {
                    self.attached.insert(address, network.clone());
                }
            }
        }
        Ok(self)
    }

    fn may_reach(&self, other: &Party, address: &IpAddr) -> bool {
        let is_shared = match other.attached.get(address) {
            Some(list) => list.split(',').any(|name| self.networks.contains(name)),
            None => !self.networks.is_disjoint(&other.networks),
        };
        is_shared && self.has_family_of(*address)
    }

    fn has_family_of(&self, address: IpAddr) -> bool {
        self.addresses
            .iter()
            .any(|own| own.is_ipv4() == address.is_ipv4())
    }
}

/// Sends one datagram from each party to each address of the others. Returns the cells that wrongly
/// pass, and those that wrongly fail.
pub fn wrong_cells(parties: &[Party]) -> Result<[Vec<Cell>; 2]> {
    let bind = |party: &Party| party.space.run(|| UdpSocket::bind("[::]:0"));
    let listeners = parties
        .iter()
        .map(bind)
        .collect::<std::io::Result<Vec<_>>>()?;
    let (mut expected, mut arrived) = (BTreeSet::new(), BTreeSet::new());
    for from in parties {
        let socket = bind(from)?;
        for (to, listener) in parties
            .iter()
            .zip(&listeners)
            .filter(|(to, _)| to.addresses != from.addresses)
        {
            for address in to
                .addresses
                .iter()
                .filter(|address| from.has_family_of(**address))
            {
                let cell: Cell = (from.space.name().to_owned(), *address);
                socket
                    .send_to(
                        &serde_json::to_vec(&cell)?,
                        (*address, listener.local_addr()?.port()),
                    )
                    .with_context(|| format!("{cell:?}"))?;
                expected.extend(from.may_reach(to, address).then_some(cell));
            }
        }
    }
    thread::sleep(SILENCE);
    let mut buffer = [0; 200];
    for listener in listeners {
        listener.set_nonblocking(true)?;
        while let Ok(length) = listener.recv(&mut buffer) {
            arrived.insert(serde_json::from_slice(&buffer[..length])?);
        }
    }
    Ok([&arrived - &expected, &expected - &arrived].map(Vec::from_iter))
}

/// No forbidden datagram arrives from now on, and the first attempt of each allowed connection
/// succeeds.
pub fn expect_matrix(parties: &[Party]) -> Result {
    let expect_no_leak = || {
        let [leaks, _] = wrong_cells(parties)?;
        ensure!(leaks.is_empty(), "{leaks:?} arrive: {parties:?}");
        Ok(())
    };
    expect_no_leak()?;
    for to in parties {
        let echo = TcpEcho::start(&to.space, "[::]:0".parse()?)?;
        for from in parties {
            for address in to
                .addresses
                .iter()
                .filter(|address| from.may_reach(to, address))
            {
                let exchanged = exchange(
                    &from.space,
                    (*address, echo.address().port()).into(),
                    b"hello",
                )
                .with_context(|| format!("{from:?} to {to:?}"))?;
                ensure!(
                    from.addresses.contains(&exchanged.seen.ip().to_canonical()),
                    "{exchanged:?}"
                );
            }
        }
    }
    expect_no_leak()
}

/// The same after a change that does not wait for the daemons.
pub fn wait_for_matrix(parties: &[Party]) -> Result {
    wait::until(wait::TIMEOUT, "the matrix", || {
        let [leaks, losses] = wrong_cells(parties)?;
        ensure!(
            leaks.is_empty() && losses.is_empty(),
            "{leaks:?} arrive, and {losses:?} do not: {parties:?}"
        );
        Ok(())
    })?;
    expect_matrix(parties)
}

#[derive(Debug)]
pub struct Container {
    pub pod: Pod,
    /// By the value of `HEDDLE_NETWORKS`: the name of the interface, and its addresses.
    pub interfaces: BTreeMap<String, (String, Vec<IpNetwork>)>,
}

impl Container {
    pub fn space(&self) -> &Space {
        self.pod.space()
    }

    /// Those of the interface whose networks are sorted first.
    pub fn addresses(&self) -> Vec<IpAddr> {
        self.interfaces
            .values()
            .take(1)
            .flat_map(|(_, addresses)| addresses)
            .map(IpNetwork::ip)
            .collect()
    }

    pub fn ipv4(&self) -> IpAddr {
        self.addresses()[0]
    }

    pub fn gateways(&self) -> Vec<IpAddr> {
        let addresses = self
            .interfaces
            .values()
            .take(1)
            .flat_map(|(_, addresses)| addresses);
        addresses
            .filter_map(|address| address.iter().nth(1))
            .collect()
    }

    pub fn wait_for_answer(&self, name: &str, expected: &[IpAddr]) -> Result {
        wait::until(wait::TIMEOUT, name, || {
            let found = self.resolve(name)?;
            ensure!(found == expected, "{found:?} in {}", self.pod.name());
            Ok(())
        })
    }

    /// A young daemon responds with SERVFAIL to unknown names.
    pub fn expect_failure(&self, name: &str, code: &str) -> Result {
        wait::until(wait::TIMEOUT, name, || {
            ensure_fails_with(self.resolve(name), code)
        })
    }

    pub fn resolve(&self, name: &str) -> Result<Vec<IpAddr>> {
        Client::new(self.space(), self.gateways()[0])?.resolve(&format!("{name}."))
    }

    pub fn cnitool(&self, verb: &str, interface: &str) -> Command {
        let mut command = self.pod.cnitool(verb, "heddle");
        command.env("CNI_IFNAME", interface);
        command
    }
}

/// By the name of the namespace. The name of the container is its part after the last hyphen.
#[derive(Debug, Default)]
pub struct Containers(BTreeMap<String, Container>);

impl Containers {
    /// `shop` and `blog`, each with `web` on one node and `db` on the other, and a container of the
    /// default network on both.
    pub fn of_two_projects(one: &Member, other: &Member) -> Result<Containers> {
        let mut all = Containers::default();
        for network in ["heddle", "shop", "blog"] {
            let names = if network == "heddle" {
                ["near", "far"]
            } else {
                ["web", "db"]
            };
            for (member, name) in [one, other].into_iter().zip(names) {
                all.connect(member, &format!("{network}-{name}"), network)?;
            }
        }
        Ok(all)
    }

    /// Adds an interface, and the container if it is new.
    pub fn connect(&mut self, member: &Member, name: &str, networks: &str) -> Result {
        self.connect_with(member, name, networks, "", "{}")
    }

    /// With further `CNI_ARGS`, each after a semicolon, and with capability arguments.
    pub fn connect_with(
        &mut self,
        member: &Member,
        name: &str,
        networks: &str,
        args: &str,
        capabilities: &str,
    ) -> Result {
        if !self.0.contains_key(name) {
            let pod = member.node.pod(name)?;
            // As on Red Hat's systems, whose containers inherit it.
            pod.run(|| netlink::sysctl::set("net/ipv4/conf/all/rp_filter", "1"))?;
            self.0.insert(
                name.to_owned(),
                Container {
                    pod,
                    interfaces: BTreeMap::new(),
                },
            );
        }
        let container = self.0.get_mut(name).context("container")?;
        let mut candidates = (0..).map(|number| format!("eth{number}"));
        let interface = candidates
            .find(|new| container.interfaces.values().all(|(old, _)| old != new))
            .context("name")?;
        let short = name.rsplit('-').next().unwrap_or(name);
        let args = format!("IgnoreUnknown=1;K8S_POD_NAME={short};HEDDLE_NETWORKS={networks}{args}");
        let result: Value = serde_json::from_str(
            &container
                .cnitool("add", &interface)
                .env("CNI_ARGS", args)
                .env("CAP_ARGS", capabilities)
                .ok()?,
        )?;
        let addresses = result["ips"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|ip| ip["address"].as_str()?.parse().ok());
        container
            .interfaces
            .insert(networks.to_owned(), (interface, addresses.collect()));
        Ok(())
    }

    /// Returns the argument that requests the released addresses.
    pub fn disconnect(&mut self, name: &str, networks: &str) -> Result<String> {
        let container = self.0.get_mut(name).context("container")?;
        let (interface, addresses) = container.interfaces.remove(networks).context("interface")?;
        container.cnitool("del", &interface).ok()?;
        Ok(format!(";IP={},{}", addresses[0].ip(), addresses[1].ip()))
    }

    pub fn networks_of(&self, name: &str) -> Vec<String> {
        self.0
            .get(name)
            .into_iter()
            .flat_map(|container| container.interfaces.keys().cloned())
            .collect()
    }

    pub fn parties(&self) -> Result<Vec<Party>> {
        self.0
            .iter()
            .map(|(name, container)| {
                let mut party = Party::new(container.space(), &self.networks_of(name).join(","))?;
                for (networks, (_, addresses)) in &container.interfaces {
                    let attached = addresses.iter().map(|it| (it.ip(), networks.clone()));
                    party.attached.extend(attached);
                }
                Ok(party)
            })
            .collect()
    }

    pub fn expect_matrix(&self) -> Result {
        expect_matrix(&self.parties()?)
    }

    pub fn wait_for_matrix(&self) -> Result {
        wait_for_matrix(&self.parties()?)
    }
}

impl Index<&str> for Containers {
    type Output = Container;

    fn index(&self, name: &str) -> &Container {
        &self.0[name]
    }
}

//! The machines of a scenario together with the model: what the operator and the users expect of
//! them.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::ensure;
use ipnetwork::IpNetwork;
use lab::overlay::{Machine, Member, Place};
use lab::{Fabric, Random, Result, wait};

use super::container::{Container, DEFAULT_NETWORK, Spec};
use super::evidence;
use lab::releases::Programs;

/// The time for any state that a scenario expects. It only ends one that has failed, while several
/// others run beside it.
pub const TIMEOUT: Duration = Duration::from_secs(120);
pub const STATE_DIR: &str = "/var/lib/heddle";

#[derive(Debug)]
pub struct World {
    pub fabric: Fabric,
    pub hosts: Vec<Host>,
    /// The hosts that are no longer part of the model, since the last healing.
    pub departed: Vec<(Machine, Departure)>,
    /// Whether a host has lost its gossip state since the last healing. A second one could be the
    /// second of three electors.
    pub has_lost_state: bool,
    /// Whether a host has moved since the last healing. If all move at once, the operator has to
    /// tell them.
    pub has_moved: bool,
    pub is_partitioned: bool,
    pub random: Random,
    pub journal: String,
    start: Instant,
    /// The last numbers that were used.
    last_host: u8,
    last_address: u8,
    last_container: usize,
}

#[derive(Debug)]
pub struct Host {
    pub machine: Machine,
    pub standing: Standing,
    /// Its pod CIDRs at the last healing; empty if it may get others.
    pub cidrs: Vec<IpNetwork>,
    pub containers: Vec<Container>,
    /// The containers that the runtime starts again after a boot, without DEL.
    pub to_restart: Vec<Spec>,
    /// By `heddle names add`.
    pub added_names: BTreeSet<(String, IpAddr)>,
    /// Whether the file with these names is damaged. The operator has a backup.
    pub has_damaged_names: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The host has no configuration: it needs `heddle join`.
    Outside,
    /// It has one, but may still wait for its peers.
    Joining,
    /// It has lost its gossip state, and may need `heddle join` again.
    Amnesic,
    /// It was ready at the last healing, and has lost nothing since.
    Settled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// The host has left, or its disk is erased. The operator forgets it if it is still listed.
    Erased,
    /// The operator forgets it, and then it boots again.
    Dead,
    /// It keeps running, and `heddle forget --stolen` has not succeeded yet.
    Stolen,
    /// That command has succeeded.
    LockedOut,
}

impl Host {
    pub fn new(machine: Machine) -> Host {
        Host {
            machine,
            standing: Standing::Outside,
            cidrs: Vec::new(),
            containers: Vec::new(),
            to_restart: Vec::new(),
            added_names: BTreeSet::new(),
            has_damaged_names: false,
        }
    }

    pub fn name(&self) -> String {
        self.machine.name().to_owned()
    }

    pub fn member(&self) -> Result<&Member> {
        self.machine.member()
    }

    /// Runs `heddle` with these arguments, and returns its output.
    pub fn heddle(&self, words: &str) -> Result<String> {
        self.member()?.heddle(words).ok()
    }

    pub fn is_settled(&self) -> bool {
        self.standing == Standing::Settled
    }

    /// Whether it has to accept containers and commands, whatever the state of its peers.
    pub fn is_working(&self) -> bool {
        self.is_settled() && self.machine.has_daemon()
    }

    /// Starts the daemon, and waits until it answers.
    pub fn start_daemon(&mut self) -> Result {
        self.machine.member_mut()?.start()?;
        self.wait_for_daemon()
    }

    pub fn wait_for_daemon(&self) -> Result {
        let member = self.member()?;
        wait::until(TIMEOUT, "answer of the daemon", || member.status()).map(drop)
    }
}

impl World {
    /// Two switches without hosts.
    pub fn new(seed: u64) -> Result<World> {
        let fabric = Fabric::new()?;
        fabric.switch(1)?;
        fabric.switch(2)?;
        Ok(World {
            fabric,
            hosts: Vec::new(),
            departed: Vec::new(),
            has_lost_state: false,
            has_moved: false,
            is_partitioned: false,
            random: Random::new(seed),
            journal: String::new(),
            start: Instant::now(),
            last_host: 0,
            last_address: 10,
            last_container: 0,
        })
    }

    /// Plays a scenario. Its error names the directory with the [`evidence`].
    pub fn run(mut self, name: &str, scenario: impl FnOnce(&mut World) -> Result) -> Result {
        let Err(error) = scenario(&mut self) else {
            return Ok(());
        };
        self.note(format!("FAILED: {error:#}"));
        let directory = evidence::save(&self, name)?;
        Err(error.context(format!("see {}", directory.display())))
    }

    /// Prints a line and adds it to the journal, with the time of the daemons' logs.
    pub fn note(&mut self, text: impl Display) {
        let clock = jiff::Timestamp::now().strftime("%H:%M:%S%.3f");
        let seconds = self.start.elapsed().as_secs();
        let line = format!("{clock} {seconds:4} s  {text}\n");
        print!("{line}");
        self.journal += &line;
    }

    /// One host runs `heddle init`, and the others `heddle join`.
    pub fn found(&mut self, count: usize, programs: &Programs) -> Result {
        let first = self.add_host(programs)?;
        self.note("n1 runs init");
        self.hosts[first].machine.member_mut()?.init("")?;
        self.hosts[first].standing = Standing::Settled;
        for _ in 1..count {
            let index = self.add_host(programs)?;
            wait::until(TIMEOUT, "join", || self.join(index, first))?;
        }
        Ok(())
    }

    /// Boots a new machine with these programs, and returns its index.
    pub fn add_host(&mut self, programs: &Programs) -> Result<usize> {
        let place = self.unused_place();
        let mut machine = self.new_machine(place);
        machine.boot()?;
        if programs.heddle != Programs::current()?.heddle {
            programs.install(machine.member()?)?;
        }
        self.hosts.push(Host::new(machine));
        Ok(self.hosts.len() - 1)
    }

    /// With a name that no other machine has had.
    pub fn new_machine(&mut self, place: Place) -> Machine {
        self.last_host += 1;
        Machine::new(&self.fabric, &format!("n{}", self.last_host), place)
    }

    pub fn unused_place(&mut self) -> Place {
        self.last_address += 1;
        Place {
            switch: 1 + self.random.below(2) as u8,
            number: self.last_address,
        }
    }

    /// Runs `heddle join` with a new token of `issuer`, and starts the daemon as the service
    /// manager would.
    pub fn join(&mut self, index: usize, issuer: usize) -> Result {
        let command = self.hosts[index]
            .member()?
            .join_command(self.hosts[issuer].member()?)?;
        let host = &mut self.hosts[index];
        let output = host.heddle(&command)?;
        host.standing = Standing::Joining;
        if output.contains("run `heddle daemon`") {
            host.machine.release_daemon()?;
            host.start_daemon()?;
        }
        let text = format!(
            "{} has joined at {:?} with a token of {}",
            host.name(),
            host.machine.place(),
            self.hosts[issuer].name()
        );
        self.note(text);
        Ok(())
    }

    /// The index of a random host that `is_suitable` accepts.
    pub fn pick(&mut self, is_suitable: impl Fn(&Host) -> bool) -> Option<usize> {
        let indexes = 0..self.hosts.len();
        let suitable = indexes.filter(|index| is_suitable(&self.hosts[*index]));
        self.random.choose(suitable)
    }

    pub fn containers(&self) -> impl Iterator<Item = &Container> {
        self.hosts.iter().flat_map(|host| &host.containers)
    }

    /// A container in the default network, without a published port.
    pub fn new_spec(&mut self, name: &'static str) -> Spec {
        self.last_container += 1;
        Spec {
            id: format!("c{}", self.last_container),
            name,
            networks: DEFAULT_NETWORK,
            published_port: None,
        }
    }

    /// Starts a container, with as many attempts as a runtime makes.
    pub fn start_container(&mut self, index: usize, spec: &Spec) -> Result {
        let host = &self.hosts[index];
        let what = format!("start of {} on {}", spec.id, host.name());
        let member = host.member()?;
        let container = wait::until(TIMEOUT, &what, || Container::start(member, spec))?;
        self.adopt(index, container)
    }

    /// Adds a started container to the model. Fails if one of its addresses has another owner, in
    /// whatever state the cluster is.
    pub fn adopt(&mut self, index: usize, container: Container) -> Result {
        let name = self.hosts[index].name();
        self.note(format!(
            "{name} has started {:?} at {:?}",
            container.spec, container.addresses
        ));
        for address in &container.addresses {
            for other in self.containers() {
                let id = &other.spec.id;
                ensure!(!other.addresses.contains(address), "{id} has {address} too");
            }
            for other in self.hosts.iter().filter(|other| other.name() != name) {
                let is_owner = other.cidrs.iter().any(|cidr| cidr.contains(*address));
                ensure!(!is_owner, "{address} belongs to {}", other.name());
            }
        }
        self.hosts[index].containers.push(container);
        Ok(())
    }
}

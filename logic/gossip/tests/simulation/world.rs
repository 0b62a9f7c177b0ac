//! Discrete-event simulation of a cluster: nodes with disks and clocks, and a network with loss,
//! delay, duplication and partitions. Deterministic for a given seed.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BinaryHeap};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use gossip::limits::SEAL_OVERHEAD;
use gossip::seal::Opened;
use gossip::wire::{ListMessage, Message};
use gossip::{
    ClaimState, Input, Key, Machine, Output, PersistentState, PublicKey, Reach, Settings,
    StateWriter, Time,
};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};

/// Simulated time in µs since the start.
pub type Instant = u64;

pub const SECOND: Instant = 1_000_000;

/// Wall clock time at the start, in µs since the epoch.
const EPOCH: i64 = 1_790_000_000_000_000;
pub const PORT: u16 = 6784;

/// Properties of the network within a partition.
#[derive(Clone, Copy)]
pub struct Network {
    pub loss: f64,
    pub repeat: f64,
    /// Maximum delay. Each datagram has a random one, so they can be reordered.
    pub delay: Instant,
}

impl Network {
    pub const GOOD: Self = Self {
        loss: 0.0,
        repeat: 0.0,
        delay: 1_000,
    };
}

/// A host with its disk; its node may be stopped.
pub struct Host {
    pub name: String,
    /// Where other hosts see it. For a hidden host, that is a mapping of its router.
    pub address: SocketAddr,
    /// Its address behind a router, if it has one.
    pub private: Option<IpAddr>,
    pub is_hidden: bool,
    /// Whether the host is configured to let grants expire. Takes effect at its next start.
    pub has_expiry: bool,
    /// When a hidden host last sent to each address. Its router passes only the answers.
    pub dialed: BTreeMap<SocketAddr, Instant>,
    pub machine: Option<Machine>,
    pub disk: Option<PersistentState>,
    /// Public key of the last process.
    pub key: PublicKey,
    pub disk_full: bool,
    writer: StateWriter,
    /// Rate of its clocks relative to simulated time.
    pub rate: f64,
    /// Error of its wall clock in µs.
    pub offset: i64,
    started: Instant,
    /// The process is suspended until then.
    pub stopped_until: Instant,
    /// Number of its network partition.
    pub side: u32,
    /// Crash while the next outputs are carried out.
    pub crash_soon: bool,
    pub sent_bytes: u64,
    pub sent_datagrams: u64,
    tick_at: Instant,
}

enum Event {
    Deliver {
        to: usize,
        sender: usize,
        from: SocketAddr,
        datagram: Rc<Opened>,
    },
    Tick {
        host: usize,
    },
}

struct Queued {
    at: Instant,
    number: u64,
    event: Event,
}

impl Host {
    /// Writes pending state unless the disk is full.
    pub fn write(&mut self) {
        if let Some(state) = self.writer.begin() {
            if !self.disk_full {
                self.disk = Some(state.clone());
            }
            self.writer
                .finish(&if self.disk_full { Err(()) } else { Ok(()) });
        }
    }
}

impl PartialEq for Queued {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}
impl Eq for Queued {}
impl PartialOrd for Queued {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Queued {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

/// Configuration of all nodes.
#[derive(Clone)]
pub struct Cluster {
    pub electors: usize,
    pub slots: u32,
    pub quarantine: Duration,
}

pub struct World {
    pub now: Instant,
    pub rng: SmallRng,
    pub hosts: Vec<Host>,
    pub network: Network,
    pub cluster: Cluster,
    queue: BinaryHeap<Reverse<Queued>>,
    numbered: u64,
    pub events: u64,
    /// Whether to check the invariants after every event.
    pub checked: bool,
    pub has_automatic_electors: bool,
    pub grace: Duration,
    pub keeps_slots: bool,
}

pub fn address(host: usize) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::from(0x0a00_0001 + host as u32)), PORT)
}

impl World {
    pub fn new(seed: u64, hosts: usize, cluster: Cluster) -> Self {
        let host = |n: usize| Host {
            name: format!("node-{n}"),
            address: address(n),
            private: None,
            is_hidden: false,
            has_expiry: false,
            dialed: BTreeMap::new(),
            machine: None,
            disk: None,
            key: PublicKey::default(),
            disk_full: false,
            writer: StateWriter::default(),
            rate: 1.0,
            offset: 0,
            started: 0,
            stopped_until: 0,
            side: 0,
            crash_soon: false,
            sent_bytes: 0,
            sent_datagrams: 0,
            tick_at: Instant::MAX,
        };
        Self {
            now: 0,
            rng: SmallRng::seed_from_u64(seed),
            hosts: (0..hosts).map(host).collect(),
            network: Network::GOOD,
            cluster,
            queue: BinaryHeap::new(),
            numbered: 0,
            events: 0,
            checked: true,
            has_automatic_electors: false,
            grace: Duration::from_secs(300),
            keeps_slots: false,
        }
    }

    pub fn time(&self, host: usize) -> Time {
        let host = &self.hosts[host];
        let monotonic = ((self.now - host.started) as f64 * host.rate) as u64;
        let wall = EPOCH + (self.now as f64 * host.rate) as i64 + host.offset;
        Time {
            monotonic: Duration::from_micros(monotonic),
            wall: Duration::from_micros(wall as u64),
        }
    }

    /// Starts the node with the state on its disk.
    pub fn start(&mut self, number: usize) {
        let host = &self.hosts[number];
        let settings = Settings {
            name: self.hosts[number].name.clone(),
            listen_port: PORT,
            endpoints: vec![host.private.unwrap_or(host.address.ip())],
            reach: if host.private.is_some() {
                Reach::Hidden
            } else {
                Reach::Local
            },
            discovers_address: host.private.is_some() && !host.is_hidden,
            has_automatic_electors: self.has_automatic_electors,
            grace: self.grace,
            vtep_mac: [2, 0, 0, 0, (number >> 8) as u8, number as u8],
            pod_cidrs: Vec::new(),
            tunnel_keys: None,
            is_trusting: false,
            electors: (0..self.cluster.electors).map(address).collect(),
            written_electors: Vec::new(),
            cluster: "simulation".into(),
            keys: vec![Key::from_secret(b"not used to encrypt")],
            slots: self.cluster.slots,
            quarantine: self.cluster.quarantine,
            keeps_slots: self.keeps_slots && !host.has_expiry,
            seed: std::array::from_fn(|_| self.rng.next_u32() as u8),
        };
        let host = &mut self.hosts[number];
        host.started = self.now;
        host.crash_soon = false;
        host.stopped_until = 0;
        host.writer = StateWriter::new(host.disk.as_ref());
        let (machine, outputs) = Machine::new(settings, host.disk.clone(), self.time(number));
        self.hosts[number].key = machine.private_key().public();
        self.hosts[number].machine = Some(machine);
        // A node cannot be installed on a full disk.
        let host = &mut self.hosts[number];
        host.disk_full &= host.disk.is_some();
        self.carry_out(number, outputs);
    }

    /// Kills the process. The disk is kept, and state that waits for a full disk is lost.
    pub fn crash(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        host.machine = None;
        host.writer = StateWriter::new(host.disk.as_ref());
        host.tick_at = Instant::MAX;
    }

    pub fn input(&mut self, number: usize, input: Input) {
        let now = self.time(number);
        if let Some(machine) = &mut self.hosts[number].machine {
            let outputs = machine.handle(input, now);
            self.carry_out(number, outputs);
        }
    }

    /// Delivers a payload as if `sender` had sent it.
    pub fn inject(&mut self, number: usize, sender: usize, payload: &[u8]) {
        let now = self.time(number);
        let from = self.hosts[sender].address;
        let datagram = self.datagram(sender, payload.to_vec());
        if let Some(machine) = &mut self.hosts[number].machine {
            let outputs = machine.receive(from, datagram, now);
            self.carry_out(number, outputs);
        }
    }

    /// Carries out the outputs in order. With `crash_soon`, the host crashes at a random position.
    fn carry_out(&mut self, number: usize, outputs: Vec<Output>) {
        let crash = self.hosts[number]
            .crash_soon
            .then(|| self.rng.random_range(0..=outputs.len()));
        for (n, output) in outputs.into_iter().enumerate() {
            if crash == Some(n) {
                break;
            }
            let host = &mut self.hosts[number];
            match output {
                Output::Send {
                    to,
                    bytes,
                    requires_store,
                    ..
                } => {
                    if host.writer.may_send(requires_store) {
                        self.send(number, to, bytes);
                    }
                }
                Output::Store(stored) => {
                    check_grants(&stored);
                    host.writer.set(stored);
                    host.write();
                }
                Output::Changed => {}
            }
        }
        if crash.is_some() {
            self.crash(number);
            return;
        }
        self.schedule(number);
        if self.checked {
            self.check(number);
        }
    }

    fn send(&mut self, number: usize, to: SocketAddr, bytes: Vec<u8>) {
        if self.checked {
            self.check_written(number, &bytes);
        }
        let host = &mut self.hosts[number];
        host.sent_bytes += (bytes.len() + SEAL_OVERHEAD + host.name.len()) as u64;
        host.sent_datagrams += 1;
        let Some((to, from)) = self.route(number, to) else {
            return;
        };
        let datagram = Rc::new(self.datagram(number, bytes));
        let copies = if self.network.repeat > 0.0 && self.rng.random_bool(self.network.repeat) {
            3
        } else {
            1
        };
        for copy in 0..copies {
            if self.network.loss > 0.0 && self.rng.random_bool(self.network.loss) {
                continue;
            }
            // A duplicate may arrive much later.
            let longest = if copy > 0 {
                self.network.delay * 20
            } else {
                self.network.delay
            };
            let at = self.now + self.rng.random_range(100..=longest.max(100));
            let datagram = Rc::clone(&datagram);
            self.queue(
                at,
                Event::Deliver {
                    to,
                    sender: number,
                    from,
                    datagram,
                },
            );
        }
    }

    /// A datagram from the host as its receiver decrypts it.
    fn datagram(&self, number: usize, payload: Vec<u8>) -> Opened {
        let host = &self.hosts[number];
        Opened {
            sender: host.name.clone(),
            session: host.machine.as_ref().map_or(0, Machine::session),
            key: host.key,
            payload,
        }
    }

    fn queue(&mut self, at: Instant, event: Event) {
        self.numbered += 1;
        self.queue.push(Reverse(Queued {
            at,
            number: self.numbered,
            event,
        }));
    }

    fn schedule(&mut self, number: usize) {
        let host = &self.hosts[number];
        let Some(machine) = &host.machine else { return };
        let due = machine.next_tick().as_micros() as f64 / host.rate;
        let at = host
            .started
            .saturating_add(due.ceil() as u64)
            .max(self.now + 1);
        if at < host.tick_at {
            self.hosts[number].tick_at = at;
            self.queue(at, Event::Tick { host: number });
        }
    }

    /// Runs until `deadline` or until `until` returns true; returns whether it did.
    pub fn run(&mut self, deadline: Instant, mut until: impl FnMut(&Self) -> bool) -> bool {
        while let Some(Reverse(next)) = self.queue.peek() {
            if next.at > deadline {
                break;
            }
            let Some(Reverse(queued)) = self.queue.pop() else {
                break;
            };
            self.now = queued.at;
            self.events += 1;
            self.dispatch(queued.event);
            if until(self) {
                return true;
            }
        }
        self.now = self.now.max(deadline);
        false
    }

    fn dispatch(&mut self, event: Event) {
        let number = match &event {
            Event::Deliver { to, .. } => *to,
            Event::Tick { host } => *host,
        };
        if self.hosts[number].machine.is_some() && self.hosts[number].stopped_until > self.now {
            let at = self.hosts[number].stopped_until;
            if matches!(event, Event::Tick { .. }) {
                self.hosts[number].tick_at = at;
            }
            self.queue(at, event);
            return;
        }
        match event {
            Event::Tick { host } => {
                // Ignore the tick if it was rescheduled.
                if self.hosts[host].tick_at <= self.now {
                    self.hosts[host].tick_at = Instant::MAX;
                    self.input(host, Input::Tick);
                }
            }
            Event::Deliver {
                to,
                sender,
                from,
                datagram,
            } => {
                if self.hosts[sender].side == self.hosts[to].side {
                    let now = self.time(to);
                    if let Some(machine) = &mut self.hosts[to].machine {
                        let outputs = machine.receive(from, Rc::unwrap_or_clone(datagram), now);
                        self.carry_out(to, outputs);
                    }
                }
            }
        }
    }

    /// The slot of which the node may assign addresses now.
    pub fn assigns_from(&self, number: usize) -> Option<u32> {
        let machine = self.hosts[number].machine.as_ref()?;
        // The state is as of the last event; `may_assign_addresses` considers the current time.
        let slot = match machine.claim() {
            ClaimState::Held { slot } | ClaimState::Fenced { slot, .. } => slot,
            _ => return None,
        };
        let may = machine.may_assign_addresses(self.time(number))
            && self.hosts[number].writer.is_claim_stored();
        may.then_some(slot)
    }

    /// Checks that no two nodes may assign addresses of the same slot. Only the node that processed
    /// the last event can have started to.
    fn check(&self, number: usize) {
        let Some(slot) = self.assigns_from(number) else {
            return;
        };
        let written = self.hosts[number].disk.as_ref().and_then(|disk| disk.claim);
        assert_eq!(
            written.map(|claim| claim.slot),
            Some(slot),
            "the claim is not on disk"
        );
        // A forced list has no effect on a node before that node hears of it.
        let list = |host: usize| {
            self.hosts[host]
                .machine
                .as_ref()
                .unwrap()
                .electors(self.time(host))
                .list
        };
        let other = (0..self.hosts.len())
            .filter(|other| *other != number && self.assigns_from(*other) == Some(slot))
            .find(|other| list(*other).has_same_origin(&list(number)));
        assert!(
            other.is_none(),
            "slot {slot}: both {number} and {other:?} may assign its addresses, at {} µs",
            self.now
        );
    }
}

impl World {
    /// Checks that grants, attempts and the handover are on disk before they are sent.
    fn check_written(&self, number: usize, bytes: &[u8]) {
        let (Ok(message), Some(disk)) = (Message::decode(bytes), &self.hosts[number].disk) else {
            panic!("malformed message, or sent before any state was stored");
        };
        if let Message::List(ListMessage::Answer { number, .. }) = message {
            let election = &disk.election;
            assert_eq!((election.list.number, election.serves), (number, number));
        }
        match message {
            Message::Answer { of, granted: true }
            | Message::List(ListMessage::Answer {
                of, granted: true, ..
            }) => assert!(disk.grants.iter().any(|grant| {
                (grant.slot, &grant.owner, grant.instance) == (of.slot, &of.owner, of.instance)
                    && grant.attempt == of.attempt
            })),
            Message::Claim(claim) | Message::List(ListMessage::Claim { claim, .. }) => {
                assert!(disk.last_attempt >= claim.attempt);
            }
            _ => {}
        }
    }
}

/// Checks that an elector grants each slot to one owner, and each owner one slot. A handover can
/// leave contested slots.
fn check_grants(stored: &PersistentState) {
    for (n, grant) in stored.grants.iter().enumerate() {
        for other in &stored.grants[n + 1..] {
            assert!(grant.slot != other.slot || stored.election.serves > 0);
            assert_ne!(
                (&grant.owner, grant.instance),
                (&other.owner, other.instance)
            );
        }
    }
}

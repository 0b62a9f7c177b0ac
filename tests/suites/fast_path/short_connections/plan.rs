//! The random plan that a seed generates: the pairs, their scripts, and the events.
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use lab::Random;
use lab::overlay::NODES;

use super::rules::{Rule, Verdict};
use super::script::{Action, Course, Opening, Route, Slot};

const PAIRS: u16 = 6;
const FIRST_PORT: u16 = 10_000;
const PORTS_PER_PAIR: u16 = 10;
/// The number of port ranges. Seeds that differ by this number use the same ports.
const PORT_RANGES: u64 = 200;
/// The slots whose connections stay open across the events. The connections in slots 0 and 1 resume
/// in the second-to-last step, and those in slots 2 and 3 in the last step.
const HELD_SLOTS: [Slot; 4] = [0, 1, 2, 3];
/// With every fiftieth seed, the daemons are killed and stay down for this long.
const LONG_OUTAGE: Duration = Duration::from_secs(35);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mode {
    /// Nodes bridge the traffic between their pods.
    Static,
    /// Nodes route the traffic between their pods, and enforce NetworkPolicies.
    Kubernetes,
}

/// A pod or an outside host. The pods are named after the path that leads to them from `Local`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    Local,
    Neighbour,
    Direct,
    Far,
    Outside,
}

impl Host {
    pub const PODS: [Self; 4] = [Self::Local, Self::Neighbour, Self::Direct, Self::Far];

    /// The index of the node through which the host's connections enter the cluster.
    pub fn node(self) -> usize {
        match self {
            Self::Local | Self::Neighbour | Self::Outside => 0,
            Self::Direct => 1,
            Self::Far => 2,
        }
    }

    /// `family` is 0 for IPv4 and 1 for IPv6.
    pub fn address(self, family: usize) -> IpAddr {
        let addresses = match self {
            Self::Local => ["10.32.1.2", "fd32:0:0:1::2"],
            Self::Neighbour => ["10.32.1.3", "fd32:0:0:1::3"],
            Self::Direct => ["10.32.2.2", "fd32:0:0:2::2"],
            Self::Far => ["10.32.3.2", "fd32:0:0:3::2"],
            Self::Outside => ["192.0.2.99", "fd00:2::99"],
        };
        addresses[family].parse().unwrap()
    }
}

#[derive(Debug)]
pub struct Pair {
    pub client: Host,
    pub server: Host,
    /// Replaces `server` behind the Service after [`Event::MoveEndpoints`].
    pub second_endpoint: Host,
    pub family: usize,
    /// The server's port. The slots use the next higher ports as their client ports.
    pub port: u16,
    pub routes: Vec<Route>,
    pub is_service_masqueraded: bool,
}

impl Pair {
    fn draw(random: &mut Random, port: u16) -> Self {
        let mut pods = random.shuffled(Host::PODS);
        if random.one_in(4) {
            pods[usize::from(!random.one_in(3))] = Host::Outside;
        }
        let (client, server) = (pods[0], pods[1]);
        let mut routes = match (client, server) {
            (Host::Outside, _) => vec![Route::Service],
            (_, Host::Outside) => random.shuffled([Route::Direct, Route::Service]),
            _ => random.shuffled([Route::Direct, Route::Service, Route::Reverse]),
        };
        routes.truncate(1 + random.below(3));
        Self {
            client,
            server,
            second_endpoint: pods[2],
            family: random.below(2),
            port,
            routes,
            is_service_masqueraded: client == Host::Outside || random.one_in(4),
        }
    }

    pub fn client_port(&self, slot: Slot) -> u16 {
        self.port + 1 + slot
    }

    pub fn source(&self, route: Route) -> Host {
        match route {
            Route::Direct | Route::Service => self.client,
            Route::Reverse => self.server,
        }
    }

    pub fn destination(&self, route: Route) -> SocketAddr {
        let service = match self.client {
            Host::Outside => NODES[0].1[self.family],
            _ => ["10.96.0.1", "fd96::1"][self.family],
        };
        match route {
            Route::Direct => (self.server.address(self.family), self.port).into(),
            Route::Service => SocketAddr::new(service.parse().unwrap(), self.port),
            Route::Reverse => (self.client.address(self.family), self.client_port(0)).into(),
        }
    }

    fn bursts(&self, count: usize) -> Vec<Action> {
        let bursts = self.routes.iter().map(|route| Action::Burst(*route));
        bursts.collect::<Vec<_>>().repeat(count)
    }

    /// Picks a route for a slot. Slot 0 always connects in the same direction as the pair's first
    /// route. Only slot 0 can use [`Route::Reverse`], because the client listens only on that
    /// slot's port.
    fn draw_route(&self, random: &mut Random, slot: Slot) -> Option<Route> {
        if slot == 0 && self.routes[0] == Route::Reverse {
            return Some(Route::Reverse);
        }
        let routes = self.routes.iter().copied();
        random.choose(routes.filter(|route| *route != Route::Reverse))
    }

    /// Generates connections in both directions on the same ports. These must come before any other
    /// connection on those ports. Unless the previous connection ended with two FINs, conntrack
    /// treats a SYN in the other direction as invalid, even without the fast path.
    fn draw_turns(&self, random: &mut Random) -> Vec<Action> {
        let mut script = Vec::new();
        for route in random.shuffled(self.routes.clone()) {
            script.push(Action::Open(0, route, Opening::Normal));
            let operations = Course::draw_orderly(random).into_iter();
            script.extend(operations.map(|operation| Action::Use(0, operation)));
        }
        script
    }

    /// Generates `count` complete connections, which use the same ports one after the other.
    fn draw_connections(&self, random: &mut Random, count: usize) -> Vec<Action> {
        let mut script = Vec::new();
        for number in 0..count {
            if number % 3 == 0 {
                script.extend(self.bursts(1));
            }
            let opening = match random.below(16) {
                0 | 1 => Opening::ClosedPort,
                2 => Opening::HopLimitOne,
                _ => Opening::Normal,
            };
            script.push(Action::Open(
                0,
                self.draw_route(random, 0).unwrap(),
                opening,
            ));
            let course = Course::draw(random);
            let operations = course.beginning.into_iter().chain(course.rest);
            script.extend(operations.map(|operation| Action::Use(0, operation)));
        }
        script
    }

    /// Generates a short connection that loses its SYN or SYN-ACK. The retransmission distorts
    /// TCP's estimate of the round-trip time, which would affect how fast TCP recovers from another
    /// loss or from a reused port. So this connection has its own slot and loses no other packet.
    fn draw_lossy_handshake(&self, random: &mut Random) -> Vec<Action> {
        let slot = HELD_SLOTS.len() as Slot;
        let Some(route) = self.draw_route(random, slot) else {
            return Vec::new();
        };
        let opening = [Opening::LostSyn, Opening::LostSynAck][random.below(2)];
        let mut script = vec![Action::Open(slot, route, opening)];
        let operations = Course::short().into_iter();
        script.extend(operations.map(|operation| Action::Use(slot, operation)));
        script
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    Pause,
    Terminate,
    Kill,
}

#[derive(Clone, Debug)]
pub enum Event {
    /// Adds each rule on the node with the given index.
    Firewall(Vec<(usize, Rule)>),
    /// Isolates all pods in one direction, except for these ports.
    Policy(&'static str, Vec<u16>),
    MoveEndpoints,
    /// Lowers the MTU of the last hop to this host. Senders can only learn the new MTU from ICMP
    /// errors.
    SmallMtu(Host),
    Daemons(Outage, Vec<usize>),
    /// Resumes or starts the daemons that are down, and waits until they are ready.
    Recover,
    Wait(Duration),
}

#[derive(Default)]
pub struct Step {
    pub before: Vec<Event>,
    /// Events that run concurrently with the scripts, so they must not change any outcome.
    pub during: Vec<Event>,
    /// One script for each pair.
    pub scripts: Vec<Vec<Action>>,
    /// Whether the step's packets are counted in `burst_packets`. A counted step contains only
    /// bursts, and its pairs are already eligible for the fast path.
    pub is_counted: bool,
}

pub struct Plan {
    pub seed: u64,
    pub mode: Mode,
    pub pairs: Vec<Pair>,
    /// If set, the nodes have a default-drop firewall that allows new connections only to these
    /// ports.
    pub open_ports: Option<Vec<u16>>,
    pub steps: Vec<Step>,
}

impl Plan {
    pub fn draw(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let first_pair = (seed % PORT_RANGES) as u16 * PAIRS;
        let ports = (first_pair..first_pair + PAIRS).map(|pair| FIRST_PORT + pair * PORTS_PER_PAIR);
        let mut plan = Self {
            seed,
            mode: [Mode::Static, Mode::Kubernetes, Mode::Kubernetes][(seed % 3) as usize],
            pairs: ports.map(|port| Pair::draw(random, port)).collect(),
            open_ports: None,
            steps: Vec::new(),
        };
        if random.one_in(3) {
            plan.open_ports = Some(plan.used_ports());
        }
        plan.draw_quiet_steps(random);
        plan.draw_eventful_steps(random);
        plan
    }

    /// Adds the warm-up steps, followed by connections that run while the rules stay the same.
    fn draw_quiet_steps(&mut self, random: &mut Random) {
        let mut setup = Vec::new();
        if self.mode == Mode::Kubernetes && random.one_in(2) {
            setup.push(Event::Policy(draw_direction(random), self.used_ports()));
        }
        if random.one_in(2) {
            let host = random.choose(&self.pairs).unwrap().server;
            setup.push(Event::SmallMtu(host));
        }
        if random.one_in(4) {
            // The limit is low enough for the warm-up to reach it.
            let pair = random.choose(&self.pairs).unwrap();
            let limit = Rule::LimitNew(pair.port, 50 + random.below(60));
            setup.push(Event::Firewall(vec![(pair.client.node(), limit)]));
        }
        self.add_step(|pair| pair.bursts(3)).before = setup;
        self.add_step(|pair| pair.bursts(1)).is_counted = true;

        let replacement = draw_replacement(random);
        let is_replaced = random.one_in(4);
        let step = self.add_step(|pair| {
            if random.one_in(12) {
                return pair.draw_lossy_handshake(random);
            }
            [pair.draw_turns(random), pair.draw_connections(random, 6)].concat()
        });
        if is_replaced {
            step.during = replacement;
        }
    }

    /// Adds steps that open connections and resume them after events. When the first event occurs,
    /// the connections are idle and still young (less than a quarter of a second old).
    fn draw_eventful_steps(&mut self, random: &mut Random) {
        self.add_step(|pair| pair.bursts(2));
        let mut continuations = Vec::new();
        self.add_step(|pair| {
            let mut script = Vec::new();
            let mut later = [Vec::new(), Vec::new()];
            for slot in HELD_SLOTS {
                let Some(route) = pair.draw_route(random, slot) else {
                    continue;
                };
                let course = Course::draw(random);
                let in_slot = |operation| Action::Use(slot, operation);
                script.push(Action::Open(slot, route, Opening::Normal));
                script.extend(course.beginning.into_iter().map(in_slot));
                later[usize::from(slot / 2)].extend(course.rest.into_iter().map(in_slot));
            }
            continuations.push(later);
            script
        });
        for (number, (before, during)) in self.draw_events(random).into_iter().enumerate() {
            let mut continuations = continuations.iter();
            let step = self.add_step(|pair| {
                let continuation = continuations.next().unwrap()[number].clone();
                [continuation, pair.draw_connections(random, 2)].concat()
            });
            step.before = before;
            step.during = during;
        }
    }

    /// Picks the events for the last two steps. Each tuple holds the events before the step and
    /// those during it.
    fn draw_events(&self, random: &mut Random) -> [(Vec<Event>, Vec<Event>); 2] {
        let before = |events: &[Event]| (events.to_vec(), Vec::new());
        let during = |events: &[Event]| (Vec::new(), events.to_vec());
        let outage = draw_outage(random);
        if self.seed.is_multiple_of(50) {
            let kill = Event::Daemons(Outage::Kill, vec![0, 1, 2]);
            return [before(&[kill]), before(&[Event::Wait(LONG_OUTAGE)])];
        }
        let change = self.draw_change(random);
        match random.below(10) {
            0 | 1 => [before(&[outage]), before(&[Event::Recover])],
            2 => [
                before(&[outage, draw_wait(random, 1500)]),
                during(&[Event::Recover]),
            ],
            3 => [before(&[outage, Event::Recover]), before(&[])],
            4 => [during(&draw_replacement(random)), before(&[change])],
            5 => [before(&[outage]), before(&[self.draw_firewall(random)])],
            6 => [before(&[change]), during(&[outage])],
            _ => [before(&[change]), before(&[])],
        }
    }

    fn draw_change(&self, random: &mut Random) -> Event {
        match random.below(4) {
            0 => Event::MoveEndpoints,
            1 | 2 if self.mode == Mode::Kubernetes => {
                let mut ports = self.used_ports();
                ports.retain(|_| !random.one_in(3));
                // Add an unused port, because an empty list would allow all ports.
                ports.push(1);
                Event::Policy(draw_direction(random), ports)
            }
            _ => self.draw_firewall(random),
        }
    }

    /// Picks one firewall rule for every second pair.
    fn draw_firewall(&self, random: &mut Random) -> Event {
        let rules = self.pairs.iter().step_by(2).map(|pair| {
            let node = [pair.client, pair.server][random.below(2)].node();
            let rule = match random.below(6) {
                0 => Rule::DropRequests(pair.port),
                1 => Rule::DropReplies(pair.port),
                2 => Rule::BlockNew(pair.port, Verdict::Drop),
                3 => Rule::BlockNew(pair.port, Verdict::Reset),
                4 => Rule::BlockNew(pair.port, Verdict::Prohibit),
                _ => Rule::LimitNew(pair.port, 1),
            };
            (node, rule)
        });
        Event::Firewall(rules.collect())
    }

    fn used_ports(&self) -> Vec<u16> {
        let of_pair = |pair: &Pair| {
            let routes = pair.routes.iter();
            routes
                .map(|route| pair.destination(*route).port())
                .collect::<Vec<_>>()
        };
        self.pairs.iter().flat_map(of_pair).collect()
    }

    fn add_step(&mut self, script: impl FnMut(&Pair) -> Vec<Action>) -> &mut Step {
        self.steps.push(Step {
            scripts: self.pairs.iter().map(script).collect(),
            ..Step::default()
        });
        self.steps.last_mut().unwrap()
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "  {:?}, default-drop firewall: {:?}",
            self.mode, self.open_ports
        )?;
        for (number, step) in self.steps.iter().enumerate() {
            for (time, events) in [("before", &step.before), ("during", &step.during)] {
                if !events.is_empty() {
                    write!(formatter, "\n  {time} step {number}: {events:?}")?;
                }
            }
        }
        Ok(())
    }
}

fn draw_replacement(random: &mut Random) -> Vec<Event> {
    vec![draw_wait(random, 40), draw_outage(random), Event::Recover]
}

fn draw_outage(random: &mut Random) -> Event {
    let outage = [Outage::Pause, Outage::Terminate, Outage::Kill, Outage::Kill][random.below(4)];
    let mut nodes = random.shuffled(0..NODES.len());
    nodes.truncate(1 + random.below(4));
    Event::Daemons(outage, nodes)
}

fn draw_wait(random: &mut Random, max_milliseconds: usize) -> Event {
    Event::Wait(Duration::from_millis(random.below(max_milliseconds) as u64))
}

fn draw_direction(random: &mut Random) -> &'static str {
    ["Ingress", "Ingress", "Egress"][random.below(3)]
}

//! What a seed draws and plays: the shape of the hosts, two events, and the traffic around them.
use std::net::SocketAddr;
use std::ops::RangeFrom;
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Member, NODES, REPAIR_TIMEOUT};
use lab::{Random, Result, Space, wait};

use super::conversation::{Conversation, Flow, Operation, Protocol};
use super::forgery::Forgery;
use super::traffic::Traffic;
use super::twins::{
    Family, LIMITED, LISTED_PORT, ORDINARY_PORT, PUBLISHED_PORT, Twins, wait_for_fast_path,
};
use super::{in_parallel, pick, proof};
use crate::fast_path::traffic::DROP_INVALID;

/// The time within which a lease lapses, and a new rule takes effect.
const LEASE: Duration = Duration::from_millis(2100);
const NEW_CONVERSATIONS_PER_ROUND: usize = 10;
const FORGERIES: usize = 10;
/// The pause between the exchanges of a conversation that is in use during an event.
const CHATTER_PAUSE: Duration = Duration::from_millis(100);
/// Each seed has its own client ports, so it meets no conntrack entries of its predecessors.
const FIRST_CLIENT_PORT: u16 = 10_000;
const CLIENT_PORTS_PER_SEED: u16 = 100;
const CLIENT_PORT_RANGES: u64 = 200;
/// For each node: a container that leaves a network, and the one that takes its address.
const VISITORS: [(&str, &str); 3] = [
    ("guest1", "heir1"),
    ("guest2", "heir2"),
    ("guest3", "heir3"),
];
const ALL_NODES: [usize; 3] = [0, 1, 2];
const REMOVE_BAN: &str = "nft delete table inet admin";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    /// A lapse of the lease must have no effect, so only the fast twin has it.
    Lapse(Cause),
    /// An administrator's rule drops the packets of an address or a port.
    Ban,
    Flush,
    /// The guest leaves a network, and an heir takes its address into another one.
    Disconnect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Pause,
    Terminate,
    Kill,
    /// A foreign rule that drops none of the packets.
    Obstacle,
}

pub struct Scenario<'a> {
    twins: &'a mut Twins,
    traffic: Traffic,
    random: Random,
    client_ports: RangeFrom<u16>,
    /// The nodes that drop invalid packets.
    strict_nodes: Vec<usize>,
}

impl<'a> Scenario<'a> {
    /// Returns a summary, or an error with the journal.
    pub fn play(seed: u64, twins: &'a mut Twins) -> Result<String> {
        let port_range = (seed % CLIENT_PORT_RANGES) as u16;
        let mut scenario = Self {
            twins,
            traffic: Traffic::default(),
            random: Random::new(seed),
            client_ports: FIRST_CLIENT_PORT + port_range * CLIENT_PORTS_PER_SEED..,
            strict_nodes: Vec::new(),
        };
        let result = scenario.run();
        let Traffic { journal, tally, .. } = scenario.traffic;
        let events = result.with_context(|| format!("\n  {}\n", journal.join("\n  ")))?;
        Ok(format!("{events:?}, {tally:?}"))
    }

    fn run(&mut self) -> Result<Vec<Event>> {
        use Cause::{Kill, Obstacle, Pause, Terminate};
        let lapses = [Pause, Pause, Terminate, Kill, Obstacle, Obstacle].map(Event::Lapse);
        let others = [Event::Ban, Event::Flush, Event::Disconnect];
        let mut events = self.random.shuffled(lapses.into_iter().chain(others));
        events.truncate(2);
        let permanent_interfaces = self.twins.interfaces.len();
        let networks = self.random.shuffled(["heddle", "shop", "blog", LIMITED]);
        let guest_node = self.random.below(VISITORS.len());

        self.shape_hosts()?;
        if events.contains(&Event::Disconnect) {
            let guest = VISITORS[guest_node].0;
            self.note(format!("{guest} joins {:?}", &networks[..2]));
            for network in &networks[..2] {
                self.twins.connect(guest_node, guest, network, "")?;
            }
            self.twins.wait_for_isolation()?;
        }
        self.wait_for_leases(&ALL_NODES)?;
        self.play_round()?;
        for &event in &events {
            let mut nodes = self.random.shuffled(ALL_NODES);
            nodes.truncate(1 + self.random.below(3));
            self.note(format!("{event:?} on the nodes {nodes:?}"));
            match event {
                Event::Lapse(cause) => self.lapse(cause, &nodes)?,
                Event::Ban => self.ban(&nodes)?,
                Event::Flush => self.flush(&nodes)?,
                Event::Disconnect => self.disconnect(guest_node, networks[2])?,
            }
            self.note("the event is over".to_owned());
            self.play_round()?;
        }
        while !self.traffic.conversations.is_empty() {
            self.traffic.advance(|| 1)?;
        }
        for _ in 0..FORGERIES {
            let forgery = Forgery::draw(&mut self.random, self.twins);
            let outcome = forgery.perform(self.twins);
            let outcome = outcome.with_context(|| format!("{forgery:?}"))?;
            self.traffic
                .count(format!("forgery {:?}", outcome.map(drop)));
        }
        self.twins.wait_for_isolation()?;
        proof::ensure_open_pairs(self.twins, &mut self.random, self.client_ports.clone())?;
        while let Some(visitor) = self.twins.interfaces.get(permanent_interfaces).cloned() {
            self.twins.disconnect(&visitor)?;
        }
        Ok(events)
    }

    fn shape_hosts(&mut self) -> Result {
        for node in ALL_NODES {
            let bridge_netfilter = self.random.below(2);
            let mut script = format!(
                "for key in /proc/sys/net/bridge/bridge-nf-call-ip*; do echo {bridge_netfilter} >$key; done
                nft 'table inet strict; delete table inet strict'\n"
            );
            let is_strict = !self.random.one_in(4);
            if is_strict {
                script += DROP_INVALID;
                self.strict_nodes.push(node);
            }
            self.note(format!(
                "node {node}: br_netfilter {bridge_netfilter}, drops invalid packets: {is_strict}"
            ));
            self.twins.on_nodes(&[node], |space| run(space, &script))?;
        }
        Ok(())
    }

    /// Starts new conversations, and continues the others. Many of them stay idle.
    fn play_round(&mut self) -> Result {
        self.traffic.advance(|| self.random.below(3))?;
        self.start_conversations(None, 3)
    }

    /// Performs up to `operations` of each. `container` takes part in all of them.
    fn start_conversations(&mut self, container: Option<&str>, operations: usize) -> Result {
        for _ in 0..NEW_CONVERSATIONS_PER_ROUND {
            for flow in self.draw_flows(container) {
                let course = Operation::draw_course(&mut self.random, flow.protocol);
                let conversation = Conversation::new(flow, course, self.twins);
                self.traffic
                    .start(conversation, 1 + self.random.below(operations))?;
            }
        }
        Ok(())
    }

    /// Draws one flow, or two with the same client port, of which only one uses a published port.
    fn draw_flows(&mut self, container: Option<&str>) -> Vec<Flow> {
        let client_port = self.client_ports.next().unwrap();
        let random = &mut self.random;
        let (mut client, mut server) = self.twins.draw_pair(random, container);
        if random.one_in(2) {
            std::mem::swap(&mut client, &mut server);
        }
        let family = Family::draw(random);
        let host_port = server.host_port.filter(|_| !random.one_in(3));
        let port = match host_port {
            Some(_) => PUBLISHED_PORT,
            None => pick(random, [LISTED_PORT, ORDINARY_PORT]),
        };
        let listener = SocketAddr::new(server.address(family), port);
        let direct = Flow {
            protocol: pick(random, [Protocol::Tcp, Protocol::Tcp, Protocol::Udp]),
            containers: [client.container, server.container],
            client_port,
            destination: listener,
            listener,
            // The second router of a path to another node is that node.
            client_ttl: random.choose([1, 2, 3, 17, 64, 64, 64, 64, 64, 64, 128, 255]),
        };
        let Some(host_port) = host_port else {
            return vec![direct];
        };
        let host = NODES[server.node].1[family as usize].parse().unwrap();
        let published = Flow {
            destination: (pick(random, [host, server.gateway(family)]), host_port).into(),
            // Within a node, br_netfilter bridges translated packets. If they skip the bridge, they
            // are routed, which costs a hop.
            client_ttl: direct.client_ttl.filter(|_| client.node != server.node),
            ..direct.clone()
        };
        random.shuffled([direct, published])
    }

    fn lapse(&mut self, cause: Cause, nodes: &[usize]) -> Result {
        let is_brief = cause != Cause::Pause && self.random.one_in(3);
        self.on_fast_nodes(nodes, |member| {
            match cause {
                Cause::Pause => member.pause(true)?,
                Cause::Obstacle => {
                    run(member.node.space(), &ban_script("tcp dport 1"))?;
                    return wait_for_fast_path(member, |state| state["open_pairs"] == false)
                        .map(drop);
                }
                _ => member.stop(cause == Cause::Kill)?,
            }
            if !is_brief {
                sleep(LEASE);
            }
            Ok(())
        })?;
        self.play_round()?;
        self.note("recovery".to_owned());
        self.on_fast_nodes(nodes, |member| {
            match cause {
                Cause::Pause => member.pause(false)?,
                Cause::Obstacle => run(member.node.space(), REMOVE_BAN)?,
                _ => member.start()?,
            }
            wait_for_lease(member)
        })
    }

    fn ban(&mut self, nodes: &[usize]) -> Result {
        let flows = self.traffic.conversations.iter().map(|it| &it.flow);
        let listener = self.random.choose(flows).context("no flow")?.listener;
        let family = if listener.is_ipv4() { "ip" } else { "ip6" };
        let direction = pick(&mut self.random, ["s", "d"]);
        let by_address = format!("{family} {direction}addr {}", listener.ip());
        let by_port = format!("th {direction}port {}", listener.port());
        let selector = pick(&mut self.random, [by_address, by_port]);
        self.note(format!("{selector} drop"));
        // With br_netfilter, a rule for all protocols would also drop neighbour discovery.
        let script = ban_script(&format!("meta l4proto {{ tcp, udp }} {selector}"));
        self.twins.on_nodes(nodes, |space| run(space, &script))?;
        sleep(LEASE);
        self.play_round()?;
        self.twins.on_nodes(nodes, |space| run(space, REMOVE_BAN))?;
        self.wait_for_leases(nodes)
    }

    /// Nothing is isolated until the daemon has repaired its tables, so no traffic runs meanwhile.
    fn flush(&mut self, nodes: &[usize]) -> Result {
        // The plugins' elements have comments.
        const OUTLINE: &str =
            r#"nft list ruleset | grep -Eo '^table .*heddle.*|comment "heddle/' | sort"#;
        self.twins.on_nodes(nodes, |space| {
            let before = sh(space, OUTLINE)?;
            run(space, "nft flush ruleset")?;
            wait::until(REPAIR_TIMEOUT, "repair", || {
                sleep(CHATTER_PAUSE);
                let after = sh(space, OUTLINE)?;
                ensure!(after == before, "{after} instead of {before}");
                Ok(())
            })
        })?;
        self.twins
            .on_nodes(&self.strict_nodes, |space| run(space, DROP_INVALID))?;
        self.twins.wait_for_isolation()?;
        self.wait_for_leases(nodes)
    }

    fn disconnect(&mut self, node: usize, heirs_network: &'static str) -> Result {
        let (guest, heir) = VISITORS[node];
        self.start_conversations(Some(guest), 1)?;
        let interfaces = self.twins.interfaces.iter();
        let interface = pick(
            &mut self.random,
            interfaces.filter(|it| it.container == guest),
        )
        .clone();
        // The lease outlasts the daemon, which cannot update the map.
        let is_daemon_killed = self.random.one_in(2);
        self.note(format!(
            "{interface:?} leaves, daemon killed: {is_daemon_killed}"
        ));
        let request = if is_daemon_killed {
            self.twins.on_members(node, |member| member.stop(true))?;
            let request = self.twins.disconnect(&interface)?;
            self.twins.ensure_no_leaks()?;
            self.twins.on_members(node, Member::start)?;
            request
        } else {
            let request = self.twins.disconnect(&interface)?;
            self.twins.ensure_no_leaks()?;
            request
        };
        self.wait_for_leases(&[node])?;
        self.twins.wait_for_isolation()?;
        self.traffic
            .probe_conversations_of(guest, &mut self.random)?;

        self.note(format!("{heir} takes the address into {heirs_network}"));
        self.twins.connect(node, heir, heirs_network, &request)?;
        self.twins.wait_for_isolation()?;
        self.start_conversations(Some(heir), 3)
    }

    fn wait_for_leases(&mut self, nodes: &[usize]) -> Result {
        let members = &*self.twins.fast_members();
        in_parallel(nodes, |node| wait_for_lease(&members[*node])).map(drop)
    }

    /// Calls `work` for these nodes of the fast twin, while some conversations are in use.
    fn on_fast_nodes(
        &mut self,
        nodes: &[usize],
        work: impl Fn(&mut Member) -> Result + Send + Sync,
    ) -> Result {
        let members = self.twins.fast_members().iter_mut().enumerate();
        let members = members.filter(|(node, _)| nodes.contains(node));
        thread::scope(|scope| {
            let event = scope.spawn(|| in_parallel(members, |(_, member)| work(member)));
            while !event.is_finished() {
                self.traffic.chatter()?;
                sleep(CHATTER_PAUSE);
            }
            event.join().unwrap().map(drop)
        })
    }

    fn note(&mut self, line: String) {
        self.traffic.journal.push(line);
    }
}

fn wait_for_lease(member: &Member) -> Result {
    wait_for_fast_path(member, |state| state["open_pairs"] == true).map(drop)
}

fn ban_script(selector: &str) -> String {
    let chain =
        format!("chain forward {{ type filter hook forward priority 0; {selector} drop; }}");
    format!("nft 'table inet admin {{ {chain}; }}'")
}

fn run(space: &Space, script: &str) -> Result {
    sh(space, script).map(drop)
}

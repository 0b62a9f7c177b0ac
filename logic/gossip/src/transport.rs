//! [`Gossip`]: the state machine wrapped in encryption, as used by the daemon.
//!
//! [`Gossip::handle`] decrypts datagrams with the [`Seal`], passes their content and all other
//! inputs to the [`Machine`], and encrypts any outgoing datagrams. Datagrams that can't be opened
//! are counted, and their senders are remembered for diagnostics.

mod members;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::time::Duration;

use crate::interface::{Input, Output, PersistentState, Settings, Time};
use crate::machine::Machine;
use crate::seal::{Opened, Rejected, Seal};

/// How long the sender of a datagram that cannot be opened is remembered.
const MISMATCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of such senders: anybody can send datagrams, so the memory is bounded.
const MAX_MISMATCHES: usize = 8;

/// Why a datagram cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// It wasn't encrypted with any of the active keys.
    Key,
    /// The key is right, but the datagram was sealed for another cluster or for an address that
    /// this node doesn't have.
    Receiver,
}

/// Traffic and rejected datagrams since the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub sent_datagrams: u64,
    /// Bytes sent, without UDP and IP headers.
    pub sent_bytes: u64,
    /// Datagrams received, including rejected ones.
    pub received_datagrams: u64,
    /// Bytes received, without UDP and IP headers.
    pub received_bytes: u64,
    /// Rejected: modified, or not encrypted with a configured key for this cluster and this node's
    /// address.
    pub wrong_key: u64,
    /// Rejected: a replay, or from a session that has ended or lies in the future.
    pub replay: u64,
    /// Rejected: unsupported protocol version, or sent by an outdated node.
    pub version: u64,
    /// Rejected: not a valid datagram or message.
    pub malformed: u64,
    /// Rejected: sent by another node with this node's name.
    pub duplicate_name: u64,
    /// Rejected: not from the node in whose name it was sent.
    pub wrong_sender: u64,
}

impl Counters {
    pub fn rejected(&self) -> u64 {
        self.wrong_key
            + self.replay
            + self.version
            + self.malformed
            + self.duplicate_name
            + self.wrong_sender
    }

    fn count(&mut self, rejected: &Rejected) {
        let counter = match rejected {
            Rejected::WrongKey => &mut self.wrong_key,
            Rejected::Replay | Rejected::EndedSession(_) | Rejected::FutureSession => {
                &mut self.replay
            }
            Rejected::Version => &mut self.version,
            Rejected::Malformed => &mut self.malformed,
            Rejected::DuplicateName => &mut self.duplicate_name,
            Rejected::WrongSignature | Rejected::NotAdmitted => &mut self.wrong_sender,
        };
        *counter += 1;
    }
}

/// The gossip protocol of one node.
#[derive(Debug)]
pub struct Gossip {
    machine: Machine,
    seal: Seal,
    counters: Counters,
    /// Senders whose datagrams cannot be opened, with the reason and the time of the last one.
    mismatches: BTreeMap<IpAddr, (Mismatch, Duration)>,
}

impl Gossip {
    /// Starts a session with the state of the previous one.
    pub fn new(
        settings: Settings,
        state: Option<PersistentState>,
        now: Time,
    ) -> (Self, Vec<Output>) {
        let cluster = settings.cluster.clone();
        let name = settings.name.clone();
        let (machine, outputs) = Machine::new(settings, state, now);
        let keys = machine.keyring().keys();
        let mut seal = Seal::new(keys, &cluster, name, machine.private_key().clone());
        seal.set_session(machine.session());
        let mut gossip = Self {
            machine,
            seal,
            counters: Counters::default(),
            mismatches: BTreeMap::new(),
        };
        let outputs = gossip.encrypt(outputs);
        (gossip, outputs)
    }

    /// Processes an input. The outputs must be carried out in order.
    pub fn handle(&mut self, input: Input, now: Time) -> Vec<Output> {
        // A member that missed a rotation still encrypts with a former key. We send it the current
        // key and otherwise ignore its datagram.
        if let Input::Datagram { from, bytes } = &input {
            let answer = self.answer_former_key(*from, bytes, now);
            if let Some(outputs) = answer {
                return outputs;
            }
        }
        let step_before = self.keyring().step();
        let address_before = self.record().address;
        let outputs = match input {
            Input::Datagram { from, bytes } => self.receive(from, &bytes, now),
            input => self.machine.handle(input, now),
        };
        if self.keyring().step() != step_before {
            self.seal.set_keys(self.machine.keyring().keys());
        }
        if self.record().address != address_before {
            // Peers sealed their replies for our new address before we knew about it.
            self.mismatches.clear();
        }
        // The machine starts a new session if this node was forgotten.
        self.seal.set_session(self.machine.session());
        self.encrypt(outputs)
    }

    /// Decrypts a datagram and passes it to the machine. Returns the outputs, which are not
    /// encrypted yet.
    fn receive(&mut self, from: SocketAddr, bytes: &[u8], now: Time) -> Vec<Output> {
        self.counters.received_datagrams += 1;
        self.counters.received_bytes += bytes.len() as u64;
        match self.open(from, bytes, now) {
            Ok(opened) => {
                let outputs = self.machine.receive(from, opened, now);
                if self.seen_at(now).is_some() {
                    // The sender's earlier datagrams were sealed for this node's NAT address, so
                    // they weren't real mismatches.
                    self.mismatches.remove(&from.ip());
                }
                outputs
            }
            Err(rejected) => {
                self.note_rejection(from, bytes, &rejected, now);
                self.machine.handle_rejection(from, &rejected, now)
            }
        }
    }

    /// Decrypts a datagram that may be sealed for any address of this node.
    fn open(&mut self, from: SocketAddr, bytes: &[u8], now: Time) -> Result<Opened, Rejected> {
        let receivers: Vec<IpAddr> = self.machine.receivers().collect();
        for receiver in receivers {
            let result = self.seal.open(bytes, receiver, now.wall, |header| {
                self.machine.check_source(from, header, now)
            });
            // A datagram for another address fails like one with a wrong key.
            if !matches!(result, Err(Rejected::WrongKey)) {
                return result;
            }
        }
        Err(Rejected::WrongKey)
    }

    /// Counts a rejected datagram, and remembers what it reveals about its sender or about this
    /// node's address.
    fn note_rejection(&mut self, from: SocketAddr, bytes: &[u8], rejected: &Rejected, now: Time) {
        tracing::trace!(%from, reason = %rejected, "rejected a gossip datagram");
        self.counters.count(rejected);
        if *rejected == Rejected::WrongKey {
            match self.translated_receiver(bytes, now) {
                Some(address) => self.machine.note_sighting(address, now),
                None => self.remember_mismatch(from.ip(), bytes, now.monotonic),
            }
        }
    }

    /// Finds the address that a datagram was sealed for, in case a router translated it to one of
    /// this node's addresses. The candidates are the addresses of electors that have never
    /// answered, and the address at which a peer last saw this node.
    fn translated_receiver(&self, bytes: &[u8], now: Time) -> Option<IpAddr> {
        let seats = self.machine.unbound_seats().map(|seat| seat.ip());
        seats
            .chain(self.seen_at(now))
            .find(|address| self.seal.is_for(bytes, *address))
    }

    /// Remembers why a sender's datagram couldn't be opened, unless [`MAX_MISMATCHES`] other
    /// senders are already being tracked.
    fn remember_mismatch(&mut self, from: IpAddr, bytes: &[u8], now: Duration) {
        self.mismatches
            .retain(|_, (_, last)| now.saturating_sub(*last) < MISMATCH_TIMEOUT);
        if self.mismatches.len() >= MAX_MISMATCHES && !self.mismatches.contains_key(&from) {
            return;
        }
        let mismatch = if self.seal.knows_key_of(bytes) {
            Mismatch::Receiver
        } else {
            Mismatch::Key
        };
        self.mismatches.insert(from, (mismatch, now));
    }

    /// Replaces the payload of each [`Output::Send`] by the encrypted datagram, and counts it. A
    /// payload that can't be encrypted is dropped, like a lost datagram.
    fn encrypt(&mut self, mut outputs: Vec<Output>) -> Vec<Output> {
        outputs.retain_mut(|output| {
            if let Output::Send {
                receiver, bytes, ..
            } = output
            {
                let Some(datagram) = self.seal.seal(bytes, *receiver) else {
                    return false;
                };
                *bytes = datagram;
                self.counters.sent_datagrams += 1;
                self.counters.sent_bytes += bytes.len() as u64;
            }
            true
        });
        outputs
    }

    /// Up to eight addresses from which this node received an undecryptable datagram within the
    /// last minute.
    pub fn mismatches(&self, now: Time) -> impl Iterator<Item = (IpAddr, Mismatch)> {
        self.mismatches
            .iter()
            .filter(move |(_, (_, last))| now.monotonic.saturating_sub(*last) < MISMATCH_TIMEOUT)
            .map(|(address, (mismatch, _))| (*address, *mismatch))
    }

    pub fn counters(&self) -> Counters {
        Counters {
            version: self.counters.version + self.machine.outdated_datagrams(),
            malformed: self.counters.malformed + self.machine.malformed(),
            wrong_sender: self.counters.wrong_sender + self.machine.wrong_sender(),
            ..self.counters
        }
    }
}

/// Gives access to the machine's queries. There is no `DerefMut`, so inputs can't bypass the
/// encryption.
impl Deref for Gossip {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.machine
    }
}

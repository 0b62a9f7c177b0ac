//! Starts a session (one run of the daemon) from the state that the previous session stored.
//!
//! [`Machine::new`] decides which part of that state still applies, builds this node's record, its
//! claim and its grants from it, and stores the new session number before the first datagram.

use std::time::Duration;

use rand::rngs::{SmallRng, StdRng};
use rand::{Rng, RngExt, SeedableRng};

use super::Machine;
use super::addresses::gossip_address;
use crate::claim::FenceReason;
use crate::elector::Elector;
use crate::interface::{Output, PersistentState, Settings, Time};
use crate::keyring::Keyring;
use crate::limits::is_plausible_session;
use crate::node::{Node, Reach};
use crate::owner::{Owner, OwnerSettings, StoredClaim};
use crate::parts::address_tests::AddressTests;
use crate::parts::change::ElectorChange;
use crate::parts::checks::LivenessChecks;
use crate::parts::conflicts::NameConflicts;
use crate::parts::coordinator::Coordinator;
use crate::parts::discovery::DiscoveryTimer;
use crate::parts::installation::Installation;
use crate::parts::nat::Nat;
use crate::parts::outbox::Outbox;
use crate::parts::outdated::OutdatedPeers;
use crate::parts::roster::Roster;
use crate::parts::rounds::Rounds;
use crate::record::{Identity, Record, first_version, name_hash};
use crate::record_store::RecordStore;
use crate::removals::Removals;
use crate::signature::{PrivateKey, PublicKey, Signature};
use crate::swim::Swim;
use crate::transit::NodeId;

/// The minimum gap between two session numbers, in µs. It leaves room for the SWIM generations,
/// which count up from the session number.
const SESSION_DISTANCE: u64 = 1_000_000;

impl Machine {
    /// Starts a session with the state of the previous one.
    pub fn new(
        mut settings: Settings,
        state: Option<PersistentState>,
        now: Time,
    ) -> (Self, Vec<Output>) {
        let mut rng = StdRng::from_seed(settings.seed);
        let is_first_start = state.is_none();
        let mut state = initial_state(state, &settings, &mut rng);
        // Compare first, because `configure_electors` updates the stored text.
        let are_electors_edited = state.election.written != settings.written_electors;
        state.configure_electors(&settings);
        if settings.discovers_address
            && let Some(address) = state.discovered_address
        {
            settings.reach = Reach::Public(address);
        }
        // A node that has moved may be a clone, and begins on probation.
        let previous_address = if state.has_moved(&settings) {
            state.address
        } else {
            None
        };
        let private_key = match state.private_key.take() {
            Some(stored) => stored,
            None => PrivateKey::new(rng.random()),
        };
        let session = next_session(state.session, now);
        let own = first_record(&settings, &state, private_key.public(), session);

        let stored_claim = stored_claim(&state, &settings, are_electors_edited, now);
        let owner_settings = OwnerSettings {
            name: settings.name.clone(),
            instance: state.instance,
            session,
            electors: state.election.list.addresses.clone(),
            slots: settings.slots,
            quarantine: settings.quarantine,
            keeps_slot: settings.keeps_slots,
            former_slot: state.former_slot,
        };
        let owner = Owner::new(
            owner_settings,
            state.last_attempt,
            stored_claim,
            rng.next_u64(),
            now.monotonic,
        );
        let mut elector = Elector::new(
            std::mem::take(&mut state.grants),
            settings.quarantine,
            now.monotonic,
        );
        if let Some(former) = state.former_name(&settings) {
            elector.rename(former, &settings.name, private_key.public());
        }
        let identity = Identity {
            generation: session,
            id: name_hash(&settings.name),
            addr: own.address,
        };
        let records = RecordStore::new(own, private_key.clone());
        let removals = Removals::new(&state.removals);
        let is_removed = removals.contains(private_key.public());
        let swim = Swim::new(identity, StdRng::from_rng(&mut rng));
        let mut machine = Self {
            private_key,
            rng: SmallRng::from_rng(&mut rng),
            outbox: Outbox::default(),
            roster: Roster::new(records, state.known, state.down_since, now),
            swim,
            removals,
            election: state.election,
            elector,
            claim: owner.state(now.monotonic),
            owner,
            rounds: Rounds::new(now),
            discovery: DiscoveryTimer::new(now),
            nat: Nat::new(state.site, now.monotonic),
            checks: LivenessChecks::default(),
            address_tests: AddressTests::default(),
            conflicts: NameConflicts::new(previous_address, now),
            outdated: OutdatedPeers::default(),
            installation: Installation::new(state.arrival),
            change: ElectorChange::idle(),
            recovery: None,
            keyring: Keyring::new(&settings.keys, state.rotation),
            coordinator: Coordinator::idle(),
            has_left: is_removed,
            malformed: 0,
            wrong_sender: 0,
            settings,
        };
        // After a move, the peers' stored LAN addresses may be wrong. Also bind the seats to the
        // peers that had their addresses, so that this node doesn't take one of them.
        if previous_address.is_some() {
            machine.leave_site();
            machine.bind_seats();
        }
        machine.take_own_seats();
        if is_first_start && machine.is_elector() {
            machine.installation.become_founder();
        }
        // The session number must be on disk before a datagram contains it.
        machine.store(now);
        machine.send_tunnel_keys();
        machine.advance(now);
        let outputs = machine.finish(now);
        (machine, outputs)
    }
}

/// The part of the stored state that applies to this node. A new installation gets a random
/// instance number.
fn initial_state(
    stored: Option<PersistentState>,
    settings: &Settings,
    rng: &mut StdRng,
) -> PersistentState {
    match stored {
        // A different name at a different address is a new node running on a copy of the disk. It
        // inherits neither the key nor the claim, but keeps the grants, which an elector must never
        // drop.
        Some(copy) if copy.former_name(settings).is_some() && copy.has_moved(settings) => {
            PersistentState {
                instance: rng.next_u64(),
                grants: copy.grants,
                known: copy.known,
                election: copy.election,
                rotation: copy.rotation,
                removals: copy.removals,
                ..PersistentState::default()
            }
        }
        Some(state) => state,
        None => PersistentState {
            instance: rng.next_u64(),
            ..PersistentState::default()
        },
    }
}

/// Returns the new session number: the time in µs since the epoch, but always higher than the
/// previous number.
fn next_session(previous: u64, now: Time) -> u64 {
    // An implausible session can only come from a damaged file. Peers would reject anything higher.
    let previous = if is_plausible_session(previous, now.wall) {
        previous
    } else {
        0
    };
    let start = now.wall.as_micros() as u64;
    start.max(previous.saturating_add(SESSION_DISTANCE))
}

/// The first version of this node's record in a session, not signed yet.
fn first_record(
    settings: &Settings,
    state: &PersistentState,
    key: PublicKey,
    session: u64,
) -> Record {
    Record {
        node: Node {
            name: settings.name.clone(),
            endpoints: settings.endpoints.clone(),
            vtep_mac: settings.vtep_mac,
            pod_cidrs: settings.pod_cidrs.clone(),
            tunnel_keys: settings.tunnel_keys,
            is_trusting: false,
        },
        address: gossip_address(settings, NodeId::of(key)),
        instance: state.instance,
        session,
        version: first_version(settings.is_trusting),
        generation: session,
        slot: state.claim.map(|claim| claim.slot),
        forgotten: false,
        key,
        signature: Signature::default(),
    }
}

/// The claim of the previous process, with the age of its confirmation, and whether the electors'
/// promise to keep it still applies.
fn stored_claim(
    state: &PersistentState,
    settings: &Settings,
    are_electors_edited: bool,
    now: Time,
) -> Option<StoredClaim> {
    let claim = state.claim?;
    let age = confirmation_age(state, settings, now);
    let is_promise_valid = match age {
        Err(FenceReason::Renamed) => false,
        // Without an edit, the electors are still the same nodes; one of their hostnames just
        // resolves to a new address.
        Err(FenceReason::ElectorsChanged) => !are_electors_edited,
        // A promise does not depend on the age.
        _ => true,
    };
    Some(StoredClaim {
        claim,
        age,
        is_kept: state.is_claim_kept && is_promise_valid,
    })
}

/// Time since a majority of the current electors confirmed the stored claim, by the wall clock; or
/// why no such confirmation is known.
fn confirmation_age(
    state: &PersistentState,
    settings: &Settings,
    now: Time,
) -> Result<Duration, FenceReason> {
    if state.former_name(settings).is_some() {
        return Err(FenceReason::Renamed);
    }
    let mut confirming = state.electors.clone();
    confirming.sort_unstable();
    let mut current = state.election.list.addresses.clone();
    current.sort_unstable();
    if confirming != current {
        return Err(FenceReason::ElectorsChanged);
    }
    let confirmed_millis = state.last_majority_wall.ok_or(FenceReason::Restarted)?;
    // A confirmation in the future means that the clock was set back.
    let age = now
        .wall
        .checked_sub(Duration::from_millis(confirmed_millis));
    age.ok_or(FenceReason::Restarted)
}

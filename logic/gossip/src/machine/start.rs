//! The start of a session, from the state that the previous one has stored.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use rand::rngs::{SmallRng, StdRng};
use rand::{Rng, RngExt, SeedableRng};

use super::elector_change::Change;
use super::name_conflicts::Probation;
use super::name_owners::is_plausible;
use super::nat::Nat;
use super::{Machine, discovery};
use crate::claim::FenceReason;
use crate::elector::Elector;
use crate::interface::{Output, PersistentState, RotationProgress, Settings, Time};
use crate::keyring::Keyring;
use crate::limits::is_plausible_session;
use crate::node::{Node, Reach};
use crate::owner::{Owner, OwnerSettings, StoredClaim};
use crate::record::{Identity, Record, name_hash};
use crate::record_store::RecordStore;
use crate::removals::Removals;
use crate::signature::{PrivateKey, Signature};
use crate::swim::Swim;
use crate::transit::NodeId;

impl Machine {
    /// Starts a session with the state of the previous one.
    pub fn new(
        mut settings: Settings,
        state: Option<PersistentState>,
        now: Time,
    ) -> (Self, Vec<Output>) {
        let mut rng = StdRng::from_seed(settings.seed);
        let is_first_start = state.is_none();
        let mut state = match state {
            // Another name at another address is another node, which has a copy of the disk. An elector never drops its grants.
            Some(copy) if copy.former_name(&settings).is_some() && copy.has_moved(&settings) => {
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
        };
        let is_edited = state.election.written != settings.written_electors;
        state.configure_electors(&settings);
        if let Some(address) = state
            .discovered_address
            .filter(|_| settings.discovers_address)
        {
            settings.reach = Reach::Public(address);
        }
        let previous_address = state.address.filter(|_| state.has_moved(&settings));
        let private_key = state
            .private_key
            .take()
            .unwrap_or_else(|| PrivateKey::new(rng.random()));
        // Only a damaged file has such a session. Peers would reject it.
        if !is_plausible_session(state.session, now.wall) {
            state.session = 0;
        }
        // A session may add generations to its number: leave a distance of one second.
        let session = (now.wall.as_micros() as u64).max(state.session.saturating_add(1_000_000));
        let address = discovery::gossip_address(&settings, NodeId::of(private_key.public()));
        let own = Record {
            node: Node {
                name: settings.name.clone(),
                endpoints: settings.endpoints.clone(),
                vtep_mac: settings.vtep_mac,
                pod_cidrs: settings.pod_cidrs.clone(),
                tunnel_keys: settings.tunnel_keys,
            },
            address,
            instance: state.instance,
            session,
            version: settings.first_version,
            generation: session,
            slot: state.claim.map(|claim| claim.slot),
            forgotten: false,
            key: private_key.public(),
            signature: Signature::default(),
        };
        let age = confirmation_age(&state, &settings, now);
        let is_promise_valid = match age {
            Err(FenceReason::Renamed) => false,
            // Otherwise, the name of an elector resolves to another address.
            Err(FenceReason::ElectorsChanged) => !is_edited,
            _ => true,
        };
        let stored_claim = state.claim.map(|claim| StoredClaim {
            claim,
            age,
            is_kept: state.is_claim_kept && is_promise_valid,
        });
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
            addr: address,
        };
        let restored: BTreeMap<String, Record> = state
            .known
            .into_iter()
            .filter(|record| is_plausible(record, now) && record.node.name != settings.name)
            .map(|record| (record.node.name.clone(), record))
            .collect();
        let outdated: BTreeSet<String> = BTreeMap::keys(&restored)
            .cloned()
            .chain([settings.name.clone()])
            .collect();
        state
            .down_since
            .retain(|name, _| restored.contains_key(name));
        let removals = Removals::new(&state.removals);
        let is_removed = removals.contains(private_key.public());
        let mut machine = Self {
            instance: state.instance,
            session,
            swim: Swim::new(identity, StdRng::from_rng(&mut rng)),
            records: RecordStore::new(own, private_key.clone()),
            private_key,
            restored,
            removals,
            down_since: state.down_since,
            arrival: state.arrival,
            is_founder: false,
            recovery: None,
            elector,
            election: state.election,
            change: Change::default(),
            resigned_until: Duration::ZERO,
            nat: Nat::new(state.site, now.monotonic),
            keyring: Keyring::new(&settings.keys, state.rotation),
            rest: super::rest::Rest::default(),
            coordinator: None,
            rotation_progress: RotationProgress::Idle,
            claim: owner.state(now.monotonic),
            owner,
            rng: SmallRng::from_rng(&mut rng),
            members: BTreeMap::new(),
            outdated,
            names: HashMap::new(),
            next_round: now.monotonic + Duration::from_secs(1),
            next_updates: now.monotonic,
            next_discovery: now.monotonic,
            checked: BTreeMap::new(),
            next_duplicate_notice: now.monotonic,
            discovery_attempts: 0,
            records_store_due: None,
            has_left: is_removed,
            duplicate: None,
            probation: previous_address.map(|address| Probation::new(address, now)),
            malformed: 0,
            wrong_sender: 0,
            to_self: VecDeque::new(),
            outputs: Vec::new(),
            changed: true,
            settings,
        };
        if previous_address.is_some() {
            machine.leave_site();
            machine.bind_seats();
        }
        machine.take_own_seats();
        machine.is_founder = is_first_start && machine.is_elector();
        // The session number must be on disk before a datagram contains it.
        machine.store(now);
        machine.announce_tunnel_keys();
        machine.advance(now);
        let outputs = machine.finish(now);
        (machine, outputs)
    }
}

/// Time since a majority of the current electors confirmed the stored claim, by the wall clock.
fn confirmation_age(
    state: &PersistentState,
    settings: &Settings,
    now: Time,
) -> Result<Duration, FenceReason> {
    if state.former_name(settings).is_some() {
        return Err(FenceReason::Renamed);
    }
    let (mut before, mut current) = (
        state.electors.clone(),
        state.election.list.addresses.clone(),
    );
    before.sort_unstable();
    current.sort_unstable();
    if before != current {
        return Err(FenceReason::ElectorsChanged);
    }
    let confirmed = state
        .last_majority_wall
        .map(Duration::from_millis)
        .ok_or(FenceReason::Restarted)?;
    now.wall
        .checked_sub(confirmed)
        .ok_or(FenceReason::Restarted)
}

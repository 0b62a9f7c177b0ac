//! Tests of the claim owner's transitions.

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

fn electors() -> Vec<SocketAddr> {
    (1..=3)
        .map(|n| SocketAddr::from(([10, 0, 0, n], 1)))
        .collect()
}

fn owner(inherited: Option<StoredClaim>) -> Owner {
    let setup = OwnerSettings {
        name: "a".into(),
        instance: 1,
        session: 9,
        electors: electors(),
        slots: 4,
        quarantine: 24 * HOUR,
        keeps_slot: false,
        former_slot: None,
    };
    Owner::new(setup, 0, inherited, 1, Duration::ZERO)
}

/// Advances the time until a claim is sent; returns it with the time.
fn next_request(owner: &mut Owner) -> (ClaimRequest, Duration) {
    for _ in 0..100 {
        let now = owner.next_tick();
        let sent = owner.tick(OwnedSlots::new, now);
        if let Some((_, Message::Claim(claim))) = sent.into_iter().next() {
            return (claim, now);
        }
    }
    unreachable!("no claim was sent")
}

fn answer(
    owner: &mut Owner,
    elector: usize,
    of: &ClaimRequest,
    granted: bool,
    now: Duration,
) -> ElectorMessages {
    let of = ClaimRequest {
        elector: electors()[elector],
        ..of.clone()
    };
    owner.handle_answer(&format!("elector-{elector}"), &of, granted, now)
}

/// An owner that two electors have granted a slot.
fn holder() -> (Owner, ClaimRequest, Duration) {
    let mut owner = owner(None);
    let (claim, now) = next_request(&mut owner);
    answer(&mut owner, 0, &claim, true, now);
    assert!(!owner.may_assign_addresses(now));
    answer(&mut owner, 0, &claim, true, now);
    assert!(!owner.may_assign_addresses(now), "one elector twice");
    answer(&mut owner, 1, &claim, true, now);
    assert_eq!(owner.state(now), ClaimState::Held { slot: claim.slot });
    assert!(owner.take_needs_store());
    (owner, claim, now)
}

#[test]
fn claim_is_usable_for_half_the_quarantine_after_confirmation() {
    let (mut owner, claim, asked_at) = holder();
    let half = asked_at + 12 * HOUR;
    assert!(owner.may_assign_addresses(half));
    assert!(!owner.may_assign_addresses(half + Duration::from_micros(1)));
    // A late answer counts from the time at which the claim was sent; one elector is not a
    // majority.
    let later = asked_at + 13 * HOUR;
    owner.tick(OwnedSlots::new, later);
    let reason = FenceReason::NoMajority;
    assert_eq!(
        owner.state(later),
        ClaimState::Fenced {
            slot: claim.slot,
            since: later,
            reason
        }
    );
    answer(&mut owner, 0, &claim, true, later);
    answer(&mut owner, 1, &claim, true, later);
    assert!(!owner.may_assign_addresses(later));
    let again = ClaimRequest {
        sent: later.as_micros() as u64,
        ..claim.clone()
    };
    answer(&mut owner, 0, &again, true, later);
    assert!(!owner.may_assign_addresses(later));
    answer(&mut owner, 2, &again, true, later);
    assert_eq!(owner.state(later), ClaimState::Held { slot: claim.slot });
}

#[test]
fn answers_to_other_claims_are_ignored() {
    let mut owner = owner(None);
    let (claim, now) = next_request(&mut owner);
    for wrong in [
        ClaimRequest {
            attempt: claim.attempt - 1,
            ..claim.clone()
        },
        ClaimRequest {
            slot: claim.slot + 1,
            ..claim.clone()
        },
        ClaimRequest {
            session: 8,
            ..claim.clone()
        },
        ClaimRequest {
            instance: 2,
            ..claim.clone()
        },
        ClaimRequest {
            owner: "b".into(),
            ..claim.clone()
        },
        ClaimRequest {
            sent: claim.sent + 1,
            ..claim.clone()
        },
    ] {
        (0..3).for_each(|elector| drop(answer(&mut owner, elector, &wrong, true, now)));
        assert!(!owner.may_assign_addresses(now), "{wrong:?}");
    }
    let stranger = ClaimRequest {
        elector: ([10, 0, 0, 9], 1).into(),
        ..claim.clone()
    };
    owner.handle_answer("x", &stranger, true, now);
    answer(&mut owner, 0, &claim, true, now);
    assert!(!owner.may_assign_addresses(now));
}

#[test]
fn slot_with_a_minority_of_grants_is_released() {
    let mut owner = owner(None);
    let (claim, now) = next_request(&mut owner);
    answer(&mut owner, 0, &claim, true, now);
    answer(&mut owner, 1, &claim, false, now);
    let sent = answer(&mut owner, 2, &claim, false, now);
    let release = Message::Release {
        instance: 1,
        slot: claim.slot,
        attempt: claim.attempt,
    };
    assert_eq!(
        sent,
        electors()
            .into_iter()
            .map(|to| (to, release.clone()))
            .collect::<ElectorMessages>()
    );
    // Answers to the released attempt are ignored.
    answer(&mut owner, 1, &claim, true, now);
    assert!(!owner.may_assign_addresses(now));
    let (next, _) = next_request(&mut owner);
    assert_ne!(next.slot, claim.slot);
    assert_eq!(next.attempt, claim.attempt + 1);
}

#[test]
fn denied_owner_loses_its_slot_and_reports_exhaustion() {
    let (mut owner, claim, now) = holder();
    let again = ClaimRequest {
        sent: now.as_micros() as u64,
        ..claim
    };
    answer(&mut owner, 1, &again, false, now);
    answer(&mut owner, 2, &again, false, now);
    assert!(!owner.may_assign_addresses(now));
    assert_eq!((owner.claim(), owner.take_needs_store()), (None, true));
    for _ in 0..4 {
        let (claim, now) = next_request(&mut owner);
        (0..2).for_each(|elector| drop(answer(&mut owner, elector, &claim, false, now)));
    }
    let now = owner.next_tick();
    assert!(owner.tick(OwnedSlots::new, now).is_empty());
    assert_eq!(owner.state(now), ClaimState::Exhausted);
    next_request(&mut owner);
}

#[test]
fn slots_that_were_taken_away_are_requested_last_and_those_of_live_nodes_never() {
    let mut owner = owner(None);
    owner.settings.slots = 5;
    let owned = OwnedSlots::from([
        (0, SlotUse::TakenAway(2)),
        (1, SlotUse::Alive),
        (2, SlotUse::TakenAway(1)),
        (3, SlotUse::Silent),
    ]);
    let order: Vec<u32> = std::iter::from_fn(|| owner.take_next_slot(&owned)).collect();
    assert_eq!(order, [4, 3, 2, 0]);
}

#[test]
fn claim_is_never_fenced_while_the_electors_promise_to_keep_it() {
    let (mut owner, ..) = holder();
    owner.settings.keeps_slot = true;
    let (claim, now) = next_request(&mut owner);
    let years = now + 20_000 * HOUR;
    answer(&mut owner, 0, &claim, true, now);
    assert!(!owner.may_assign_addresses(years));
    answer(&mut owner, 1, &claim, true, now);
    assert!(owner.may_assign_addresses(years) && owner.take_needs_store());
    let of_older_elector = ClaimRequest {
        terms: Terms::default(),
        ..claim
    };
    answer(&mut owner, 2, &of_older_elector, true, now);
    assert!(owner.may_assign_addresses(now) && !owner.may_assign_addresses(years));
}

#[test]
fn stored_claim_is_usable_only_if_recent() {
    let claim = Claim {
        slot: 2,
        attempt: 5,
    };
    let held = owner(Some(StoredClaim {
        claim,
        age: Ok(5 * HOUR),
        is_kept: false,
    }));
    assert!(
        held.may_assign_addresses(HOUR)
            && !held.may_assign_addresses(HOUR + Duration::from_micros(1))
    );
    for (age, reason) in [
        (Ok(7 * HOUR), FenceReason::Restarted),
        (
            Err(FenceReason::ElectorsChanged),
            FenceReason::ElectorsChanged,
        ),
    ] {
        let mut fenced = owner(Some(StoredClaim {
            claim,
            age,
            is_kept: false,
        }));
        let now = Duration::ZERO;
        assert_eq!(
            fenced.state(now),
            ClaimState::Fenced {
                slot: 2,
                since: now,
                reason
            }
        );
        let (again, now) = next_request(&mut fenced);
        assert_eq!((again.slot, again.attempt), (2, 5));
        (0..2).for_each(|elector| drop(answer(&mut fenced, elector, &again, true, now)));
        assert_eq!(fenced.state(now), ClaimState::Held { slot: 2 });
    }
    let outside = owner(Some(StoredClaim {
        claim: Claim {
            slot: 4,
            attempt: 5,
        },
        age: Ok(HOUR),
        is_kept: false,
    }));
    assert_eq!(outside.claim(), None);
}

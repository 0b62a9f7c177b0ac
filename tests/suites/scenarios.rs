//! The life of a cluster of `heddle init`: seeded random steps with all features of plain hosts,
//! between faults of all kinds.
//!
//! A round plays steps from a shuffled deck, after which `doctor` must fail where the model is
//! violated. After the healing, all must equal the model, and `doctor` must pass.
//!
//! `tests/suites/README.md` describes the variables, and the files that a failure leaves.
#![allow(clippy::print_stdout)]

pub mod container;
mod evidence;
mod faults;
mod healing;
mod losses;
mod lost_files;
mod operations;
mod oracle;
mod workload;
pub mod world;

use std::collections::VecDeque;
use std::{env, iter};

use anyhow::{Context, ensure};
use lab::overlay::NEEDS;
use lab::{Case, Need, Result, cases};

use self::world::World;
use lab::releases::Programs;

const STEPS_PER_ROUND: usize = 6;
/// Enough for each step of the deck.
const LONG_ROUNDS: usize = 7;
const SHORT_ROUNDS: usize = 2;
const SHORT_SEED: u64 = 1;

/// The name of each step, its number of cards in the deck, and its function.
const STEPS: [(&str, usize, Step); 21] = [
    ("start", 6, workload::start_container),
    ("delete", 2, workload::delete_container),
    ("add-name", 2, workload::add_name),
    ("remove-name", 1, workload::remove_name),
    ("hide-name", 1, workload::hide_container),
    ("join", 1, operations::join_new_host),
    ("leave", 1, operations::leave),
    ("rotate", 2, operations::rotate_key),
    ("reload", 2, operations::reload),
    ("clone", 1, operations::clone_host),
    ("kill", 2, faults::stop_daemon),
    ("power", 2, faults::cut_power),
    ("resume", 2, faults::resume_host),
    ("partition", 2, faults::partition),
    ("move", 1, faults::change_address),
    ("flush", 2, faults::flush_kernel_state),
    ("lose-file", 2, losses::lose_file),
    ("lose-state", 1, losses::lose_gossip_state),
    ("reinstall", 1, losses::reinstall),
    ("die", 1, losses::lose_host),
    ("steal", 1, losses::steal_host),
];

type Step = fn(&mut World) -> Result<Outcome>;

/// Whether the cluster was in a state for a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Postponed,
}

/// A case for each seed, so that the runner plays several at once.
macro_rules! long_cases {
    ($($seed:literal)*) => {
        [$(Case::new(concat!("long::seed_", $seed, "_equals_the_model"), || play($seed, LONG_ROUNDS))),*]
    };
}

pub fn cases() -> Vec<Case> {
    let mut cases = cases![
        short_seed_equals_the_model,
        lost_files::nothing_needs_gc_after_a_power_loss,
        lost_files::unreadable_files_are_never_overwritten,
    ];
    cases.extend(long_cases!(1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20));
    let programs = ["ip", "nft", "tar", "mount"].map(Need::Program);
    let with_needs = |case: Case| case.needs(NEEDS).needs(programs);
    cases.into_iter().map(with_needs).collect()
}

fn short_seed_equals_the_model() -> Result {
    let seed = variable("HEDDLE_SEED")?.unwrap_or(SHORT_SEED);
    play(seed, variable("HEDDLE_ROUNDS")?.unwrap_or(SHORT_ROUNDS))
}

fn variable<T: std::str::FromStr>(name: &str) -> Result<Option<T>> {
    let parse = |text: String| text.parse().ok().context(format!("{name} is no number"));
    env::var(name).ok().map(parse).transpose()
}

fn play(seed: u64, rounds: usize) -> Result {
    let steps = enabled_steps()?;
    World::new(seed)?.run(&format!("seed-{seed}-of-{rounds}-rounds"), |world| {
        world.found(4, &Programs::current()?)?;
        world.heal()?;
        let mut deck = VecDeque::new();
        for round in 1..=rounds {
            world.note(format!("round {round}"));
            if deck.len() < STEPS_PER_ROUND {
                deck.extend(world.random.shuffled(steps.iter().copied()));
            }
            play_round(world, &mut deck)?;
            // The other rounds heal before the daemons have noticed the last fault.
            if world.random.one_in(2) {
                oracle::expect_doctor_to_report_violations(world)?;
            }
            world.heal()?;
        }
        Ok(())
    })
}

/// The cards of the steps that `HEDDLE_WITHOUT` does not list.
fn enabled_steps() -> Result<Vec<Step>> {
    let list = env::var("HEDDLE_WITHOUT").unwrap_or_default();
    let disabled: Vec<&str> = list.split_terminator(',').collect();
    let names = STEPS.map(|(name, ..)| name);
    for name in &disabled {
        ensure!(
            names.contains(name),
            "HEDDLE_WITHOUT: {name:?} is not one of {names:?}"
        );
    }
    let enabled = STEPS.iter().filter(|(name, ..)| !disabled.contains(name));
    let cards = enabled.flat_map(|(_, count, step)| iter::repeat_n(*step, *count));
    Ok(cards.collect())
}

/// A postponed step stays at the top of the deck.
fn play_round(world: &mut World, deck: &mut VecDeque<Step>) -> Result {
    let mut done = 0;
    let mut postponed = VecDeque::new();
    while done < STEPS_PER_ROUND {
        let Some(step) = deck.pop_front() else { break };
        match step(world)? {
            Outcome::Done => done += 1,
            Outcome::Postponed => postponed.push_back(step),
        }
    }
    postponed.append(deck);
    *deck = postponed;
    Ok(())
}

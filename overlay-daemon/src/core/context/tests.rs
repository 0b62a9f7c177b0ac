//! When a starting daemon begins to record events, with a paused clock.

use super::*;
use crate::core::conditions::{Conditions, Impact};
use crate::core::{Error, Feature, produces};

/// A feature that reports a problem until its output says that it has started.
#[derive(Debug)]
struct SlowFeature;

#[derive(Default)]
struct HasStarted(bool);

produces!(SlowFeature: HasStarted);

impl Feature for SlowFeature {
    fn start(&self, _: &mut Context) -> Result<(), Error> {
        Ok(())
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        if !state.watch::<HasStarted>().borrow().0 {
            let problem = Problem::new("conflist", "not written yet");
            conditions.fail(Impact::NoNewPods, [problem]);
        }
    }

    fn status(&self, _: &State, status: &mut Status) {
        status.passes = 1;
    }
}

fn starting_daemon() -> Context {
    let mut context = Context::new(Config::default(), &[&SlowFeature]);
    context.track::<HasStarted>();
    context
}

fn has_reported_the_problem(context: &Context) -> bool {
    let events = context.state.events().recent();
    events
        .iter()
        .any(|event| event.details.text.contains("not written yet"))
}

#[tokio::test(start_paused = true)]
async fn a_problem_that_ends_with_a_slow_start_is_no_event() {
    let context = starting_daemon();
    sleep(START_TIME / 2).await;
    let output = context.state.output::<HasStarted>();
    output.send_replace(HasStarted(true));
    sleep(START_TIME).await;
    assert!(!has_reported_the_problem(&context));

    output.send_replace(HasStarted(false));
    sleep(COMPARISON_DELAY * 2).await;
    assert!(has_reported_the_problem(&context));
}

#[tokio::test(start_paused = true)]
async fn a_problem_that_outlasts_the_start_is_an_event() {
    let context = starting_daemon();
    sleep(START_TIME + COMPARISON_DELAY * 2).await;
    assert!(has_reported_the_problem(&context));
}

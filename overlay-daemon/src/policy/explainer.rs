//! The handle through which other features get [`Explanation`]s.

use std::sync::Arc;

use flows::Sighting;

use super::enforcer::Enforcer;
use super::explanation::{Explanation, ExplanationRequest};
use super::input::PolicyInput;
use crate::core::State;

#[derive(Clone, Debug)]
pub struct Explainer(Enforcer);

impl Explainer {
    /// `None` if `network_policy` is off.
    pub fn of(state: &State) -> Option<Self> {
        state.watch::<Option<Enforcer>>().borrow().clone().map(Self)
    }

    /// Returns the pods and deciding policies for each sighting, or `None` if the policy thread has
    /// exited. At startup, this waits until the policies are applied.
    pub async fn explain(&self, sightings: Arc<[Sighting]>) -> Option<Vec<Explanation>> {
        let input = |reply| PolicyInput::Explain(ExplanationRequest { sightings, reply });
        self.0.request(input).await
    }
}

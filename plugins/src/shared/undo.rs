//! Reverts the completed steps of an ADD when a later step fails.

use cni::{Error, Result};

use crate::shared::error::append_details;

type Step<'a> = Box<dyn FnOnce() -> Result<()> + 'a>;

/// The undo steps of one ADD, in the order in which the changes were made.
#[derive(Default)]
pub struct Undo<'a> {
    steps: Vec<(&'static str, Step<'a>)>,
}

/// Runs `add` and, if it fails, the undo steps that it pushed.
///
/// # Errors
/// The error of `add`. Undo steps that failed are listed in its `details`.
pub fn on_failure<'a, T>(add: impl FnOnce(&mut Undo<'a>) -> Result<T>) -> Result<T> {
    let mut undo = Undo::default();
    add(&mut undo).map_err(|error| undo.run(error))
}

impl<'a> Undo<'a> {
    /// Adds the step that reverts a change; `what` names the changed object for the error message.
    pub fn push(&mut self, what: &'static str, step: impl FnOnce() -> Result<()> + 'a) {
        self.steps.push((what, Box::new(step)));
    }

    /// Runs all steps in reverse order, and returns `cause` with any undo failures added to its
    /// `details`.
    fn run(self, mut cause: Error) -> Error {
        for (what, step) in self.steps.into_iter().rev() {
            if let Err(error) = step() {
                append_details(&mut cause, &format!("could not undo {what}: {error}"));
            }
        }
        cause
    }
}

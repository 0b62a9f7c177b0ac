//! The names of the containers of all nodes.

pub mod directory;

use crate::core::{Context, Error, Feature};

/// The entry point.
#[derive(Debug)]
pub struct NamesFeature;

impl Feature for NamesFeature {
    fn start(&self, _: &mut Context) -> Result<(), Error> {
        Ok(())
    }
}

//! Lets other features remove what the programs have cached.

use std::fmt;
use std::sync::Arc;

use aya::maps::MapError;
use netlink::conntrack::Tuple;
use parking_lot::Mutex;

use super::maps::FlowTable;
use super::young::Templates;
use crate::enforcement::Bypass;

pub(super) struct Tables {
    pub flows: FlowTable,
    pub templates: Templates,
}

/// A shared handle to the flow table and the templates. The handle is empty until the programs are
/// loaded.
#[derive(Clone, Debug, Default)]
pub struct SharedFlowTable(Arc<Mutex<Option<Tables>>>);

impl fmt::Debug for Tables {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.debug_struct("Tables").finish_non_exhaustive()
    }
}

impl SharedFlowTable {
    pub(super) fn set(&self, tables: Tables) {
        *self.0.lock() = Some(tables);
    }

    /// Calls `access` with the locked tables. Fails if the programs are not loaded.
    pub(super) fn with<T>(
        &self,
        access: impl FnOnce(&mut Tables) -> Result<T, MapError>,
    ) -> Result<T, MapError> {
        access(self.0.lock().as_mut().ok_or(MapError::KeyNotFound)?)
    }

    /// Makes the next packet of each connection take the slow path, where its source address is
    /// checked again.
    pub fn clear(&self) {
        self.remove_refused(&mut |_, _| true);
    }

    /// Brings the conntrack entries of all young connections up to date.
    pub fn hand_over_young(&self) {
        self.change_templates(Templates::void);
    }

    /// Calls `change` with the locked templates, if the programs are loaded.
    pub(super) fn change_templates(&self, change: impl FnOnce(&mut Templates)) {
        if let Some(tables) = self.0.lock().as_mut() {
            change(&mut tables.templates);
        }
    }
}

impl Bypass for SharedFlowTable {
    /// Hands all young connections over to conntrack, whether or not they are refused. The daemon
    /// does not track them individually, so it cannot pass them to `is_refused`.
    fn remove_refused(&self, is_refused: &mut dyn FnMut(u8, &Tuple) -> bool) {
        if let Some(tables) = self.0.lock().as_mut() {
            tables.templates.void();
            tables.flows.remove_paths(is_refused);
        }
    }
}

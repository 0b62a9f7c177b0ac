//! Lets other features remove the paths that the programs have cached.

use std::sync::Arc;

use aya::maps::MapError;
use netlink::conntrack::Tuple;
use parking_lot::Mutex;

use super::maps::FlowTable;
use crate::enforcement::Bypass;

/// A shared handle to the flow table. The handle is empty until the programs are loaded.
#[derive(Clone, Default)]
pub struct SharedFlowTable(Arc<Mutex<Option<FlowTable>>>);

impl SharedFlowTable {
    pub(super) fn set(&self, table: FlowTable) {
        *self.0.lock() = Some(table);
    }

    /// Calls `access` with the locked table. Fails if the programs are not loaded.
    pub(super) fn with<T>(
        &self,
        access: impl FnOnce(&mut FlowTable) -> Result<T, MapError>,
    ) -> Result<T, MapError> {
        access(self.0.lock().as_mut().ok_or(MapError::KeyNotFound)?)
    }

    /// Makes the next packet of each connection take the slow path, where its source address is
    /// checked again.
    pub fn clear(&self) {
        self.remove_refused(&mut |_, _| true);
    }
}

impl Bypass for SharedFlowTable {
    fn remove_refused(&self, is_refused: &mut dyn FnMut(u8, &Tuple) -> bool) {
        if let Some(table) = self.0.lock().as_mut() {
            table.remove_paths(is_refused);
        }
    }
}

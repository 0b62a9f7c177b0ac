//! Routes temporarily moved out of a container's main table. Routing rules keep them in use, and
//! since they live in the kernel, they survive a driver restart.

use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::{Request, Route, SourceRule};

use super::Sandbox;
use crate::error::Error;

/// Holds the routes to the cluster while Docker adds another interface.
pub const PARKED: u32 = 1998;
/// Holds the routes of another driver's interface after we replace its default route.
pub const DISPLACED: u32 = 1997;
/// Same priority as the per-address rules of [`netlink::multihoming`]. Existing rules with this
/// priority stay ahead of ours.
const PRIORITY: u32 = 32_000;

impl Sandbox<'_> {
    /// Copies routes to a side table, which applies to the packets from `sources`.
    pub(super) fn copy_aside(
        &mut self,
        table: u32,
        routes: &[Route],
        sources: Vec<IpNetwork>,
    ) -> Result<(), Error> {
        let mut batch = copies(routes, Some(table));
        let rules = self.inside.rules()?;
        for source in sources {
            if !rules
                .iter()
                .any(|rule| rule.table == table && rule.source == source)
            {
                batch.push(
                    SourceRule {
                        source,
                        table,
                        priority: Some(PRIORITY),
                        protocol: None,
                    }
                    .create(),
                );
            }
        }
        Ok(self.inside.execute(batch)?)
    }

    /// Moves all routes of a side table to the main table.
    pub(super) fn take_back(&mut self, table: u32) -> Result<(), Error> {
        let routes = self.routes(table)?;
        self.inside.execute(copies(&routes, None))?;
        self.clear(table)
    }

    /// Deletes a side table and its rules.
    pub(super) fn clear(&mut self, table: u32) -> Result<(), Error> {
        let rules = self.inside.rules()?;
        let mut batch = rules
            .iter()
            .filter(|rule| rule.table == table)
            .map(SourceRule::delete)
            .collect_vec();
        batch.extend(self.routes(table)?.iter().map(Route::delete));
        Ok(self.inside.execute(batch)?)
    }
}

/// Subnet routes go first, because routes with a gateway depend on them.
fn copies(routes: &[Route], table: Option<u32>) -> Vec<Request> {
    let ordered = routes.iter().sorted_by_key(|route| route.gw.is_some());
    ordered
        .map(|route| Route { table, ..*route }.replace())
        .collect()
}

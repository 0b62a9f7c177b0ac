//! Isolates container networks from each other. As long as every container in the cluster is only
//! in the default network, this feature creates no kernel objects.
//!
//! `event_loop` gets residents and acknowledgements from `names`. Requests from the plugin, the
//! Docker driver and the CLI reach the loop through `routes`. `compilation` turns the residents
//! into rules. `connections` ends the connections that the rules refuse. `kernel` writes the two
//! nftables tables:
//!
//! - `table`: `inet heddle_networks` filters routed packets by their addresses.
//! - `segment`: `bridge heddle_networks` filters the frames between the ports of the bridge.
//!
//! Both use `port_sets`. The calls to the real kernel are in `host`.
//!
//! # Terms
//! In addition to the terms of [`crate::names`]:
//! - A node is *unaware* of a local resident until it has acknowledged a table with that resident's
//!   networks. The *ledger* tracks this, and lists the local residents in a file for the plugin.
//! - The *peer file* lists the addresses in some networks, for the Docker driver and the plugin.
//! - A port of the bridge is *closed* if its interface is not in the default network.
//! - A rule set's *known* addresses are the addresses of all residents, on any node.

mod compilation;
mod connections;
mod event_loop;
mod host;
mod kernel;
mod ledger;
mod limits;
mod listing;
mod peer_file;
mod port_sets;
mod routes;
mod segment;
mod table;
#[cfg(test)]
mod tests;

use axum::Router;
use cni::admission;
use cni_plugins::disconnection;
use itertools::Itertools;
use netlink::nft::Table;
use node_api::config::Config;
use node_api::status::{About, Status, Warning};
use node_api::{Problem, Severity};
use node_host::tables::NETWORKS_TABLE;
use policy::isolation::PairChanges;

pub use self::event_loop::NetworkRules;
use self::event_loop::{EventLoop, NetworkRequest, RulesProblem};
use self::host::{Host, LinuxHost};
pub use self::segment::TABLE as SEGMENT_TABLE;
use self::segment::flows::{MAX_FLOWS, TIMEOUT, read_overflows};
use crate::core::conditions::{Conditions, Impact};
use crate::core::{Cleanup, Context, Error, Feature, State, produces};
use crate::names::outputs::LocalResidents;
use crate::nft::delete_table;

produces!(NetworksFeature: NetworkRequest, RulesProblem, NetworkRules);

/// After a boot, this feature applies its rules before any task runs, and thus before any container
/// starts.
#[derive(Debug)]
pub struct NetworksFeature;

impl Feature for NetworksFeature {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let config = context.config.clone();
        context.track::<RulesProblem>();
        // Even with `names` off, running containers keep their networks. The ledger file exists as
        // long as there are such containers.
        if config.names || config.run_dir.join(admission::FILE).exists() {
            let host = LinuxHost::new(&context.state);
            let event_loop = EventLoop::new(&config, &context.state, host)?;
            // The loop has its own thread, because a write to the kernel can block for seconds.
            context.spawn_thread("networks", event_loop.run())?;
        } else {
            for table in self.tables() {
                delete_table(*table).map_err(Problem::from)?;
            }
            LinuxHost::new(&context.state).set_open_pairs(Some(PairChanges::default()));
            context
                .state
                .output()
                .send_replace(NetworkRules { are_written: true });
        }
        Ok(())
    }

    fn tables(&self) -> &'static [Table] {
        &[NETWORKS_TABLE, segment::TABLE, disconnection::TABLE]
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        conditions.fail(
            Impact::NoNewPods,
            state.watch::<RulesProblem>().borrow().0.clone(),
        );
    }

    fn status(&self, state: &State, status: &mut Status) {
        let local = state.watch::<LocalResidents>();
        if local.borrow().0.as_ref().is_none_or(|it| it.is_empty()) {
            return;
        }
        // A kernel that cannot list the table cannot have written it, which is reported above.
        let servers = read_overflows(segment::TABLE).unwrap_or_default();
        if !servers.is_empty() {
            let text = format!(
                "a network has had more than {MAX_FLOWS} UDP flows within {} seconds on this host, so replies from {} to new flows are dropped",
                TIMEOUT.as_secs(),
                servers.iter().join(", ")
            );
            let remedy =
                "let the clients reuse their sockets, or use a network without a port list";
            let about = About::new("networks");
            status
                .warnings
                .push(Warning::new(about, Severity::Warning, text, remedy));
        }
    }

    fn routes(&self) -> Router<State> {
        routes::router()
    }

    fn cleanup(&self, _: &Config, cleanup: &mut Cleanup) {
        for (family, table) in [
            ("inet", NETWORKS_TABLE),
            ("bridge", segment::TABLE),
            ("bridge", disconnection::TABLE),
        ] {
            cleanup.record(
                format!("nftables table {family} {}", table.name),
                delete_table(table),
            );
        }
    }
}

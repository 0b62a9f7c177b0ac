//! Isolates the networks of containers from each other. While all containers of the cluster are only in the default network, it has no
//! objects in the kernel.
//!
//! ```text
//! names/ ── members ──▶ event_loop ───▶ compilation ──────▶ kernel ─▶ table    inet heddle_networks
//!   ▲ │ acknowledgements  ▲    │                              └─────▶ segment  bridge heddle_networks
//!   │ └─▶ ledger ◀────────┼────┘
//!   └──────── routes ─────┘◀── plugin, Docker's driver, commands
//! ```

mod compilation;
mod event_loop;
mod kernel;
mod ledger;
mod limits;
mod listing;
mod routes;
mod segment;
mod table;

use axum::Router;
use cni::{admission, files};
use ipam::NameStore;
use netlink::nft::Table;
use node_api::Problem;
use node_api::config::Config;
use node_host::leases;
use node_host::tables::NETWORKS_TABLE;

use self::event_loop::{EventLoop, NetworkRequest, RulesProblem};
use crate::core::conditions::{Conditions, Impact};
use crate::core::{Cleanup, Context, Error, Feature, State, produces, publish};
use crate::nft::delete_table;

produces!(NetworksFeature: NetworkRequest, RulesProblem);

/// The entry point. After a boot, the rules are in force before any task runs, and so before any container starts.
#[derive(Debug)]
pub struct NetworksFeature;

impl Feature for NetworksFeature {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let config = context.config.clone();
        context.track::<RulesProblem>();
        if config.names {
            let event_loop = EventLoop::new(&config, &context.state)?;
            context.spawn_endless(event_loop.run());
        } else if has_members(&config) {
            let problem = Problem::new("networks", "\"names\" is false, but containers have other networks than \"heddle\", whose rules stay as they are")
                .with_remedy("set it to true, or remove these containers and restart the daemon");
            publish(&context.state.output(), RulesProblem(Some(problem)));
        } else {
            for table in self.tables() {
                delete_table(*table).map_err(Problem::from)?;
            }
            // Without `names`, no plugin reads it.
            let _ = files::remove(&config.run_dir.join(admission::FILE));
        }
        Ok(())
    }

    fn tables(&self) -> &'static [Table] {
        &[NETWORKS_TABLE, segment::TABLE]
    }

    fn conditions(&self, state: &State, conditions: &mut Conditions) {
        conditions.fail(
            Impact::NoNewPods,
            state.watch::<RulesProblem>().borrow().0.clone(),
        );
    }

    fn routes(&self) -> Router<State> {
        routes::router()
    }

    fn cleanup(&self, _: &Config, cleanup: &mut Cleanup) {
        for (family, table) in [("inet", NETWORKS_TABLE), ("bridge", segment::TABLE)] {
            cleanup.record(
                format!("nftables table {family} {}", table.name),
                delete_table(table),
            );
        }
    }
}

fn has_members(config: &Config) -> bool {
    let store = NameStore::new(&leases::directory(&config.network));
    config.run_dir.join(admission::FILE).exists()
        && !store
            .read_all()
            .is_ok_and(|all| all.values().all(|details| details.networks.are_default()))
}

//! Diagnostics for the operator: path queries for `heddle trace`, summaries for `heddle cluster`,
//! and dropped-packet counters.

mod drops;
mod path_query;
mod shared_settings;
mod summaries;

use node_api::status::{SharedSettings, Status};

use self::drops::DropCounters;
use crate::core::produces;
use crate::core::{Context, Error, Feature, Metrics, State};

produces!(Diagnostics: DropCounters, OwnSettings);

#[derive(Debug, Default)]
struct OwnSettings(SharedSettings);

#[derive(Debug)]
pub struct Diagnostics;

impl Feature for Diagnostics {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        let state = context.state.clone();
        let settings = OwnSettings(shared_settings::of(
            &context.config,
            context.state.encryption(),
        ));
        state.output().send_replace(settings);
        context.spawn_endless(path_query::run(context.config.clone(), state.clone()));
        context.spawn_endless(state.shared::<DropCounters>().run(state.shared()));
        context.spawn_endless(summaries::run(state));
        Ok(())
    }

    fn status(&self, state: &State, status: &mut Status) {
        let drops = state.shared::<DropCounters>().current().recent.into_iter();
        status.drops = drops
            .map(|(reason, count)| (reason.to_owned(), count))
            .collect();
        status.shared_settings = Some(state.watch::<OwnSettings>().borrow().0.clone());
    }

    fn metrics(&self, state: &State, _: &Status, metrics: &mut Metrics) {
        let drops = state.shared::<DropCounters>().current().total;
        let help = "Packets dropped by the host and by its guards, by reason";
        metrics.counters("drops", help, "reason", drops);
    }
}

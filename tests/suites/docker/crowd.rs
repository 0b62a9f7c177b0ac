//! 1,000 containers whose first instruction looks up a name of another node, on a machine whose
//! processors are all in use.

use std::num::NonZero;
use std::thread;

use anyhow::anyhow;
use lab::docker::Release;
use lab::{Daemon, Result};

use super::site::{Resolver, Site};

const AT_ONCE: usize = 8;
const ROUNDS: usize = 125;

pub fn first_queries_succeed_with_current_docker() -> Result {
    first_queries_succeed(Release::Current)
}

pub fn first_queries_succeed_with_debian_docker() -> Result {
    first_queries_succeed(Release::Debians)
}

fn first_queries_succeed(release: Release) -> Result {
    let site = Site::new(release, Resolver::Resolved)?;
    let spin = |_| {
        Daemon::start(
            site.local().node.space(),
            &["sh", "-c", "while :; do :; done"],
        )
    };
    let _load: Vec<_> = (0..thread::available_parallelism().map_or(1, NonZero::get))
        .map(spin)
        .collect::<Result<_>>()?;
    thread::scope(|scope| {
        let series = || (0..ROUNDS).try_for_each(|_| site.first_query_succeeds(""));
        let threads: Vec<_> = (0..AT_ONCE).map(|_| scope.spawn(series)).collect();
        threads.into_iter().try_for_each(|thread| {
            thread
                .join()
                .map_err(|_| anyhow!("a thread has panicked"))?
        })
    })
}

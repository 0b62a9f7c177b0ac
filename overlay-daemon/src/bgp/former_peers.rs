//! Makes peers that were removed from the configuration remove the routes.
//!
//! The previous daemon cannot know the next configuration, so it ends each session as for a restart. This one connects once more, announces
//! nothing, and ends the session with a NOTIFICATION.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bgp::{Notification, Session};
use node_api::config::Config;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::connection::{self, now};
use super::records::{Record, RecordStore};
use super::session::settings;
use super::socket::{self, RETRY_INTERVAL};
use super::state::BgpState;
use crate::core::State;

/// How long former sessions stay for those with new peers, which may replace them.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long `heddle cleanup` tries to reach the peers.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Ends all former sessions, or tries until the peers have removed the routes themselves.
pub(super) async fn run(store: Arc<RecordStore>, daemon: State) {
    let former = store.watch().borrow().former.clone();
    let has_new_peers = store.watch().borrow().current.contains(&None);
    let mut tasks = JoinSet::new();
    for record in former {
        let (store, daemon) = (Arc::clone(&store), daemon.clone());
        tasks.spawn(async move {
            let period = Duration::from_secs(record.peer.restart_seconds.into());
            let ended = timeout(period, async {
                if has_new_peers {
                    wait_for_new_sessions(&store, &daemon).await;
                }
                while !store.is_replaced(&record) && !end_session(&record).await {
                    sleep(RETRY_INTERVAL).await;
                }
            });
            let peer = &record.peer.address;
            if ended.await.is_ok() {
                info!(%peer, "the session with a former BGP peer has ended");
            } else {
                warn!(%peer, "a former BGP peer was not reached within \"restart_seconds\"");
            }
            store.forget(&record);
        });
    }
    tasks.join_all().await;
}

/// Ends the sessions of a daemon that has exited. Returns the peers that were reached.
pub(super) fn cleanup(config: &Config) -> Vec<String> {
    let store = RecordStore::load(config, &State::new(config, &[]), &[]);
    let records = store.watch().borrow().former.clone();
    let end = |record: Record| async move {
        let has_ended = timeout(CLEANUP_TIMEOUT, end_session(&record)).await == Ok(true);
        has_ended.then(|| format!("routes on the BGP peer {}", record.peer.address))
    };
    let end_all = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        Some(runtime.ok()?.block_on(async {
            records
                .into_iter()
                .map(end)
                .collect::<JoinSet<_>>()
                .join_all()
                .await
        }))
    };
    // The caller's thread can have a runtime already.
    let ended = thread::scope(|scope| scope.spawn(end_all).join().unwrap_or_default());
    ended.into_iter().flatten().flatten().collect()
}

async fn wait_for_new_sessions(store: &RecordStore, daemon: &State) {
    let (mut state, mut records) = (daemon.watch::<BgpState>(), store.watch());
    let _ = state.wait_for(|state| state.has_started).await;
    let announced = records.wait_for(|records| records.current.iter().all(Option::is_some));
    let _ = timeout(REPLACEMENT_TIMEOUT, announced).await;
}

/// Returns whether the peer has removed the routes.
async fn end_session(record: &Record) -> bool {
    let Ok(stream) = socket::connect_from(&record.peer, record.local).await else {
        return false;
    };
    let settings = settings(record.asn, record.router_id, &record.peer, Some(record));
    let mut session = Session::new(settings, true, now());
    session.connected(now());
    connection::settle(&mut session, &stream).await;
    let has_ended = session.has_announced();
    if has_ended {
        session.end(Notification::DECONFIGURED, now());
    }
    connection::close(&mut session, stream).await;
    has_ended
}

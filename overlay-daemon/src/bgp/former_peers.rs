//! Withdraws our routes from peers that were removed from the configuration.
//!
//! An exiting daemon cannot know the next configuration, so it leaves every session as if it were
//! restarting. The next daemon connects once more, announces nothing, and closes the session with a
//! NOTIFICATION.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bgp::{Notification, Session};
use node_api::config::Config;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::connection::{self, now};
use super::records::{RecordStore, SessionRecord};
use super::session::settings;
use super::socket::{self, RETRY_INTERVAL};
use super::state::BgpState;
use crate::core::State;

/// How long to wait for sessions with new peers, which may replace the former ones, before closing
/// the former ones.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long `heddle cleanup` tries to reach the peers.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Closes all former sessions, retrying until the peers would have expired the routes anyway.
pub(super) async fn run(store: Arc<RecordStore>, daemon: State) {
    let former = store.watch().borrow().former.clone();
    // A configured peer has no record if the previous daemon had no session with it. It may be a
    // former peer at a new address, in which case its new session replaces the former one and we
    // must not close it.
    let has_new_peers = store.watch().borrow().current.contains(&None);
    let mut tasks = JoinSet::new();
    for record in former {
        let store = Arc::clone(&store);
        let daemon = daemon.clone();
        tasks.spawn(async move {
            let period = Duration::from_secs(record.peer.restart_seconds.into());
            let ended = timeout(period, async {
                if has_new_peers {
                    wait_for_new_sessions(&store, &daemon).await;
                }
                while !store.is_replaced(&record) {
                    let has_ended = end_session(&record).await;
                    if has_ended {
                        break;
                    }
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

/// Closes the sessions of a daemon that has exited. Returns one line of output for each peer that
/// removed the routes. The others remove them after `restart_seconds`.
pub(super) fn cleanup(config: &Config) -> Vec<String> {
    // No features are running, so the state is empty. Pass no configured peers, so that the store
    // treats every saved session as a former one.
    let store = RecordStore::load(config, &State::new(config, &[]), &[]);
    let records = store.watch().borrow().former.clone();
    let run = || match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime.block_on(end_sessions_once(records)),
        Err(error) => {
            warn!(%error, "cannot end the BGP sessions");
            Vec::new()
        }
    };
    // Use a new thread, because the caller's may already have a runtime. `join` fails only after a
    // panic, which has already been printed.
    thread::scope(|scope| scope.spawn(run).join().unwrap_or_default())
}

/// Tries once to close each session, concurrently. Returns the output lines for [`cleanup`].
async fn end_sessions_once(records: Vec<SessionRecord>) -> Vec<String> {
    let mut attempts = JoinSet::new();
    for record in records {
        attempts.spawn(async move {
            let has_ended = timeout(CLEANUP_TIMEOUT, end_session(&record)).await == Ok(true);
            has_ended.then(|| format!("routes on the BGP peer {}", record.peer.address))
        });
    }
    attempts.join_all().await.into_iter().flatten().collect()
}

/// Waits until the sessions have started, and then up to [`REPLACEMENT_TIMEOUT`] until all have
/// announced routes.
async fn wait_for_new_sessions(store: &RecordStore, daemon: &State) {
    let mut state = daemon.watch::<BgpState>();
    let mut records = store.watch();
    // The channels cannot close: `daemon` and `store` hold their senders.
    let _ = state.wait_for(|state| state.has_started).await;
    let announced = records.wait_for(|records| records.current.iter().all(Option::is_some));
    // Carry on after a timeout too: a new peer that stays unreachable replaces no session.
    let _ = timeout(REPLACEMENT_TIMEOUT, announced).await;
}

/// Connects to a former peer, announces nothing, and ends the session. Returns whether the peer has
/// removed the routes.
async fn end_session(record: &SessionRecord) -> bool {
    let stream = match socket::connect_from(&record.peer, record.local).await {
        Ok(stream) => stream,
        Err(error) => {
            debug!(%error, peer = %record.peer.address, "cannot connect to a former BGP peer");
            return false;
        }
    };
    let settings = settings(record.asn, record.router_id, &record.peer, Some(record));
    let has_restarted = true;
    let mut session = Session::new(settings, has_restarted, now());
    session.record_connection(now());
    connection::settle(&mut session, &stream).await;
    let has_ended = session.has_announced();
    if has_ended {
        session.end(Notification::DECONFIGURED, now());
    }
    connection::close(&mut session, stream).await;
    has_ended
}

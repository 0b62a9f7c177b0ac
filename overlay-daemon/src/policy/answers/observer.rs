//! Reads copies of the answers that are not held, so that flows can show domain names.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use domain_rules::{Reply, Streams};
use netlink::nflog::Listener;
use parking_lot::Mutex;
use tracing::debug;

use super::learner::Learner;
use super::reader::pause_after_error;
use super::worker::PollThread;

/// How often to discard the incomplete messages of pods that have gone away.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

/// The thread that reads the copies. Dropping this stops it.
pub struct Observer {
    copies: Arc<Mutex<Copies>>,
    _worker: PollThread,
}

/// The socket that receives the copies, and the incomplete TCP messages of each pod.
struct Copies {
    listener: Listener,
    streams: BTreeMap<IpAddr, Streams>,
    learner: Arc<Learner>,
}

impl Observer {
    pub fn start(group: u16, learner: Arc<Learner>) -> netlink::Result<Self> {
        let listener = Listener::bind_for_content(group)?;
        // The thread polls a duplicate of the socket, so that it can wait without holding the lock.
        let socket =
            listener
                .as_fd()
                .try_clone_to_owned()
                .map_err(|source| netlink::Error::Io {
                    doing: format!("duplicate the socket of nflog group {group}"),
                    source,
                })?;
        let copies = Arc::new(Mutex::new(Copies {
            listener,
            streams: BTreeMap::new(),
            learner: Arc::clone(&learner),
        }));
        let shared = Arc::clone(&copies);
        let _worker = PollThread::start("dns-names", move |end| {
            let mut cleanup = Instant::now();
            while end.wait(Some(socket.as_fd()), cleanup) {
                let read = shared.lock().read();
                pause_after_error(read);
                if Instant::now() >= cleanup {
                    shared.lock().streams.retain(|pod, _| learner.knows(*pod));
                    cleanup = Instant::now() + CLEANUP_INTERVAL;
                }
            }
        })?;
        Ok(Self { copies, _worker })
    }

    /// Reads any copies that the thread has not got to yet. The caller must not hold the answer
    /// store's lock.
    pub fn catch_up(&self) {
        if let Err(error) = self.copies.lock().read() {
            debug!(%error, "flows may lack the latest domain names");
        }
    }
}

impl Copies {
    /// Passes the queued copies to the learner.
    fn read(&mut self) -> netlink::Result<()> {
        // The number of lost copies is ignored: they only leave flows without a domain name.
        self.listener.drain(|packet| {
            if let Some(reply) = Reply::parse(packet.bytes) {
                let streams = self.streams.entry(reply.pod).or_default();
                self.learner.learn(&reply, streams);
            }
        })?;
        Ok(())
    }
}

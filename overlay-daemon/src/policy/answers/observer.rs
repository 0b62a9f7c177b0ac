//! Reads copies of the answers that are not held, for the names in flows.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::sync::Mutex;
use domain_rules::{Reply, Streams};
use netlink::nflog::Listener;
use tracing::debug;

use super::learner::Learner;
use super::reader::pause_after_error;
use super::worker::Worker;

const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

pub struct Observer {
    copies: Arc<Mutex<Copies>>,
    _worker: Worker,
}

struct Copies {
    listener: Listener,
    streams: BTreeMap<IpAddr, Streams>,
    learner: Arc<Learner>,
}

impl Observer {
    pub fn start(group: u16, learner: Arc<Learner>) -> netlink::Result<Self> {
        let listener = Listener::bind_for_content(group)?;
        // The thread waits without the lock.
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
        let _worker = Worker::start("dns-names", move |end| {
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

    /// Reads what the thread has not read yet. The caller must not have locked the book.
    pub fn catch_up(&self) {
        if let Err(error) = self.copies.lock().read() {
            debug!(%error, "flows may lack the latest domain names");
        }
    }
}

impl Copies {
    fn read(&mut self) -> netlink::Result<()> {
        let lost = self.listener.drain(|packet| {
            if let Some(reply) = Reply::parse(packet.bytes) {
                self.learner
                    .read(&reply, self.streams.entry(reply.pod).or_default());
            }
        });
        lost.map(drop)
    }
}

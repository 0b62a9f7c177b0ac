//! Reads the DNS answers sent to pods, both for rules with `domainNames` and to show names in
//! flows.
//!
//! ```text
//! resolver ─▶ table ─▶ queue ─▶ reader ─▶ learner ─▶ store ─▶ inet heddle_policy
//!               └────▶ nflog ─▶ observer ───▲  ▲
//!                                      resolvers
//! ```
//!
//! Without such rules and without `flow_history`, neither the table nor the threads exist.
//!
//! To *hold* an answer is to keep it in a kernel queue until the pod is allowed to reach its
//! addresses. The table queues answers only while the reader keeps renewing a *lease*, so a hung
//! daemon does not break DNS.

pub(super) mod learner;
mod observer;
mod reader;
pub(super) mod resolvers;
mod table;
mod worker;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use node_api::config::Config;
use tracing::warn;

use self::learner::Learner;
use self::observer::Observer;
use self::table::{AnswerTable, HoldLease};
use self::worker::PollThread;
use crate::fast_path::DnsClients;
use crate::nft::{HeldPackets, KernelTable};

/// The table and the threads that read DNS answers, owned by the policy thread. Dropping this
/// releases any held answers.
pub(super) struct Answers {
    learner: Arc<Learner>,
    table: AnswerTable,
    fast_path: DnsClients,
    /// Serves as both the queue number and the nflog group (`domain_queue`).
    number: u16,
    has_history: bool,
    /// Holds answers for pods with domain rules until the addresses in them are allowed.
    holder: Option<PollThread>,
    /// Reads copies of the other answers.
    observer: Option<Observer>,
    /// Expires old answers.
    sweeper: Option<PollThread>,
    attempt: Option<Attempt>,
}

/// The last attempt to hold answers.
struct Attempt {
    pods: BTreeSet<IpAddr>,
    /// Why the attempt failed.
    problem: Option<String>,
}

impl Answers {
    pub fn new(
        config: &Config,
        learner: Arc<Learner>,
        table: KernelTable,
        fast_path: DnsClients,
    ) -> Self {
        Self {
            learner,
            table: AnswerTable::new(config, table),
            fast_path,
            number: config.domain_queue,
            has_history: config.flow_history,
            holder: None,
            observer: None,
            sweeper: None,
            attempt: None,
        }
    }

    /// Starts holding the answers for these pods. If their answers cannot open addresses, returns
    /// the reason. A failed attempt for the same pods is not repeated until [`Self::retry`] is
    /// called.
    pub fn hold(&mut self, pods: BTreeSet<IpAddr>) -> Option<String> {
        let is_current = self.attempt.as_ref().is_some_and(|last| {
            last.pods == pods && (last.problem.is_some() || !self.table.has_drifted())
        });
        if !is_current {
            let problem = self.start(&pods).err().map(|error| error.to_string());
            if problem.is_some() {
                // Don't fall back to copies: they would open addresses too late for the first
                // connection.
                self.observer = None;
            }
            // The fast path must leave the DNS queries of these pods alone, or their answers would
            // bypass the table.
            self.fast_path.set(pods.clone());
            self.attempt = Some(Attempt { pods, problem });
        }
        let attempt = self.attempt.as_ref()?;
        // If no pod has domain rules, a failure only costs the names in flows.
        if attempt.pods.is_empty() {
            return None;
        }
        attempt
            .problem
            .clone()
            .or_else(|| self.learner.resolvers.problem())
    }

    /// Learns the answers that pods have already received: a connection can be logged before the
    /// copy of its answer is read.
    pub fn catch_up(&self) {
        if let Some(observer) = &self.observer {
            observer.catch_up();
        }
    }

    /// Makes the next call of [`Self::hold`] repeat a failed attempt.
    pub fn retry(&mut self) {
        let has_failed = |last: &Attempt| !last.pods.is_empty() && last.problem.is_some();
        if self.attempt.as_ref().is_some_and(has_failed) {
            self.attempt = None;
        }
    }

    /// Writes the table for `pods`, and starts or stops each thread depending on `pods` and
    /// `flow_history`.
    fn start(&mut self, pods: &BTreeSet<IpAddr>) -> netlink::Result<()> {
        if pods.is_empty() {
            self.holder = None;
            if !self.has_history {
                self.sweeper = None;
                return self.table.delete();
            }
        }
        if self.sweeper.is_none() {
            let learner = Arc::clone(&self.learner);
            self.sweeper = Some(PollThread::start("dns-expiry", move |end| {
                learner.sweep(end)
            })?);
        }
        self.table.write(pods)?;
        if self.has_history && self.observer.is_none() {
            self.observer = Observer::start(self.number, Arc::clone(&self.learner))
                .inspect_err(|error| warn!(%error, "flows lack domain names: see \"domain_queue\""))
                .ok();
        }
        if !pods.is_empty() && self.holder.is_none() {
            // Bind the queue before renewing the lease. If another program owns the queue, the
            // answers would otherwise go to it.
            let queue = HeldPackets::bind(self.number)?;
            let lease = HoldLease::new()?;
            lease.renew();
            let learner = Arc::clone(&self.learner);
            self.holder = Some(PollThread::start("dns-answers", move |end| {
                reader::hold(queue, &lease, &learner, end)
            })?);
        }
        Ok(())
    }
}

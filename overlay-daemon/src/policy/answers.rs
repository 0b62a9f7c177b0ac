//! Reads the DNS answers to pods: for rules with `domainNames`, and for the names in flows.
//!
//! ```text
//! resolver ─▶ table ─▶ queue ─▶ reader ─▶ learner ─▶ book ─▶ inet heddle_policy ─▶ then the answer passes
//!               └────▶ nflog ─▶ observer ───▲  ▲
//!                                      resolvers
//! ```
//!
//! Without such rules and without `flow_history`, neither the table nor the threads exist.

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
use self::table::{AnswerTable, Lease};
use self::worker::Worker;
use crate::fast_path::DnsClients;
use crate::nft::{HeldPackets, KernelTable};

/// Belongs to the policy thread. When it is dropped, the held answers pass.
pub(super) struct Answers {
    learner: Arc<Learner>,
    table: AnswerTable,
    fast_path: DnsClients,
    number: u16,
    has_history: bool,
    holder: Option<Worker>,
    observer: Option<Observer>,
    sweeper: Option<Worker>,
    /// The pods of the last attempt, and why it has failed.
    attempt: Option<(BTreeSet<IpAddr>, Option<String>)>,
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

    /// Holds the answers to these pods from now on, or returns why they open nothing.
    pub fn hold(&mut self, pods: BTreeSet<IpAddr>) -> Option<String> {
        let is_current = matches!(&self.attempt, Some((last, problem)) if *last == pods && (problem.is_some() || !self.table.has_drifted()));
        if !is_current {
            let problem = self.start(&pods).err().map(|error| error.to_string());
            // Copies would open the addresses too late for a first connection.
            self.observer.take_if(|_| problem.is_some());
            self.fast_path.set(pods.clone());
            self.attempt = Some((pods, problem));
        }
        let (_, problem) = self.attempt.as_ref().filter(|(pods, _)| !pods.is_empty())?;
        problem.clone().or_else(|| self.learner.resolvers.problem())
    }

    /// Learns the answers that pods have already received: a connection can be logged before the copy of its answer is read.
    pub fn catch_up(&self) {
        if let Some(observer) = &self.observer {
            observer.catch_up();
        }
    }

    /// Makes the next call of [`Self::hold`] repeat a failed attempt.
    pub fn retry(&mut self) {
        self.attempt
            .take_if(|(pods, problem)| !pods.is_empty() && problem.is_some());
    }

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
            self.sweeper = Some(Worker::start("dns-expiry", move |end| learner.sweep(end))?);
        }
        self.table.write(pods)?;
        if self.has_history && self.observer.is_none() {
            self.observer = Observer::start(self.number, Arc::clone(&self.learner))
                .inspect_err(|error| warn!(%error, "flows lack domain names: see \"domain_queue\""))
                .ok();
        }
        if !pods.is_empty() && self.holder.is_none() {
            // Not before the queue is ours: the answers would go to the program that has it.
            let (queue, lease) = (HeldPackets::bind(self.number)?, Lease::new()?);
            lease.renew();
            let learner = Arc::clone(&self.learner);
            self.holder = Some(Worker::start("dns-answers", move |end| {
                reader::hold(queue, &lease, &learner, end)
            })?);
        }
        Ok(())
    }
}

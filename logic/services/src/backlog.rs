//! The Services whose changes have not been applied yet. Namespaces are served round-robin, each
//! starting with its smallest Service.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use crate::model::{Key, namespace_of};
use crate::route::{Frontend, Route};

/// The remaining work for one Service.
#[derive(Debug, Default)]
pub(crate) struct Job {
    /// The estimated number of elements before or after the change, whichever is larger.
    pub size: usize,
    /// Whether `steps` were compiled from the current objects.
    pub is_compiled: bool,
    /// The claims to set or remove. Steps are popped from the end.
    pub steps: Vec<(Frontend, Option<Route>)>,
}

/// One job for each Service with pending changes.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    jobs: BTreeMap<Key, Job>,
    /// The sizes and keys of the jobs, by namespace. No queue is empty.
    queues: BTreeMap<Box<str>, BTreeSet<(usize, Key)>>,
    /// The namespace that was served last.
    last_namespace: Box<str>,
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Schedules a Service to be recompiled. An unfinished job keeps its steps, because they show
    /// which frontends the Service may still be claiming.
    pub fn invalidate(&mut self, service: Key, size: usize) {
        let job = self.jobs.remove(&service).unwrap_or_default();
        if let Some(queue) = self.queues.get_mut(namespace_of(&service)) {
            queue.remove(&(job.size, service.clone()));
        }
        self.push(
            service,
            Job {
                size: size.max(job.size),
                is_compiled: false,
                ..job
            },
        );
    }

    /// Queues a job. The Service must not already have one in the backlog.
    pub fn push(&mut self, service: Key, job: Job) {
        let queue = self
            .queues
            .entry(namespace_of(&service).into())
            .or_default();
        queue.insert((job.size, service.clone()));
        self.jobs.insert(service, job);
    }

    /// Takes the next namespace's smallest job, wrapping around after the last namespace.
    pub fn pop(&mut self) -> Option<(Key, Job)> {
        let mut after_last = self
            .queues
            .range::<str, _>((Excluded(&*self.last_namespace), Unbounded));
        let (namespace, _) = after_last
            .next()
            .or_else(|| self.queues.first_key_value())?;
        self.last_namespace = namespace.clone();
        let queue = self.queues.get_mut(&self.last_namespace)?;
        let (_, service) = queue.pop_first()?;
        if queue.is_empty() {
            self.queues.remove(&self.last_namespace);
        }
        self.jobs.remove_entry(&service)
    }
}

//! What this node knows about its own claims without etcd: which CIDRs it owns, and until when it
//! may assign their addresses.
//!
//! Other nodes can take over a claim once its owner has been out of contact with etcd for
//! `quarantine_seconds`. The owner therefore stops assigning addresses after half that time. After
//! a restart, only the wall clock shows how much time has passed, so the limit drops to a quarter.

use std::path::PathBuf;
use std::time::Duration;

use cni::files::{self, JsonError, Limit};
use ipnetwork::IpNetwork;
use node_api::Problem;
use serde::{Deserialize, Serialize};

use crate::core::state_files;
use crate::system::clocks::{boot_time, wall_time};
use crate::system::random::random;

/// Where the state directory was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StateOrigin {
    ThisHost,
    /// The directory was cloned from another node's disk. We must not use that node's claims.
    OtherHost,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct OwnershipFile {
    instance: String,
    cidrs: Vec<IpNetwork>,
    /// When etcd last confirmed the ownership, in seconds since the epoch.
    confirmed: u64,
    /// The node name in the claims.
    name: Option<String>,
}

#[derive(Debug)]
pub(super) struct Ownership {
    path: PathBuf,
    quarantine: Duration,
    stored: OwnershipFile,
    /// When this node must stop assigning addresses, on the monotonic clock.
    valid_until: Duration,
    /// Why the file cannot be written.
    problem: Option<Problem>,
}

impl Ownership {
    /// Reads the file, or creates it at the first start of this host.
    ///
    /// # Errors
    /// If the file is damaged or inaccessible: without it, this node cannot prove that its claims
    /// are its own.
    pub async fn load(
        path: PathBuf,
        quarantine: Duration,
        origin: StateOrigin,
    ) -> Result<Self, Problem> {
        let stored: Option<OwnershipFile> = match files::read_json(&path, Limit::Default) {
            Ok(stored) => stored,
            Err(JsonError::Damaged(error)) => {
                let problem = Problem::new(path.display(), format!("the file is damaged: {error}"));
                return Err(
                    problem.with_remedy("restore it, or remove it if this node has no containers")
                );
            }
            Err(JsonError::Unreadable(error)) => {
                let cause = format!("cannot read it: {error}");
                return Err(Problem::new(path.display(), cause));
            }
        };
        let stored = if let Some(stored) = stored.filter(|_| origin == StateOrigin::ThisHost) {
            stored
        } else {
            let content = OwnershipFile {
                instance: random_id()?,
                ..OwnershipFile::default()
            };
            write(&path, &content).await?;
            content
        };
        // If the confirmation is in the future, the clock is wrong, and no time remains.
        let age = wall_time().checked_sub(Duration::from_secs(stored.confirmed));
        let remaining = age.and_then(|age| (quarantine / 4).checked_sub(age));
        Ok(Self {
            path,
            quarantine,
            stored,
            valid_until: remaining.map_or(Duration::ZERO, |remaining| boot_time() + remaining),
            problem: None,
        })
    }

    pub fn instance(&self) -> &str {
        &self.stored.instance
    }

    /// The CIDRs that this node owned as of its last contact with etcd.
    pub fn cidrs(&self) -> &[IpNetwork] {
        &self.stored.cidrs
    }

    /// This node's name as of its last contact with etcd.
    pub fn last_name(&self) -> Option<&str> {
        self.stored.name.as_deref()
    }

    /// Records that etcd confirmed our ownership of `cidrs`. `sent` is when the last renewal of the
    /// ownership lease was sent, as time since boot. Between renewals, this writes the file only if
    /// the CIDRs or the name changed, or the last write failed.
    pub async fn confirm(&mut self, cidrs: Vec<IpNetwork>, name: &str, sent: Duration) {
        let valid_until = sent + self.quarantine / 2;
        let is_stored = self.stored.cidrs == cidrs && self.last_name() == Some(name);
        if is_stored && self.valid_until == valid_until && self.problem.is_none() {
            return;
        }
        let age = boot_time().saturating_sub(sent);
        let content = OwnershipFile {
            instance: self.stored.instance.clone(),
            cidrs,
            name: Some(name.to_owned()),
            confirmed: wall_time().saturating_sub(age).as_secs(),
        };
        let written = write(&self.path, &content).await;
        if let Err(problem) = &written
            && self.problem.is_none()
        {
            tracing::warn!("{problem}");
        }
        // Use new CIDRs only once they are on disk. Otherwise, after a power failure, this node
        // would not know which addresses it had assigned.
        if written.is_ok() || content.cidrs == self.stored.cidrs {
            self.stored = content;
            self.valid_until = valid_until;
        }
        self.problem = written.err();
    }

    /// Whether this node may assign addresses of its CIDRs.
    pub fn is_valid(&self) -> bool {
        !self.stored.cidrs.is_empty() && boot_time() < self.valid_until
    }

    /// Why the ownership cannot be stored.
    pub fn problem(&self) -> Option<&Problem> {
        self.problem.as_ref()
    }
}

/// Returns 128 random bits in hex.
pub(super) fn random_id() -> Result<String, Problem> {
    Ok(hex::encode(random::<16>()?))
}

async fn write(path: &std::path::Path, content: &OwnershipFile) -> Result<(), Problem> {
    let written = async { state_files::write(path.to_owned(), serde_json::to_vec(content)?).await };
    written.await.map_err(|error| {
        let cause = format!("cannot write it: {error}");
        let remedy = "free disk space; until then this node claims no subnet";
        Problem::new(path.display(), cause).with_remedy(remedy)
    })
}

#[cfg(test)]
mod tests;

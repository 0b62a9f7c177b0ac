//! What a run knows about a listed host.

use std::net::IpAddr;

use host_facts::Facts;
use host_facts::differences::Differences;
use host_facts::facts::MembershipState;
use node_api::status::EncryptionMode;

use crate::{Destination, Options};

/// A listed host, with the version and the hashes of the binaries that it should run.
#[derive(Clone, Debug)]
pub struct SurveyedHost {
    pub name: Destination,
    pub facts: Facts,
    pub wanted_version: String,
    pub heddle_sha256: String,
    pub plugins_sha256: String,
    /// The issuer's fallback address that this host can reach. Set only for a joining host that
    /// cannot reach the address that it tries first, which means that it is at another site.
    pub detour: Option<IpAddr>,
    pub differences: Differences,
}

impl SurveyedHost {
    /// Whether the wanted binaries are installed, and no daemon runs a different build. Packages
    /// are compared by version. Other installations are compared by hash, because different builds
    /// from source can have the same version number.
    pub fn is_current(&self) -> bool {
        let facts = &self.facts;
        let Some(installed) = &facts.installed else {
            return false;
        };
        if installed.packaged {
            return installed.version.is_some()
                && self.versions().all(|other| other == self.wanted_version);
        }
        let is_wanted = |sha256: &Option<String>| sha256.as_ref() == Some(&self.heddle_sha256);
        is_wanted(&installed.sha256)
            && installed.plugins_sha256.as_ref() == Some(&self.plugins_sha256)
            && facts.daemon.iter().all(|daemon| is_wanted(&daemon.sha256))
            && !facts.upgrade_unfinished
    }

    /// Whether `--trusted-network` differs from the host's `trusted_networks`.
    pub fn has_other_networks(&self, options: &Options) -> bool {
        let wanted = &options.trusted_networks;
        wanted.is_some() && *wanted != self.facts.trusted_networks
    }

    /// The versions of the installed binary and of the daemon.
    pub fn versions(&self) -> impl Iterator<Item = &str> {
        let installed = self.facts.installed.iter();
        let running = self.facts.daemon.iter().map(|daemon| &*daemon.version);
        installed
            .filter_map(|files| files.version.as_deref())
            .chain(running)
    }

    pub fn has_joined(&self) -> bool {
        self.facts.standing() == Some(MembershipState::Joined)
    }

    /// Whether systemd keeps starting a daemon that exits or does not respond.
    pub fn is_crashing(&self) -> bool {
        self.facts.daemon.is_none() && self.facts.is_unit_started
    }

    pub fn requires_encryption(&self) -> bool {
        let mut cluster = self.facts.cluster.iter();
        cluster.any(|cluster| cluster.encryption == EncryptionMode::Required)
    }

    pub fn encrypts_everything(&self) -> bool {
        let mut daemon = self.facts.daemon.iter();
        daemon.any(|daemon| daemon.ready && daemon.encrypts_everything)
    }

    pub fn is_hidden(&self) -> bool {
        self.facts.cluster.iter().any(|cluster| cluster.hidden)
    }

    pub fn is_with(&self, other: &SurveyedHost) -> bool {
        let clusters = self
            .facts
            .cluster
            .as_ref()
            .zip(other.facts.cluster.as_ref());
        clusters.is_some_and(|(own, other)| own.shares_key_with(other))
    }
}

//! Saves the previous values of a pod's settings, one file per attachment. The path and format
//! match the reference plugin's, so either implementation can restore what the other changed.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cni::files::{self, Durability};
use cni::{Attachment, Result};
use serde::{Deserialize, Serialize};

use super::conf::is_pod_sysctl;
use crate::shared::error::{Failures, io_error, remove_file};

/// The previous values, with `None` for settings that were not changed. The keys from `hostEnd`
/// through `ifname` are our own additions to the reference plugin's format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backup {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mac: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promisc: Option<bool>,
    /// MTU of the container end, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    /// Whether all multicast packets were received.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allmulti: Option<bool>,
    /// Length of the transmit queue, in packets.
    #[serde(rename = "txQLen", skip_serializing_if = "Option::is_none")]
    pub tx_q_len: Option<u32>,
    /// The host end, if its MTU was changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_end: Option<HostEnd>,
    /// Sysctls, by their path below `/proc/sys`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sysctl: BTreeMap<String, String>,
    /// Network and attachment, for GC.
    network: String,
    #[serde(rename = "containerID")]
    container_id: String,
    ifname: String,
}

/// The host end of the pod's veth pair.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostEnd {
    pub name: String,
    pub index: u32,
    /// Previous MTU, in bytes.
    pub mtu: u32,
}

impl Backup {
    /// Creates an empty backup.
    pub fn new(network: &str, attachment: &Attachment) -> Self {
        Self {
            network: network.to_owned(),
            container_id: attachment.container_id.clone(),
            ifname: attachment.ifname.clone(),
            ..Self::default()
        }
    }

    /// Reads the attachment's file. `None` if it does not exist, or is incomplete after a power
    /// failure.
    ///
    /// # Errors
    /// Code 5 if it cannot be read.
    pub fn load(dir: &Path, attachment: &Attachment) -> Result<Option<Self>> {
        let path = path(dir, attachment);
        match files::read_own(&path) {
            Ok(bytes) => Ok(Self::parse(&bytes)),
            Err(error) if is_unavailable(&error) => Ok(None),
            Err(error) => Err(io_error("read", &path, &error)),
        }
    }

    /// Parses a file, returning `None` if it is damaged. Sysctls that ADD could not have changed
    /// are dropped, so that a user who can write the file cannot use it to change the host's
    /// sysctls.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let mut backup: Self = serde_json::from_slice(bytes).ok()?;
        backup.sysctl.retain(|path, _| is_pod_sysctl(path));
        Some(backup)
    }

    /// Replaces the attachment's file.
    ///
    /// # Errors
    /// Code 5 if it cannot be written.
    pub fn write(&self, dir: &Path, attachment: &Attachment) -> Result<()> {
        let path = path(dir, attachment);
        let write = || {
            files::reject_foreign_links(dir)?;
            fs::create_dir_all(dir)?;
            let bytes = serde_json::to_vec(self)?;
            files::replace(&path, &bytes, 0o600, Durability::None)
        };
        write().map_err(|error| io_error("write", &path, &error))
    }

    /// Removes the attachment's file. It is not an error if it does not exist.
    ///
    /// # Errors
    /// Code 5 if it cannot be removed.
    pub fn remove(dir: &Path, attachment: &Attachment) -> Result<()> {
        remove_file(&path(dir, attachment))
    }

    /// Removes the files of the network's attachments that are not in `valid`. The reference
    /// plugin's files are kept, because they don't name their network.
    ///
    /// # Errors
    /// Code 5 if a file cannot be read or removed, after all files have been tried.
    pub fn gc(dir: &Path, network: &str, valid: &[Attachment]) -> Result<()> {
        let entries = match fs::read_dir(dir) {
            Ok(entries) => entries,
            Err(error) if is_unavailable(&error) => return Ok(()),
            Err(error) => return Err(io_error("read", dir, &error)),
        };
        let mut failures = Failures::default();
        for entry in entries {
            failures.record(match entry {
                Ok(entry) => remove_if_stale(&entry.path(), network, valid),
                Err(error) => Err(io_error("read", dir, &error)),
            });
        }
        failures.into_result()
    }

    fn is_stale(&self, network: &str, valid: &[Attachment]) -> bool {
        let is_own = |attachment: &Attachment| {
            attachment.container_id == self.container_id && attachment.ifname == self.ifname
        };
        self.network == network && !valid.iter().any(is_own)
    }
}

/// Removes a file if it is the backup of an attachment to `network` that is not in `valid`. Other
/// files stay.
fn remove_if_stale(path: &Path, network: &str, valid: &[Attachment]) -> Result<()> {
    let bytes = match files::read_own(path) {
        Ok(bytes) => bytes,
        Err(error) if is_unavailable(&error) || error.kind() == io::ErrorKind::IsADirectory => {
            return Ok(());
        }
        Err(error) => return Err(io_error("read", path, &error)),
    };
    match Backup::parse(&bytes) {
        Some(backup) if backup.is_stale(network, valid) => remove_file(path),
        _ => Ok(()),
    }
}

fn path(dir: &Path, attachment: &Attachment) -> PathBuf {
    let Attachment {
        container_id,
        ifname,
    } = attachment;
    dir.join(format!("{container_id}_{ifname}.json"))
}

/// Whether a file is missing or belongs to another user, as when a rootless runtime finds root's
/// files. Either way, this user's ADD didn't write it.
fn is_unavailable(error: &io::Error) -> bool {
    files::is_missing(error) || error.kind() == io::ErrorKind::PermissionDenied
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FILE: &str = r#"{"mac":"02:00:00:00:00:01","promisc":true,"mtu":1500,"txQLen":1000,"hostEnd":{"name":"veth1","index":7,"mtu":1500},"sysctl":{"net/ipv4/conf/eth0/proxy_arp":"0"},"network":"lab","containerID":"c1","ifname":"eth0"}"#;

    #[test]
    fn sysctls_of_the_host_are_dropped() {
        for path in [
            "kernel/core_pattern",
            "net/../kernel/core_pattern",
            "/etc/passwd",
            "net/",
        ] {
            let file = FILE.replace("net/ipv4/conf/eth0/proxy_arp", path);
            assert!(
                Backup::parse(file.as_bytes()).unwrap().sysctl.is_empty(),
                "{path}"
            );
        }
        assert_eq!(Backup::parse(FILE.as_bytes()).unwrap().sysctl.len(), 1);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn arbitrary_bytes_are_handled(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            check_invariants(&bytes);
        }

        #[test]
        fn damaged_files_are_handled(changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4)) {
            let mut bytes = FILE.as_bytes().to_vec();
            for (position, byte) in changes {
                let position = position.index(bytes.len());
                bytes[position] = byte;
            }
            check_invariants(&bytes);
        }
    }

    /// A parsed backup contains only sysctls of the pod, and does not change when it is written and
    /// read again.
    fn check_invariants(bytes: &[u8]) {
        if let Some(backup) = Backup::parse(bytes) {
            assert!(
                backup
                    .sysctl
                    .keys()
                    .all(|path| path.starts_with("net/") && !path.contains(".."))
            );
            let written = serde_json::to_vec(&backup).unwrap();
            let reread = Backup::parse(&written).unwrap();
            assert_eq!(serde_json::to_vec(&reread).unwrap(), written);
        }
    }
}

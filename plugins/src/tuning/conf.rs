//! The configuration of tuning: its keys, and the values in `args.cni`, `CNI_ARGS` and
//! `runtimeConfig` that override them.

mod sysctl;

use std::collections::BTreeMap;
use std::path::PathBuf;

use cni::{Call, Error, Result};
use netlink::Mac;
use serde::Deserialize;

pub use self::sysctl::{Sysctl, is_pod_sysctl};
use crate::shared::keys::{self, MacSource};

const DEFAULT_DATA_DIR: &str = "/run/cni/tuning";

#[derive(Debug)]
pub struct TuningConf {
    /// Sysctls of the pod's network namespace.
    pub sysctls: Vec<Sysctl>,
    /// Settings of the pod's interface.
    pub link: LinkConf,
    /// The directory for the previous values.
    pub data_dir: PathBuf,
}

/// Interface settings. `None` leaves a setting unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkConf {
    pub mac: Option<Mac>,
    /// MTU of both ends of a veth pair, in bytes.
    pub mtu: Option<u32>,
    /// The configuration can only enable promiscuous mode: `false` is read as `None`.
    pub promisc: Option<bool>,
    /// Whether to receive all multicast packets.
    pub all_multicast: Option<bool>,
    /// Length of the transmit queue, in packets.
    pub tx_queue_length: Option<u32>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Keys {
    sysctl: Option<BTreeMap<String, String>>,
    mac: Option<String>,
    promisc: Option<bool>,
    mtu: Option<u32>,
    allmulti: Option<bool>,
    #[serde(rename = "txQLen")]
    tx_q_len: Option<u32>,
}

impl TuningConf {
    /// Reads and validates the keys.
    ///
    /// # Errors
    /// Code 7 for an invalid value.
    pub fn of(call: &Call) -> Result<Self> {
        let keys: Keys = call.conf.parse()?;
        let args: Keys = call.conf.parse_key(&["args", "cni"])?;
        // STATUS has no interface name: keep the placeholder, so that the keys can be validated.
        let ifname = match call.attachment.ifname.as_str() {
            "" => "IFNAME",
            ifname => ifname,
        };
        let mac = keys::mac([
            MacSource::Key("args.cni.mac", args.mac),
            MacSource::Key(
                "runtimeConfig.mac",
                call.conf.parse_key(&["runtimeConfig", "mac"])?,
            ),
            keys::mac_from_cni_args(call)?,
            MacSource::Key("mac", keys.mac),
        ])?;
        // `args.cni` overrides the configuration, even if it spells a key differently.
        let mut sysctls = parse_sysctls(keys.sysctl, ifname)?;
        let overriding = parse_sysctls(args.sysctl, ifname)?;
        sysctls.retain(|sysctl| !overriding.iter().any(|other| other.path == sysctl.path));
        sysctls.extend(overriding);
        Ok(Self {
            sysctls,
            link: LinkConf {
                mac,
                mtu: args.mtu.or(keys.mtu).filter(|mtu| *mtu != 0),
                promisc: args.promisc.or(keys.promisc).filter(|on| *on),
                all_multicast: args.allmulti.or(keys.allmulti),
                tx_queue_length: args.tx_q_len.or(keys.tx_q_len),
            },
            data_dir: data_dir(call)?,
        })
    }

    /// Whether there is nothing to change.
    pub fn is_empty(&self) -> bool {
        self.sysctls.is_empty() && self.link == LinkConf::default()
    }
}

/// Parses the `sysctl` key. Fails if two spellings of one setting, such as `net.core.somaxconn` and
/// `net/core/somaxconn`, have different values.
fn parse_sysctls(keys: Option<BTreeMap<String, String>>, ifname: &str) -> Result<Vec<Sysctl>> {
    let mut sysctls: Vec<Sysctl> = Vec::new();
    for (key, value) in keys.unwrap_or_default() {
        let sysctl = Sysctl::new(&key, value, ifname)?;
        match sysctls.iter().find(|other| other.path == sysctl.path) {
            None => sysctls.push(sysctl),
            Some(other) if other.value == sysctl.value => {}
            Some(other) => {
                return Err(Error::invalid_config(format!(
                    "\"sysctl\" contains {:?} and {key:?}, which are the same setting, with different values: remove one of them",
                    other.key
                )));
            }
        }
    }
    Ok(sysctls)
}

/// The directory for the previous values. DEL reads only this key, so that it works if others are
/// invalid.
///
/// # Errors
/// Code 7 if the value is not a string.
pub fn data_dir(call: &Call) -> Result<PathBuf> {
    let dir: String = call.conf.parse_key(&["dataDir"])?;
    Ok(match dir.as_str() {
        "" => PathBuf::from(DEFAULT_DATA_DIR),
        dir => PathBuf::from(dir),
    })
}

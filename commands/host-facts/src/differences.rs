//! How a host differs from the state that the command line describes. The hidden command
//! `heddle differences` prints these differences. Only a `heddle provision` of the same version
//! reads that output, so the format need not be stable.

use clap::Args;
use serde::{Deserialize, Serialize};

use crate::{Setting, WantedNetwork};

/// The options that describe each host.
#[derive(Clone, Debug, Default, Args)]
pub struct Description {
    /// Give a setting this value on all listed hosts; can be repeated
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub settings: Vec<Setting>,
    /// Create this network for Docker and podman on all listed hosts, such as shop, back:internal
    /// or pg:5432:53/udp, or change its port list; can be repeated
    #[arg(long = "network", value_name = "NETWORK")]
    pub networks: Vec<WantedNetwork>,
    /// Do not open ports in ufw or firewalld
    #[arg(long)]
    pub no_firewall: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Differences {
    /// What `heddle init` would do besides opening the firewall, such as "enable heddle.service".
    pub repairs: Vec<String>,
    /// The name of the host's firewall, if Heddle's ports still have to be opened in it.
    pub closed_firewall: Option<String>,
    pub settings: Vec<ChangedSetting>,
    /// The missing networks, each as "NETWORK for RUNTIME".
    pub networks: Vec<String>,
    /// The networks whose port lists differ, in the same form.
    #[serde(default)]
    pub port_lists: Vec<String>,
    /// One warning for each container runtime in which the networks cannot be created.
    pub skipped_runtimes: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ChangedSetting {
    pub key: String,
    /// The current value in TOML; `None` if the key is not set.
    pub old_value: Option<String>,
    /// Whether all nodes need the same value.
    pub is_shared: bool,
}

impl Description {
    /// Formats the options as arguments for `heddle differences`.
    pub fn arguments(&self) -> Vec<String> {
        let settings = self.settings.iter().map(|it| format!("--set={it}"));
        let networks = self.networks.iter().map(|it| format!("--network={it}"));
        settings
            .chain(networks)
            .chain(self.firewall_option())
            .collect()
    }

    pub fn firewall_option(&self) -> Option<String> {
        self.no_firewall.then(|| "--no-firewall".to_owned())
    }
}

impl Differences {
    pub fn all_repairs(&self) -> Vec<String> {
        let firewall = self.closed_firewall.iter();
        let openings = firewall.map(|name| format!("open Heddle's ports in {name}"));
        self.repairs.iter().cloned().chain(openings).collect()
    }
}

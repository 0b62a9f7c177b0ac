//! The command line. The doc comments of the options are their help texts.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use cli_common::output::{Failure, Result};
use host_facts::differences::Description;
use host_facts::{Setting, WantedNetwork};
use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::config::PublicAddress;

use crate::Destination;

pub(crate) const TRUSTED_NETWORKS: &str = "trusted_networks";

#[derive(Debug, Default, Args)]
#[command(after_help = "\
Run this command on any Linux machine, without sudo. It uses your own ssh, and logs in as root or as \
a user who may run sudo. All hosts are checked before any is changed. Then, one host at a time, it \
upgrades and repairs the existing nodes, changes their settings, joins the other hosts, and creates \
the networks. What the command line omits is left alone. It ends with the findings of `heddle \
doctor` on all hosts. Exits with 0 if all hosts run these binaries, reach each other, encrypt all \
traffic that leaves the trusted networks, and have no problem. After a failure or an interruption, \
run the same command again.

--underlay selects how the hosts reach each other: an interface that has the same name on all of \
them, such as a VPN's wg0, or a range that contains an address of each, such as 10.0.0.0/16. It \
applies to every host that creates or joins the cluster; existing nodes keep their setting. By \
default, each host detects its interface.

Examples:
  # Create a cluster of three hosts
  heddle provision --init host1 host2 root@192.168.1.13
  # Create a cluster over an existing VPN
  heddle provision --init --underlay wg0 host1 host2
  # Add a host to the cluster of host1
  heddle provision host1 host4
  # Change a setting, and create a network for PostgreSQL
  heddle provision --set metrics_port=9612 --network pg:5432 host1 host2
  # Upgrade to the binaries in dist/
  dist/heddle provision host1 host2 host3
  # Return to the release in old/
  heddle provision --downgrade --binaries old host1 host2 host3")]
pub struct Options {
    /// A host, as for ssh: [USER@]HOST, an alias from ~/.ssh/config, or ssh://[USER@]HOST[:PORT]
    #[arg(value_name = "DESTINATION", required = true)]
    pub(crate) destinations: Vec<Destination>,
    /// Create a cluster on the first host, unless a listed host already belongs to a cluster
    #[arg(long)]
    pub(crate) init: bool,
    #[command(flatten)]
    pub(crate) description: Description,
    /// Encrypt the traffic between nodes in trusted networks too; for a running cluster, list all
    /// nodes
    #[arg(long)]
    pub(crate) encrypt: bool,
    /// Do not encrypt traffic between nodes in this network; can be repeated, and replaces the list
    /// on all listed hosts [default: HEDDLE_TRUSTED_NETWORKS, the cluster's list, or else the
    /// private ranges and a VPN's]
    #[arg(long = "trusted-network", value_name = "CIDR", value_delimiter = ',')]
    pub trusted_networks: Option<Vec<IpNetwork>>,
    /// Address range for the containers; at most one each for IPv4 and IPv6 [default: ranges that
    /// the first host does not use]
    #[arg(long = "cidr", value_name = "CIDR", value_delimiter = ',')]
    #[arg(requires = "init")]
    pub(crate) cidrs: Vec<IpNetwork>,
    /// If the first host is behind NAT: the IP address or DNS name at which the others can reach it
    #[arg(long, value_name = "ADDRESS", requires = "init")]
    pub(crate) public_address: Option<PublicAddress>,
    /// Directory with heddle and heddle-cni for the hosts of one architecture; can be repeated
    /// [default: this binary and its heddle-cni]
    #[arg(long, value_name = "DIR")]
    pub binaries: Vec<PathBuf>,
    /// Return the hosts to the previous release, whose directory --binaries names
    #[arg(long, requires = "binaries")]
    #[arg(conflicts_with_all = ["settings", "networks", "encrypt", "trusted_networks"])]
    pub downgrade: bool,
    /// Wait up to this many seconds for each host to become ready and reach its peers
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub(crate) wait: u32,
    /// Print the differences and the findings of `heddle doctor`, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// The value of the global `--underlay` option.
    #[arg(skip)]
    pub underlay: Option<String>,
}

impl Options {
    /// Checks the settings and networks, and turns `--set encryption=required` into `--encrypt`.
    /// Also copies `--set trusted_networks=…` to `--trusted-network`, because the plan's checks and
    /// `heddle upgrade` read only that option.
    ///
    /// # Errors
    /// If a setting cannot be applied to several hosts, or if two options contradict each other.
    pub fn validate(&mut self) -> Result<()> {
        WantedNetwork::check_distinct(&self.description.networks).map_err(Failure::usage)?;
        let settings = &mut self.description.settings;
        let mut keys = Vec::new();
        for setting in settings.iter() {
            setting.check()?;
            keys.push(setting.key.to_string());
        }
        let before = settings.len();
        settings.retain(|it| it.to_string().replace(['"', '\''], "") != "encryption=required");
        let is_set_to_required = settings.len() < before;
        if self.encrypt && !is_set_to_required {
            keys.push("encryption".to_owned());
        }
        self.encrypt |= is_set_to_required;
        if self.trusted_networks.is_some() {
            keys.push(TRUSTED_NETWORKS.to_owned());
        } else {
            self.trusted_networks = self.setting(TRUSTED_NETWORKS).and_then(Setting::networks);
        }
        match keys.iter().duplicates().next() {
            Some(key) => Err(Failure::usage(format!(
                "\"{key}\" is given twice: keep one --set, option or environment variable for it"
            ))),
            None => Ok(()),
        }
    }

    /// The `--set` argument for `key`, if there is one.
    pub(crate) fn setting(&self, key: &str) -> Option<&Setting> {
        let mut settings = self.description.settings.iter();
        settings.find(|it| it.key.to_string() == key)
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_secs(self.wait.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn validated(settings: &[&str], encrypt: bool) -> Result<Options> {
        let mut options = Options {
            encrypt,
            ..Options::default()
        };
        options.description.settings = settings.iter().map(|it| it.parse().unwrap()).collect();
        options.validate().map(|()| options)
    }

    #[test]
    fn trusted_networks_setting_implies_the_option() {
        let trusted = |setting| validated(&[setting], false).unwrap().trusted_networks;
        let networks = ["192.0.2.0/24", "fd00::/8"].map(|it| it.parse().unwrap());
        for setting in [
            "trusted_networks=192.0.2.0/24,fd00::/8",
            "trusted_networks=['192.0.2.0/24', \"fd00::/8\"]",
        ] {
            assert_eq!(trusted(setting), Some(networks.to_vec()), "{setting}");
        }
        // `--trusted-network` cannot express an empty list, so the option stays unset.
        assert_eq!(trusted("trusted_networks=[]"), None);
    }

    #[test]
    fn each_setting_has_one_source() {
        let options = validated(&["encryption=required", "vni=2"], false).unwrap();
        assert!(options.encrypt && options.description.settings.len() == 1);
        assert!(validated(&["encryption=required"], true).is_ok());
        assert!(validated(&["encryption=auto"], true).is_err());
        assert!(validated(&["vni=2", "vni=3"], false).is_err());
    }
}

//! The configuration of a host that is in no cluster yet, and the checks before it is written.

use std::net::IpAddr;

use cli_common::output::{Failure, Result};
use netlink::{Handle, features};
use node_api::Problem;
use node_api::config::{Config, ConfigText, Encryption, PublicAddress};
use node_api::host::identity::Identity;
use node_host::host_addresses;
use overlay_daemon::inspect;
use toml::Table;

use super::service::Start;
use crate::cli::Settings;

pub const PUBLIC_ADDRESS: &str = "public_address";
pub const AUTOMATIC_ELECTORS: &str = "automatic_electors";

/// A configuration that lacks the keys of the cluster.
pub struct Draft {
    text: ConfigText,
    /// The name that the daemon will use.
    pub node_name: String,
    /// The underlay addresses, if the host has an uplink without knowing an elector.
    pub endpoints: std::result::Result<Vec<IpAddr>, Problem>,
}

impl Draft {
    /// The existing text with a new gossip key and the options of the command line.
    pub fn new(mut text: ConfigText, settings: &Settings, start: &Start) -> Result<Self> {
        text.forget_cluster()?;
        text.set(&Table::try_from(settings)?)?;
        // Only to obtain the local keys from a file without cluster CIDRs.
        let mut complete = text.clone();
        complete.unset(PUBLIC_ADDRESS)?;
        set_public_address(&mut text, start.public_address.as_ref())?;
        complete.set(&Table::from_iter([(
            "cluster_cidrs".to_owned(),
            vec!["10.32.0.0/12"].into(),
        )]))?;
        let mut local = complete
            .parse(host_addresses)
            .map_err(Failure::configuration)?;
        if Identity::load(&local.state_dir).is_some() {
            return Err(Failure::new(format!(
                "{} contains the state of a node, but {} names no cluster: restore this file, or run `heddle leave --force`",
                local.state_dir.display(),
                settings.config.display()
            )));
        }
        local.electors.clear();
        Ok(Self {
            text,
            endpoints: inspect::uplink(&mut Handle::new()?, &local).map(|uplink| uplink.endpoints),
            node_name: local.node_name,
        })
    }

    /// The configuration with the keys of the cluster, if a daemon can run with it on this host.
    pub fn complete(
        mut self,
        values: &Table,
    ) -> std::result::Result<(ConfigText, Config), Problem> {
        self.text.set(values)?;
        let config = self.text.parse(host_addresses)?;
        let mut handle = Handle::new()?;
        let endpoints = inspect::uplink(&mut handle, &config)?.endpoints;
        config.validate_for_host(&endpoints, &inspect::foreign_routes(&mut handle, &config)?)?;
        if config.encryption == Encryption::Required && !handle.supports_link_kind("wireguard")? {
            let problem = Problem::new("\"encryption\"", "this kernel has no WireGuard");
            return Err(problem.with_remedy(features::WIREGUARD.remedy()));
        }
        Ok((self.text, config))
    }
}

pub fn set_public_address(
    text: &mut ConfigText,
    address: Option<&PublicAddress>,
) -> std::result::Result<(), Problem> {
    text.set(&Table::from_iter(address.map(|address| {
        (PUBLIC_ADDRESS.to_owned(), address.to_string().into())
    })))
}

/// For a host that is a node already: fails if an option differs from its configuration. `option` is such an option of the command itself.
pub fn expect_unchanged(settings: &Settings, start: &Start, option: Option<&str>) -> Result<()> {
    let file = Config::load(&settings.config, Table::new(), host_addresses)
        .map_err(Failure::configuration)?;
    let given = settings.load()?;
    let name = (given.node_name != file.node_name).then_some("--node-name");
    let underlay = (given.underlay != file.underlay).then_some("--underlay");
    let is_other = start.public_address.is_some() && start.public_address != file.public_address;
    match option
        .or(name)
        .or(underlay)
        .or(is_other.then_some("--public-address"))
    {
        None => Ok(()),
        Some(option) => Err(Failure::new(format!(
            "{option} differs from {}, by which this host is a node already: change this file, or run `heddle leave` first",
            settings.config.display()
        ))),
    }
}

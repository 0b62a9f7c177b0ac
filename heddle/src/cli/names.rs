//! `heddle names`: lists the container names on all nodes, and changes this node's.

use std::net::IpAddr;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use cli_common::output::{Failure, Format, Result, print, print_error, table};
use diagnosis::directory::Directory;
use hyper::Method;
use itertools::Itertools;
use local_node::api::{call, request};
use node_api::config::Config;
use node_api::socket::names::{ListedName, NameOrigin, NameSelection, NameState, PATH};

use super::Settings;

#[derive(Debug, Args)]
pub struct Names {
    #[command(subcommand)]
    change: Option<Change>,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Subcommand)]
enum Change {
    /// Add a DNS name for a container or an address on this node, or restore a container's removed
    /// name
    Add {
        /// The name, with or without the domain
        name: String,
        /// A container on this node, whose name ends when it stops; or an address in one of this
        /// node's subnets, whose name stays until you remove it
        address: String,
    },
    /// Remove a name that you added, or withdraw a name from a container that is still running on
    /// this node
    Remove {
        /// The name, with or without the domain
        name: String,
        /// Remove the name only from this address or container [default: from all on this node]
        address: Option<String>,
    },
}

impl Names {
    pub(super) async fn run(self, settings: &Settings) -> Result {
        let config = &settings.load_optional()?;
        match self.change {
            None => list(config, self.format).await?,
            Some(Change::Add { name, address }) => add_to(config, &name, &address).await?,
            Some(Change::Remove { name, address }) => match address {
                None => remove(config, &name, None).await?,
                Some(target) => remove_from(config, &name, &target).await?,
            },
        }
        Ok(ExitCode::SUCCESS)
    }
}

async fn list(config: &Config, format: Format) -> Result<()> {
    let mut names: Vec<ListedName> = call(config, Method::GET, PATH).await?;
    names.sort_unstable();
    format.print(&names[..], text)
}

/// Gives `target`, a container or address, this name, or restores the name if it was removed.
async fn add_to(config: &Config, name: &str, target: &str) -> Result<()> {
    let directory = Directory::read(config).await;
    let mut own_records = directory.records(name, target)?;
    own_records.retain(|record| record.origin != NameOrigin::Manual);
    let ends_with_lease = target.parse::<IpAddr>().is_err();
    for address in addresses(&directory, &own_records, target)? {
        add(config, name, address, ends_with_lease).await?;
    }
    if ends_with_lease && own_records.is_empty() {
        print_error(&format!(
            "{name} ends when {target} stops; for a name that survives a restart, start the container with --network-alias"
        ));
    }
    Ok(())
}

async fn remove_from(config: &Config, name: &str, target: &str) -> Result<()> {
    let directory = Directory::read(config).await;
    let records = directory.records(name, target)?;
    for address in addresses(&directory, &records, target)? {
        remove(config, name, Some(address)).await?;
    }
    Ok(())
}

/// The records' addresses. If there are no records, resolves `text` as an address or a container
/// name.
fn addresses(directory: &Directory, records: &[&ListedName], text: &str) -> Result<Vec<IpAddr>> {
    if !records.is_empty() {
        let addresses = records.iter().map(|record| record.address);
        return Ok(addresses.sorted().dedup().collect());
    }
    let addresses = directory.addresses(text)?;
    if addresses.is_empty() {
        return Err(Failure::usage(format!(
            "{text:?} is neither an address nor a container: run `heddle pods` to list this node's containers"
        )));
    }
    Ok(addresses)
}

async fn add(config: &Config, name: &str, address: IpAddr, ends_with_lease: bool) -> Result<()> {
    let selection = NameSelection {
        name: name.to_owned(),
        address: Some(address),
        ends_with_lease,
    };
    request(config, Method::PUT, &selection.path()).await?;
    print(&format!("added {name} for {address}"))
}

/// Removes a name from `address`, or from all of this node's addresses if it's `None`.
async fn remove(config: &Config, name: &str, address: Option<IpAddr>) -> Result<()> {
    let selection = NameSelection {
        name: name.to_owned(),
        address,
        ends_with_lease: false,
    };
    request(config, Method::DELETE, &selection.path()).await?;
    let place = address.map_or("this node".to_owned(), |address| address.to_string());
    print(&format!("removed {name} from {place}"))
}

fn text(names: &[ListedName], columns: usize) -> String {
    let header = ["NAME", "ADDRESS", "NODE", "ORIGIN", "STATE"].map(str::to_owned);
    let rows = names.iter().map(|listed| {
        let origin = match listed.origin {
            NameOrigin::Container => "container",
            NameOrigin::Alias => "alias",
            NameOrigin::Manual => "manual",
        };
        let state = match listed.state {
            NameState::Active => "active",
            NameState::Down => "down",
            NameState::Removed => "removed",
        };
        [
            &listed.name,
            &listed.address.to_string(),
            &listed.node,
            origin,
            state,
        ]
        .map(str::to_owned)
    });
    table(columns, &[header].into_iter().chain(rows).collect_vec())
}

//! `heddle networks`: lists the networks of all nodes with their containers, or creates networks on
//! this host.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use cli_common::output::{Format, Result, table};
use host_facts::WantedNetwork;
use host_setup::Settings;
use hyper::Method;
use itertools::Itertools;
use local_node::api::call;
use node_api::socket::networks::{ListedNetwork, PATH};

use super::setup::require_root;

#[derive(Debug, Args)]
pub struct Networks {
    #[command(subcommand)]
    change: Option<Change>,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Subcommand)]
enum Change {
    /// Create networks for Docker and podman on this host, or change their port lists
    Create {
        /// A name, followed by :internal and by the allowed ports if wanted, such as shop,
        /// back:internal or pg:5432:53/udp
        #[arg(required = true, value_name = "NETWORK")]
        networks: Vec<WantedNetwork>,
    },
}

impl Networks {
    pub(super) async fn run(self, settings: &Settings) -> Result {
        if let Some(Change::Create { networks }) = self.change {
            require_root()?;
            return host_setup::networks::create(&networks, settings).await;
        }
        let config = settings.load_optional()?;
        let networks: Vec<ListedNetwork> = call(&config, Method::GET, PATH).await?;
        self.format.print(&networks[..], text)?;
        Ok(ExitCode::SUCCESS)
    }
}

fn text(networks: &[ListedNetwork], columns: usize) -> String {
    let mut rows = vec![["NETWORK", "CONTAINER", "NODE", "ADDRESSES"].map(str::to_owned)];
    for ListedNetwork { name, containers } in networks {
        rows.extend(containers.iter().map(|container| {
            let internal = container.internal.then(|| "internal".to_owned());
            let ports = container
                .ports
                .as_ref()
                .map(|it| format!("ports {}", it.join(",")));
            let note = match internal.into_iter().chain(ports).join(", ") {
                notes if notes.is_empty() => notes,
                notes => format!(" ({notes})"),
            };
            [
                format!("{name}{note}"),
                container.name.clone(),
                container.node.clone(),
                container.addresses.iter().join(", "),
            ]
        }));
    }
    table(columns, &rows)
}

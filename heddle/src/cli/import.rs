//! `heddle import`: takes over the node CIDRs of another network plugin.

use std::process::ExitCode;

use cli_common::output::{Failure, Format, Result, table};
use itertools::Itertools;
use node_api::config::{Config, MembershipKind};
use overlay_daemon::commands::{Imported, import_flannel};

pub async fn flannel_etcd(config: &Config, flannel_prefix: &str, format: Format) -> Result {
    if config.membership != MembershipKind::Etcd {
        let message = r#"cannot import subnets from etcd: set "membership" to "etcd" first"#;
        return Err(Failure::configuration(message));
    }
    let imported = import_flannel(config, flannel_prefix)
        .await
        .map_err(Failure::unavailable)?;
    format.print(&imported[..], text)?;
    Ok(ExitCode::SUCCESS)
}

fn text(imported: &[Imported], columns: usize) -> String {
    let header = ["SUBNET", "NODE", "STATE"].map(str::to_owned);
    let rows = imported.iter().map(|subnet| {
        let state = match &subnet.owner {
            None => "reserved until its daemon starts".to_owned(),
            Some(owner) => format!("owned by {owner}"),
        };
        [subnet.cidr.to_string(), subnet.address.to_string(), state]
    });
    table(columns, &[header].into_iter().chain(rows).collect_vec())
}

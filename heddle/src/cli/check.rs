//! `heddle check`: the connections as lines of text.

use std::net::SocketAddr;

use cli_common::output::{Format, Result, exit_code, round_trip, wrapped_line};
use diagnosis::check::{self, Connection};
use local_node::api;
use node_api::config::Config;

pub async fn run(config: &Config, targets: &[SocketAddr], format: Format) -> Result {
    let status = api::status(config).await?;
    let connections = check::check(config, &status, targets)?;
    format.print(&connections[..], text)?;
    let have_all_responded = connections
        .iter()
        .all(|connection| connection.rtt_us.is_some());
    Ok(exit_code(have_all_responded))
}

/// Renders a line per connection. Failed ones are followed by the reason and remedy.
pub fn text(connections: &[Connection], columns: usize) -> String {
    let width = connections
        .iter()
        .map(|connection| connection.to.len())
        .max()
        .unwrap_or(0);
    let mut text = String::new();
    for connection in connections {
        let (label, result) = match connection.rtt_us {
            Some(rtt) => ("ok", round_trip(rtt)),
            None => ("BAD", "no response".to_owned()),
        };
        let Connection {
            from, to, address, ..
        } = connection;
        let head = format!("{label:<3} {from:<4} -> {to:<width$}  {address:<24} ");
        text += &wrapped_line(columns, &head, &result);
        if let Some(reason) = &connection.reason {
            text += &wrapped_line(columns, "    ", reason);
        }
        if let Some(remedy) = &connection.remedy {
            text += &wrapped_line(columns, "    -> ", remedy);
        }
    }
    text
}
